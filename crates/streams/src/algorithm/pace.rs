//! The leaky bucket as a queue: entries depart at a constant interval, without catching up.

use std::collections::VecDeque;

/// Leases stretches of time, each to one consumer, so that all consumers together keep to one rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Timeline {
    next: u64,
}

impl Timeline {
    /// Leases the next stretch of this length. Time that was not leased is lost.
    pub(crate) fn lease(&mut self, now: u64, length: u64) -> (u64, u64) {
        let start = self.next.max(now);
        self.next = start.saturating_add(length);
        (start, self.next)
    }
}

/// When entries may depart: within the leased stretches, at least `interval` after the previous one, and at
/// least `interval` before the end of a stretch, where that of another consumer may start.
#[derive(Clone, Debug)]
pub(crate) struct Slots {
    interval: u64,
    earliest: u64,
    stretches: VecDeque<(u64, u64)>,
}

impl Slots {
    pub(crate) const fn new(interval: u64) -> Self {
        Self {
            interval,
            earliest: 0,
            stretches: VecDeque::new(),
        }
    }

    pub(crate) fn grant(&mut self, (start, end): (u64, u64)) {
        match self.stretches.back_mut() {
            Some(last) if last.1 == start => last.1 = end,
            _ => self.stretches.push_back((start, end)),
        }
    }

    /// When the next entry may depart: `now` or later; `None` if that needs another stretch.
    pub(crate) fn next(&mut self, now: u64) -> Option<u64> {
        loop {
            let (start, end) = *self.stretches.front()?;
            let at = start.max(now).max(self.earliest);
            if at.saturating_add(self.interval) <= end {
                return Some(at);
            }
            self.stretches.pop_front();
        }
    }

    /// How many departures the leased time has room for from now on.
    pub(crate) fn room(&self, now: u64) -> u64 {
        self.stretches.iter().map(|stretch| self.fit(now, stretch)).sum()
    }

    /// The same for the current stretch alone, if it is followed by another one.
    pub(crate) fn room_until_others(&self, now: u64) -> Option<u64> {
        let (first, _) = (self.stretches.front()?, self.stretches.get(1)?);
        Some(self.fit(now, first))
    }

    fn fit(&self, now: u64, (start, end): &(u64, u64)) -> u64 {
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
        assert_eq!((slots.room(0), slots.room(600), slots.room(991)), (49, 40, 0));
        assert_eq!(slots.next(991), None);
    }
}
