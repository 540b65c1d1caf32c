//! The leaky bucket as a queue: entries depart at a constant interval, without catching up.
//!
//! The idea is `next = max(next + interval, now)`. `examples/textbook_leaky_bucket.rs` of `rate_limiter` is a minimal
//! version of such a queue.
//!
//! Consumers that share a rate lease *windows* of time from one [`Timeline`], and each lets entries depart
//! only within its own windows ([`Slots`]). All times are in nanoseconds.

use std::collections::VecDeque;

/// The time from `start` up to `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) start: u64,
    pub(crate) end: u64,
}

/// Leases windows of time, each to one consumer, so that all consumers together keep to one rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Timeline {
    /// The end of the last leased window.
    leased_until: u64,
}

impl Timeline {
    /// Leases the next window of this length. Time that was not leased is lost.
    pub(crate) fn lease(&mut self, now: u64, length: u64) -> Window {
        let start = self.leased_until.max(now);
        let end = start.saturating_add(length);
        self.leased_until = end;
        Window { start, end }
    }
}

/// The times at which one consumer may let entries depart.
///
/// Each departure is within a leased window, and at least `interval` after the previous one. It is also at least
/// `interval` before the end of its window, because another consumer's window may start there.
#[derive(Clone, Debug)]
pub(crate) struct Slots {
    interval: u64,
    /// The earliest time of the next departure.
    earliest: u64,
    /// The leased windows, in the order of time.
    windows: VecDeque<Window>,
}

impl Slots {
    pub(crate) const fn new(interval: u64) -> Self {
        Self {
            interval,
            earliest: 0,
            windows: VecDeque::new(),
        }
    }

    /// Adds a leased window. One that continues the previous window extends it.
    pub(crate) fn add_window(&mut self, window: Window) {
        match self.windows.back_mut() {
            Some(last) if last.end == window.start => last.end = window.end,
            _ => self.windows.push_back(window),
        }
    }

    /// Returns when the next entry may depart (`now` or later), or `None` if another window has to be leased first.
    /// Windows that are used up are dropped, except the last.
    pub(crate) fn next_slot(&mut self, now: u64) -> Option<u64> {
        loop {
            let window = *self.windows.front()?;
            let slot = self.first_slot_in(window, now);
            // A whole interval must remain, because another consumer may depart as soon as this window ends.
            if slot.saturating_add(self.interval) <= window.end {
                return Some(slot);
            }

            // The next window may extend this one. A late departure then need not wait until that one starts.
            if self.windows.len() == 1 {
                return None;
            }
            self.windows.pop_front();
        }
    }

    /// How many departures fit into the leased time from now on.
    pub(crate) fn capacity(&self, now: u64) -> u64 {
        self.windows
            .iter()
            .map(|window| self.capacity_of(*window, now))
            .sum()
    }

    /// How many departures fit in before this consumer has to pause until a later window, or `None` if it has no
    /// later window. Adjacent windows are merged, so there is always a gap between two windows.
    pub(crate) fn capacity_before_pause(&self, now: u64) -> Option<u64> {
        if self.windows.len() < 2 {
            return None;
        }
        Some(self.capacity_of(self.windows[0], now))
    }

    fn capacity_of(&self, window: Window, now: u64) -> u64 {
        let usable_time = window.end.saturating_sub(self.first_slot_in(window, now));
        usable_time / self.interval
    }

    /// The earliest time of a departure in `window`. The result may be past the end of the window.
    fn first_slot_in(&self, window: Window, now: u64) -> u64 {
        window.start.max(now).max(self.earliest)
    }

    /// Records a departure, so that the next one is an interval later.
    pub(crate) fn record_departure(&mut self, now: u64) {
        self.earliest = now.saturating_add(self.interval);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        /// Several consumers share one rate. In each step, one of them leases time for `count` entries, and
        /// is `late` by some nanoseconds for each departure.
        #[test]
        fn no_window_has_more_departures_than_the_rate_allows(
            steps in prop::collection::vec((0_usize..3, 1_u64..8, 0_u64..50), 1..200),
        ) {
            const INTERVAL: u64 = 100;
            let mut timeline = Timeline::default();
            let mut consumers = vec![Slots::new(INTERVAL); 3];
            let (mut departures, mut now) = (Vec::new(), 0);
            for (consumer, count, late) in steps {
                let slots = &mut consumers[consumer];
                slots.add_window(timeline.lease(now, count * INTERVAL + 20));
                while let Some(at) = slots.next_slot(now) {
                    now = at + late;
                    // The window may have ended during the delay, so the consumer checks again.
                    if slots.next_slot(now) == Some(now) {
                        slots.record_departure(now);
                        departures.push(now);
                    }
                }
            }
            prop_assert!(departures.array_windows().all(|[time, next]| next - time >= INTERVAL), "{departures:?}");
        }
    }

    #[test]
    fn a_late_departure_waits_only_if_another_consumer_has_the_next_window() {
        for (next_start, expected) in [(101, 5), (202, 202)] {
            let mut slots = Slots::new(100);
            slots.add_window(Window { start: 0, end: 101 });
            assert_eq!(slots.next_slot(2), None);

            slots.add_window(Window {
                start: next_start,
                end: next_start + 101,
            });
            assert_eq!(slots.next_slot(5), Some(expected));
        }
    }

    #[test]
    fn a_stall_is_not_followed_by_a_burst() {
        let mut slots = Slots::new(10);
        slots.add_window(Window { start: 0, end: 1_000 });
        slots.record_departure(0);
        assert_eq!(slots.next_slot(5), Some(10));
        // After a stall until 500, one entry departs at once, and the next a whole interval later.
        assert_eq!(slots.next_slot(500), Some(500));
        slots.record_departure(500);
        assert_eq!(slots.next_slot(500), Some(510));
        // The window has room from 510, from 600 and from 991 until 1,000.
        assert_eq!(
            (slots.capacity(0), slots.capacity(600), slots.capacity(991)),
            (49, 40, 0)
        );
        assert_eq!(slots.next_slot(991), None);
    }
}
