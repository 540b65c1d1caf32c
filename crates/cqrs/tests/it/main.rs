//! What users of the crate rely on.
#![expect(clippy::unwrap_used, reason = "a test panics when something is wrong")]

mod aggregates;
mod bank;
mod doubt;
mod errors;
#[cfg(feature = "rusqlite-0_39")]
mod extended {
    mod kills;
}
#[cfg(feature = "json")]
mod json;
#[cfg(feature = "kafka")]
mod kafka;
mod leaks;
mod link;
mod logs;
mod metadata;
#[cfg(feature = "metrics-0_25")]
mod metrics;
mod operations;
mod reactors;
mod services;
#[cfg(feature = "rusqlite-0_39")]
mod tables;
mod textbook;
mod upcasts;
mod views;
mod wakers;
