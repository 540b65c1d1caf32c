//! Former names, which keep working.

#[doc(hidden)]
pub use crate::Update as News;
