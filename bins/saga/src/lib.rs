//! A load test of sagas: orders that fail in every way. It checks that money and stock add up.

mod args;
mod audit;
mod catalog;
mod check;
mod coordinator;
mod drive;
mod operator_commands;
mod order;
mod report;
mod server;
mod shop;
mod state;
mod timeline;
mod workload;

pub use args::Args;
pub use drive::drive;
