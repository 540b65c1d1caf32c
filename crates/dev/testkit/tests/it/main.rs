//! Tests that need no server program.

#![expect(clippy::unwrap_used, reason = "a test fails by a panic")]

mod binary;
mod fault_proxy;
mod server;
