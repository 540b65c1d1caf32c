//! The token bucket: a bucket refills at a steady rate until it holds `burst` tokens. A request takes its
//! whole cost from the bucket, or is denied.
//!
//! ```text
//! tokens = min(burst, tokens + rate * (now - last))
//! last = now
//! if tokens >= cost { tokens -= cost; allow } else { deny }
//! ```
//!
//! `examples/textbook_token_bucket.rs` runs this form. The code here stores only the time at which the bucket
//! is full again, which is equivalent and fits one atomic word.
//!
//! J. Turner, "New directions in communications", IEEE Communications Magazine 24(10), 1986.
//!
//! The arithmetic is in `bucket.rs`. Times are microseconds. A `word` is a state that is packed into 64 bits.

use std::time::Duration;

use crate::{
    Decision, Quota, QuotaError, Rule, State,
    bucket::{Bucket, BucketState},
    rule::allow_unpacked,
};

/// A [`Quota`] enforced by a token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenBucket(Bucket);

impl TokenBucket {
    /// Creates the rule that enforces `quota`.
    ///
    /// # Errors
    ///
    /// [`QuotaError::Uncountable`] if the rate and burst cannot be represented to within 1 ppm by integers
    /// below 2^53.
    pub fn new(quota: &Quota) -> Result<Self, QuotaError> {
        Bucket::new(quota).map(Self)
    }

    /// The general path of `take`, which works for every rate. The state is passed by value, so that the fast
    /// path keeps it in registers.
    #[inline(never)]
    fn take_slow(&self, mut state: BucketState, now: u64, cost: u64) -> (BucketState, Decision) {
        let decision = self.0.view(&mut state, now).decide(&mut state, cost);
        (state, decision)
    }

    /// The time until the bucket of `state` is full.
    pub(crate) fn until_full(&self, state: &BucketState, now: u64) -> Duration {
        self.0.view(&mut state.clone(), now).until_full()
    }

    pub(crate) const fn bucket(&self) -> &Bucket {
        &self.0
    }
}

impl Rule for TokenBucket {
    type State = BucketState;

    #[inline(always)]
    fn take(&self, state: &mut BucketState, now: u64, cost: u32) -> Decision {
        let cost = u64::from(cost);
        if cost > self.0.burst {
            return Decision::NeverFits { burst: self.0.burst };
        }

        if let Some(view) = self.0.usual_view(*state, now) {
            return view.decide(state, cost);
        }

        let (next, decision) = self.take_slow(*state, now, cost);
        *state = next;
        decision
    }

    #[inline(always)]
    fn allow_packed(&self, word: u64, now: u64) -> Option<(u64, bool)> {
        let mut state = BucketState::unpack(word);
        let Some(view) = self.0.usual_view(state, now) else {
            return allow_unpacked(self, word, now);
        };

        // The compiler drops the divisions for the rest of the decision.
        let is_allowed = view.decide(&mut state, 1).is_allowed();
        Some((state.pack()?, is_allowed))
    }

    fn available(&self, state: &BucketState, now: u64) -> u64 {
        self.0.view(&mut state.clone(), now).tokens()
    }

    fn refund(&self, state: &mut BucketState, now: u64, _taken_at: u64, cost: u32) {
        *state = self.0.view(state, now).refund(u64::from(cost));
    }

    fn repair(&self, state: &mut BucketState, now: u64) {
        // `view` corrects a state from before the clock was set back. Only that side effect is needed.
        self.0.view(state, now);
    }

    #[inline(always)]
    fn is_ahead(&self, word: u64, now: u64) -> bool {
        self.0.is_ahead(word, now)
    }
}

/// Implements [`Rule`](crate::Rule) for a newtype around [`TokenBucket`], by forwarding to it.
macro_rules! forward_rule_to_token_bucket {
    ($rule:ty) => {
        impl crate::Rule for $rule {
            type State = crate::BucketState;

            #[inline]
            fn take(&self, state: &mut crate::BucketState, now: u64, cost: u32) -> crate::Decision {
                self.0.take(state, now, cost)
            }

            fn available(&self, state: &crate::BucketState, now: u64) -> u64 {
                self.0.available(state, now)
            }

            fn refund(&self, state: &mut crate::BucketState, now: u64, taken_at: u64, cost: u32) {
                self.0.refund(state, now, taken_at, cost);
            }

            fn repair(&self, state: &mut crate::BucketState, now: u64) {
                self.0.repair(state, now);
            }

            #[inline]
            fn is_ahead(&self, word: u64, now: u64) -> bool {
                self.0.is_ahead(word, now)
            }
        }
    };
}

pub(crate) use forward_rule_to_token_bucket;
