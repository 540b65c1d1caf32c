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
/// The version of the `metrics` crate that this crate reports to. See [`backends::telemetry`]. Requires the
/// `metrics-0_25` feature.
#[cfg(feature = "metrics-0_25")]
pub use backends::telemetry::metrics_0_25;
pub use {exchange, leaderboard, notification, url_shortener};
