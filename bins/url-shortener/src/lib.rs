//! Serves short URLs with web pages and an API, and drives their stores at 10-million scale.

mod args;
mod check;
mod clean_up;
#[cfg(feature = "kafka")]
mod clicks;
mod drive;
mod ledger;
#[cfg(feature = "postgres")]
mod postgres;
mod report;
#[cfg(feature = "scylla")]
mod scylla;
mod serve;
mod storage;
mod store_access;
mod transfer;
mod workload;

pub use args::Args;
pub use drive::drive;
