//! What users need of the crates below, so that one dependency is enough.

/// The version of the `metrics` crate that this crate reports to. See [`backends::telemetry`]. Requires the
/// `metrics-0_25` feature.
#[cfg(feature = "metrics-0_25")]
pub use backends::telemetry::metrics_0_25;
pub use backends::{
    Backend, Backoff, Error, ErrorKind, HandlerError, HandlerResult, Result, Retry, RetryClass,
    shutdown_signal,
};
