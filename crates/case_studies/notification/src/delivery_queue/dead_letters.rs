//! Dead letters: messages that were given up. Their notification stays in its slot of the queue, so that an
//! operator can send them again or discard them. The queue never drops one: beyond a limit, it refuses new
//! notifications instead.
//!
//! The letters are ordered by the ids of their notifications, which grow with time.
//! The *journal* collects the changes that a durable queue has to store.

use std::ops::Bound;

use clock::Time;

use super::{Change, Delivery, DeliveryQueue, Entry};
use crate::{
    notification::Channel,
    queue::{DeadLetter, State},
};

/// The limit for the contents of all dead letters, beside the limit for their number in the settings. A content counts
/// once for each channel, and this is more than three times what the service lets its queue hold.
const MAX_BYTES: u64 = 1 << 30;

/// When a message was given up, and why.
#[derive(Debug)]
pub(super) struct DeadEntry {
    at: Time,
    reason: Box<str>,
    content_bytes: u64,
}

/// The notifications in progress that were resent. There can be far more of them than the queue would accept.
#[derive(Debug, Default)]
pub(super) struct Resent {
    pub(super) notifications: u64,
    pub(super) content_bytes: usize,
}

impl Resent {
    /// Counts an entry, if it was resent.
    pub(super) fn add(&mut self, entry: &Entry) {
        if entry.was_resent() {
            self.notifications += 1;
            self.content_bytes += entry.content_bytes();
        }
    }

    /// Undoes [`add`](Self::add).
    pub(super) fn remove(&mut self, entry: &Entry) {
        if entry.was_resent() {
            self.notifications -= 1;
            self.content_bytes -= entry.content_bytes();
        }
    }
}

impl DeliveryQueue {
    /// The `max` newest dead letters that are older than `after`.
    pub(crate) fn dead_letters(&self, after: Option<(u64, Channel)>, max: usize) -> Vec<DeadLetter> {
        let end = after.map_or(Bound::Unbounded, Bound::Excluded);
        let newest = self.dead_letters.range((Bound::Unbounded, end)).rev().take(max);
        newest
            .filter_map(|(&(id, channel), _)| self.dead_letter(id, channel))
            .collect()
    }

    pub(crate) fn dead_letter(&self, id: u64, channel: Channel) -> Option<DeadLetter> {
        let dead = self.dead_letters.get(&(id, channel))?;
        let entry = &self.entries[*self.slots.get(&id)? as usize];
        Some(DeadLetter {
            id,
            channel,
            to: entry.to,
            category: entry.category,
            attempts: entry.deliveries[channel as usize].attempts,
            at: dead.at,
            reason: dead.reason.clone(),
            content: entry.content.clone(),
        })
    }

    /// Whether the dead letters have reached the limit for their number or for their size.
    pub(super) fn are_dead_letters_full(&self) -> bool {
        self.dead_letters.len() >= self.settings.dead_letters.max(1) || self.dead_letter_bytes >= MAX_BYTES
    }

    /// Queues dead letters again, and returns how many of them existed.
    pub(crate) fn send_again(&mut self, now: Time, letters: &[(u64, Channel)]) -> usize {
        let mut count = 0;
        for &(id, channel) in letters {
            count += usize::from(self.requeue_dead_letter(now, id, channel));
        }
        count
    }

    /// Queues a dead letter again, with a new lifetime. Returns whether it existed.
    fn requeue_dead_letter(&mut self, now: Time, id: u64, channel: Channel) -> bool {
        let Some(&slot) = self.slots.get(&id) else {
            return false;
        };
        if !self.remove_dead_letter(id, channel) {
            return false;
        }

        let entry = &mut self.entries[slot as usize];
        if entry.is_open() {
            // It is added again below, whether or not another of its messages was resent.
            self.resent.remove(entry);
        } else {
            // The notification had finished, and is in progress again.
            self.counts.open += 1;
            self.content_bytes += entry.content_bytes();
        }
        // A notification that was cancelled, or delivered on another channel, would make no further attempt.
        entry.is_stopped = false;
        entry.expires = entry.expires.max(now + self.settings.lifetime);

        // The message starts anew, without attempts, and `enqueue` moves it on from `Held`. Only its round
        // carries over, which counts how often it was sent again. The round is part of the name by which
        // receivers recognize duplicates, so they take this message for a new one. It is never zero again,
        // by which workers know that they must not drop the message.
        let delivery = &mut entry.deliveries[channel as usize];
        *delivery = Delivery {
            round: delivery.round.checked_add(1).unwrap_or(1),
            ..Delivery::new(State::Held)
        };
        self.resent.add(entry);

        self.enqueue(now, slot, channel);
        self.journal_progress(slot);
        true
    }

    /// Deletes dead letters, and returns how many of them existed.
    pub(crate) fn discard(&mut self, letters: &[(u64, Channel)]) -> usize {
        let mut count = 0;
        for &(id, channel) in letters {
            count += usize::from(self.discard_dead_letter(id, channel));
        }
        count
    }

    /// Deletes a dead letter, and its notification if nothing else keeps it. Returns whether it existed.
    fn discard_dead_letter(&mut self, id: u64, channel: Channel) -> bool {
        if !self.remove_dead_letter(id, channel) {
            return false;
        }
        self.counts.forgotten += 1;

        if let Some(&slot) = self.slots.get(&id) {
            let entry = &mut self.entries[slot as usize];
            entry.deliveries[channel as usize].state = State::Forgotten;

            if entry.is_open() || entry.has_message_in(State::Dead) {
                self.journal_progress(slot);
            } else {
                self.retire(slot);
            }
        }
        true
    }

    /// Makes a dead letter of a message that a worker has just given up, and adds that to the journal.
    pub(super) fn add_dead_letter(&mut self, id: u64, channel: Channel, at: Time, reason: Box<str>) {
        self.journal_change(|| Change::DeadLetterAdded {
            id,
            channel,
            at,
            reason: reason.clone(),
        });
        self.insert_dead_letter(id, channel, at, reason);
    }

    /// Adds a dead letter without recording it in the journal, which has it already.
    pub(crate) fn insert_dead_letter(&mut self, id: u64, channel: Channel, at: Time, reason: Box<str>) {
        let was_full = self.are_dead_letters_full();
        let slot = self.slots.get(&id);
        let content_bytes = slot.map_or(0, |slot| self.entries[*slot as usize].content_bytes()) as u64;

        let dead = DeadEntry {
            at,
            reason,
            content_bytes,
        };
        if let Some(replaced) = self.dead_letters.insert((id, channel), dead) {
            self.dead_letter_bytes -= replaced.content_bytes;
        } else {
            self.counts.dead += 1;
        }
        self.dead_letter_bytes += content_bytes;
        self.wakeups.dead_letters_full |= !was_full && self.are_dead_letters_full();
    }

    fn remove_dead_letter(&mut self, id: u64, channel: Channel) -> bool {
        let Some(dead) = self.dead_letters.remove(&(id, channel)) else {
            return false;
        };

        self.counts.dead -= 1;
        self.dead_letter_bytes -= dead.content_bytes;
        self.journal_change(|| Change::DeadLetterRemoved { id, channel });
        self.wake_refused_callers();
        true
    }
}
