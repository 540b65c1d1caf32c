//! Counts grants in a sliding window of time.

use std::{collections::VecDeque, time::Duration};

use clock::Time;

/// A window is counted in this many slots of time, which bounds the memory.
const SLOTS: u64 = 1_000;

/// A sliding window that remembers its highest count. That may lack the grants of one slot, but is never too high.
#[derive(Clone, Debug)]
pub(crate) struct Window {
    slot_nanos: u64,
    /// The slots in the window that have grants, oldest first.
    slots: VecDeque<Slot>,
    /// The index of the slot with which the window ends.
    end: u64,
    count: u64,
    max_count: u64,
}

#[derive(Clone, Debug)]
struct Slot {
    /// Counted from the start of the clock.
    index: u64,
    grants: u64,
}

impl Window {
    pub(crate) fn new(length: Duration) -> Self {
        let nanos = u64::try_from(length.as_nanos()).unwrap_or(u64::MAX);
        Self {
            slot_nanos: (nanos / SLOTS).max(1),
            slots: VecDeque::new(),
            end: 0,
            count: 0,
            max_count: 0,
        }
    }

    /// The most grants that the window has held.
    pub(crate) const fn max_count(&self) -> u64 {
        self.max_count
    }

    /// Adds grants at the time `at`.
    pub(crate) fn add(&mut self, at: Time, grants: u64) {
        self.add_between(at, at, grants);
    }

    /// Adds grants whose time is not known exactly. They count only while the window covers all of their span.
    pub(crate) fn add_between(&mut self, earliest: Time, latest: Time, grants: u64) {
        let index = earliest.as_nanos() / self.slot_nanos;
        match self.slots.binary_search_by_key(&index, |slot| slot.index) {
            Ok(position) => self.slots[position].grants += grants,
            Err(position) => self.slots.insert(position, Slot { index, grants }),
        }
        self.count += grants;

        self.advance(latest);
        self.max_count = self.max_count.max(self.count);
    }

    /// Frees the memory of the grants that have left the window by `now`.
    pub(crate) fn shrink(&mut self, now: Time) {
        self.advance(now);
        self.slots.shrink_to_fit();
    }

    fn advance(&mut self, now: Time) {
        self.end = self.end.max(now.as_nanos() / self.slot_nanos);

        let end = self.end;
        let has_left = |oldest: &mut Slot| oldest.index.saturating_add(SLOTS) <= end;
        while let Some(oldest) = self.slots.pop_front_if(has_left) {
            self.count -= oldest.grants;
        }
    }
}
