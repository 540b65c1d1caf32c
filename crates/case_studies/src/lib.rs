#![doc = include_str!("../README.md")]

#[cfg(feature = "http")]
pub use ::service::{self, page};
pub use ::service::{Followed, Follower, News};
/// The version of the `metrics` crate that this crate counts with; see [`backends::telemetry`]. Feature
/// `metrics`.
#[cfg(feature = "metrics")]
pub use backends::telemetry::metrics;
pub use {exchange, leaderboard, notification, url_shortener};
