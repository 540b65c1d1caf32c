//! Drives the cache at 10-million-request scale, and checks for stale entries.

mod args;
mod best_hit_rate;
mod check;
mod cluster;
mod database;
mod drive;
mod faults;
#[cfg(feature = "postgres")]
mod postgres;
mod replay;
mod report;
mod row;
#[cfg(feature = "scylla")]
mod scylla;
mod server_rows;
mod servers;
mod table;
mod version_tracker;
mod workload;

pub use args::Args;
pub use drive::drive;
