//! What users need of the crates below, so that one dependency is enough.

#[cfg(feature = "redis")]
pub use backends::Redis;
/// The version of the `metrics` crate that this crate counts with; see [`backends::telemetry`]. Feature
/// `metrics`.
#[cfg(feature = "metrics")]
pub use backends::telemetry::metrics;
pub use backends::{Backend, Config, Error, ErrorKind, Result, Retry};
#[cfg(feature = "tokio")]
pub use clock::TokioClock;
pub use clock::{Clock, CoarseClock, ManualClock, PreciseClock, Time};
