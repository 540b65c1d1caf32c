//! The workloads: decisions in memory, or on a server.

pub(crate) mod memory;
#[cfg(any(feature = "postgres", feature = "redis", feature = "scylla"))]
pub(crate) mod server;
