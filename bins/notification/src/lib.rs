//! The service for notifications, with a page, and its load test.

mod args;
mod channels;
mod check;
mod demo;
mod drive;
mod ledger;
mod limits;
mod probes;
mod remote_queue;
mod report;
mod serve;
mod totals;
mod workload;

pub use args::Args;
pub use drive::drive;
