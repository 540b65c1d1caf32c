//! Re-exports of the `backends` crate, so that users need only this one as a dependency.

/// The version of the `metrics` crate that this crate counts with; see [`backends::telemetry`]. Feature
/// `metrics`.
#[cfg(feature = "metrics")]
pub use backends::telemetry::metrics;
pub use backends::{Backend, Error, ErrorKind, Result, Retry};
