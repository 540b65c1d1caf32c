//! The queue of a consumer. It decides which entries may be delivered, which ones wait, and which ones are
//! given up.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{BuildHasherDefault, Hasher},
    mem,
    time::Duration,
};

use clock::Time;
use hashbrown::{HashMap, hash_map::Entry as LaneOf};

use super::attempts::{Attempts, Outcome, RetryPolicy};
use crate::{Delivery, Place, Record, delivery::Ticket};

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
/// no other key waits, [`Rules::together`] allows further entries of a key to be delivered before the first
/// one is done.
pub(crate) struct DeliveryQueue {
    rules: Rules,
    /// The partitions whose entries may be delivered.
    assigned: Vec<u32>,
    /// Whether delivery is paused, because other members may own these partitions by now.
    is_paused: bool,
    /// New entries that may be delivered.
    ready: VecDeque<QueuedEntry>,
    /// One lane for each key with an entry in progress.
    lanes: HashMap<u64, Lane, BuildHasherDefault<IdentityHasher>>,
    /// Keys whose next entries may be delivered early. Some may no longer qualify.
    open: VecDeque<u64>,
    retries: Retries,
    /// Attempts that have changed, and have to be stored.
    changes: BTreeMap<Place, Attempts>,
    dead: VecDeque<DeadEntry>,
    in_flight: InFlight,
    /// Attempts that exceeded their time limit.
    late: Vec<(Place, u32)>,
    next_look: Time,
    held: usize,
    done: Vec<Place>,
    /// Acknowledgements that are not stored yet.
    unsettled: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// Maximum number of entries that wait for delivery.
    pub(crate) ready: usize,
    /// Maximum number of all entries, including those that wait for others or are being handled.
    pub(crate) held: usize,
    pub(crate) retry: RetryPolicy,
    /// How long an entry may be handled before it counts as failed. The time of an entry starts when the
    /// previous one of the same `take` is answered.
    pub(crate) handling: Duration,
    /// Maximum number of entries of one key that are being handled at the same time.
    pub(crate) together: usize,
}

/// How the entries of a batch are handled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TakeMode {
    /// The time limit of each. The queue does not watch over entries with `Duration::MAX`.
    pub(crate) handling: Duration,
    /// The caller handles entries in the order in which it takes them, so it may have several of one key.
    pub(crate) is_in_order: bool,
}

#[derive(Clone, Debug)]
struct QueuedEntry {
    place: Place,
    record: Record,
    lane: u64,
    /// Without the attempt in progress, if there is one.
    attempts: Attempts,
}

/// An entry that was given up.
#[derive(Clone, Debug)]
pub(crate) struct DeadEntry {
    item: QueuedEntry,
    pub(crate) reason: Box<str>,
}

/// The reason of a failure without an answer.
pub(crate) const LATE: &str = "no answer within the time for handling it";

impl DeliveryQueue {
    pub(crate) fn new(rules: Rules) -> Self {
        Self {
            rules,
            assigned: Vec::new(),
            is_paused: false,
            ready: VecDeque::new(),
            lanes: HashMap::default(),
            open: VecDeque::new(),
            retries: Retries::new(rules.retry),
            changes: BTreeMap::new(),
            dead: VecDeque::new(),
            in_flight: InFlight::default(),
            late: Vec::new(),
            next_look: Time::ZERO,
            held: 0,
            done: Vec::new(),
            unsettled: 0,
        }
    }

    /// How many entries to fetch; 0 while a fetch would bring too few.
    pub(crate) fn room(&self) -> usize {
        let Rules { ready, held, .. } = self.rules;
        let waiting = self.ready.len() + self.retries.due_count();

        let room = ready.saturating_sub(waiting).min(held.saturating_sub(self.held));
        if room >= ready.div_ceil(4) || waiting == 0 {
            room
        } else {
            0
        }
    }

    /// Adds an entry from the stream.
    pub(crate) fn push(&mut self, place: Place, record: Record, attempts: Attempts) {
        if !attempts.is_new() && self.is_known(place) {
            return;
        }

        self.held += 1;

        let item = QueuedEntry {
            place,
            lane: record.lane(),
            record,
            attempts,
        };

        if item.lane != 0 {
            let key = item.lane;
            match self.lanes.entry(key) {
                LaneOf::Occupied(mut lane) => {
                    lane.get_mut().waiting.push(item);
                    return self.list(key);
                }
                LaneOf::Vacant(lane) => _ = lane.insert(Lane::new()),
            }
        }

        self.queue(item);
    }

    /// Acknowledges an entry from the stream that is not meant for this group.
    pub(crate) fn skip(&mut self, place: Place) {
        self.unsettled += 1;
        self.done.push(place);
    }

    pub(crate) fn is_ready(&self) -> bool {
        let has_new = (!self.ready.is_empty() || !self.open.is_empty()) && !self.retries.reserves_takers();
        !self.is_paused && (has_new || self.retries.has_ready() || self.retries.needs_taker())
    }

    /// Delivers up to `most` entries as a batch.
    pub(crate) fn take(&mut self, now: Time, most: usize, mode: TakeMode) -> Vec<Delivery> {
        if self.is_paused {
            return Vec::new();
        }

        let batch = self.in_flight.begin(now, mode.handling);
        let mut taken = Vec::with_capacity(most.min(self.ready.len()));

        // Retries come first: their attempts are stored, so a crash would count them even if they only waited
        // here.
        while taken.len() < most
            && let Some(item) = self.retries.pop_ready()
        {
            taken.push(self.in_flight.take(item, batch));
        }

        if taken.is_empty() {
            self.retries.offer_taker();
        }

        let most = if self.retries.reserves_takers() {
            taken.len()
        } else {
            most
        };

        let count = (most - taken.len()).min(self.ready.len());
        self.retries.note_new(count, self.ready.len() - count);

        for item in self.ready.drain(..count) {
            if self.rules.together > 1
                && mode.is_in_order
                && let Some(lane) = self.lanes.get_mut(&item.lane)
            {
                lane.allows_early = true;
                if lane.waiting.first().is_some() && !lane.is_listed {
                    lane.is_listed = true;
                    self.open.push_back(item.lane);
                }
            }

            taken.push(self.in_flight.take(item, batch));
        }

        while taken.len() < most
            && let Some(key) = self.open.pop_front()
        {
            // Keys get equal parts.
            let part = (most - taken.len()).div_ceil(self.open.len() + 1);
            let Some(lane) = self.lanes.get_mut(&key) else {
                continue;
            };

            lane.is_listed = false;

            for _ in 0..part {
                let Some(item) = lane.pop_early(self.rules.together) else {
                    break;
                };
                taken.push(self.in_flight.take(item, batch));
            }

            self.list(key);
        }

        self.in_flight.end_empty(batch);
        self.forget_closed();
        taken
    }

    /// Acknowledges an entry; `false` if this consumer no longer holds it.
    pub(crate) fn ack(&mut self, ticket: Ticket) -> bool {
        let Some(item) = self.take_back(ticket) else {
            return false;
        };
        self.finish(&item);
        true
    }

    /// Ends an attempt that did not succeed, and returns whether the entry is given up; `None` if this
    /// consumer no longer holds it. Later entries of its key that were already delivered are taken back and
    /// delivered again after it.
    pub(crate) fn fail(&mut self, ticket: Ticket, now: Time, outcome: Outcome, reason: &str) -> Option<bool> {
        let mut item = self.take_back(ticket)?;
        item.attempts = item.attempts.ended(outcome, now, &self.rules.retry);
        self.changes.insert(item.place, item.attempts);

        let is_ours = self.assigned.contains(&item.place.partition);
        let is_first = self.take_back_behind(&item, is_ours);

        if item.attempts.give_up_reason(&self.rules.retry).is_some() {
            self.dead.push_back(DeadEntry {
                item,
                reason: reason.into(),
            });
            return Some(true);
        }

        match self.lanes.get_mut(&item.lane) {
            // The next owner of the partition continues with the stored attempts.
            _ if !is_ours => self.forget(&item),
            Some(lane) if !is_first => {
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
        Some(self.in_flight.since(ticket)? + self.rules.handling)
    }

    /// Starts the time limit of entries that were only waiting so far.
    pub(crate) fn pass_on(&mut self, tickets: &[Ticket], now: Time) {
        self.in_flight.pass_on(tickets, now, self.rules.handling);
    }

    /// Queues entries whose pause is over, and fails those that have exceeded their time limit. Returns the
    /// number of the latter.
    pub(crate) fn tick(&mut self, now: Time) -> u64 {
        self.retries.tick(now);
        if now < self.next_look {
            return 0;
        }

        self.next_look = now + self.rules.handling / 8;
        let mut count = 0;
        for TimedOut { ticket, is_handled } in self.in_flight.late(now, self.rules.together > 1) {
            if is_handled {
                let attempt = self.in_flight.attempt(ticket);
                let failed = self.fail(ticket, now, Outcome::Failed, LATE);
                count += u64::from(failed.is_some());
                self.late.extend(attempt);
            } else {
                // Its handler never started, so this is not counted as an attempt.
                self.fail(ticket, now, Outcome::Postponed(Duration::ZERO), "");
            }
        }

        count
    }

    /// The entries that exceeded their time limit since the last call, each with the number of the attempt.
    pub(crate) fn take_late(&mut self) -> Vec<(Place, u32)> {
        mem::take(&mut self.late)
    }

    /// When to [`tick`](Self::tick) again.
    pub(crate) fn next_tick(&self) -> Time {
        self.retries
            .next_due()
            .map_or(self.next_look, |due| due.min(self.next_look))
    }

    /// Whether [`start_retries`](Self::start_retries) would return further entries.
    pub(crate) fn can_start_retries(&self) -> bool {
        self.retries.can_start()
    }

    /// Entries to be delivered again, with the number of the attempt. The [changes](Self::take_changes) have
    /// to be stored first.
    pub(crate) fn start_retries(&mut self) -> Vec<(Place, u32)> {
        let starting = self.retries.start();
        self.changes.extend(
            starting
                .iter()
                .map(|item| (item.place, item.attempts.started(&self.rules.retry))),
        );

        starting
            .iter()
            .map(|item| (item.place, item.attempts.next_number()))
            .collect()
    }

    /// Makes the entries of the last [`start_retries`](Self::start_retries) available, once their attempts
    /// are stored.
    pub(crate) fn retries_stored(&mut self) {
        self.retries.stored();
    }

    /// The attempts that have changed since the last call.
    pub(crate) fn take_changes(&mut self) -> BTreeMap<Place, Attempts> {
        mem::take(&mut self.changes)
    }

    pub(crate) fn has_dead(&self) -> bool {
        !self.dead.is_empty()
    }

    /// Entries that were given up and are not in the dead letters yet.
    pub(crate) fn dead(&self) -> Vec<DeadEntry> {
        self.dead.iter().cloned().collect()
    }

    /// Takes the results of writing the first [`dead`](Self::dead) entries to the dead letters. Written
    /// entries are removed, and the others move to the end.
    pub(crate) fn settle_dead(&mut self, are_appended: &[bool]) {
        for is_appended in are_appended {
            match self.dead.pop_front() {
                Some(dead) if *is_appended => self.finish(&dead.item),
                Some(dead) => self.dead.push_back(dead),
                None => return,
            }
        }
    }

    /// Entries that were acknowledged since the last call.
    pub(crate) fn take_done(&mut self) -> Vec<Place> {
        mem::take(&mut self.done)
    }

    /// Notes that `count` acknowledgements are stored.
    pub(crate) fn settled(&mut self, count: usize) {
        // The queue may have ended on another thread during the request.
        self.unsettled = self.unsettled.saturating_sub(count);
    }

    pub(crate) fn unsettled(&self) -> usize {
        self.unsettled
    }

    /// Whether there are acknowledgements to store.
    pub(crate) fn has_done(&self) -> bool {
        !self.done.is_empty()
    }

    /// Pauses delivery until the partitions of this member are known, and returns whether that changes
    /// anything.
    pub(crate) fn pause(&mut self, is_paused: bool) -> bool {
        mem::replace(&mut self.is_paused, is_paused) != is_paused
    }

    /// Drops delivered entries of all partitions but these: other members handle them. Returns whether there
    /// were any.
    pub(crate) fn lose_others(&mut self, partitions: &[u32]) -> bool {
        let is_any = self.interrupt(|partition| !partitions.contains(&partition));
        self.changes
            .retain(|place, _| partitions.contains(&place.partition));
        is_any
    }

    /// Stops waiting for the handlers and the dead letters of partitions that are not [kept](Self::keep). The
    /// attempts of these handlers count. Returns whether there were any.
    pub(crate) fn interrupt(&mut self, is_affected: impl Fn(u32) -> bool) -> bool {
        let interrupted = self.in_flight.take_back(|item| is_affected(item.place.partition));
        for item in &interrupted {
            self.retries.ended(item);
            self.changes
                .insert(item.place, item.attempts.started(&self.rules.retry));
            self.forget(item);
        }

        for dead in extract(&mut self.dead, |dead| is_affected(dead.item.place.partition)) {
            self.forget(&dead.item);
        }
        !interrupted.is_empty()
    }

    /// Forgets all entries. Those that are answered later are delivered again elsewhere.
    pub(crate) fn end(&mut self) {
        *self = Self::new(self.rules);
    }

    /// How many entries were answered.
    pub(crate) fn answers(&self) -> u64 {
        self.in_flight.answers()
    }

    /// Whether no entry is being handled.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Whether no entry of the partition is being handled, or waits to be stored as acknowledged or as a dead
    /// letter.
    pub(crate) fn is_free(&self, partition: u32) -> bool {
        self.in_flight.is_free(partition)
            && !self.done.iter().any(|place| place.partition == partition)
            && !self
                .dead
                .iter()
                .any(|dead| dead.item.place.partition == partition)
    }

    /// Delivers only entries of these partitions from now on, and returns how many others were dropped.
    pub(crate) fn keep(&mut self, ours: &[u32]) -> usize {
        let is_less = self.assigned.iter().any(|partition| !ours.contains(partition));
        self.assigned = ours.to_vec();

        if !is_less {
            return 0;
        }

        let is_ours = |item: &QueuedEntry| ours.contains(&item.place.partition);
        let before = self.held;

        self.held -= self
            .lanes
            .values_mut()
            .map(|lane| lane.waiting.retain(is_ours))
            .sum::<usize>();

        let new = extract(&mut self.ready, |item| !is_ours(item));
        let (started, waiting) = self.retries.remove(|item| !is_ours(item));

        // No handler got these, so the attempts that were stored for them are taken back.
        self.changes
            .extend(started.iter().map(|item| (item.place, item.attempts)));
        new.iter()
            .chain(&started)
            .chain(&waiting)
            .for_each(|item| self.forget(item));
        before - self.held
    }

    /// Queues an entry that is the first of its key.
    fn queue(&mut self, item: QueuedEntry) {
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

    /// Whether a redelivered entry is being handled here, or was.
    fn is_known(&self, place: Place) -> bool {
        self.done.contains(&place) || self.in_flight.items().any(|item| item.place == place)
    }

    fn finish(&mut self, item: &QueuedEntry) {
        if !item.attempts.is_new() {
            self.changes.remove(&item.place);
        }
        self.skip(item.place);
        self.forget(item);
    }

    /// Removes an entry that was in progress.
    fn forget(&mut self, item: &QueuedEntry) {
        self.held -= 1;
        self.advance(item.lane);
    }

    /// Removes an entry of the key. If it was the last one in progress, the next one is queued.
    fn advance(&mut self, key: u64) {
        if key == 0 {
            return;
        }

        let LaneOf::Occupied(mut entry) = self.lanes.entry(key) else {
            return;
        };

        let lane = entry.get_mut();
        if lane.in_progress > 1 {
            lane.in_progress -= 1;
            return self.list(key);
        }

        lane.allows_early = false;
        match lane.waiting.pop() {
            Some(next) => self.queue(next),
            None => _ = entry.remove(),
        }
    }

    /// Lists a key whose next entry may be delivered early.
    fn list(&mut self, key: u64) {
        if self.rules.together == 1 {
            return;
        }

        let Some(lane) = self.lanes.get_mut(&key) else {
            return;
        };

        if lane.is_listed || lane.waiting.first().is_none() || !lane.has_room(self.rules.together) {
            return;
        }

        lane.is_listed = true;
        self.open.push_back(key);
    }

    /// Removes stale and repeated keys from the list when there are many.
    fn forget_closed(&mut self) {
        if self.open.len() <= 64 + 2 * self.lanes.len() {
            return;
        }

        let Self { open, lanes, .. } = self;
        open.retain(|key| {
            lanes
                .get_mut(key)
                .is_some_and(|lane| mem::take(&mut lane.is_listed))
        });

        for key in &*open {
            lanes
                .get_mut(key)
                .into_iter()
                .for_each(|lane| lane.is_listed = true);
        }
    }

    /// Takes back the entries of the same key that were delivered after `item`, and closes its lane. Returns
    /// whether no earlier one is in progress.
    fn take_back_behind(&mut self, item: &QueuedEntry, is_ours: bool) -> bool {
        let Some(lane) = self.lanes.get_mut(&item.lane) else {
            return true;
        };

        lane.allows_early = false;
        if lane.in_progress == 1 {
            return true;
        }

        let later = self.in_flight.take_later(item.lane, item.place);
        lane.in_progress -= later.len() as u32;

        if is_ours {
            lane.waiting.put_back(later.into_iter());
        } else {
            self.held -= later.len();
        }

        lane.in_progress == 1
    }

    fn take_back(&mut self, ticket: Ticket) -> Option<QueuedEntry> {
        let item = self.in_flight.give(ticket)?;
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

    pub(crate) fn place(&self) -> Place {
        self.item.place
    }

    pub(crate) fn attempts(&self) -> u32 {
        self.item.attempts.count()
    }
}

backends::impl_debug!(DeliveryQueue {
    partitions: assigned,
    held,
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
        bytes
            .iter()
            .for_each(|byte| self.0 = self.0.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

#[cfg(test)]
mod tests;
