//! Re-exports of the `backends` crate, so that users need only this one as a dependency.

/// Re-export of the `metrics` crate, in the version that this crate records its metrics with. Requires the
/// `metrics` feature. See [`backends::telemetry`].
#[cfg(feature = "metrics")]
pub use backends::telemetry::metrics;
/// Re-export of version 0.25 of the `metrics` crate. Requires the `metrics-0_25` feature.
#[cfg(feature = "metrics-0_25")]
pub use backends::telemetry::metrics_0_25;
pub use backends::{Backend, Error, ErrorKind, Outcomes, Result, Retry, RetryClass};
