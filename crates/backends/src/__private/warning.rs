//! Warnings about a connection that works, but probably not as its user intends.
//!
//! They are `tracing` events with the target `backends`. A command-line tool without a subscriber can set a
//! function that prints them instead.

use std::sync::OnceLock;

static FALLBACK: OnceLock<fn(&str)> = OnceLock::new();

/// Sets the function that receives warnings when no `tracing` subscriber is interested in them. Only the first
/// call has an effect.
pub fn set_fallback(print: fn(&str)) {
    FALLBACK.get_or_init(|| print);
}

#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "scylla"))]
pub(crate) fn warn(subject: &impl std::fmt::Display, text: &str) {
    if tracing::event_enabled!(target: "backends", tracing::Level::WARN) {
        tracing::warn!(target: "backends", "{subject}: {text}");
    } else if let Some(print) = FALLBACK.get() {
        print(&format!("{subject}: {text}"));
    }
}
