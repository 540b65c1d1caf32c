//! Drives a membership filter in front of the cache at 10-million-request scale, and checks that it denies no
//! existing row.

mod args;
mod check;
mod compare;
mod counters;
mod database;
mod drive;
mod filter;
mod filter_name;
mod hasher;
mod rebuild;
mod replay;
mod report;
mod row;
mod rows;
#[cfg(feature = "scylla")]
mod scylla;
mod size;
mod state;
mod table;
mod trace;
mod workload;

/// The name of the command.
const NAME: &str = "cache-filter";

pub use args::Args;
pub use drive::drive;
