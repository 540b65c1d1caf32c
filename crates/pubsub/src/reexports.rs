//! Re-exports of the `backends` crate, so that users need only this one as a dependency.

/// The version of the `metrics` crate that this crate reports to. See [`backends::telemetry`]. Requires the
/// `metrics-0_25` feature.
#[cfg(feature = "metrics-0_25")]
pub use backends::telemetry::metrics_0_25;
pub use backends::{Backend, Error, ErrorKind, Outcomes, Result, Retry, RetryClass};
