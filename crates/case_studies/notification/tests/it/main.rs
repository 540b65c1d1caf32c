//! Tests of notifications through the public interface. Each subtle behaviour has a test of its own. Queues
//! are tested in `servers`.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

mod center;
#[cfg(feature = "channels")]
mod channels;
mod quiet;
mod recipients;
#[cfg(feature = "http")]
mod web;
#[allow(dead_code, reason = "the tests of queues include it too")]
mod world;
