//! Drives the rate limiter at 10-million-request scale, and checks every admission against the quota.

#![cfg_attr(
    not(all(feature = "redis", feature = "replay")),
    allow(dead_code, reason = "only runs on servers and replays use some helpers")
)]

mod all_algorithms;
mod args;
mod burst;
mod check;
mod classes;
mod drive;
mod min_grants;
mod quota;
mod quota_flag;
#[cfg(feature = "replay")]
mod replay;
mod report;
mod run_clock;
#[cfg(any(feature = "postgres", feature = "redis", feature = "scylla"))]
mod server;
mod window;
#[cfg(any(test, not(feature = "replay")))]
mod without_replay;
mod workload;

pub use args::Args;
pub use drive::drive;
