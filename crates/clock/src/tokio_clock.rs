//! A clock that follows Tokio's. Feature `tokio`.

use tokio::time::Instant;

use crate::{Clock, Time, WallClock};

/// A clock that follows Tokio's time, for tests that call `tokio::time::pause` or use `start_paused = true`.
///
/// It counts from the Unix epoch, so it can also replace a [`WallClock`]. Create and read it inside the
/// test's runtime, because other threads see the real time. Copies show the same time.
///
/// ```
/// use clock::{Clock, TokioClock};
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() {
/// let clock = TokioClock::new();
/// let start = clock.now();
/// tokio::time::sleep(Duration::from_hours(1)).await;
/// assert_eq!(clock.now().since(start), Duration::from_hours(1));
/// # }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct TokioClock {
    start: Time,
    started_at: Instant,
}

impl TokioClock {
    /// Creates a clock that starts at the current system time.
    #[must_use]
    pub fn new() -> Self {
        Self::starting_at(WallClock.now())
    }

    /// Creates a clock that starts at `start`. Use it if the date matters to your test, for example with a
    /// limit per calendar month.
    #[must_use]
    pub fn starting_at(start: Time) -> Self {
        Self {
            start,
            started_at: Instant::now(),
        }
    }
}

impl Default for TokioClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for TokioClock {
    fn now(&self) -> Time {
        self.start + self.started_at.elapsed()
    }
}
