//! Tests of the public interface of a circuit.

#![expect(clippy::unwrap_used, reason = "a test panics when something is wrong")]

#[cfg(feature = "tower")]
mod bodies;
mod dropped_futures;
#[cfg(feature = "fleet")]
mod fleet;
mod leaks;
mod model;
mod modes;
mod registry;
#[cfg(feature = "http")]
mod responses;
mod rules;
mod simple;
mod stale;
mod states;
#[cfg(feature = "metrics-0_25")]
mod telemetry;
mod textbook;
mod threads;
#[cfg(feature = "tower")]
mod tower;
mod unfinished;
#[cfg(feature = "tower")]
mod wakers;

use std::time::Duration;

use circuit_breaker::{Builder, CircuitBreaker, ManualClock, Outcome};

const SECOND: Duration = Duration::from_secs(1);

/// A circuit and its clock.
fn build(builder: Builder) -> (CircuitBreaker<ManualClock>, ManualClock) {
    let clock = ManualClock::new();
    (builder.build_with(clock.clone()).unwrap(), clock)
}

/// Makes this many calls at once with the same outcome, and returns how many went through.
fn end(breaker: &CircuitBreaker<ManualClock>, calls: u32, outcome: Outcome) -> u32 {
    let end_one = |_: &u32| breaker.try_acquire().map(|permit| permit.record(outcome)).is_ok();
    (0..calls).filter(end_one).count().try_into().unwrap()
}
