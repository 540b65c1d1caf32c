//! The timers of a delivery queue.

use std::collections::BTreeSet;

use clock::Time;

use crate::notice::Channel;

/// The time at which a notice is due, or one of its channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Due {
    pub(super) at: Time,
    pub(super) slot: u32,
    pub(super) channel: Option<Channel>,
}

/// All timers, by time. An ordered set, since timers are removed when a notice is cancelled or replaced.
#[derive(Debug)]
pub(super) struct Timers {
    due: BTreeSet<Due>,
    /// The task that waits for the next timer sleeps until then.
    armed: Time,
    is_early: bool,
}

impl Default for Timers {
    fn default() -> Self {
        Self {
            due: BTreeSet::new(),
            armed: FOREVER,
            is_early: false,
        }
    }
}

const FOREVER: Time = Time::from_nanos(u64::MAX);

impl Timers {
    pub(super) fn add(&mut self, due: Due) {
        self.due.insert(due);
        if due.at < self.armed {
            self.armed = due.at;
            self.is_early = true;
        }
    }

    pub(super) fn remove(&mut self, due: Due) {
        self.due.remove(&due);
    }

    /// The notices that start at `at`.
    pub(super) fn starting_at(&self, at: Time) -> impl Iterator<Item = u32> {
        let all = self
            .due
            .range(
                Due {
                    at,
                    slot: 0,
                    channel: None,
                }..,
            )
            .take_while(move |due| due.at == at);

        all.filter(|due| due.channel.is_none()).map(|due| due.slot)
    }

    /// Takes the next timer if it is due; else returns when it is.
    pub(super) fn next(&mut self, now: Time) -> Result<Due, Option<Time>> {
        match self.due.first() {
            Some(next) if next.at <= now => {
                let next = *next;
                self.due.pop_first();
                Ok(next)
            }
            next => {
                let at = next.map(|next| next.at);
                self.armed = at.unwrap_or(FOREVER);
                Err(at)
            }
        }
    }

    /// Whether a timer was added that ends before the waiting task wakes up.
    pub(super) const fn is_early(&mut self) -> bool {
        std::mem::replace(&mut self.is_early, false)
    }
}
