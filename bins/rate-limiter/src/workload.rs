//! The workloads: decisions in memory, or on a server.

pub(crate) mod memory;
pub(crate) mod server;
