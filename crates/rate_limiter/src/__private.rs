//! Internals that the tests, the benchmarks and other crates of this workspace use. They may change in any release.

#[cfg(feature = "tower")]
pub use crate::tower::client_ip::identify;
pub use crate::{
    fixed_window::{FixedWindow, WindowState},
    gcra::Gcra,
    leaky_bucket::{LeakyBucketMeter, LeakyBucketQueue},
    sliding_window_counter::{CounterState, SlidingWindowCounter},
    sliding_window_log::{LogState, SlidingWindowLog},
    token_bucket::TokenBucket,
};

/// The Lua scripts, with their arguments and replies.
#[cfg(feature = "redis")]
pub mod script {
    pub use crate::redis::script::*;
}
