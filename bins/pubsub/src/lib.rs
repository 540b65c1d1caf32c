//! A load test of the bus, which checks that each message was delivered or reported as lost.

mod args;
mod check;
mod delivery_check;
mod drain;
mod drive;
mod ledger;
mod payload;
mod report;
mod seen_numbers;
mod state;
mod subscriber;
mod topics;
mod workload;

pub use args::Args;
pub use drive::drive;
