//! One departure rate for shapers in many processes.
//!
//! A script on the server leases *windows* of time, one after the other, and a shaper lets entries depart
//! only within its own windows. The windows are in the server's time. Each lease also measures the offset of
//! the two clocks, as NTP does, by which a window is converted to local time.

use std::{cmp::Ordering, sync::Arc, time::Duration};

use backends::{__private::redis::numbers, Error, Redis, Result, redis_1::Script};
use clock::{Clock as _, PreciseClock, Time};
use parking_lot::Mutex;

use crate::{dead::check_name, shaper::Permits};

/// Lets [`Shaper`](crate::Shaper)s in different processes share one rate through Redis. Shapers share the rate if
/// their `RedisPermits` have the same name.
///
/// Release times are based on the Redis server's clock. Each process estimates that clock, with an error of up to
/// half its fastest round trip to the server. Two processes may therefore release records closer together than the
/// shaper's interval, by up to that error.
pub struct RedisPermits {
    redis: Arc<Redis>,
    /// Has the end of the last leased window.
    key: String,
    /// Has the time of the last lease, by which the script notices a clock that was set back.
    time_key: String,
    script: Script,
    /// `None` before the first lease.
    converter: Mutex<Option<WindowConverter>>,
}

/// One comparison of the server's clock with the local one.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    /// Added to the server's time to get the local time, in nanoseconds.
    offset: i128,
    /// The duration of the request, in nanoseconds. The shorter it is, the more exact is the offset.
    round_trip: u64,
    taken_at: Time,
}

/// Converts windows from the server's time to local time.
#[derive(Clone, Copy, Debug)]
struct WindowConverter {
    /// The recent measurement with the fastest round trip.
    best: Measurement,
    /// The start of the first window to which `best` applies, in microseconds of the server's time.
    best_since: u64,
    /// The offset for earlier windows, whose replies may still be on their way.
    previous_offset: i128,
    /// The end of the latest window, in microseconds of the server's time and in local time.
    latest_end: Option<(u64, Time)>,
}

/// Clocks drift, so the best measurement is replaced after this time.
const MAX_MEASUREMENT_AGE: Duration = Duration::from_secs(10);

/// If two offsets differ by more than this plus their round trips, a clock was set.
const MAX_DRIFT_NANOS: u128 = 100_000_000;

impl RedisPermits {
    /// Creates a handle to the shared rate with this name. Use the same name in every process that should share the
    /// rate.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if the name has characters other than letters, digits, dots,
    /// dashes, colons and underscores.
    pub fn new(redis: impl Into<Arc<Redis>>, name: &str) -> Result<Self> {
        let redis = redis.into();
        check_name(redis.backend(), "rate", name)?;
        // The braces are a hash tag, which puts both keys of the script into one slot of a cluster.
        let key = format!("{{{name}}}:permits1");
        let time_key = format!("{key}:time");
        let script = Script::new("lease", include_str!("lua/permits.lua"));

        Ok(Self {
            redis,
            key,
            time_key,
            script,
            converter: Mutex::new(None),
        })
    }
}

impl Permits for RedisPermits {
    async fn lease(&self, length: Duration) -> Result<(Time, Time)> {
        let clock = PreciseClock::new();
        // Rounded up, so that the next window never starts too early.
        let length_micros = u64::try_from(length.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX);

        let sent_at = clock.now();
        let reply = self
            .script
            .run(&self.redis, &[&self.key, &self.time_key], &length_micros)
            .await?;
        let received_at = clock.now();

        // The reply has the server's time and the start of the window. Any other reply fails the pattern
        // below.
        let numbers = numbers(&reply).unwrap_or_default();
        let [server_micros, start_micros] = numbers[..] else {
            return Err(Error::unexpected_reply(self.redis.backend(), "lease"));
        };
        let measurement = Measurement::new(sent_at, server_micros, received_at);

        let mut converter = self.converter.lock();
        let converter = converter.get_or_insert(WindowConverter::new(measurement));
        converter.update(measurement, start_micros);
        Ok(converter.next_window(start_micros, length_micros))
    }
}

impl Measurement {
    /// Assumes that the server has read its clock in the middle of the round trip.
    fn new(sent_at: Time, server_micros: u64, received_at: Time) -> Self {
        let round_trip = received_at.since(sent_at).as_nanos() as u64;
        let local_nanos = i128::from(sent_at.as_nanos()) + i128::from(round_trip / 2);
        let server_nanos = i128::from(server_micros) * 1_000;

        Self {
            offset: local_nanos - server_nanos,
            round_trip,
            taken_at: received_at,
        }
    }
}

impl WindowConverter {
    const fn new(measurement: Measurement) -> Self {
        Self {
            best: measurement,
            best_since: 0,
            previous_offset: measurement.offset,
            latest_end: None,
        }
    }

    /// Adopts a measurement if it is better, for the window that begins at `start_micros` and all later ones.
    fn update(&mut self, measurement: Measurement, start_micros: u64) {
        let uncertainty = u128::from(measurement.round_trip) + u128::from(self.best.round_trip);
        let was_clock_set = measurement.offset.abs_diff(self.best.offset) > uncertainty + MAX_DRIFT_NANOS;
        if was_clock_set {
            *self = Self::new(measurement);
            return;
        }

        let is_more_exact = measurement.round_trip < self.best.round_trip;
        let is_best_outdated = measurement.taken_at.since(self.best.taken_at) > MAX_MEASUREMENT_AGE;
        if is_more_exact || is_best_outdated {
            self.previous_offset = self.best.offset;
            self.best = measurement;
            self.best_since = start_micros;
        }
    }

    /// Converts a new window. One that continues the latest window does so in local time too, even with a new
    /// offset, because any gap costs a shaper up to a whole interval.
    fn next_window(&mut self, start_micros: u64, length_micros: u64) -> (Time, Time) {
        let (start, end) = self.local_window(start_micros, length_micros);
        let end_micros = start_micros.saturating_add(length_micros);

        match self.latest_end.replace((end_micros, end)) {
            Some((on_server, local)) if on_server == start_micros => (start.min(local), end),
            _ => (start, end),
        }
    }

    /// The start and the end of a window in local time.
    fn local_window(&self, start_micros: u64, length_micros: u64) -> (Time, Time) {
        let (start_offset, end_offset) = match start_micros.cmp(&self.best_since) {
            Ordering::Less => (self.previous_offset, self.previous_offset),
            // The first window with a new offset must not start before the previous one has ended.
            Ordering::Equal => (self.best.offset.max(self.previous_offset), self.best.offset),
            Ordering::Greater => (self.best.offset, self.best.offset),
        };

        let start = local_time(start_micros, start_offset);
        let end = local_time(start_micros.saturating_add(length_micros), end_offset);
        (start, end.max(start))
    }
}

/// Converts a time of the server. One that the local clock cannot represent becomes zero.
fn local_time(server_micros: u64, offset: i128) -> Time {
    let nanos = i128::from(server_micros) * 1_000 + offset;
    Time::from_nanos(u64::try_from(nanos).unwrap_or(0))
}

backends::impl_debug!(RedisPermits { key, redis });

#[cfg(test)]
mod tests {
    use super::*;

    fn measurement(round_trip: u64, offset: i128) -> Measurement {
        Measurement {
            offset,
            round_trip,
            taken_at: Time::ZERO,
        }
    }

    #[test]
    fn windows_do_not_overlap_where_clocks_are_compared_anew() {
        // The offset shrinks or grows between the first two of three adjacent windows. The second measurement
        // is adopted, because its round trip is faster.
        for (first, second) in [(5_000, 2_000), (2_000, 5_000)] {
            let mut converter = WindowConverter::new(measurement(9_000, first));
            let early = converter.local_window(100, 20);
            converter.update(measurement(4_000, second), 120);

            let middle = converter.local_window(120, 20);
            let late = converter.local_window(140, 20);

            assert_eq!(
                (converter.local_window(100, 20), converter.best.offset),
                (early, second),
                "a reply that came late"
            );

            assert!(
                early.1 <= middle.0 && middle.0 < middle.1 && middle.1 <= late.0,
                "{early:?} {middle:?}"
            );
            converter.update(measurement(5_000, 0), 160);
            assert_eq!(converter.best.offset, second, "a slower round trip tells less");
        }
    }

    #[test]
    fn a_new_offset_leaves_no_gap_between_adjacent_windows() {
        for (start, gap) in [(120, 0), (130, 13)] {
            let mut converter = WindowConverter::new(measurement(9_000, 2_000));
            let (_, first_end) = converter.next_window(100, 20);
            converter.update(measurement(4_000, 5_000), start);

            let (second_start, _) = converter.next_window(start, 20);
            assert_eq!(second_start, first_end + Duration::from_micros(gap));
        }
    }

    #[test]
    fn windows_stay_in_local_time_when_the_clock_of_the_server_is_set() {
        const HOUR: u64 = 3_600_000_000;

        // The server's time was five hours when the local one was zero.
        let offset = |hours: u64| -i128::from(hours * HOUR) * 1_000;
        // The server's clock is set back or forward by an hour. The new offset is adopted although its round
        // trip is slower.
        for hours in [4, 6] {
            let mut converter = WindowConverter::new(measurement(1_000, offset(5)));
            let start = hours * HOUR + 20;
            converter.update(measurement(9_000, offset(hours)), start);
            assert_eq!(
                converter.local_window(start, 20),
                (Time::from_nanos(20_000), Time::from_nanos(40_000))
            );
        }
    }
}
