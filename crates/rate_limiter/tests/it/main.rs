//! Tests beyond the conformance suite: the arithmetic against a model, the bounds of the in-memory store,
//! clocks that go back, and invalid settings.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

mod clock_steps;
mod direct;
#[cfg(feature = "fallback")]
mod fallback;
mod full_store;
mod invalid;
mod keyed;
mod known_bugs;
mod leaks;
#[cfg(feature = "lease")]
mod lease;
mod meter;
mod model;
mod names;
mod overtaken;
mod plans;
mod reservations;
#[cfg(feature = "semaphore")]
mod semaphore;
mod shadow;
#[cfg(all(feature = "fallback", feature = "lease", feature = "tower"))]
mod stacks;
mod tasks;
#[cfg(feature = "metrics-0_25")]
mod telemetry;
mod textbook;
#[cfg(feature = "tower")]
mod tower;
#[cfg(feature = "wait")]
mod waiting;
#[cfg(feature = "tower")]
mod wakers;
