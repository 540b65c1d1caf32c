//! Former names, which keep working.

#[doc(hidden)]
pub use crate::Update as News;
#[cfg(feature = "http")]
#[doc(hidden)]
pub use crate::response::{HandlerResult as Answer, typed as answer};
