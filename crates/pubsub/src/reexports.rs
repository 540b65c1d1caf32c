//! Re-exports of the `backends` crate, so that users need only this one as a dependency.

/// The version of the `metrics` crate that this crate counts with; see [`backends::telemetry`]. Feature
/// `metrics`.
#[cfg(feature = "metrics")]
pub use backends::telemetry::metrics;
/// Version 0.25 of the `metrics` crate. Feature `metrics-0_25`.
#[cfg(feature = "metrics-0_25")]
pub use backends::telemetry::metrics_0_25;
pub use backends::{Backend, Error, ErrorKind, Result, Retry};
