//! The Lua scripts that decide on a Redis server: the choice of the script, its arguments, and its reply.
//!
//! A script receives one key, `KEYS[1]`, and whole numbers as decimal text:
//!
//! | `ARGV` | |
//! |---|---|
//! | 1 | the operation: 1 take, 2 take up to, 3 peek, 4 refund. If the key contains the name of a limit, 10 times (the length of the prefix + 1) is added |
//! | 2 | the cost, in tokens |
//! | 3 | the time in microseconds, for tests; 0 for the server's |
//! | 4 | when the tokens were taken, for a refund; otherwise 0 |
//! | 5, .. | for each part of the limit: 1 and the five numbers of a bucket; 2 and the same for a queue; 3 and the two numbers of a fixed window; 4 and the three of a sliding counter; 5 and the two of a log |
//!
//! It replies with integers: `{0, 0, at, retry_after}` for a denial,
//! `{1, taken, at, remaining, reset_after, delay}` for a grant, `{2, 0, at, burst}` for a cost that exceeds
//! the burst, and `{3, 0, at}` for a refund. If it replies with an error, nothing was changed: [`NEWER`],
//! [`DAMAGED`], or `WRONGTYPE` if the key holds another type.
//!
//! The [scripts for many keys](Script::text_for_many) receive one or more keys, and the same arguments. They
//! reply with one list of integers, which [`parse_responses`] parses.
//!
//! For a [named](Limit::named) limit, [`RedisStore`](super::RedisStore) runs other scripts, which keep a
//! state for each part. They are not public.
//!
//! Waiting times of more than 2^53 microseconds (285 years) are reported as 2^53.

use std::{iter, time::Duration};

#[doc(hidden)]
#[expect(deprecated, reason = "the former names stay at their paths")]
pub use crate::deprecated::script::{Request, answer, answers, refunded};
use crate::{
    Algorithm, Decision, Error, ErrorKind, Limit, Part, Request as TokenRequest, Response, Result,
    limit::PartId, store::no_cost,
};

/// The error code of a script if the value of the key was written by a newer release.
pub const NEWER: &str = "RLFORMAT";
/// The error code of a script if the value of the key is not valid in any release.
pub const DAMAGED: &str = "RLCORRUPT";

/// Numbers from here on are not exact in Lua.
const EXACT: u64 = 1 << 53;
/// The maximum number of tokens in a window. With more, adding a cost could exceed `EXACT`.
const MAX_TOKENS: u64 = 1 << 52;
/// The state has one byte for the number of parts.
const MAX_PARTS: usize = 255;

// The first number of a reply.
const DENIED: i64 = 0;
const ALLOWED: i64 = 1;
const NEVER_FITS: i64 = 2;
const REFUNDED: i64 = 3;

/// A script, as it is sent to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Script {
    /// For a token bucket, under any of its names, or a leaky bucket as a queue.
    Bucket,
    /// For a fixed window.
    Window,
    /// For a sliding window counter.
    Counter,
    /// For a sliding window log.
    Log,
    /// For a limit of several parts.
    All,
}

/// Concatenates files of the directory `lua`.
macro_rules! lua {
    ($($file:literal)+) => {
        concat!($(include_str!(concat!("lua/", $file, ".lua"))),+)
    };
}

/// Builds a script for limits of one part, from the files behind the prelude. `$head` is the first two bytes
/// of its state as a big-endian number: 12642 is `1b`, 12646 is `1f`, and 12643 is `1c`.
macro_rules! one {
    ($head:literal $($file:literal)+) => {
        concat!(lua!("prelude"), "local head = ", $head, "\n", lua!($($file)+))
    };
}

/// Wraps the file of an algorithm in a Lua function of the same name, for limits of several parts (quotas).
macro_rules! function {
    ($file:literal) => {
        concat!(
            "local function ",
            $file,
            "(arg, op, cost, value, offset, ring)\n",
            "local status, left, reset, delay, state, ttl_micros, new_ring, new_slot, new_entries = REFUNDED, 0, 0, 0\n",
            lua!($file),
            "return status, cost, left, reset, delay, state, ttl_micros, new_ring, new_slot, new_entries\nend\n\n",
        )
    };
}

/// The functions of all algorithms.
macro_rules! functions {
    () => {
        concat!(
            function!("token_bucket"),
            function!("fixed_window"),
            function!("sliding_window_counter"),
            function!("sliding_window_log"),
        )
    };
}

/// Builds a script for any number of parts. `$id_args` is the number of arguments that identify a part: 2 for
/// a named limit, and otherwise 0. The two lists name the files before and after the functions of the
/// algorithms.
macro_rules! parts {
    ($id_args:literal, $($before:literal)+, $($after:literal)+) => {
        concat!(lua!("prelude" $($before)+), "local id_args = ", $id_args, "\n", functions!(), lua!($($after)+))
    };
}

/// The scripts for a named limit, for one key and for many. They keep a *slot* for each part: its state,
/// together with its `PartId`.
const NAMED: [&str; 2] = [
    concat!(
        parts!("2", "log_entries", "one_named" "set" "reply"),
        "end\n",
        lua!("parts" "get_named" "all" "set_named" "reply"),
    ),
    parts!("2", "numbers" "log_entries", "parts" "each_key" "get_named" "all" "set_named" "next_key"),
];

/// The text of a script, and the hash by which servers know it.
pub(super) struct Source {
    pub(super) text: &'static str,
    pub(super) hash: String,
}

/// All scripts of a store, each for one key and for many.
pub(super) struct Sources {
    unnamed: [[Source; 2]; Script::ALL.len()],
    named: [Source; 2],
}

impl Sources {
    pub(super) fn new() -> Self {
        let source = |text| Source {
            text,
            hash: ::redis::Script::new(text).get_hash().to_owned(),
        };

        Self {
            unnamed: Script::ALL.map(|script| [script.text(), script.text_for_many()].map(source)),
            named: NAMED.map(source),
        }
    }

    pub(super) fn for_one(&self, limit: &Limit) -> &Source {
        &self.of(limit)[0]
    }

    pub(super) fn for_many(&self, limit: &Limit) -> &Source {
        &self.of(limit)[1]
    }

    fn of(&self, limit: &Limit) -> &[Source; 2] {
        if limit.has_slots() {
            &self.named
        } else {
            &self.unnamed[Script::of(limit) as usize]
        }
    }
}

impl Script {
    /// All of them.
    pub const ALL: [Self; 5] = [Self::Bucket, Self::Window, Self::Counter, Self::Log, Self::All];

    /// The script for `limit`.
    #[must_use]
    pub fn of(limit: &Limit) -> Self {
        let mut parts = limit.parts();
        match (parts.next().map(Part::algorithm), parts.next()) {
            (_, Some(_)) | (None, None) => Self::All,
            (Some(Algorithm::FixedWindow), None) => Self::Window,
            (Some(Algorithm::SlidingWindowCounter), None) => Self::Counter,
            (Some(Algorithm::SlidingWindowLog), None) => Self::Log,
            (Some(_), None) => Self::Bucket,
        }
    }

    /// The text of the script for one key.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Bucket => one!("12642" "get" "token_bucket" "set" "reply"),
            Self::Window => one!("12646" "get" "fixed_window" "set" "reply"),
            Self::Counter => one!("12643" "get" "sliding_window_counter" "set" "reply"),
            Self::Log => lua!("prelude" "log_entries" "get_log" "sliding_window_log" "set_log" "reply"),
            Self::All => parts!("0", "log_entries", "parts" "get_all" "all" "set_all" "reply"),
        }
    }

    /// The text of the script that makes the same decision on each of many keys. Its state is the same.
    ///
    /// After an error, the script replies for the preceding keys, and leaves the remaining ones unchanged.
    #[must_use]
    pub const fn text_for_many(self) -> &'static str {
        match self {
            Self::Bucket => one!("12642" "numbers" "each_key" "get" "token_bucket" "set" "next_key"),
            Self::Window => one!("12646" "numbers" "each_key" "get" "fixed_window" "set" "next_key"),
            Self::Counter => {
                one!("12643" "numbers" "each_key" "get" "sliding_window_counter" "set" "next_key")
            }
            Self::Log => {
                lua!("prelude" "numbers" "log_entries" "each_key" "get_log" "sliding_window_log" "set_log" "next_key")
            }
            Self::All => {
                parts!("0", "numbers" "log_entries", "parts" "each_key" "get_all" "all" "set_all" "next_key")
            }
        }
    }
}

/// What a script is to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Requests a decision.
    Ask(TokenRequest),
    /// Gives back `cost` tokens that were taken at `taken_at`.
    Refund {
        /// Tokens.
        cost: u32,
        /// The time at which they were taken, from [`Response::at`].
        taken_at: u64,
    },
}

/// The numbers in `ARGV` for `operation` under `limit`. `now` replaces the time of the server in tests.
///
/// # Errors
///
/// [`Invalid`](crate::ErrorKind::Invalid) if the cost is zero, [`Config`](crate::ErrorKind::Config) if the
/// limit cannot be counted exactly in Lua.
pub fn arguments(limit: &Limit, operation: Operation, now: Option<u64>) -> Result<Vec<u64>> {
    arguments_with_ids(limit, operation, now, iter::empty())
}

/// The numbers in `ARGV`. Each of `ids` follows the numbers of its part, as the scripts for a named limit
/// need.
pub(super) fn arguments_with_ids(
    limit: &Limit,
    operation: Operation,
    now: Option<u64>,
    mut ids: impl Iterator<Item = PartId>,
) -> Result<Vec<u64>> {
    let (op, cost, taken_at) = match operation {
        Operation::Ask(TokenRequest::Take(cost)) => (1, cost, 0),
        Operation::Ask(TokenRequest::TakeUpTo(cost)) => (2, cost, 0),
        Operation::Ask(TokenRequest::Peek(cost)) => (3, cost, 0),
        // The cap keeps the time exact in Lua.
        Operation::Refund { cost, taken_at } => (4, cost, taken_at.min(MAX_TOKENS)),
    };

    if cost == 0 {
        return Err(no_cost(BACKEND));
    }

    let parts = limit.parts();
    if parts.len() > MAX_PARTS {
        return Err(uncountable(format!(
            "{} quotas on one key: at most {MAX_PARTS}",
            parts.len()
        )));
    }

    // A part has at most 8 arguments: its code, five numbers, and two for its id.
    let mut arguments = Vec::with_capacity(4 + 8 * parts.len());
    arguments.extend([op, u64::from(cost), now.unwrap_or(0), taken_at]);

    for part in parts {
        let (numbers, count) = part.numbers();
        let (algorithm_code, is_exact) = match part.algorithm() {
            Algorithm::TokenBucket | Algorithm::Gcra | Algorithm::LeakyBucket => {
                (1, is_exact_in_lua(numbers))
            }
            Algorithm::LeakyBucketQueue => (2, is_exact_in_lua(numbers)),
            Algorithm::FixedWindow => (3, numbers[0] <= MAX_TOKENS),
            Algorithm::SlidingWindowCounter => (4, true),
            Algorithm::SlidingWindowLog => (5, numbers[0] <= MAX_TOKENS),
        };

        if !is_exact {
            return Err(uncountable(format!(
                "{} cannot be counted exactly in Lua: use fewer tokens",
                part.quota()
            )));
        }

        arguments.push(algorithm_code);
        arguments.extend(&numbers[..count]);

        if let Some(id) = ids.next() {
            arguments.extend([id.period, id.variant]);
        }
    }

    Ok(arguments)
}

/// Whether the ticks until a bucket is full, plus one period, stay below 2^53. Concurrent calls may put a
/// state ahead by up to that period.
fn is_exact_in_lua([burst, scale, inflow, _, period]: [u64; 5]) -> bool {
    (burst * scale).div_ceil(inflow) + period < EXACT
}

/// Parses a reply to an [`Request`](crate::Request).
///
/// # Errors
///
/// [`Corrupt`](crate::ErrorKind::Corrupt) if no script of this release replies like this.
pub fn parse_response(reply: &[i64]) -> Result<Response> {
    let unsigned = |number| u64::try_from(number).map_err(|_| unexpected_reply(reply));
    let micros = |number| unsigned(number).map(Duration::from_micros);

    let (decision, taken, at) = match *reply {
        [DENIED, taken, at, retry_after] => {
            let retry_after = micros(retry_after)?;
            (Decision::Denied { retry_after }, taken, at)
        }
        [ALLOWED, taken, at, remaining, reset_after, delay] => {
            let decision = Decision::Allowed {
                remaining: unsigned(remaining)?,
                reset_after: micros(reset_after)?,
                delay: micros(delay)?,
            };
            (decision, taken, at)
        }
        [NEVER_FITS, taken, at, burst] => {
            let burst = unsigned(burst)?;
            (Decision::NeverFits { burst }, taken, at)
        }
        _ => return Err(unexpected_reply(reply)),
    };

    Ok(Response {
        decision,
        taken: u32::try_from(taken).map_err(|_| unexpected_reply(reply))?,
        at: unsigned(at)?,
    })
}

/// Parses the reply of a [script for many keys](Script::text_for_many): the responses for the first keys, up
/// to the first error.
///
/// # Errors
///
/// [`Corrupt`](crate::ErrorKind::Corrupt) if no script of this release replies like this.
pub fn parse_responses(reply: &[i64]) -> Result<Vec<Response>> {
    // The reply begins with the time, which all keys share. Each key then has 5 numbers for a grant, or else 2.
    let Some((&at, mut rest)) = reply.split_first() else {
        return Err(unexpected_reply(reply));
    };

    let mut responses = Vec::with_capacity(rest.len() / 2);
    while !rest.is_empty() {
        let (response, after) = match *rest {
            [ALLOWED, taken, remaining, reset, delay, ..] => (
                parse_response(&[ALLOWED, taken, at, remaining, reset, delay])?,
                &rest[5..],
            ),
            // A denial with its waiting time, or a cost that never fits with the burst.
            [status, value, ..] => (parse_response(&[status, 0, at, value])?, &rest[2..]),
            _ => return Err(unexpected_reply(reply)),
        };

        responses.push(response);
        rest = after;
    }

    Ok(responses)
}

/// Parses a reply to a [`Operation::Refund`].
///
/// # Errors
///
/// [`Corrupt`](crate::ErrorKind::Corrupt) if no script of this release replies like this.
pub fn parse_refund(reply: &[i64]) -> Result<()> {
    match reply {
        [REFUNDED, 0, _] => Ok(()),
        _ => Err(unexpected_reply(reply)),
    }
}

const BACKEND: &str = "redis";

#[cold]
fn unexpected_reply(reply: &[i64]) -> Error {
    let shown = &reply[..reply.len().min(8)];
    Error::new(
        ErrorKind::Corrupt,
        BACKEND,
        "acquire",
        format!("the script replied {shown:?}"),
    )
}

#[cold]
fn uncountable(message: String) -> Error {
    Error::new(ErrorKind::Config, BACKEND, "acquire", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(algorithm: Algorithm, quota: &str) -> Limit {
        Limit::new(algorithm, quota.parse().unwrap()).unwrap()
    }

    #[test]
    fn a_reply_is_parsed() {
        let us = Duration::from_micros;
        let decision = Decision::Allowed {
            remaining: 7,
            reset_after: us(8),
            delay: us(9),
        };

        assert_eq!(
            parse_response(&[1, 3, 5, 7, 8, 9]).unwrap(),
            Response {
                decision,
                taken: 3,
                at: 5
            }
        );

        let decision = Decision::Denied { retry_after: us(7) };
        assert_eq!(
            parse_response(&[0, 0, 5, 7]).unwrap(),
            Response {
                decision,
                taken: 0,
                at: 5
            }
        );

        let decision = Decision::NeverFits { burst: 7 };
        assert_eq!(
            parse_response(&[2, 0, 5, 7]).unwrap(),
            Response {
                decision,
                taken: 0,
                at: 5
            }
        );

        parse_refund(&[3, 0, 5]).unwrap();
    }

    #[test]
    fn a_reply_for_many_keys_has_a_response_for_each() {
        let one_by_one = [
            &[1, 3, 5, 7, 8, 9][..],
            &[0, 0, 5, 7],
            &[2, 0, 5, 6],
            &[1, 1, 5, 0, 1, 0],
        ];

        let expected: Vec<_> = one_by_one
            .iter()
            .map(|reply| parse_response(reply).unwrap())
            .collect();
        assert_eq!(
            parse_responses(&[5, 1, 3, 7, 8, 9, 0, 7, 2, 6, 1, 1, 0, 1, 0]).unwrap(),
            expected
        );
        assert_eq!(parse_responses(&[5]).unwrap(), [], "an error on the first key");

        for reply in [
            &[][..],
            &[5, 0],
            &[5, 1, 3, 7, 8],
            &[5, 3, 0],
            &[5, 0, 7, 4, 1],
            &[-5, 0, 7],
        ] {
            assert_eq!(
                parse_responses(reply).unwrap_err().kind(),
                ErrorKind::Corrupt,
                "{reply:?}"
            );
        }
    }

    #[test]
    fn any_other_reply_is_corrupt() {
        let malformed: [&[i64]; 9] = [
            &[],
            &[1],
            &[0, 0, 5],
            &[3, 0, 5],
            &[4, 0, 5, 7],
            &[-1, 0, 5, 7],
            &[0, 0, -5, 7],
            &[1, 1 << 32, 5, 7, 8, 9],
            &[1, 3, 5, 7, 8, 9, 10],
        ];

        for reply in malformed {
            assert_eq!(
                parse_response(reply).unwrap_err().kind(),
                ErrorKind::Corrupt,
                "{reply:?}"
            );
        }
        assert_eq!(parse_refund(&[1, 0, 5]).unwrap_err().kind(), ErrorKind::Corrupt);
    }

    #[test]
    fn arguments_are_the_request_and_the_numbers_of_each_part() {
        let take = Operation::Ask(TokenRequest::Take(3));
        let of = |algorithm, quota| arguments(&limit(algorithm, quota), take, None).unwrap();
        assert_eq!(
            of(Algorithm::Gcra, "10/s burst 20"),
            [1, 3, 0, 0, 1, 20, 100_000, 1, 1, 1_000_000]
        );
        assert_eq!(of(Algorithm::FixedWindow, "10/s"), [1, 3, 0, 0, 3, 10, 1_000_000]);
        assert_eq!(
            of(Algorithm::SlidingWindowCounter, "10/s"),
            [1, 3, 0, 0, 4, 10, 1_000_000, 1]
        );
        assert_eq!(
            of(Algorithm::SlidingWindowLog, "10/s"),
            [1, 3, 0, 0, 5, 10, 1_000_000]
        );

        let two = [
            limit(Algorithm::FixedWindow, "1/s"),
            limit(Algorithm::SlidingWindowLog, "9/h"),
        ];
        let two = Limit::all_of(two).unwrap();
        let refund = Operation::Refund { cost: 2, taken_at: 5 };

        assert_eq!(
            arguments(&two, refund, Some(7)).unwrap(),
            [4, 2, 7, 5, 3, 1, 1_000_000, 5, 9, 3_600_000_000]
        );
        assert_eq!(Script::of(&two), Script::All);
    }

    #[test]
    fn what_lua_cannot_count_is_refused() {
        let refused = |limit: &Limit| {
            arguments(limit, Operation::Ask(TokenRequest::Take(1)), None)
                .unwrap_err()
                .kind()
        };

        for algorithm in [Algorithm::FixedWindow, Algorithm::SlidingWindowLog] {
            assert_eq!(
                refused(&limit(algorithm, "31536000000000000/365day")),
                ErrorKind::Config
            );
        }

        assert_eq!(
            refused(&limit(Algorithm::TokenBucket, "1/365day burst 285")),
            ErrorKind::Config
        );

        let many = Limit::all_of((0..256).map(|_| limit(Algorithm::FixedWindow, "1/s"))).unwrap();
        assert_eq!(refused(&many), ErrorKind::Config);

        let zero = arguments(
            &limit(Algorithm::Gcra, "1/s"),
            Operation::Ask(TokenRequest::Peek(0)),
            None,
        );
        assert_eq!(zero.unwrap_err().kind(), ErrorKind::Invalid);
    }
}
