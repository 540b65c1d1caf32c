//! One departure rate for consumers in many processes.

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
    offset: Mutex<Option<Offset>>,
}

/// The difference between the server's clock and the local one.
#[derive(Clone, Copy, Debug)]
struct Offset {
    /// The fastest round trip, in nanoseconds.
    trip: u64,
    at: Time,
    /// Added to the server's time to get the local time, in nanoseconds.
    shift: i128,
    /// The server's time in microseconds from which `shift` applies, and the shift before that.
    from: u64,
    before: i128,
}

/// Clocks drift, so the best measurement is replaced after this time.
const OLDEST: Duration = Duration::from_secs(10);

/// Measurements that differ by more than this and their round trips show that a clock was set, in
/// nanoseconds.
const MOST_DRIFT: u128 = 100_000_000;

impl RedisPermits {
    /// The permits of this name.
    ///
    /// # Errors
    ///
    /// `Invalid` if the name has characters other than letters, digits, dots, dashes, colons and underscores.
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
        // Rounded up, so that the next stretch never starts too early.
        let micros = u64::try_from(length.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX);
        let before = clock.now();
        let granted = self
            .script
            .run(&self.redis, &[&self.key, &self.time_key], &micros)
            .await?;
        let after = clock.now();

        let Some([now, start]) =
            kit::numbers(&granted).and_then(|numbers| <[u64; 2]>::try_from(numbers).ok())
        else {
            return Err(Error::unlike(self.redis.backend(), "lease"));
        };

        let trip = after.since(before).as_nanos() as u64;
        let middle = i128::from(before.as_nanos()) + i128::from(trip / 2);
        let shift = middle - i128::from(now) * 1_000;
        let mut offset = self.offset.lock();
        let offset = offset.get_or_insert(Offset::new(trip, after, shift));
        offset.compare(trip, after, shift, start);
        Ok(offset.stretch(start, micros))
    }
}

impl Offset {
    const fn new(trip: u64, at: Time, shift: i128) -> Self {
        Self {
            trip,
            at,
            shift,
            from: 0,
            before: shift,
        }
    }

    /// Replaces the measurement by a better one, for the stretch that begins at `start` and all later ones.
    fn compare(&mut self, trip: u64, at: Time, shift: i128, start: u64) {
        if shift.abs_diff(self.shift) > u128::from(trip) + u128::from(self.trip) + MOST_DRIFT {
            *self = Self::new(trip, at, shift);
        } else if trip < self.trip || at.since(self.at) > OLDEST {
            *self = Self {
                trip,
                at,
                shift,
                from: start,
                before: self.shift,
            };
        }
    }

    /// Converts a stretch of the server's time to local time. No stretch starts before the previous one has
    /// ended, even if the clocks were compared again in between.
    fn stretch(&self, start: u64, length: u64) -> (Time, Time) {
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
            let mut offset = Offset::new(9_000, Time::ZERO, first);
            let early = offset.stretch(100, 20);
            offset.compare(4_000, Time::ZERO, second, 120);

            let middle = offset.stretch(120, 20);
            let late = offset.stretch(140, 20);

            assert_eq!(
                (offset.stretch(100, 20), offset.shift),
                (early, second),
                "an answer that came late"
            );

            assert!(
                early.1 <= middle.0 && middle.0 < middle.1 && middle.1 <= late.0,
                "{early:?} {middle:?}"
            );
            offset.compare(5_000, Time::ZERO, 0, 160);
            assert_eq!(offset.shift, second, "a slower round trip tells less");
        }
    }

    #[test]
    fn stretches_stay_in_local_time_when_the_clock_of_the_server_is_set() {
        const HOUR: u64 = 3_600_000_000;

        // The server's time was five hours when the local one was zero.
        let shift = |hours: u64| -i128::from(hours * HOUR) * 1_000;
        for hours in [4, 6] {
            let mut offset = Offset::new(1_000, Time::ZERO, shift(5));
            let start = hours * HOUR + 20;
            offset.compare(9_000, Time::ZERO, shift(hours), start);
            assert_eq!(
                offset.stretch(start, 20),
                (Time::from_nanos(20_000), Time::from_nanos(40_000))
            );
        }
    }
}
