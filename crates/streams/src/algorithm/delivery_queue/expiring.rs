//! Gives up entries before their backend deletes them, which Kafka does at the end of a topic's retention.
//!
//! Its age alone never makes an entry a dead letter, because a healthy handler may be working through an old backlog. An
//! [expiring](Expiring) entry is given up only if it is also *held back*: it first failed or was postponed at least the
//! grace time ago, and is in a pause again, or still.
//!
//! The entries behind it are expiring too, and have to leave faster than they arrive. But the fault may lie with one entry,
//! and not with its key. So the more entries of a key were given up in a row, the less the next one gets: first the grace
//! time, then a single attempt, and at last none.

use std::time::Duration;

use super::{DeadEntry, DeliveryQueue, NEVER, QueuedEntry};
use crate::{EntryId, algorithm::retention::Expiring};

/// The reason that is stored for such an entry.
pub(super) const RETENTION_REASON: &str =
    "it or its key was still failing or postponed at the end of the stream's retention";
/// After this many entries in a row, the next ones of their key get no grace time, and no attempt.
const MAX_WITH_GRACE: u8 = 2;
const MAX_WITH_ATTEMPT: u8 = 10;
/// The maximum number of a key's letters in one write.
const MAX_LETTERS: u32 = 1_024;

impl DeliveryQueue {
    /// Whether any entry waits for another attempt. Only then does it matter which ones are expiring.
    pub(crate) fn has_retries(&self) -> bool {
        self.retries.items().next().is_some()
    }

    /// Notes which entries are expiring now, and ends the wait of those that have to be given up.
    pub(crate) fn set_expiring(&mut self, expiring: Expiring) {
        self.expiring = Some(expiring);

        let overdue = self.retries.items().filter(|item| self.is_overdue(item));
        let mut ids: Vec<_> = overdue.map(|item| item.id).collect();
        if ids.is_empty() {
            return;
        }
        ids.sort_unstable();

        let (started, waiting) = self.retries.remove(|item| ids.binary_search(&item.id).is_ok());
        for item in started.into_iter().chain(waiting) {
            self.resume(item);
        }
    }

    /// Whether an entry is expiring, has been held back for as long as it may be, and is in a pause. One that only waits for
    /// a free handler keeps its attempt.
    pub(super) fn is_overdue(&self, item: &QueuedEntry) -> bool {
        let Some(expiring) = &self.expiring else {
            return false;
        };
        if item.attempts.due() < self.now || !expiring.contains(item.id) {
            return false;
        }

        let grace = match self.lanes.get(&item.key_hash) {
            Some(lane) if lane.overdue_in_a_row >= MAX_WITH_GRACE => Duration::ZERO,
            _ => expiring.grace,
        };
        item.held_back_since != NEVER && self.now.since(item.held_back_since) >= grace
    }

    pub(super) fn give_up_overdue(&mut self, item: QueuedEntry) {
        if let Some(lane) = self.lanes.get_mut(&item.key_hash) {
            lane.overdue_in_a_row = lane.overdue_in_a_row.saturating_add(1);
        }
        self.give_up(item, RETENTION_REASON);
    }

    /// Notes that an entry of the key has succeeded.
    pub(super) fn forgive_key(&mut self, key: u64) {
        if self.expiring.is_some()
            && let Some(lane) = self.lanes.get_mut(&key)
        {
            lane.overdue_in_a_row = 0;
        }
    }

    /// Whether an entry is expiring, and its key gets no more attempts for such entries.
    pub(super) fn is_hopeless(&self, key: u64, id: EntryId) -> bool {
        self.expiring.as_ref().is_some_and(|expiring| {
            let lane = self.lanes.get(&key);
            lane.is_some_and(|lane| lane.overdue_in_a_row >= MAX_WITH_ATTEMPT) && expiring.contains(id)
        })
    }

    /// Gives up the first entry of a lane together with the expiring ones behind it, because a write for each would not
    /// keep up with a busy key. The lane does not count as blocked, so its backlog is read in growing batches.
    pub(super) fn give_up_hopeless(&mut self, first: QueuedEntry) {
        let (Some(expiring), Some(lane)) = (&self.expiring, self.lanes.get_mut(&first.key_hash)) else {
            return self.give_up(first, RETENTION_REASON);
        };
        let mut give_up = |item| {
            let reason = RETENTION_REASON.into();
            self.dead.push_back(DeadEntry { item, reason });
        };

        give_up(first);
        while lane.in_progress < MAX_LETTERS
            && lane
                .waiting
                .first()
                .is_some_and(|next| expiring.contains(next.id))
            && let Some(next) = lane.waiting.pop()
        {
            lane.in_progress += 1;
            give_up(next);
        }
    }
}
