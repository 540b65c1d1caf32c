//! Drives a circuit breaker at 10-million-call scale through the outages of a scripted dependency, and checks
//! what callers saw.

mod args;
mod check;
mod drive;
mod fleet;
mod probes;
mod report;
mod running_call;
mod script;
mod timeline;
mod workload;

/// The name of the command.
const NAME: &str = "circuit-breaker";

pub use args::Args;
pub use drive::drive;
