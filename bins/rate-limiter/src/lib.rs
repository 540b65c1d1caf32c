//! Drives the rate limiter at 10-million-request scale, and checks every admission against the quota.

mod all_algorithms;
mod args;
mod burst;
mod check;
mod classes;
mod drive;
mod min_grants;
mod quota;
mod quota_flag;
mod replay;
mod report;
mod run_clock;
mod server;
mod window;
mod workload;

pub use args::Args;
pub use drive::drive;
