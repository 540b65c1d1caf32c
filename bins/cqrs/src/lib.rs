//! Drives commands, events and read models at 10-million-command scale, and checks every read model against
//! an oracle.

mod account;
mod args;
mod ceilings;
mod check;
mod decimal_key;
mod disk;
mod drive;
#[cfg(feature = "kafka")]
mod kafka;
mod opened;
mod order;
#[cfg(feature = "postgres")]
mod postgres;
mod read_models;
mod rebuilds;
mod redis;
mod report;
#[cfg(feature = "scylla")]
mod scylla;
mod workload;

pub use args::Args;
pub use drive::drive;
