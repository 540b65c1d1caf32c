//! Tests of the bus through its public interface.
#![expect(clippy::unwrap_used, reason = "a test panics when something is wrong")]

mod acks;
mod batches;
mod bursts;
mod deadlocks;
mod gaps;
#[cfg(feature = "json")]
mod json;
#[cfg(feature = "kafka")]
mod kafka;
mod leaks;
mod logs;
mod matches;
#[cfg(feature = "metrics-0_25")]
mod metrics;
mod overflow;
mod requests;
mod routes;
mod services;
mod sets;
mod textbook;
mod topics;
mod wakers;
