//! A load test of the leaky bucket in `streams`. Publishers append entries to a stream in bursts, and shapers
//! release them at a constant rate. Each *departure*, the release of one entry, is checked against that rate.

mod args;
mod check;
mod cpu_waits;
mod drive;
mod payload;
#[cfg(feature = "redis")]
mod redis;
mod report;
mod timeline;
mod warm_up;
mod workload;

pub use args::Args;
pub use drive::drive;
