//! Former names, which keep working.

use crate::{Batch, Limits, MAX_POINTS};

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `Limits`")]
pub type Shape = Limits;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `MAX_POINTS`")]
pub const HIGHEST_TOTAL: i64 = MAX_POINTS;

impl Batch {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `MAX_LEN`")]
    pub const MOST: usize = Self::MAX_LEN;
}
