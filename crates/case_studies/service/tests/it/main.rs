//! Tests of what the services share, through the public API.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

mod access;
mod errors;
mod list;
mod response;
mod server;
