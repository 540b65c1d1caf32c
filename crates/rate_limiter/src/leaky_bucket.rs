//! The leaky bucket: requests leave at a constant rate.
//!
//! The bucket's level equals the tokens that are missing from a token bucket, so this module delegates to the
//! token bucket. See `examples/textbook_leaky_bucket.rs` for the textbook form.
//!
//! J. Turner, "New directions in communications", 1986. Two variants are in use:
//!
//! - As a **meter**, the bucket fills with each request and leaks at the rate. A request that would make it
//!   overflow is denied. It admits exactly the same requests as a [token bucket](crate::token_bucket).
//! - As a **queue**, requests wait in the bucket and leave it one after the other, which smooths a burst to
//!   the rate. The decision says *when* an admitted request may go ahead. The bucket holds `burst` tokens.

use crate::{
    BucketState, Decision, Quota, QuotaError, Rule,
    token_bucket::{TokenBucket, forward_rule_to_token_bucket},
};

/// A [`Quota`] enforced by a leaky bucket that denies requests when it is full, and never delays them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeakyBucketMeter(TokenBucket);

/// A [`Quota`] enforced by a leaky bucket that queues requests, and delays them to a constant rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeakyBucketQueue(TokenBucket);

impl LeakyBucketMeter {
    /// Creates the rule that enforces `quota`.
    ///
    /// # Errors
    ///
    /// [`QuotaError::Uncountable`] if the rate and burst cannot be represented to within 1 ppm by integers
    /// below 2^53.
    pub fn new(quota: &Quota) -> Result<Self, QuotaError> {
        TokenBucket::new(quota).map(Self)
    }
}

impl LeakyBucketQueue {
    /// Creates the rule that enforces `quota`.
    ///
    /// # Errors
    ///
    /// [`QuotaError::Uncountable`] if the rate and burst cannot be represented to within 1 ppm by integers
    /// below 2^53.
    pub fn new(quota: &Quota) -> Result<Self, QuotaError> {
        TokenBucket::new(quota).map(Self)
    }

    #[cfg(feature = "redis")]
    pub(crate) const fn bucket(&self) -> &crate::bucket::Bucket {
        self.0.bucket()
    }
}

forward_rule_to_token_bucket!(LeakyBucketMeter);

/// A token bucket that delays the requests it allows. The tokens missing from the bucket are the queue's
/// contents.
impl Rule for LeakyBucketQueue {
    type State = BucketState;

    #[inline]
    fn take(&self, state: &mut BucketState, now: u64, cost: u32) -> Decision {
        // The request must wait for everything that is already queued.
        let delay = self.0.until_full(state, now);
        match self.0.take(state, now, cost) {
            Decision::Allowed {
                remaining,
                reset_after,
                ..
            } => Decision::Allowed {
                delay,
                remaining,
                reset_after,
            },
            refusal => refusal,
        }
    }

    fn available(&self, state: &BucketState, now: u64) -> u64 {
        self.0.available(state, now)
    }

    fn refund(&self, state: &mut BucketState, now: u64, taken_at: u64, cost: u32) {
        self.0.refund(state, now, taken_at, cost);
    }

    fn repair(&self, state: &mut BucketState, now: u64) {
        self.0.repair(state, now);
    }

    #[inline]
    fn is_ahead(&self, word: u64, now: u64) -> bool {
        self.0.is_ahead(word, now)
    }
}
