//! Entries on their way to another attempt. Each passes these stages: `paused` until its time, `due`,
//! `starting` while the attempt is being stored, and `ready` for a handler.
//!
//! A *last chance* is an attempt in which a crash of the consumer would make the entry a dead letter. One
//! such attempt runs at a time, and it is stored only when a handler is free for it.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use clock::Time;

use super::{QueuedEntry, extract};
use crate::algorithm::attempts::RetryPolicy;

/// How many attempts are stored at once, at first and at most.
const FIRST_BATCH_SIZE: usize = 32;
const MAX_BATCH_SIZE: usize = 1_024;
/// Batches grow only while handlers take them within this time.
const QUICK_BATCH: Duration = Duration::from_secs(1);
/// A batch that is still waiting after this time is cut to the first size.
const SLOW_BATCH: Duration = Duration::from_secs(5);

/// The place of an entry in `paused` or `due`: the end of its pause, and the number of its arrival. No slot is
/// used twice, so an outdated one finds nothing.
pub(super) type Slot = (Time, u64);

/// The entries of a consumer's queue that wait for another attempt.
pub(super) struct Retries {
    policy: RetryPolicy,
    paused: BTreeMap<Slot, QueuedEntry>,
    arrivals: u64,
    /// Entries whose pause is over, except last chances.
    due: BTreeMap<Slot, QueuedEntry>,
    /// Due entries that another crash would end. One of them is in progress at a time, so that a crash ends
    /// no other.
    last_chances: VecDeque<QueuedEntry>,
    is_last_chance_in_progress: bool,
    /// Whether a handler is free for the next last chance. If its attempt were stored while all handlers are
    /// busy, a crash would give up the entry although no handler got it.
    has_free_handler: bool,
    /// Entries whose next attempt is being stored. It is stored before it starts, because the entry may crash
    /// its consumer.
    starting: VecDeque<QueuedEntry>,
    /// Entries whose next attempt is stored.
    ready: VecDeque<QueuedEntry>,
    /// How many attempts are stored at once. It doubles after each full batch that is quick.
    batch_size: usize,
    /// How many new entries are delivered before the next batch starts. Otherwise, retries that are always
    /// due would starve them.
    new_entries_owed: usize,
    /// When the batch in `ready` was stored, and whether it had `batch_size` entries.
    stored_at: Time,
    is_batch_full: bool,
}

impl Retries {
    pub(super) fn new(policy: RetryPolicy) -> Self {
        Self {
            policy,
            paused: BTreeMap::new(),
            arrivals: 0,
            due: BTreeMap::new(),
            last_chances: VecDeque::new(),
            is_last_chance_in_progress: false,
            has_free_handler: false,
            starting: VecDeque::new(),
            ready: VecDeque::new(),
            batch_size: FIRST_BATCH_SIZE,
            new_entries_owed: 0,
            stored_at: Time::ZERO,
            is_batch_full: false,
        }
    }

    /// Adds an entry: to `paused` if it has a due time, and otherwise as due at once. A pause ends early if
    /// the entry expires.
    pub(super) fn push(&mut self, item: QueuedEntry) -> Slot {
        if item.attempts.due() == Time::ZERO {
            return self.push_due(item);
        }

        let slot = self.next_slot(item.attempts.due().min(item.expires));
        self.paused.insert(slot, item);
        slot
    }

    pub(super) fn push_due(&mut self, item: QueuedEntry) -> Slot {
        let slot = self.next_slot(Time::ZERO);
        if item.attempts.is_last_chance(&self.policy) {
            self.last_chances.push_back(item);
        } else {
            self.due.insert(slot, item);
        }
        slot
    }

    fn next_slot(&mut self, due: Time) -> Slot {
        self.arrivals += 1;
        (due, self.arrivals)
    }

    /// Removes and returns the entries whose pause is over.
    pub(super) fn tick(&mut self, now: Time) -> Vec<QueuedEntry> {
        let mut ended = Vec::new();
        while let Some(entry) = self.paused.first_entry().filter(|entry| entry.key().0 <= now) {
            ended.push(entry.remove());
        }
        ended
    }

    pub(super) fn remove_paused(&mut self, slot: Slot) -> Option<QueuedEntry> {
        self.paused.remove(&slot)
    }

    /// Removes the entry in a slot if it matches. Unlike [`remove`](Self::remove), it looks at no other.
    pub(super) fn remove_at(
        &mut self,
        slot: Slot,
        is_removed: impl Fn(&QueuedEntry) -> bool,
    ) -> Option<QueuedEntry> {
        let mut stages = [&mut self.paused, &mut self.due].into_iter();
        stages
            .find(|stage| stage.get(&slot).is_some_and(&is_removed))?
            .remove(&slot)
    }

    pub(super) fn items(&self) -> impl Iterator<Item = &QueuedEntry> {
        let in_slots = self.paused.values().chain(self.due.values());
        in_slots
            .chain(&self.last_chances)
            .chain(&self.starting)
            .chain(&self.ready)
    }

    /// The entry that a handler gets next, among those that are not in a pause.
    pub(super) fn next_in_line(&self) -> Option<&QueuedEntry> {
        let started = self.ready.iter().chain(&self.starting);
        started.chain(&self.last_chances).chain(self.due.values()).next()
    }

    /// When the next pause ends.
    pub(super) fn next_due(&self) -> Option<Time> {
        self.paused.first_key_value().map(|((due, _), _)| *due)
    }

    /// The number of entries that are not in a pause.
    pub(super) fn due_count(&self) -> usize {
        self.due.len() + self.last_chances.len() + self.starting.len() + self.ready.len()
    }

    /// Whether `start` would move entries on. A batch starts only when handlers have taken the previous one.
    /// This limits the attempts that a crash counts although no handler got them.
    pub(super) fn can_start(&self) -> bool {
        let is_previous_batch_taken = self.starting.is_empty() && self.ready.is_empty();
        if !is_previous_batch_taken {
            return false;
        }

        if self.is_last_chance_next() {
            self.has_free_handler
        } else {
            !self.due.is_empty() && self.new_entries_owed == 0
        }
    }

    /// Whether a last chance waits for a free handler. The previous batch has to be taken first.
    pub(super) fn needs_free_handler(&self) -> bool {
        self.is_last_chance_next() && !self.has_free_handler && !self.has_ready()
    }

    /// Notes that a free handler has found no stored attempt.
    pub(super) fn offer_free_handler(&mut self) {
        self.has_free_handler = self.is_last_chance_next() && !self.has_ready();
    }

    /// Whether free handlers have to wait for a last chance that is being stored.
    pub(super) fn reserves_handlers(&self) -> bool {
        // `start` puts a last chance at the front of its batch.
        let is_storing = self
            .starting
            .front()
            .is_some_and(|item| item.attempts.is_last_chance(&self.policy));
        let is_about_to_store = self.has_free_handler && self.is_last_chance_next();
        is_storing || is_about_to_store
    }

    fn is_last_chance_next(&self) -> bool {
        !self.last_chances.is_empty() && !self.is_last_chance_in_progress
    }

    /// The entries whose next attempt has to be stored now.
    pub(super) fn start(&mut self) -> &VecDeque<QueuedEntry> {
        // A batch is at most one last chance, which comes first, and up to `batch_size` other entries.
        if self.can_start() {
            if !self.is_last_chance_in_progress
                && let Some(item) = self.last_chances.pop_front()
            {
                self.is_last_chance_in_progress = true;
                self.starting.push_back(item);
            }

            let due = (0..self.batch_size).map_while(|_| self.due.pop_first());
            self.starting.extend(due.map(|(_, item)| item));
        }

        &self.starting
    }

    /// Notes that the attempts of the last [`start`](Self::start) are stored.
    pub(super) fn stored(&mut self, now: Time) {
        if !self.starting.is_empty() {
            self.stored_at = now;
            self.is_batch_full = self.starting.len() >= self.batch_size;
            self.ready.append(&mut self.starting);
        }
    }

    /// Removes and returns the end of a batch that the handlers are slow to take. A crash would count against all of it.
    pub(super) fn shorten_slow_batch(&mut self, now: Time) -> VecDeque<QueuedEntry> {
        if !self.has_ready() || now.since(self.stored_at) < SLOW_BATCH {
            return VecDeque::new();
        }

        self.batch_size = FIRST_BATCH_SIZE;
        self.ready.split_off(self.ready.len().min(FIRST_BATCH_SIZE))
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn has_ready_last_chance(&self) -> bool {
        let next = self.ready.front();
        next.is_some_and(|item| item.attempts.is_last_chance(&self.policy))
    }

    /// Returns the next entry of the batch.
    pub(super) fn pop_ready(&mut self, now: Time) -> Option<QueuedEntry> {
        let item = self.ready.pop_front()?;
        self.has_free_handler = false;
        // For each retry that is delivered, one new entry may go before the next batch.
        self.new_entries_owed += 1;

        if !self.has_ready() && self.is_batch_full && now.since(self.stored_at) < QUICK_BATCH {
            self.batch_size = (self.batch_size * 2).min(MAX_BATCH_SIZE);
        }
        Some(item)
    }

    /// Notes that `taken` new entries were delivered, and that `waiting` others could be.
    pub(super) fn count_new_entries(&mut self, taken: usize, waiting: usize) {
        // Owe no more than are waiting, or retries would wait for new entries that may never come.
        self.new_entries_owed = self.new_entries_owed.saturating_sub(taken).min(waiting);
    }

    /// Notes that the attempt of an entry is over.
    pub(super) fn ended(&mut self, item: &QueuedEntry) {
        if item.attempts.is_last_chance(&self.policy) {
            self.is_last_chance_in_progress = false;
        }
    }

    /// Removes the matching entries. Returns first those whose next attempt may have been stored already, and
    /// then the others.
    pub(super) fn remove(
        &mut self,
        is_removed: impl Fn(&QueuedEntry) -> bool,
    ) -> (VecDeque<QueuedEntry>, VecDeque<QueuedEntry>) {
        self.has_free_handler = false;
        self.new_entries_owed = 0;

        let mut started = extract(&mut self.ready, &is_removed);
        started.extend(extract(&mut self.starting, &is_removed));
        for item in &started {
            self.ended(item);
        }

        let mut others = extract(&mut self.last_chances, &is_removed);
        for stage in [&mut self.due, &mut self.paused] {
            let found = stage.iter().filter(|(_, item)| is_removed(item));
            let slots: Vec<_> = found.map(|(slot, _)| *slot).collect();
            others.extend(slots.iter().filter_map(|slot| stage.remove(slot)));
        }
        (started, others)
    }
}
