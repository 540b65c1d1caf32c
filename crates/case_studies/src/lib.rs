//! [exchange]: crate::exchange
//! [leaderboard]: crate::leaderboard
//! [notification]: crate::notification
//! [service]: ::service
//! [table]: #
//! [url_shortener]: crate::url_shortener
//! [services]: #
#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "http")]
pub use ::service::{self, page};
pub use ::service::{Followed, Follower, Update};
/// The version of the `metrics` crate that this crate counts with; see [`backends::telemetry`]. Feature
/// `metrics`.
#[cfg(feature = "metrics")]
pub use backends::telemetry::metrics;
/// Version 0.25 of the `metrics` crate. Feature `metrics-0_25`.
#[cfg(feature = "metrics-0_25")]
pub use backends::telemetry::metrics_0_25;
pub use {exchange, leaderboard, notification, url_shortener};
