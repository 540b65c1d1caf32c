//! Tests that need no server.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

#[cfg(feature = "http")]
mod http;
mod memory;
#[cfg(feature = "http")]
mod pages;
