//! The values of the header fields `RateLimit-Policy` and `RateLimit`.
//!
//! Each part of a limit is a policy. `RateLimit-Policy: "api";q=100;w=60` says that the policy `api` allows
//! 100 tokens in 60 seconds. `RateLimit: "api";r=7;t=5;a=7;w=5` says that 7 tokens remain for the next 5 seconds, in
//! the parameters of draft 11 and of draft 12. The first field is prepared once; the second is written for each response.

use std::{cmp::Reverse, slice, time::Duration};

use http::HeaderValue;

use super::future::Fields;
use crate::{Limit, Quota, plan::MAX_NAME_LEN, store::Remaining};

/// The largest integer that a structured field can hold.
const MAX_INTEGER: u64 = 999_999_999_999_999;
/// Space for a name with every character escaped, a rate of two integers after it, the four parameters,
/// and punctuation. An integer has at most 20 digits.
const MAX_FIELD_LEN: usize = 2 * MAX_NAME_LEN + 2 * 20 + 4 * 20 + 24;

/// The unit of a quota, which is sent as the `qu` parameter of the `RateLimit-Policy` header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuotaUnit {
    /// The quota is advertised to clients as a number of requests, even if a request can cost several tokens.
    /// This is the default, so the `RateLimit-Policy` header omits the `qu` (quota unit) parameter.
    #[default]
    Requests,
    /// The quota counts bytes of content.
    ContentBytes,
}

/// The policies of a limit, as prepared header values.
#[derive(Clone, Debug)]
pub(crate) struct Policies {
    /// The name of the whole limit.
    name: Box<str>,
    header: HeaderValue,
    policies: Box<[Policy]>,
}

#[derive(Clone, Debug)]
struct Policy {
    name: Box<str>,
    /// The beginning of its `RateLimit` field: `"name";r=`.
    prefix: Box<[u8]>,
    tokens: u64,
    period_micros: u64,
    burst: u64,
    /// Whether the algorithm counts in windows. Otherwise it is a bucket, into which tokens flow steadily.
    is_windowed: bool,
}

/// The fields after a denial, with the policy and the waiting time.
pub(super) struct Exceeded<'a> {
    pub(super) policy: &'a str,
    pub(super) seconds: u64,
    pub(super) fields: Fields,
}

impl Policies {
    /// Prepares the policies of `limit`. `name` must have passed `check_name`.
    pub(crate) fn new(name: &str, unit: QuotaUnit, limit: &Limit) -> Self {
        let has_one_part = limit.parts().len() == 1;
        let mut header = String::new();

        let mut policies = Vec::new();
        for part in limit.parts() {
            let quota = part.quota();
            // Several policies are told apart by their rates, as in `api-10/s`.
            let name = if has_one_part {
                name.to_owned()
            } else {
                format!("{name}-{}", rate(quota))
            };

            let quoted_name = format!("\"{}\"", escape(&name));
            let (tokens_per_window, window_seconds) = per_window(quota);
            let separator = if header.is_empty() { "" } else { ", " };
            header += &format!("{separator}{quoted_name};q={tokens_per_window};w={window_seconds}");

            if unit == QuotaUnit::ContentBytes {
                header += ";qu=\"content-bytes\"";
            }

            policies.push(Policy {
                name: name.into(),
                prefix: format!("{quoted_name};r=").into_bytes().into(),
                tokens: quota.tokens(),
                period_micros: micros(quota.period()),
                burst: quota.burst(),
                is_windowed: part.algorithm().is_windowed(),
            });
        }

        Self {
            name: name.into(),
            header: header_value(header.as_bytes()),
            policies: policies.into(),
        }
    }

    /// The field `RateLimit-Policy`.
    #[inline]
    pub(super) fn header(&self) -> HeaderValue {
        self.header.clone()
    }

    #[inline]
    pub(super) const fn has_several(&self) -> bool {
        self.policies.len() > 1
    }

    /// The fields after an allowed request. `parts` is empty if the store has not reported them.
    #[inline]
    pub(super) fn allowed(&self, of_all: Remaining, parts: &[Remaining]) -> Fields {
        let [policy] = &*self.policies else {
            return match parts {
                [of_all] => self.allowed_by_each(of_all.tokens, &[]),
                _ => self.allowed_by_each(of_all.tokens, parts),
            };
        };

        let Remaining { tokens, reset_after } = parts.first().copied().unwrap_or(of_all);
        let limit = policy.field(tokens, policy.seconds_to_report(tokens, micros(reset_after)));
        Fields::with_limit(self.header(), limit)
    }

    /// A line of `RateLimit` for each policy. The strictest comes first, for clients that read only one.
    fn allowed_by_each(&self, tokens: u64, parts: &[Remaining]) -> Fields {
        // Without a report, it is only known that each part has at least the tokens that all of them allow.
        let at_least = Remaining {
            tokens,
            reset_after: Duration::ZERO,
        };

        let mut items = Vec::with_capacity(self.policies.len());
        for (index, policy) in self.policies.iter().enumerate() {
            let Remaining { tokens, reset_after } = parts.get(index).copied().unwrap_or(at_least);
            items.push((
                policy,
                tokens,
                policy.seconds_to_report(tokens, micros(reset_after)),
            ));
        }
        items.sort_by_key(|&(_, tokens, seconds)| (tokens, Reverse(seconds)));

        self.with_lines(
            items
                .iter()
                .map(|&(policy, tokens, seconds)| policy.field(tokens, seconds)),
        )
    }

    fn with_lines(&self, mut lines: impl Iterator<Item = HeaderValue>) -> Fields {
        Fields {
            policy: Some(self.header()),
            limit: lines.next(),
            further_limits: lines.collect(),
        }
    }

    /// The fields after a denied request of this cost. They name the policy that has denied it, or all policies
    /// if `parts` does not tell.
    pub(super) fn denied(&self, cost: u32, retry_after: Duration, parts: &[Remaining]) -> Exceeded<'_> {
        let seconds = whole_seconds(retry_after).max(1);
        let (policy, named) = match self.denying_policy(cost, parts) {
            Some(policy) => (&policy.name, slice::from_ref(policy)),
            None => (&self.name, &*self.policies),
        };

        Exceeded {
            policy,
            seconds,
            fields: self.with_lines(named.iter().map(|policy| policy.field(0, seconds))),
        }
    }

    /// Of the policies that have too few tokens for `cost`, the one that recovers last.
    fn denying_policy(&self, cost: u32, parts: &[Remaining]) -> Option<&Policy> {
        if parts.len() != self.policies.len() {
            return None;
        }

        let reported = self.policies.iter().zip(parts);
        let short = reported.filter(|(_, part)| part.tokens < u64::from(cost));
        short
            .max_by_key(|(_, part)| part.reset_after)
            .map(|(policy, _)| policy)
    }

    /// The name of the policy with this burst, or else of the first one.
    pub(super) fn name_by_burst(&self, burst: u64) -> &str {
        let policy = self
            .policies
            .iter()
            .find(|policy| policy.burst == burst)
            .or_else(|| self.policies.first());
        policy.map_or("", |policy| &policy.name)
    }
}

impl Policy {
    /// The parameter `t`, in seconds: the time in which `remaining` tokens flow in. A client that spreads its
    /// requests over this time keeps to the rate. For a windowed algorithm, it lasts at least until the
    /// reset.
    #[inline]
    fn seconds_to_report(&self, remaining: u64, reset_micros: u64) -> u64 {
        let refill = self.refill_micros(remaining.max(1));
        let micros = match (self.is_windowed, remaining, reset_micros) {
            (false, ..) => refill,
            // There is nothing left to spread out, so the client can return as soon as the window resets.
            (true, 0, 1..) => reset_micros,
            (true, ..) => refill.max(reset_micros),
        };

        micros.div_ceil(1_000_000).min(MAX_INTEGER)
    }

    /// Microseconds in which this many tokens flow in.
    #[inline]
    fn refill_micros(&self, tokens: u64) -> u64 {
        match tokens.checked_mul(self.period_micros) {
            Some(product) => product.div_ceil(self.tokens),
            None => {
                let product = u128::from(tokens) * u128::from(self.period_micros);
                u64::try_from(product.div_ceil(u128::from(self.tokens))).unwrap_or(u64::MAX)
            }
        }
    }

    #[inline]
    fn field(&self, remaining: u64, seconds: u64) -> HeaderValue {
        let mut buffer = FieldBuffer {
            bytes: [0; MAX_FIELD_LEN],
            len: 0,
        };
        let mut digits = (itoa::Buffer::new(), itoa::Buffer::new());
        let remaining = digits.0.format(remaining.min(MAX_INTEGER)).as_bytes();
        let seconds = digits.1.format(seconds).as_bytes();

        buffer.push(&self.prefix);
        buffer.push(remaining);
        buffer.push(b";t=");
        buffer.push(seconds);
        buffer.push(b";a=");
        buffer.push(remaining);
        buffer.push(b";w=");
        buffer.push(seconds);
        header_value(&buffer.bytes[..buffer.len])
    }
}

/// A text buffer on the stack. `format!` would take longer than the decision.
struct FieldBuffer {
    bytes: [u8; MAX_FIELD_LEN],
    len: usize,
}

impl FieldBuffer {
    #[inline(always)]
    fn push(&mut self, bytes: &[u8]) {
        // `MAX_FIELD_LEN` has room for the longest field, so nothing is left out.
        if let Some(space) = self.bytes.get_mut(self.len..self.len + bytes.len()) {
            space.copy_from_slice(bytes);
            self.len += bytes.len();
        }
    }
}

/// Seconds, rounded up.
pub(super) fn whole_seconds(duration: Duration) -> u64 {
    duration
        .as_secs()
        .saturating_add(u64::from(duration.subsec_nanos() > 0))
        .min(MAX_INTEGER)
}

/// Escapes printable ASCII for a quoted string.
pub(super) fn escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"")
}

/// The rate as text, such as `10/s`.
fn rate(quota: &Quota) -> String {
    // The first word of a quota such as `10/s burst 5`.
    let text = quota.to_string();
    text.split(' ').next().unwrap_or_default().to_owned()
}

/// Whole tokens and seconds of a window. The fields do not support fractions of a second.
fn per_window(quota: &Quota) -> (u64, u64) {
    let window_seconds = whole_seconds(quota.period());
    let tokens = u128::from(quota.tokens()) * u128::from(window_seconds) * 1_000_000;
    let tokens_per_window = tokens / u128::from(micros(quota.period()).max(1));
    (
        u64::try_from(tokens_per_window)
            .unwrap_or(u64::MAX)
            .min(MAX_INTEGER),
        window_seconds,
    )
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX)
}

/// Converts a field, which is always printable ASCII. Invalid bytes would give an empty list, which is valid.
#[inline]
fn header_value(bytes: &[u8]) -> HeaderValue {
    HeaderValue::from_bytes(bytes).unwrap_or_else(|_| HeaderValue::from_static(""))
}
