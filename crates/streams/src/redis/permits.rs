//! One departure rate for shapers in many processes.
//!
//! A script on the server leases *windows* of time, one after the other, and a shaper lets entries depart
//! only within its own windows. The windows are in the server's time. Each lease also measures the offset of
//! the two clocks, as NTP does, by which a window is converted to local time.

use std::{cmp::Ordering, sync::Arc, time::Duration};

use backends::{
    Error, Redis, Result,
    redis_1::{Script, kit},
};
use clock::{Clock as _, PreciseClock, Time};
use parking_lot::Mutex;

use crate::{dead::check_name, shaper::Permits};

/// Permits on a Redis server: all [`Shaper`](crate::Shaper)s with the same name share one rate, in whatever
/// process they run.
///
/// The time is that of the server. A process knows it to within half of its fastest round trip, so departures
/// of two processes may be closer to each other by that much.
pub struct RedisPermits {
    redis: Arc<Redis>,
    key: String,
    /// Has the time of the last lease, by which the script notices a clock that was set back.
    time_key: String,
    script: Script,
    offset: Mutex<Option<ClockOffset>>,
}

/// The difference between the server's clock and the local one.
#[derive(Clone, Copy, Debug)]
struct ClockOffset {
    /// The fastest round trip, in nanoseconds.
    round_trip: u64,
    /// When it was measured.
    at: Time,
    /// Added to the server's time to get the local time, in nanoseconds.
    shift: i128,
    /// The server's time in microseconds from which `shift` applies.
    from: u64,
    /// The shift for windows that start earlier.
    before: i128,
}

/// Clocks drift, so the best measurement is replaced after this time.
const MAX_MEASUREMENT_AGE: Duration = Duration::from_secs(10);

/// Measurements that differ by more than this and their round trips show that a clock was set, in
/// nanoseconds.
const MAX_DRIFT_NANOS: u128 = 100_000_000;

impl RedisPermits {
    /// The permits of this name.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if the name has characters other than letters, digits, dots,
    /// dashes, colons and underscores.
    pub fn new(redis: impl Into<Arc<Redis>>, name: &str) -> Result<Self> {
        let redis = redis.into();
        check_name(redis.backend(), "rate", name)?;
        let key = format!("{{{name}}}:permits1");
        let time_key = format!("{key}:time");
        let script = Script::new("lease", include_str!("lua/permits.lua"));

        Ok(Self {
            redis,
            key,
            time_key,
            script,
            offset: Mutex::new(None),
        })
    }
}

impl Permits for RedisPermits {
    async fn lease(&self, length: Duration) -> Result<(Time, Time)> {
        let clock = PreciseClock::new();
        // Rounded up, so that the next window never starts too early.
        let micros = u64::try_from(length.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX);
        let before = clock.now();
        let granted = self
            .script
            .run(&self.redis, &[&self.key, &self.time_key], &micros)
            .await?;
        let after = clock.now();

        // The reply has the server's time and the start of the window, both in microseconds.
        let Some([now, start]) =
            kit::numbers(&granted).and_then(|numbers| <[u64; 2]>::try_from(numbers).ok())
        else {
            return Err(Error::unexpected_reply(self.redis.backend(), "lease"));
        };

        let round_trip = after.since(before).as_nanos() as u64;
        // The server is assumed to have read its clock in the middle of the round trip.
        let middle = i128::from(before.as_nanos()) + i128::from(round_trip / 2);
        let shift = middle - i128::from(now) * 1_000;

        let mut offset = self.offset.lock();
        let offset = offset.get_or_insert(ClockOffset::new(round_trip, after, shift));
        offset.update(round_trip, after, shift, start);
        Ok(offset.local_window(start, micros))
    }
}

impl ClockOffset {
    const fn new(round_trip: u64, at: Time, shift: i128) -> Self {
        Self {
            round_trip,
            at,
            shift,
            from: 0,
            before: shift,
        }
    }

    /// Replaces the measurement by a better one, for the window that begins at `start` and all later ones.
    fn update(&mut self, round_trip: u64, at: Time, shift: i128, start: u64) {
        // The shift has jumped, so a clock was set. Start anew.
        if shift.abs_diff(self.shift) > u128::from(round_trip) + u128::from(self.round_trip) + MAX_DRIFT_NANOS
        {
            *self = Self::new(round_trip, at, shift);
        } else if round_trip < self.round_trip || at.since(self.at) > MAX_MEASUREMENT_AGE {
            *self = Self {
                round_trip,
                at,
                shift,
                from: start,
                before: self.shift,
            };
        }
    }

    /// Converts a window from microseconds of the server's time to local time. No window starts before the
    /// previous one has ended, even if the shift has changed in between.
    fn local_window(&self, start: u64, length: u64) -> (Time, Time) {
        // The shifts for the start and for the end. The first window after a change starts by the larger one.
        let (first, shift) = match start.cmp(&self.from) {
            Ordering::Less => (self.before, self.before),
            Ordering::Equal => (self.shift.max(self.before), self.shift),
            Ordering::Greater => (self.shift, self.shift),
        };

        let time = |micros: u64, shift| u64::try_from(i128::from(micros) * 1_000 + shift).unwrap_or(0);
        let begin = time(start, first);
        let end = time(start.saturating_add(length), shift).max(begin);
        (Time::from_nanos(begin), Time::from_nanos(end))
    }
}

backends::impl_debug!(RedisPermits { key, redis });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stretches_do_not_overlap_where_clocks_are_compared_anew() {
        for (first, second) in [(5_000, 2_000), (2_000, 5_000)] {
            let mut offset = ClockOffset::new(9_000, Time::ZERO, first);
            let early = offset.local_window(100, 20);
            offset.update(4_000, Time::ZERO, second, 120);

            let middle = offset.local_window(120, 20);
            let late = offset.local_window(140, 20);

            assert_eq!(
                (offset.local_window(100, 20), offset.shift),
                (early, second),
                "an answer that came late"
            );

            assert!(
                early.1 <= middle.0 && middle.0 < middle.1 && middle.1 <= late.0,
                "{early:?} {middle:?}"
            );
            offset.update(5_000, Time::ZERO, 0, 160);
            assert_eq!(offset.shift, second, "a slower round trip tells less");
        }
    }

    #[test]
    fn stretches_stay_in_local_time_when_the_clock_of_the_server_is_set() {
        const HOUR: u64 = 3_600_000_000;

        // The server's time was five hours when the local one was zero.
        let shift = |hours: u64| -i128::from(hours * HOUR) * 1_000;
        for hours in [4, 6] {
            let mut offset = ClockOffset::new(1_000, Time::ZERO, shift(5));
            let start = hours * HOUR + 20;
            offset.update(9_000, Time::ZERO, shift(hours), start);
            assert_eq!(
                offset.local_window(start, 20),
                (Time::from_nanos(20_000), Time::from_nanos(40_000))
            );
        }
    }
}
