//! The generic cell rate algorithm (GCRA): each request has a theoretical arrival time, and is allowed unless
//! it arrives too early.
//!
//! This is the virtual scheduling form of ITU-T I.371 (03/2004), annex A. The emission interval is
//! `period / tokens`, and the tolerance is `burst - 1` emission intervals. It admits exactly the same
//! requests as a [token bucket](crate::token_bucket), and the theoretical arrival time is when that bucket is
//! full again. It has its own name here so that you can find it if you know it as GCRA.

use crate::{
    Quota, QuotaError,
    token_bucket::{TokenBucket, forward_rule_to_token_bucket},
};

/// A [`Quota`] enforced by the generic cell rate algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gcra(TokenBucket);

impl Gcra {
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

forward_rule_to_token_bucket!(Gcra);
