//! Drives commands, events and read models at 10-million-command scale, and checks every read model against
//! an oracle.

mod account;
mod args;
mod check;
mod decimal_key;
mod drive;
#[cfg(feature = "kafka")]
mod kafka;
mod order;
mod read_models;
mod rebuilds;
mod report;
mod store;
mod workload;

pub use args::Args;
pub use drive::drive;
