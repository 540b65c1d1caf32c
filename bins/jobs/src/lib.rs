//! A load test of background jobs, and the commands with which an operator manages stored ones.

mod args;
mod drive;
mod ledger;
mod operator_commands;
mod workload;

pub use args::Args;
pub use drive::drive;
