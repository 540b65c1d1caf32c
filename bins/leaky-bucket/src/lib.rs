//! A load test of the leaky bucket in `streams`. Publishers append entries to a stream in bursts, and shapers
//! release them at a constant rate. Each *departure*, the release of one entry, is checked against that rate.

mod args;
mod bare;
#[cfg(any(feature = "kafka", feature = "postgres", feature = "redis"))]
mod ceilings;
mod check;
mod cpu_waits;
mod drive;
#[cfg(feature = "kafka")]
mod kafka;
mod measure;
mod payload;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
mod report;
mod rounds;
mod timeline;
mod warm_up;
mod workload;

pub use args::Args;
pub use drive::drive;
