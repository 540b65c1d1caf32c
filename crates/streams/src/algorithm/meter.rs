//! The leaky bucket as a meter, which checks whether events conform to a rate.

use std::time::Duration;

use clock::Time;

/// Checks whether events conform to a rate, allowing bursts of up to `burst` events.
///
/// This is the Generic Cell Rate Algorithm (ITU-T I.371). It never delays an event. For that, use a
/// [`Shaper`](crate::Shaper).
///
/// ```
/// use std::time::Duration;
/// use clock::Time;
/// use streams::Meter;
///
/// let mut meter = Meter::new(Duration::from_millis(10), 2);
/// let conforms = [0, 0, 0, 10].map(|millis| meter.conforms(Time::ZERO + Duration::from_millis(millis)));
/// assert_eq!(conforms, [true, true, false, true]);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meter {
    /// In nanoseconds, like the other fields.
    interval: u64,
    /// How long before its expected time an event still conforms.
    tolerance: u64,
    /// When the next event would come at the exact rate: the *theoretical arrival time* of the algorithm.
    expected_time: u64,
}

impl Meter {
    /// Creates a meter that allows one event per `interval`, with bursts of up to `burst` events.
    #[must_use]
    pub fn new(interval: Duration, burst: u32) -> Self {
        let interval = u64::try_from(interval.as_nanos()).unwrap_or(u64::MAX);
        // The first event of a burst is on time. Each further one is another interval early.
        let early_events = u64::from(burst.saturating_sub(1));
        let tolerance = interval.saturating_mul(early_events);

        Self {
            interval,
            tolerance,
            expected_time: 0,
        }
    }

    /// Returns whether an event at `now` conforms to the rate. An event that does not conform is not counted.
    pub fn conforms(&mut self, now: Time) -> bool {
        let now = now.as_nanos();
        // Idle time is not saved up: a late event counts as being on time.
        let expected_time = self.expected_time.max(now);
        let early_by = expected_time - now;

        let conforms = early_by <= self.tolerance;
        if conforms {
            self.expected_time = expected_time.saturating_add(self.interval);
        }
        conforms
    }
}
