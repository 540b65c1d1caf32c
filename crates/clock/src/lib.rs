//! Clocks for code that takes the time as a parameter.
//!
//! Every rule in this workspace takes the time from a [`Clock`], so that a test can control it and a service
//! can choose the cost of reading the clock:
//!
//! | clock | resolution | cost of a read | use |
//! |---|---|---|---|
//! | [`PreciseClock`] | nanoseconds | 12 ns (time-stamp counter) | the default |
//! | [`CoarseClock`] | the interval it was started with | 1 ns | the hottest paths |
//! | [`WallClock`] | nanoseconds | 25 ns | stored times that other processes compare |
//! | [`ManualClock`] | exact | 1 ns | tests, virtual time |
//! | `TokioClock` (feature `tokio`) | nanoseconds | as `tokio::time::Instant` | tests that pause Tokio's time |
//!
//! ```
//! use clock::{Clock, ManualClock};
//! use std::time::Duration;
//!
//! let clock = ManualClock::new();
//! let start = clock.now();
//! clock.advance(Duration::from_secs(3));
//! assert_eq!(clock.now().since(start), Duration::from_secs(3));
//! ```

#![cfg_attr(docsrs, feature(doc_cfg))]

mod coarse;
mod manual;
mod precise;
mod time;
#[cfg(feature = "tokio")]
mod tokio_clock;
mod wall;

pub use coarse::CoarseClock;
pub use manual::ManualClock;
pub use precise::PreciseClock;
pub use time::Time;
#[cfg(feature = "tokio")]
pub use tokio_clock::TokioClock;
pub use wall::WallClock;

use std::{fmt, sync::Arc};

/// A source of time.
///
/// Readings of one clock are comparable. Readings of different clocks are not, because each has its own
/// origin; only the [`PreciseClock`]s and [`CoarseClock`]s of a process share one. Those two never go
/// backwards. [`ManualClock`] does when a test sets it back, and rules must tolerate that.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// The time now.
    fn now(&self) -> Time;
}

impl<C: Clock + ?Sized> Clock for Arc<C> {
    fn now(&self) -> Time {
        (**self).now()
    }
}
