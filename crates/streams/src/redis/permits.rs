//! One departure rate for shapers in many processes.
//!
//! A script on the server leases *windows* of time, one after the other, and a shaper lets entries depart
//! only within its own windows. The windows are in the server's time. Each lease also measures the offset of
//! the two clocks, as NTP does, by which a window is converted to local time.

use std::{sync::Arc, time::Duration};

use backends::{
    __private::redis::{Script, numbers},
    Error, Redis, Result,
};
use clock::{Clock as _, PreciseClock, Time};
use parking_lot::Mutex;

use crate::{dead::check_name, shaper::Permits};

/// Lets [`Shaper`](crate::Shaper)s in different processes share one rate through Redis. Shapers share the rate if
/// their `RedisPermits` have the same name.
///
/// Release times are based on the Redis server's clock. Each process estimates that clock, with an error of about
/// half a round trip, plus the drift of the two clocks in ten seconds. Two processes may therefore release records
/// closer together than the shaper's interval, by up to the sum of their errors. If the server loses its data, as in a
/// failover, it leases the next moments a second time, and the processes can exceed the rate during those.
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

/// A leased window, in the server's time.
#[derive(Clone, Copy, Debug)]
struct Lease {
    start_micros: u64,
    length_micros: u64,
    /// Where our earlier windows ended when the request was sent.
    leased_until_micros: u64,
}

/// Converts windows from the server's time to local time, so that they do not overlap there either.
#[derive(Clone, Copy, Debug)]
struct WindowConverter {
    /// The measurement that is probably the most exact.
    best: Measurement,
    /// Where the converted windows ended when `best` was adopted.
    best_since: WindowEnd,
    /// For earlier windows, whose replies may still be on their way.
    previous: Conversion,
    /// Where the windows end that were converted so far.
    latest_end: WindowEnd,
}

/// An offset, and the windows to which it applies.
#[derive(Clone, Copy, Debug)]
struct Conversion {
    offset: i128,
    /// Where the converted windows ended when the offset was adopted. It applies to the windows after them.
    since: WindowEnd,
}

/// The end of a window, on both clocks.
#[derive(Clone, Copy, Debug)]
struct WindowEnd {
    server_micros: u64,
    local: Time,
}

/// Clocks drift, so after this time a slower measurement can replace the best one.
const MAX_MEASUREMENT_AGE: Duration = Duration::from_secs(10);

/// Two clocks are assumed to drift apart by one part in this many.
const DRIFT_DIVISOR: u128 = 10_000;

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

        let leased_until_micros = self
            .converter
            .lock()
            .map_or(0, |converter| converter.latest_end.server_micros);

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
        let lease = Lease {
            start_micros,
            length_micros,
            leased_until_micros,
        };

        let mut converter = self.converter.lock();
        let converter = converter.get_or_insert(WindowConverter::new(measurement));
        Ok(converter.convert(lease, measurement))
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

    /// Returns what should replace this measurement in view of a new one, if anything.
    fn revised_by(self, new: Self) -> Option<Self> {
        let age = new.taken_at.since(self.taken_at);
        if age <= MAX_MEASUREMENT_AGE {
            return (new.round_trip < self.round_trip).then_some(new);
        }

        let new_error = new.round_trip / 2;
        let own_error = u128::from(self.round_trip / 2) + age.as_nanos() / DRIFT_DIVISOR;
        if u128::from(new_error) < own_error {
            return Some(new);
        }

        // A slow reply, as from a stalled server, is less exact than this measurement with all of its drift. It still
        // shows which offsets are possible.
        let margin = i128::from(new_error);
        let offset = self.offset.clamp(new.offset - margin, new.offset + margin);
        (offset != self.offset).then_some(Self { offset, ..self })
    }
}

impl WindowConverter {
    const fn new(measurement: Measurement) -> Self {
        Self::starting_at(measurement, Time::ZERO)
    }

    /// No window will begin before the local time `earliest`.
    const fn starting_at(measurement: Measurement, earliest: Time) -> Self {
        let no_window = WindowEnd {
            server_micros: 0,
            local: earliest,
        };

        Self {
            best: measurement,
            best_since: no_window,
            previous: Conversion {
                offset: measurement.offset,
                since: no_window,
            },
            latest_end: no_window,
        }
    }

    /// Returns the window of a lease in local time. `measurement` was taken by the same request.
    fn convert(&mut self, lease: Lease, measurement: Measurement) -> (Time, Time) {
        if lease.start_micros < lease.leased_until_micros {
            // The server has lost its leases in a failover, or its clock was set back.
            self.restart(measurement);
        } else {
            self.update(measurement);
        }
        self.next_window(lease.start_micros, lease.length_micros)
    }

    const fn current(&self) -> Conversion {
        Conversion {
            offset: self.best.offset,
            since: self.best_since,
        }
    }

    /// Forgets all times of the server. Shapers still have their windows, so new ones begin after those.
    const fn restart(&mut self, measurement: Measurement) {
        *self = Self::starting_at(measurement, self.latest_end.local);
    }

    /// Corrects the offset, if a measurement allows that.
    fn update(&mut self, measurement: Measurement) {
        let uncertainty = u128::from(measurement.round_trip) + u128::from(self.best.round_trip);
        let was_clock_set = measurement.offset.abs_diff(self.best.offset) > uncertainty + MAX_DRIFT_NANOS;
        if was_clock_set {
            self.restart(measurement);
            return;
        }

        if let Some(best) = self.best.revised_by(measurement) {
            self.previous = self.current();
            self.best = best;
            self.best_since = self.latest_end;
        }
    }

    /// Converts a new window. One that continues the latest window does so in local time too, even with a new
    /// offset, because any gap costs a shaper up to a whole interval.
    fn next_window(&mut self, start_micros: u64, length_micros: u64) -> (Time, Time) {
        let applies = |conversion: &Conversion| conversion.since.server_micros <= start_micros;
        let Some(conversion) = [self.current(), self.previous].into_iter().find(applies) else {
            // The reply is so late that the offset of the adjacent windows is gone. The window might overlap them, so it
            // becomes empty, and its shaper leases another one.
            return (self.latest_end.local, self.latest_end.local);
        };

        let end_micros = start_micros.saturating_add(length_micros);
        let end = conversion.local_time(end_micros);
        let start = if start_micros == self.latest_end.server_micros {
            self.latest_end.local.min(end)
        } else {
            conversion.local_time(start_micros)
        };

        if end_micros > self.latest_end.server_micros {
            self.latest_end = WindowEnd {
                server_micros: end_micros,
                local: end,
            };
        }
        (start, end)
    }
}

impl Conversion {
    /// Converts a time of the server. The result is never before `since`.
    fn local_time(self, server_micros: u64) -> Time {
        let nanos = i128::from(server_micros) * 1_000 + self.offset;
        let local = Time::from_nanos(u64::try_from(nanos).unwrap_or(0));
        // A smaller offset moves windows back, onto ones that shapers already have. The new ones are cut short.
        local.max(self.since.local)
    }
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

    fn micros(start: u64, end: u64) -> (Time, Time) {
        (Time::from_nanos(start * 1_000), Time::from_nanos(end * 1_000))
    }

    #[test]
    fn no_window_overlaps_one_that_a_slow_reply_has_placed_too_late() {
        let mut converter = WindowConverter::new(measurement(100_000, 50_000));
        assert_eq!(converter.next_window(100, 20), micros(150, 170));
        converter.update(measurement(1_000, 0));

        let windows = [120, 140, 160, 180].map(|start| converter.next_window(start, 20));
        assert_eq!(
            windows,
            [
                micros(170, 170),
                micros(170, 170),
                micros(170, 180),
                micros(180, 200)
            ]
        );
    }

    #[test]
    fn windows_do_not_overlap_in_whichever_order_their_replies_arrive() {
        const STARTS: [u64; 3] = [100, 120, 140];

        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            for offsets in [
                [50, 25, 0],
                [0, 25, 50],
                [50, 0, 25],
                [0, 50, 25],
                [25, 0, 50],
                [25, 50, 0],
            ] {
                let mut converter = WindowConverter::new(measurement(200_000, 0));
                let mut windows = Vec::new();
                // Each reply is faster than the one before, so each offset is adopted.
                for (reply, round_trip) in [150_000, 100_000, 50_000].into_iter().enumerate() {
                    converter.update(measurement(round_trip, offsets[reply] * 1_000));
                    windows.push(converter.next_window(STARTS[order[reply]], 20));
                }
                windows.push(converter.next_window(160, 20));

                windows.retain(|(start, end)| start < end);
                windows.sort_unstable();
                assert!(
                    windows.is_sorted_by(|earlier, later| earlier.1 <= later.0),
                    "{order:?} {offsets:?}: {windows:?}"
                );
            }
        }
    }

    #[test]
    fn a_late_reply_keeps_its_window_when_the_offset_changes() {
        for (new_offset, end) in [(2_000, 162), (8_000, 168)] {
            let mut converter = WindowConverter::new(measurement(9_000, 5_000));
            assert_eq!(converter.next_window(120, 20), micros(125, 145));
            converter.update(measurement(4_000, new_offset));
            assert_eq!(converter.next_window(140, 20), micros(145, end));

            assert_eq!(converter.next_window(100, 20), micros(105, 125));
        }
    }

    #[test]
    fn a_time_that_the_server_leases_twice_is_used_once() {
        let mut converter = WindowConverter::new(measurement(1_000, 0));
        assert_eq!(converter.next_window(100, 40), micros(100, 140));

        let after_failover = Lease {
            start_micros: 110,
            length_micros: 40,
            leased_until_micros: 140,
        };
        assert_eq!(
            converter.convert(after_failover, measurement(1_000, 0)),
            micros(140, 150)
        );
    }

    #[test]
    fn a_reply_that_was_overtaken_is_not_mistaken_for_a_failover() {
        let mut converter = WindowConverter::new(measurement(1_000, 0));
        assert_eq!(converter.next_window(140, 40), micros(140, 180));

        let overtaken = Lease {
            start_micros: 100,
            length_micros: 40,
            leased_until_micros: 100,
        };
        assert_eq!(
            converter.convert(overtaken, measurement(1_000, 0)),
            micros(100, 140)
        );
    }

    #[test]
    fn a_wrong_offset_does_not_delay_windows_after_a_pause() {
        let mut converter = WindowConverter::new(measurement(100_000, 50_000));
        assert_eq!(converter.next_window(100, 20), micros(150, 170));
        converter.update(measurement(1_000, 0));

        assert_eq!(converter.next_window(200, 20), micros(200, 220));
    }

    #[test]
    fn a_slower_round_trip_does_not_change_the_offset() {
        let mut converter = WindowConverter::new(measurement(4_000, 2_000));
        converter.update(measurement(5_000, 0));

        assert_eq!(converter.next_window(100, 20), micros(102, 122));
    }

    /// Returns a converter that has seen a fast reply with an offset of zero, and after 11 s this one.
    fn converter_after_a_pause(round_trip: u64, offset: i128) -> WindowConverter {
        let mut converter = WindowConverter::new(measurement(100_000, 0));
        converter.update(Measurement {
            offset,
            round_trip,
            taken_at: Time::ZERO + Duration::from_secs(11),
        });
        converter
    }

    #[test]
    fn the_reply_of_a_stalled_server_does_not_replace_an_old_offset() {
        let mut converter = converter_after_a_pause(400_000_000, -200_000_000);

        assert_eq!(converter.next_window(500_000, 20), micros(500_000, 500_020));
    }

    #[test]
    fn a_slow_reply_corrects_an_old_offset_that_is_impossible() {
        for (offset, start) in [(90_000_000, 580_000), (-90_000_000, 420_000)] {
            let mut converter = converter_after_a_pause(20_000_000, offset);

            assert_eq!(converter.next_window(500_000, 20), micros(start, start + 20));
        }
    }

    #[test]
    fn an_ordinary_reply_replaces_an_old_offset() {
        let mut converter = converter_after_a_pause(900_000, 700_000);

        assert_eq!(converter.next_window(100, 20), micros(800, 820));
    }

    #[test]
    fn a_new_offset_leaves_no_gap_between_adjacent_windows() {
        for (start, gap) in [(120, 0), (130, 13)] {
            let mut converter = WindowConverter::new(measurement(9_000, 2_000));
            let (_, first_end) = converter.next_window(100, 20);
            converter.update(measurement(4_000, 5_000));

            let (second_start, _) = converter.next_window(start, 20);
            assert_eq!(second_start, first_end + Duration::from_micros(gap));
        }
    }

    #[test]
    fn no_window_overlaps_an_earlier_one_when_the_clock_of_the_server_is_set_forward() {
        const SECOND: u64 = 1_000_000;

        let mut converter = WindowConverter::new(measurement(1_000, 0));
        assert_eq!(
            converter.next_window(SECOND, 59 * SECOND),
            micros(SECOND, 60 * SECOND)
        );
        converter.update(measurement(1_000, -30_000_000_000));

        assert_eq!(
            converter.next_window(60 * SECOND, 60 * SECOND),
            micros(60 * SECOND, 90 * SECOND)
        );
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
            converter.update(measurement(9_000, offset(hours)));
            assert_eq!(converter.next_window(start, 20), micros(20, 40));
        }
    }
}
