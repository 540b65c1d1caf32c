//! Tests that need no server.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

mod deprecated;
#[cfg(feature = "http")]
mod http;
mod memory;
