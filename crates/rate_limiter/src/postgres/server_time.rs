//! The time of the server, extrapolated from its last reply. With it, a decision needs no read before its write.

use std::{ops::RangeInclusive, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// For how long an extrapolation is trusted. Later, the server checks it before it writes.
const TRUSTED_FOR: Duration = Duration::from_secs(1);
/// By how much the clocks may have drifted apart at that check.
const TOLERANCE: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct ServerTime(Mutex<Option<Reading>>);

#[derive(Clone, Copy)]
struct Reading {
    /// In microseconds.
    time: u64,
    received: Instant,
    /// The duration of the statement that has read the time.
    round_trip: Duration,
}

/// A time for decisions, in microseconds.
#[derive(Default)]
pub(super) struct Estimate {
    /// `None` before the first reply.
    pub(super) now: Option<u64>,
    /// The times that the server may have when the decisions arrive; `None` for any.
    pub(super) valid: Option<RangeInclusive<u64>>,
}

impl ServerTime {
    /// Records the `time` in the reply to a statement that was sent at `sent`.
    pub(super) fn record(&self, time: u64, sent: Instant) {
        let received = Instant::now();
        let round_trip = received - sent;

        // A late reply has an old time. It would backdate the next grants, whose tokens would then return early.
        let latest = time.saturating_add(round_trip.as_micros() as u64);
        let expected = self.estimate().now.unwrap_or(time).min(latest);
        *self.0.lock() = Some(Reading {
            time: time.max(expected.saturating_sub(TOLERANCE.as_micros() as u64)),
            received,
            round_trip,
        });
    }

    pub(super) fn estimate(&self) -> Estimate {
        let Some(reading) = *self.0.lock() else {
            return Estimate::default();
        };

        let age = reading.received.elapsed();
        let now = reading.time.saturating_add(age.as_micros() as u64);

        // The estimate lags by the way of that reply, and by the way of the next request.
        let max_lag = (reading.round_trip + TOLERANCE).as_micros() as u64;
        let valid = (age >= TRUSTED_FOR).then(|| now..=now.saturating_add(max_lag));
        Estimate {
            now: Some(now),
            valid,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// All times are in milliseconds. The server's clock shows 10,000 when the statement is sent, unless it was set.
    #[tokio::test(start_paused = true)]
    async fn the_estimate_follows_the_servers_clock_but_not_a_late_reply() {
        for (case, round_trip, replied, expected) in [
            ("a prompt reply", 2, 10_001, 10_001),
            ("a late reply", 1_000, 10_001, 10_980),
            ("a late request", 1_000, 10_999, 10_999),
            ("a clock that was set back", 2, 5_000, 5_000),
            ("a clock that was set ahead", 2, 50_000, 50_000),
        ] {
            let (time, sent) = (ServerTime::default(), Instant::now());
            time.record(10_000_000, sent);

            advance(Duration::from_millis(round_trip)).await;
            time.record(replied * 1_000, sent);
            assert_eq!(time.estimate().now, Some(expected * 1_000), "{case}");
        }
    }
}
