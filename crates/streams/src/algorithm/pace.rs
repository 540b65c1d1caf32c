//! The leaky bucket as a queue: entries depart at a constant interval, without catching up.
//!
//! Consumers that share a rate lease *windows* of time from one [`Timeline`], and each lets entries depart
//! only within its own windows ([`Slots`]). All times are in nanoseconds.

use std::collections::VecDeque;

/// Leases windows of time, each to one consumer, so that all consumers together keep to one rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Timeline {
    /// The end of the last leased window.
    next: u64,
}

impl Timeline {
    /// Leases the next window of this length, and returns its start and end. Time that was not leased is
    /// lost.
    pub(crate) fn lease(&mut self, now: u64, length: u64) -> (u64, u64) {
        let start = self.next.max(now);
        self.next = start.saturating_add(length);
        (start, self.next)
    }
}

/// The times at which one consumer may let entries depart.
///
/// A departure lies within a leased window, and at least `interval` after the previous one. It also lies at
/// least `interval` before the end of its window, because another consumer's window may start there.
#[derive(Clone, Debug)]
pub(crate) struct Slots {
    interval: u64,
    /// The earliest time of the next departure.
    earliest: u64,
    /// The start and the end of each leased window.
    windows: VecDeque<(u64, u64)>,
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
    pub(crate) fn grant(&mut self, (start, end): (u64, u64)) {
        match self.windows.back_mut() {
            Some((_, last_end)) if *last_end == start => *last_end = end,
            _ => self.windows.push_back((start, end)),
        }
    }

    /// When the next entry may depart: `now` or later; `None` if that needs another window.
    pub(crate) fn next(&mut self, now: u64) -> Option<u64> {
        loop {
            let (start, end) = *self.windows.front()?;
            let at = start.max(now).max(self.earliest);
            if at.saturating_add(self.interval) <= end {
                return Some(at);
            }
            self.windows.pop_front();
        }
    }

    /// How many departures the leased time has capacity for from now on.
    pub(crate) fn capacity(&self, now: u64) -> u64 {
        self.windows
            .iter()
            .map(|window| self.capacity_of(now, window))
            .sum()
    }

    /// The capacity of the first window, if a second one follows. Adjacent windows are merged, so the time
    /// between the two may belong to other consumers.
    pub(crate) fn capacity_until_others(&self, now: u64) -> Option<u64> {
        let (first, _) = (self.windows.front()?, self.windows.get(1)?);
        Some(self.capacity_of(now, first))
    }

    fn capacity_of(&self, now: u64, (start, end): &(u64, u64)) -> u64 {
        end.saturating_sub(self.earliest.max(now).max(*start)) / self.interval
    }

    /// Notes a departure.
    pub(crate) fn depart(&mut self, now: u64) {
        self.earliest = now.saturating_add(self.interval);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Several consumers share one rate and are late at random.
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
                slots.grant(timeline.lease(now, count * INTERVAL + 20));
                while let Some(at) = slots.next(now) {
                    now = at + late;
                    // A late consumer asks again.
                    if slots.next(now) == Some(now) {
                        slots.depart(now);
                        departures.push(now);
                    }
                }
            }
            prop_assert!(departures.windows(2).all(|pair| pair[1] - pair[0] >= INTERVAL), "{departures:?}");
        }
    }

    #[test]
    fn a_stall_is_not_made_up_for() {
        let mut slots = Slots::new(10);
        slots.grant((0, 1_000));
        slots.depart(0);
        assert_eq!(slots.next(5), Some(10));
        assert_eq!(slots.next(500), Some(500));
        slots.depart(500);
        assert_eq!(slots.next(500), Some(510));
        assert_eq!(
            (slots.capacity(0), slots.capacity(600), slots.capacity(991)),
            (49, 40, 0)
        );
        assert_eq!(slots.next(991), None);
    }
}
