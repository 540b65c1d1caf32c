//! The fraction of a limit that a [`Fallback`](crate::fallback::Fallback) enforces by itself.

use std::time::Duration;

use super::{AnyRule, Limit, LimitState, Part, Parts};
use crate::{Quota, QuotaError, fixed_window::FixedWindow};

/// The tokens that a key has in use under one part of a limit.
pub(crate) struct Usage {
    pub(crate) tokens: u64,
    /// The time until there are fewer.
    pub(crate) falls_after: Option<Duration>,
}

impl Limit {
    /// The usage of each part in `state`.
    pub(crate) fn usage(&self, state: &LimitState, now: u64) -> Vec<Usage> {
        self.read_parts(state, now, |part, state, now| {
            let left = part.remaining(state, now).tokens;
            let one_more = u32::try_from(left + 1).unwrap_or(u32::MAX);
            Usage {
                tokens: part.quota.burst().saturating_sub(left),
                falls_after: part.peek(state, now, one_more).retry_after(),
            }
        })
    }

    /// This limit with `scale` applied to the tokens and the burst of each part, for a store in memory. It
    /// keeps its name.
    pub(crate) fn scaled(&self, scale: impl Fn(u64) -> u64) -> Result<Self, QuotaError> {
        let parts = match &self.parts {
            Parts::One(part) => Parts::One(part.scaled(&scale)?),
            Parts::All(_) | Parts::Slotted(_) => {
                let parts = self.parts().map(|part| part.scaled(&scale));
                Parts::All(parts.collect::<Result<_, _>>()?)
            }
        };
        let scaled = Self::unnamed(parts).or_named_as(Some(self));

        // With slots, the parts keep their state through edits, as they do on the server.
        if scaled.has_slots() && scaled.only_rule().is_none() {
            return Ok(Self::unnamed(Parts::Slotted(Box::new(scaled))).or_named_as(Some(self)));
        }
        Ok(scaled)
    }
}

impl Part {
    fn scaled(&self, scale: impl Fn(u64) -> u64) -> Result<Self, QuotaError> {
        let tokens = scale(self.quota.tokens());
        let quota = Quota::new(tokens, self.quota.period())?.with_burst(scale(self.quota.burst()))?;

        // The quota alone does not tell a calendar month from 31 days.
        let rule = if self.rule == AnyRule::FixedWindow(FixedWindow::monthly(self.quota.tokens())) {
            AnyRule::FixedWindow(FixedWindow::monthly(tokens))
        } else {
            AnyRule::new(self.algorithm(), &quota)?
        };
        Ok(Self { quota, rule, ..*self })
    }
}
