//! Limits the rate of requests that only save time, so that they are free on a quiet stream and cheap on a busy one.

use std::time::Duration;

use tokio::time::Instant;

/// After a quiet period, this many requests need no pause.
const BURST: u32 = 16;

/// Allows a burst of requests, and then one in each interval.
pub(super) struct Pace {
    interval: Duration,
    /// When the whole burst is available again.
    rested_at: Instant,
}

impl Pace {
    pub(super) fn new(interval: Duration) -> Self {
        Self {
            interval,
            rested_at: Instant::now(),
        }
    }

    /// Returns how long the next request has to wait.
    pub(super) fn pause(&self) -> Duration {
        let debt = self.rested_at.saturating_duration_since(Instant::now());
        debt.saturating_sub(self.interval * (BURST - 1))
    }

    pub(super) fn count_request(&mut self) {
        self.rested_at = self.rested_at.max(Instant::now()) + self.interval;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_rest_allows_only_one_burst() {
        const INTERVAL: Duration = Duration::from_millis(20);
        let mut pace = Pace::new(INTERVAL);

        for _ in 0..2 {
            for _ in 0..BURST {
                assert_eq!(pace.pause(), Duration::ZERO);
                pace.count_request();
            }
            assert_eq!(pace.pause(), INTERVAL);
            advance(Duration::from_hours(1)).await;
        }
    }
}
