//! The generic cell rate algorithm: a request conforms if it does not come too long before its theoretical
//! arrival time.
//!
//! ITU-T I.371 (03/2004), annex A, virtual scheduling: the emission interval is `period / tokens`, the
//! tolerance `burst - 1` emission intervals. It admits exactly the same requests as a [token
//! bucket](crate::token_bucket), with the same bound. The theoretical arrival time is the time at which that
//! bucket is full again. The algorithm is offered under this name for readers who know it by it.

use crate::{
    Quota, QuotaError,
    token_bucket::{TokenBucket, forward_rule_to_token_bucket},
};

/// A [`Quota`] enforced by the generic cell rate algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gcra(TokenBucket);

impl Gcra {
    /// Prepares `quota` for counting.
    ///
    /// # Errors
    ///
    /// [`QuotaError::Uncountable`] if rate and burst cannot be counted within 1 ppm below 2^53.
    pub fn new(quota: &Quota) -> Result<Self, QuotaError> {
        TokenBucket::new(quota).map(Self)
    }
}

forward_rule_to_token_bucket!(Gcra);
