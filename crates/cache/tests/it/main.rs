//! Tests of the cache through its public interface.
#![expect(clippy::unwrap_used, reason = "a test panics when something is wrong")]

mod all_entries;
mod engine;
mod errors;
#[cfg(feature = "filters")]
mod filter;
#[cfg(feature = "json")]
mod json;
mod keys;
mod leaks;
mod memory;
mod nested;
mod refresh_backoff;
mod rows;
mod schedules;
mod services;
mod simple;
mod sync;
mod textbook;
mod tiered;
mod timeouts;
mod unreliable;
mod wakers;
