//! The workloads, one for each value of `--work`.

pub(crate) mod create;
pub(crate) mod resolve;
pub(crate) mod search;
