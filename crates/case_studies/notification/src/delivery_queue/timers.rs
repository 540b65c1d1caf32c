//! The timers of a delivery queue. One task sleeps until the earliest of them expires.

use std::{collections::BTreeSet, mem};

use clock::Time;

use crate::notification::Channel;

const NEVER: Time = Time::from_nanos(u64::MAX);

/// The time at which the notification in a slot of the queue starts, or one of its messages is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timer {
    pub(super) at: Time,
    pub(super) slot: u32,
    /// `None` for the start.
    pub(super) retry_on: Option<Channel>,
}

impl Timer {
    pub(super) const fn start(at: Time, slot: u32) -> Self {
        Self {
            at,
            slot,
            retry_on: None,
        }
    }

    pub(super) const fn retry(at: Time, slot: u32, channel: Channel) -> Self {
        Self {
            at,
            slot,
            retry_on: Some(channel),
        }
    }
}

#[derive(Debug)]
pub(super) struct Timers {
    /// An ordered set rather than a heap, since cancelling a notification removes its timers.
    pending: BTreeSet<Timer>,
    /// When the sleeping task wakes up.
    wakes_at: Time,
    /// Whether a timer was added that expires before the task would wake up.
    needs_wakeup: bool,
}

impl Default for Timers {
    fn default() -> Self {
        Self {
            pending: BTreeSet::new(),
            wakes_at: NEVER,
            needs_wakeup: false,
        }
    }
}

impl Timers {
    pub(super) fn add(&mut self, timer: Timer) {
        self.pending.insert(timer);
        if timer.at < self.wakes_at {
            self.wakes_at = timer.at;
            self.needs_wakeup = true;
        }
    }

    pub(super) fn remove(&mut self, timer: Timer) {
        self.pending.remove(&timer);
    }

    /// The slots of the notifications that start exactly at `at`. The queue looks among them for the items of
    /// a digest.
    pub(super) fn starting_at(&self, at: Time) -> impl Iterator<Item = u32> {
        self.pending
            .range(Timer::start(at, 0)..)
            .take_while(move |timer| timer.at == at)
            .filter(|timer| timer.retry_on.is_none())
            .map(|timer| timer.slot)
    }

    /// Removes the earliest timer, if it has expired.
    pub(super) fn pop_expired(&mut self, now: Time) -> Option<Timer> {
        if self.pending.first()?.at > now {
            return None;
        }
        self.pending.pop_first()
    }

    /// Returns when the earliest timer expires, and notes that the task sleeps until then.
    pub(super) fn arm(&mut self) -> Option<Time> {
        let earliest = self.pending.first().map(|timer| timer.at);
        self.wakes_at = earliest.unwrap_or(NEVER);
        earliest
    }

    /// Whether the task has to be woken for a timer that was added since the last call.
    pub(super) const fn take_wakeup(&mut self) -> bool {
        mem::replace(&mut self.needs_wakeup, false)
    }
}
