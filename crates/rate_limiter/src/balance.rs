//! The tokens that a key has left.

use crate::{Decision, Limit, store::Remaining};

/// The tokens that a key has left, as returned by [`remaining`](crate::RateLimiter::remaining).
///
/// ```
/// let limiter = rate_limiter::RateLimiter::keyed("10/h and 1000/month")?;
/// limiter.try_acquire("ann", 4)?;
///
/// let balance = limiter.try_remaining("ann")?;
/// assert_eq!(balance.tokens, 6);
/// assert_eq!(balance.by_part, [6, 996]);
/// # Ok::<(), rate_limiter::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Balance {
    /// The number of tokens that the key can take now. If the limit has several quotas, this is the lowest of
    /// their balances.
    pub tokens: u64,
    /// The tokens left in each of the limit's [quotas](Limit::parts), in the same order. This is empty if the
    /// limit has several quotas and a custom store does not
    /// [report them separately](crate::Store::decide).
    pub by_part: Vec<u64>,
}

impl Balance {
    /// Reads the balance from a `peek` of cost 1, and from the `parts` that the store has reported with it.
    pub(crate) fn new(limit: &Limit, peek: Decision, parts: &[Remaining]) -> Self {
        // A peek counts its own token as taken.
        let by_peek = match peek {
            Decision::Allowed { remaining, .. } => remaining.saturating_add(1),
            Decision::Denied { .. } | Decision::NeverFits { .. } => 0,
        };
        // The parts come first, because `Leased` decides a peek on its batch alone.
        let tokens = parts.iter().map(|part| part.tokens).min().unwrap_or(by_peek);

        let by_part = match limit.parts().len() {
            1 => vec![tokens],
            count if count == parts.len() => parts.iter().map(|part| part.tokens).collect(),
            _ => Vec::new(),
        };
        Self { tokens, by_part }
    }
}
