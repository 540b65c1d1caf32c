//! A clock that follows Tokio's. Feature `tokio`.

use tokio::{runtime::Builder, time::Instant};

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
    /// Whether this program can pause Tokio's time, which takes Tokio's feature `test-util`. If it cannot, a
    /// [`PreciseClock`](crate::PreciseClock) does the same job faster.
    pub const CAN_PAUSE: bool = {
        // A crate cannot ask for the features of another. But `start_paused` exists only with that feature, and then
        // takes precedence over a method of a trait. The real one returns a reference, and this one nothing.
        #[allow(dead_code, reason = "only used without `test-util`")]
        trait WithoutTestUtil {
            fn start_paused(&mut self, _: bool) {}
        }
        impl WithoutTestUtil for Builder {}

        const fn returns_something<T, R>(_: &impl Fn(T, bool) -> R) -> bool {
            size_of::<R>() > 0
        }
        returns_something(&Builder::start_paused)
    };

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
