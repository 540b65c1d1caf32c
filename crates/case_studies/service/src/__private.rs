//! What other crates of this workspace use. None of it is public API, and it may change in any release.

#[cfg(feature = "http")]
pub use crate::excerpt::json_reason;
