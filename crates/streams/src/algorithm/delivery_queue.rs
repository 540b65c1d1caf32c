//! The queue of a consumer. It decides which entries may be delivered, which ones wait, and which ones are
//! given up. It does no I/O: the consumer's background task, the *driver*, stores its acknowledgements and
//! changed attempts.
//!
//! | a fetched entry waits in | until |
//! |---|---|
//! | the *lane* of its key | the previous entry of that key is done |
//! | `ready` | a handler takes it |
//! | `in_flight` | the handler reports an outcome with the entry's [`Ticket`], or times out |
//! | `retries`, after a failure | its pause is over, and its next attempt is stored |
//! | `dead`, after its last attempt | it is written to the dead letters |
//!
//! An entry is *in progress* from when it leaves its lane until it is done, and *in flight* only while a
//! handler has it. It is delivered *early* if an earlier one of its key is still in flight.
//!
//! The number of an attempt is stored before a retry starts, so a crash uses the attempt up. A *last chance*
//! is an attempt in which a crash would make the entry a dead letter. It is stored only once a handler is
//! free for it, so that the entry is not given up for a crash during which it only waited.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{BuildHasherDefault, Hasher},
    mem,
    time::Duration,
};

use clock::Time;
use hashbrown::{HashMap, hash_map::Entry as LaneEntry};

use super::attempts::{Attempts, Outcome, RetryPolicy};
use crate::{Delivery, EntryId, Record, delivery::Ticket, record::NO_KEY_HASH};

mod in_flight;
mod lane;
mod retries;

use in_flight::{InFlight, TimedOut};
use lane::Lane;
use retries::Retries;

/// The entries that a consumer holds.
///
/// One entry of each key is in progress at a time; the others wait in the lane of the key. When it is done,
/// the next one joins the end of the queue, so keys take turns regardless of how many entries they have. If
/// no other key waits, [`Rules::max_in_flight_per_key`] allows further entries of a key to be delivered
/// before the first one is done.
pub(crate) struct DeliveryQueue {
    rules: Rules,
    /// The partitions whose entries may be delivered.
    assigned: Vec<u32>,
    /// Whether delivery is paused, because other members may own these partitions by now.
    is_paused: bool,
    /// New entries that may be delivered.
    ready: VecDeque<QueuedEntry>,
    /// One lane for each key with an entry in progress, by the hash of the key.
    lanes: HashMap<u64, Lane, BuildHasherDefault<IdentityHasher>>,
    /// Keys whose next entries may be delivered early. Some may no longer qualify.
    early_keys: VecDeque<u64>,
    retries: Retries,
    /// Attempts that have changed, and have to be stored.
    changed_attempts: BTreeMap<EntryId, Attempts>,
    /// Entries that were given up, until they are in the dead letters.
    dead: VecDeque<DeadEntry>,
    in_flight: InFlight,
    /// The entries that exceeded their time limit, each with the number of the attempt.
    timed_out: Vec<(EntryId, u32)>,
    /// When `tick` next looks for handlers that have exceeded their time limit.
    next_timeout_check: Time,
    /// Number of entries in all these collections.
    buffered: usize,
    /// Acknowledgements that the driver has not taken yet.
    acks: Vec<EntryId>,
    /// The number of acknowledgements that are not stored yet, including those that the driver has taken.
    unstored_acks: usize,
}

/// The limits of a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// Maximum number of entries that wait for delivery.
    pub(crate) prefetch: usize,
    /// Maximum number of all entries, including those that wait for others or are being handled.
    pub(crate) max_buffered: usize,
    pub(crate) retry: RetryPolicy,
    /// How long an entry may be handled before it counts as failed. The time of an entry starts when the
    /// previous one of the same `take` is finished.
    pub(crate) ack_timeout: Duration,
    /// Maximum number of entries of one key that are being handled at the same time.
    pub(crate) max_in_flight_per_key: usize,
}

/// How the entries of a batch are handled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TakeMode {
    /// The time limit of each. The queue does not watch over entries with `Duration::MAX`.
    pub(crate) ack_timeout: Duration,
    /// The caller handles entries in the order in which it takes them, so it may have several of one key.
    pub(crate) is_in_order: bool,
}

impl TakeMode {
    pub(crate) const fn in_order(ack_timeout: Duration) -> Self {
        Self {
            ack_timeout,
            is_in_order: true,
        }
    }
}

#[derive(Clone, Debug)]
struct QueuedEntry {
    id: EntryId,
    record: Record,
    /// The hash of its key; [`NO_KEY_HASH`] without one. Entries without a key have no lane.
    key_hash: u64,
    /// The earlier attempts. The one in progress is added when it ends.
    attempts: Attempts,
}

/// An entry that was given up.
#[derive(Clone, Debug)]
pub(crate) struct DeadEntry {
    item: QueuedEntry,
    pub(crate) reason: Box<str>,
}

/// The reason of a failure by the ack timeout.
pub(crate) const TIMEOUT_REASON: &str = "no answer within the time for handling it";

impl DeliveryQueue {
    pub(crate) fn new(rules: Rules) -> Self {
        Self {
            rules,
            assigned: Vec::new(),
            is_paused: false,
            ready: VecDeque::new(),
            lanes: HashMap::default(),
            early_keys: VecDeque::new(),
            retries: Retries::new(rules.retry),
            changed_attempts: BTreeMap::new(),
            dead: VecDeque::new(),
            in_flight: InFlight::default(),
            timed_out: Vec::new(),
            next_timeout_check: Time::ZERO,
            buffered: 0,
            acks: Vec::new(),
            unstored_acks: 0,
        }
    }

    /// How many entries to fetch; 0 while a fetch would bring too few.
    pub(crate) fn fetch_capacity(&self) -> usize {
        let Rules {
            prefetch,
            max_buffered,
            ..
        } = self.rules;
        let waiting = self.ready.len() + self.retries.due_count();

        let capacity = prefetch
            .saturating_sub(waiting)
            .min(max_buffered.saturating_sub(self.buffered));
        // Wait until a quarter of the prefetch is free, so that fetches are large. If nothing is left to
        // deliver, any capacity is used.
        if capacity >= prefetch.div_ceil(4) || waiting == 0 {
            capacity
        } else {
            0
        }
    }

    /// Adds an entry from the stream.
    pub(crate) fn push(&mut self, id: EntryId, record: Record, attempts: Attempts) {
        // The backend may deliver an entry again that this consumer still has.
        if !attempts.is_new() && self.is_known(id) {
            return;
        }

        self.buffered += 1;

        let item = QueuedEntry {
            id,
            key_hash: record.key_hash(),
            record,
            attempts,
        };

        if item.key_hash != NO_KEY_HASH {
            let key = item.key_hash;
            // If an entry of the key is in progress, this one waits in its lane.
            match self.lanes.entry(key) {
                LaneEntry::Occupied(mut lane) => {
                    lane.get_mut().waiting.push(item);
                    return self.enqueue_early_key(key);
                }
                LaneEntry::Vacant(lane) => _ = lane.insert(Lane::new()),
            }
        }

        self.enqueue(item);
    }

    /// Queues the acknowledgement of an entry. It is called directly for an entry that is not meant for this
    /// group, and so never reaches a handler.
    pub(crate) fn queue_ack(&mut self, id: EntryId) {
        self.unstored_acks += 1;
        self.acks.push(id);
    }

    /// Whether a handler should call `take`: there may be an entry for it, or a last chance waits until a
    /// handler is free.
    pub(crate) fn is_ready(&self) -> bool {
        if self.is_paused {
            return false;
        }

        let has_new_entries = !self.ready.is_empty() || !self.early_keys.is_empty();
        let can_take_new = has_new_entries && !self.retries.reserves_handlers();
        can_take_new || self.retries.has_ready() || self.retries.needs_free_handler()
    }

    /// Delivers up to `max` entries as a batch.
    pub(crate) fn take(&mut self, now: Time, max: usize, mode: TakeMode) -> Vec<Delivery> {
        if self.is_paused {
            return Vec::new();
        }

        let batch = self.in_flight.begin_batch(now, mode.ack_timeout);
        let mut taken = Vec::with_capacity(max.min(self.ready.len()));

        // Retries come first: their attempts are stored, so a crash would count them even if they only waited
        // here.
        while taken.len() < max
            && let Some(item) = self.retries.pop_ready()
        {
            taken.push(self.in_flight.deliver(item, batch));
        }

        if taken.is_empty() {
            // This caller is a free handler, so the driver may now store a waiting last chance.
            self.retries.offer_free_handler();
        }

        // While a last chance is being stored, this handler stays free for it.
        let max = if self.retries.reserves_handlers() {
            taken.len()
        } else {
            max
        };

        self.take_new(max, mode, batch, &mut taken);
        self.take_early(max, batch, &mut taken);

        // The batch was begun before it was known whether it would get any entry.
        self.in_flight.release_if_empty(batch);
        self.compact_early_keys();
        taken
    }

    /// Adds entries that are the first of their keys to `taken`, until it has `max`.
    fn take_new(&mut self, max: usize, mode: TakeMode, batch: u32, taken: &mut Vec<Delivery>) {
        let count = (max - taken.len()).min(self.ready.len());
        // Retries take turns with new entries, which they would otherwise starve.
        self.retries.count_new_entries(count, self.ready.len() - count);

        // If the caller works in order, the next entries of these keys may follow early.
        let allows_early = self.rules.max_in_flight_per_key > 1 && mode.is_in_order;
        for item in self.ready.drain(..count) {
            if allows_early && let Some(lane) = self.lanes.get_mut(&item.key_hash) {
                lane.allows_early = true;
                if lane.waiting.first().is_some() && !lane.is_in_early_keys {
                    lane.is_in_early_keys = true;
                    self.early_keys.push_back(item.key_hash);
                }
            }

            taken.push(self.in_flight.deliver(item, batch));
        }
    }

    /// Adds entries whose keys have others in flight to `taken`, until it has `max`.
    fn take_early(&mut self, max: usize, batch: u32, taken: &mut Vec<Delivery>) {
        while taken.len() < max
            && let Some(key) = self.early_keys.pop_front()
        {
            let Some(lane) = self.lanes.get_mut(&key) else {
                continue;
            };
            lane.is_in_early_keys = false;

            // Keys get equal parts of the remaining space. The `+ 1` is this key, which has left the list.
            let share = (max - taken.len()).div_ceil(self.early_keys.len() + 1);
            for _ in 0..share {
                let Some(item) = lane.pop_early(self.rules.max_in_flight_per_key) else {
                    break;
                };
                taken.push(self.in_flight.deliver(item, batch));
            }

            self.enqueue_early_key(key);
        }
    }

    /// Acknowledges an entry; `false` if this consumer no longer holds it.
    pub(crate) fn ack(&mut self, ticket: Ticket) -> bool {
        let Some(item) = self.end_delivery(ticket) else {
            return false;
        };
        self.finish(&item);
        true
    }

    /// Ends an attempt that did not succeed, and returns whether the entry is given up; `None` if this
    /// consumer no longer holds it. Later entries of its key that were already delivered are taken back and
    /// delivered again after it.
    pub(crate) fn fail(&mut self, ticket: Ticket, now: Time, outcome: Outcome, reason: &str) -> Option<bool> {
        let mut item = self.end_delivery(ticket)?;
        item.attempts = item.attempts.ended(outcome, now, &self.rules.retry);
        self.changed_attempts.insert(item.id, item.attempts);

        let is_assigned = self.assigned.contains(&item.id.partition);
        let is_only_in_progress = self.recall_later_entries(&item, is_assigned);

        if item.attempts.give_up_reason(&self.rules.retry).is_some() {
            self.dead.push_back(DeadEntry {
                item,
                reason: reason.into(),
            });
            return Some(true);
        }

        match self.lanes.get_mut(&item.key_hash) {
            // The next owner of the partition continues with the stored attempts.
            _ if !is_assigned => self.forget(&item),
            // An earlier entry of the key is still in progress, so this one goes back to wait in the lane.
            Some(lane) if !is_only_in_progress => {
                lane.in_progress -= 1;
                lane.waiting.put_back([item].into_iter());
            }
            _ => self.retries.push(item),
        }

        Some(false)
    }

    /// Restarts the time limit of an entry; `false` if this consumer no longer holds it.
    pub(crate) fn extend(&mut self, ticket: Ticket, now: Time) -> bool {
        self.in_flight.extend(ticket, now)
    }

    /// When an entry has used up its time; `None` if this consumer no longer holds it.
    pub(crate) fn deadline(&mut self, ticket: Ticket) -> Option<Time> {
        Some(self.in_flight.timeout_start(ticket)? + self.rules.ack_timeout)
    }

    /// Starts the time limit of entries that were only waiting so far.
    pub(crate) fn start_timeouts(&mut self, tickets: &[Ticket], now: Time) {
        self.in_flight
            .start_timeouts(tickets, now, self.rules.ack_timeout);
    }

    /// Queues entries whose pause is over, and fails those that have exceeded their time limit. Returns the
    /// number of the latter.
    pub(crate) fn tick(&mut self, now: Time) -> u64 {
        self.retries.tick(now);
        if now < self.next_timeout_check {
            return 0;
        }

        // Eight checks for each timeout, because a check scans all batches.
        self.next_timeout_check = now + self.rules.ack_timeout / 8;
        let mut count = 0;
        // With early delivery, batches are handled in order, so the time of one starts when the
        // earlier ones are finished.
        let in_order = self.rules.max_in_flight_per_key > 1;
        for TimedOut { ticket, is_handled } in self.in_flight.timed_out(now, in_order) {
            if is_handled {
                // The id and the number of the attempt are read first, because `fail` ends the ticket.
                let attempt = self.in_flight.attempt(ticket);
                let failed = self.fail(ticket, now, Outcome::Failed, TIMEOUT_REASON);
                count += u64::from(failed.is_some());
                self.timed_out.extend(attempt);
            } else {
                // Its handler never started, so this is not counted as an attempt.
                self.fail(ticket, now, Outcome::Postponed(Duration::ZERO), "");
            }
        }

        count
    }

    /// The entries that exceeded their time limit since the last call, each with the number of the attempt.
    pub(crate) fn take_timed_out(&mut self) -> Vec<(EntryId, u32)> {
        mem::take(&mut self.timed_out)
    }

    /// When to [`tick`](Self::tick) again.
    pub(crate) fn next_tick(&self) -> Time {
        self.retries
            .next_due()
            .map_or(self.next_timeout_check, |due| due.min(self.next_timeout_check))
    }

    /// Whether [`start_retries`](Self::start_retries) would return further entries.
    pub(crate) fn can_start_retries(&self) -> bool {
        self.retries.can_start()
    }

    /// Entries to be delivered again, with the number of the attempt. The
    /// [changes](Self::take_changed_attempts) have to be stored first.
    pub(crate) fn start_retries(&mut self) -> Vec<(EntryId, u32)> {
        let starting = self.retries.start();
        self.changed_attempts.extend(
            starting
                .iter()
                .map(|item| (item.id, item.attempts.started(&self.rules.retry))),
        );

        starting
            .iter()
            .map(|item| (item.id, item.attempts.next_number()))
            .collect()
    }

    /// Makes the entries of the last [`start_retries`](Self::start_retries) available, once their attempts
    /// are stored.
    pub(crate) fn retries_stored(&mut self) {
        self.retries.stored();
    }

    /// The attempts that have changed since the last call.
    pub(crate) fn take_changed_attempts(&mut self) -> BTreeMap<EntryId, Attempts> {
        mem::take(&mut self.changed_attempts)
    }

    pub(crate) fn has_dead(&self) -> bool {
        !self.dead.is_empty()
    }

    /// Entries that were given up and are not in the dead letters yet.
    pub(crate) fn dead(&self) -> Vec<DeadEntry> {
        self.dead.iter().cloned().collect()
    }

    /// Takes the result of writing an entry to the dead letters, in the order of [`dead`](Self::dead). A
    /// written entry is acknowledged, and any other one moves to the end.
    pub(crate) fn finish_dead(&mut self, id: EntryId, is_written: bool) {
        // Its partition may have been lost during the write.
        if self.dead.front().is_none_or(|dead| dead.id() != id) {
            return;
        }

        let Some(dead) = self.dead.pop_front() else { return };
        if is_written {
            self.finish(&dead.item);
        } else {
            self.dead.push_back(dead);
        }
    }

    /// Entries that were acknowledged since the last call.
    pub(crate) fn take_acks(&mut self) -> Vec<EntryId> {
        mem::take(&mut self.acks)
    }

    /// Notes that `count` acknowledgements are stored.
    pub(crate) fn acks_stored(&mut self, count: usize) {
        // `end` may have reset the counter on another thread while the driver was storing these.
        self.unstored_acks = self.unstored_acks.saturating_sub(count);
    }

    pub(crate) fn unstored_acks(&self) -> usize {
        self.unstored_acks
    }

    /// Whether there are acknowledgements to store.
    pub(crate) fn has_acks(&self) -> bool {
        !self.acks.is_empty()
    }

    /// Pauses or resumes delivery, and returns whether the state has changed. The driver pauses it while it
    /// does not know whether this member still owns its partitions.
    pub(crate) fn set_paused(&mut self, is_paused: bool) -> bool {
        mem::replace(&mut self.is_paused, is_paused) != is_paused
    }

    /// Drops delivered entries of all partitions but these: other members handle them. Returns whether there
    /// were any.
    pub(crate) fn drop_lost_partitions(&mut self, partitions: &[u32]) -> bool {
        let was_any_interrupted = self.interrupt(|partition| !partitions.contains(&partition));
        self.changed_attempts
            .retain(|id, _| partitions.contains(&id.partition));
        was_any_interrupted
    }

    /// Takes the entries of the affected partitions away from their handlers, and drops their unwritten dead
    /// letters. The interrupted attempts count. Returns whether any handler was interrupted.
    pub(crate) fn interrupt(&mut self, is_affected: impl Fn(u32) -> bool) -> bool {
        let interrupted = self.in_flight.take_back(|item| is_affected(item.id.partition));
        for item in &interrupted {
            self.retries.ended(item);
            self.changed_attempts
                .insert(item.id, item.attempts.started(&self.rules.retry));
            self.forget(item);
        }

        for dead in extract(&mut self.dead, |dead| is_affected(dead.item.id.partition)) {
            self.forget(&dead.item);
        }
        !interrupted.is_empty()
    }

    /// Forgets all entries. Those that are finished later are delivered again elsewhere.
    pub(crate) fn end(&mut self) {
        *self = Self::new(self.rules);
    }

    /// How many deliveries have ended, in any way.
    pub(crate) fn completed_count(&self) -> u64 {
        self.in_flight.completed_count()
    }

    /// Whether no entry is being handled.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Whether no entry of the partition is being handled, or waits to be stored as acknowledged or as a dead
    /// letter.
    pub(crate) fn is_partition_idle(&self, partition: u32) -> bool {
        self.in_flight.is_partition_idle(partition)
            && !self.acks.iter().any(|id| id.partition == partition)
            && !self.dead.iter().any(|dead| dead.item.id.partition == partition)
    }

    /// Delivers only entries of these partitions from now on, and returns how many others were dropped.
    pub(crate) fn set_assigned(&mut self, partitions: &[u32]) -> usize {
        let has_lost_any = self
            .assigned
            .iter()
            .any(|partition| !partitions.contains(partition));
        self.assigned = partitions.to_vec();

        if !has_lost_any {
            return 0;
        }

        let is_assigned = |item: &QueuedEntry| partitions.contains(&item.id.partition);
        let buffered_before = self.buffered;

        for lane in self.lanes.values_mut() {
            let dropped = lane.waiting.retain(is_assigned);
            self.buffered -= dropped;
        }

        let new_entries = extract(&mut self.ready, |item| !is_assigned(item));
        let (started_retries, waiting_retries) = self.retries.remove(|item| !is_assigned(item));

        // No handler got these, so the attempts that were stored for them are taken back.
        self.changed_attempts
            .extend(started_retries.iter().map(|item| (item.id, item.attempts)));
        for item in new_entries.iter().chain(&started_retries).chain(&waiting_retries) {
            self.forget(item);
        }

        buffered_before - self.buffered
    }

    /// Queues an entry that is the first of its key.
    fn enqueue(&mut self, item: QueuedEntry) {
        if item.attempts.is_new() {
            self.ready.push_back(item);
        } else if let Some(reason) = item.attempts.give_up_reason(&self.rules.retry) {
            self.dead.push_back(DeadEntry {
                item,
                reason: reason.into(),
            });
        } else {
            self.retries.push(item);
        }
    }

    /// Whether the entry is with a handler, or has an acknowledgement that the driver has not taken yet.
    fn is_known(&self, id: EntryId) -> bool {
        self.acks.contains(&id) || self.in_flight.items().any(|item| item.id == id)
    }

    /// Acknowledges an entry, and removes it from the queue.
    fn finish(&mut self, item: &QueuedEntry) {
        // The attempts of an acknowledged entry need not be stored any more.
        if !item.attempts.is_new() {
            self.changed_attempts.remove(&item.id);
        }
        self.queue_ack(item.id);
        self.forget(item);
    }

    /// Removes an entry that was in progress.
    fn forget(&mut self, item: &QueuedEntry) {
        self.buffered -= 1;
        self.advance_lane(item.key_hash);
    }

    /// Notes that an entry of the key is no longer in progress. If it was the only one, the next waiting
    /// entry is queued, or the lane is removed if none waits.
    fn advance_lane(&mut self, key: u64) {
        if key == NO_KEY_HASH {
            return;
        }

        let LaneEntry::Occupied(mut entry) = self.lanes.entry(key) else {
            return;
        };

        let lane = entry.get_mut();
        if lane.in_progress > 1 {
            lane.in_progress -= 1;
            return self.enqueue_early_key(key);
        }

        lane.allows_early = false;
        // `in_progress` stays 1: it now counts the next entry.
        match lane.waiting.pop() {
            Some(next) => self.enqueue(next),
            None => _ = entry.remove(),
        }
    }

    /// Adds a key to `early_keys` if its next entry may be delivered early.
    fn enqueue_early_key(&mut self, key: u64) {
        if self.rules.max_in_flight_per_key == 1 {
            return;
        }

        let Some(lane) = self.lanes.get_mut(&key) else {
            return;
        };

        if lane.is_in_early_keys || lane.waiting.first().is_none() {
            return;
        }

        if lane.can_deliver_early(self.rules.max_in_flight_per_key) {
            lane.is_in_early_keys = true;
            self.early_keys.push_back(key);
        }
    }

    /// Removes stale and repeated keys from the list when there are many.
    fn compact_early_keys(&mut self) {
        // Each lane is listed at most once, so beyond this length most items are stale.
        if self.early_keys.len() <= 64 + 2 * self.lanes.len() {
            return;
        }

        let Self {
            early_keys, lanes, ..
        } = self;
        // Taking the flag keeps only the first occurrence of a key. It is set again below.
        early_keys.retain(|key| {
            lanes
                .get_mut(key)
                .is_some_and(|lane| mem::take(&mut lane.is_in_early_keys))
        });

        for key in &*early_keys {
            if let Some(lane) = lanes.get_mut(key) {
                lane.is_in_early_keys = true;
            }
        }
    }

    /// Takes back the entries of the same key that were delivered after `item`, and stops early delivery for
    /// the key. They wait in the lane again if the partition `is_assigned`, and are dropped otherwise.
    /// Returns whether `item` is then the only entry of its key in progress.
    fn recall_later_entries(&mut self, item: &QueuedEntry, is_assigned: bool) -> bool {
        let Some(lane) = self.lanes.get_mut(&item.key_hash) else {
            return true;
        };

        lane.allows_early = false;
        if lane.in_progress == 1 {
            return true;
        }

        let later = self.in_flight.take_later(item.key_hash, item.id);
        lane.in_progress -= later.len() as u32;

        if is_assigned {
            lane.waiting.put_back(later.into_iter());
        } else {
            self.buffered -= later.len();
        }

        lane.in_progress == 1
    }

    /// Ends the delivery with this ticket, and returns its entry; `None` if it has already ended.
    fn end_delivery(&mut self, ticket: Ticket) -> Option<QueuedEntry> {
        let item = self.in_flight.remove(ticket)?;
        self.retries.ended(&item);
        Some(item)
    }
}

/// Removes the matching items, and returns them in their order.
fn extract<T>(items: &mut VecDeque<T>, is_removed: impl Fn(&T) -> bool) -> VecDeque<T> {
    let (removed, kept) = mem::take(items).into_iter().partition(is_removed);
    *items = kept;
    removed
}

impl DeadEntry {
    pub(crate) fn record(&self) -> &Record {
        &self.item.record
    }

    pub(crate) fn id(&self) -> EntryId {
        self.item.id
    }

    pub(crate) fn attempts(&self) -> u32 {
        self.item.attempts.count()
    }
}

backends::impl_debug!(DeliveryQueue {
    partitions: assigned,
    buffered,
    ready: ready.len()
});

/// A hasher for keys that are hashes already.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

#[cfg(test)]
mod tests;
