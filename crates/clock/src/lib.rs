//! Interchangeable clocks, for code that needs to read the time.
//!
//! The patterns in this workspace read the time from a [`Clock`]. This lets you control time in tests, and
//! trade precision for speed in production:
//!
//! | clock | resolution | cost of a read | use it for |
//! |---|---|---|---|
//! | [`PreciseClock`] | nanoseconds | 12 ns (time-stamp counter) | most code (the default) |
//! | [`CoarseClock`] | its update interval | 1 ns | the hottest paths |
//! | [`WallClock`] | nanoseconds | 25 ns | timestamps that you store or share with other processes |
//! | [`ManualClock`] | exact | 1 ns | tests and simulations |
//! | `TokioClock` (feature `tokio`) | nanoseconds | same as `tokio::time::Instant` | tests that pause Tokio's time |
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
/// You can compare readings from the same clock, but not from different clocks, because each has its own
/// origin. The exception is that all [`PreciseClock`]s and [`CoarseClock`]s in a process share one origin.
///
/// These two clocks never go backwards. A [`ManualClock`] does if a test sets it back, so code that accepts any
/// clock must tolerate that.
///
/// ```
/// use clock::{Clock, ManualClock, Time};
///
/// fn has_expired(clock: &impl Clock, deadline: Time) -> bool {
///     clock.now() >= deadline
/// }
///
/// assert!(!has_expired(&ManualClock::new(), Time::from_nanos(1)));
/// ```
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Returns the current time.
    fn now(&self) -> Time;
}

impl<C: Clock + ?Sized> Clock for Arc<C> {
    fn now(&self) -> Time {
        (**self).now()
    }
}
