//! Drives hinted handoff through outages, and checks that each message is handled once and in order.

mod args;
mod check;
mod drive;
mod kill;
mod messages;
mod outages;
mod receiver;
mod report;
mod schedule;
mod transit;
mod workload;

pub use args::Args;
pub use drive::drive;
