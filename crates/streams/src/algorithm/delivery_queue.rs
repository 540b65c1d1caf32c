//! The queue of a consumer. It decides which entries may be delivered, which ones wait, and which ones are given up.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{BuildHasherDefault, Hasher},
    mem,
    time::Duration,
};

use clock::Time;
use hashbrown::{HashMap, hash_map::Entry as LaneOf};

use crate::{Delivery, Entry, Place, Record, delivery::Ticket};

mod in_flight;
mod lane;

use in_flight::{InFlight, TimedOut};
use lane::Lane;

/// The entries that a consumer holds.
///
/// One entry of each key is in progress at a time; the others wait in the lane of the key. When it is done, the next one joins the end of
/// the queue, so keys take turns regardless of how many entries they have. If no other key waits, [`Rules::together`] allows further
/// entries of a key to be delivered before the first one is done.
pub(crate) struct DeliveryQueue {
    rules: Rules,
    /// The partitions whose entries may be delivered.
    assigned: Vec<u32>,
    /// Whether delivery is paused, because other members may own these partitions by now.
    is_paused: bool,
    /// Entries that may be delivered.
    ready: VecDeque<QueuedEntry>,
    /// One lane for each key with an entry in progress.
    lanes: HashMap<u64, Lane, BuildHasherDefault<IdentityHasher>>,
    /// Keys whose next entries may be delivered early. Some may no longer qualify.
    open: VecDeque<u64>,
    /// Entries to be delivered again. The new attempt is stored first, because the entry may crash its consumer.
    again: VecDeque<QueuedEntry>,
    storing: Vec<QueuedEntry>,
    /// How many attempts are stored at once. It grows with each success.
    batch: usize,
    /// An entry is in its last attempt. It is delivered alone, so that no other entry is affected by a crash.
    is_one_alone: bool,
    /// Entries that wait for their next attempt.
    later: BTreeMap<(Time, u64), QueuedEntry>,
    later_number: u64,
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
    /// Attempts after which an entry is given up; 0 for never.
    pub(crate) attempts: u32,
    /// Pause before the second attempt. It doubles with each further one.
    pub(crate) pause: Duration,
    pub(crate) longest_pause: Duration,
    /// How long an entry may be handled before it counts as failed. The time of an entry starts when the previous one of the same `take`
    /// is answered.
    pub(crate) handling: Duration,
    /// Maximum number of entries of one key that are being handled at the same time.
    pub(crate) together: usize,
}

#[derive(Clone, Debug)]
struct QueuedEntry {
    place: Place,
    record: Record,
    lane: u64,
    /// How often it was delivered.
    tries: u32,
    /// Its last handler gave no answer.
    is_orphan: bool,
    /// When it may be delivered again, unless [`DeliveryQueue::later`] holds the time.
    due: Time,
}

/// An entry that was given up.
#[derive(Clone, Debug)]
pub(crate) struct DeadEntry {
    item: QueuedEntry,
    pub(crate) reason: Box<str>,
}

/// The reason of a failure without an answer.
pub(crate) const LATE: &str = "no answer within the time for handling it";
const FIRST_BATCH: usize = 32;
const MAX_BATCH: usize = 1_024;

impl DeliveryQueue {
    pub(crate) fn new(rules: Rules) -> Self {
        Self {
            rules,
            assigned: Vec::new(),
            is_paused: false,
            ready: VecDeque::new(),
            lanes: HashMap::default(),
            open: VecDeque::new(),
            again: VecDeque::new(),
            storing: Vec::new(),
            batch: FIRST_BATCH,
            is_one_alone: false,
            later: BTreeMap::new(),
            later_number: 0,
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
        let waiting = self.ready.len() + self.again.len() + self.storing.len();
        let room = ready.saturating_sub(waiting).min(held.saturating_sub(self.held));
        if room >= ready.div_ceil(4) || waiting == 0 { room } else { 0 }
    }

    /// Adds an entry from the stream.
    pub(crate) fn push(&mut self, Entry { place, record, tries }: Entry) {
        if tries > 0 && self.is_known(place) {
            return;
        }
        self.held += 1;
        let item =
            QueuedEntry { place, lane: record.lane(), record, tries, is_orphan: tries > 0, due: Time::ZERO };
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

    pub(crate) fn is_ready(&self) -> bool {
        !self.is_paused && (!self.ready.is_empty() || !self.open.is_empty())
    }

    /// Delivers up to `most` entries as a batch. The consumer handles them one after the other, each for at most `handling`.
    pub(crate) fn take(&mut self, now: Time, most: usize, handling: Duration) -> Vec<Delivery> {
        if self.is_paused {
            return Vec::new();
        }
        let batch = self.in_flight.begin(now, handling);
        let count = most.min(self.ready.len());
        let mut taken = Vec::with_capacity(count);
        for item in self.ready.drain(..count) {
            if self.rules.together > 1
                && item.tries == 0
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
            let Some(lane) = self.lanes.get_mut(&key) else { continue };
            lane.is_listed = false;
            for _ in 0..part {
                let Some(item) = lane.pop_early(self.rules.together) else { break };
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
        let Some(item) = self.take_back(ticket) else { return false };
        self.finish(&item);
        true
    }

    /// Marks an entry as failed, and returns whether it is given up. Later entries of its key that were already delivered are taken back
    /// and delivered again after it.
    pub(crate) fn fail(&mut self, ticket: Ticket, now: Time, reason: &str) -> Option<bool> {
        let mut item = self.take_back(ticket)?;
        item.tries += 1;
        item.is_orphan = false;
        let doublings = item.tries.min(31) - 1;
        let pause = self.rules.pause.saturating_mul(1 << doublings).min(self.rules.longest_pause);
        item.due = now + pause;
        Some(self.put_back(item, reason))
    }

    /// Schedules an entry for its next attempt, and returns whether it is given up instead.
    fn put_back(&mut self, item: QueuedEntry, reason: &str) -> bool {
        let is_ours = self.assigned.contains(&item.place.partition);
        let is_first = self.take_back_behind(&item, is_ours);
        if !is_ours {
            // Another member owns the partition, or will.
            self.held -= 1;
            self.advance(item.lane);
            return false;
        }
        if self.is_used_up(&item) {
            self.dead.push_back(DeadEntry { item, reason: reason.into() });
            return true;
        }
        match self.lanes.get_mut(&item.lane) {
            Some(lane) if !is_first => {
                lane.in_progress -= 1;
                lane.waiting.put_back([item].into_iter());
            }
            _ => self.wait(item),
        }
        false
    }

    /// Restarts the time limit of an entry; `false` if this consumer no longer holds it.
    pub(crate) fn extend(&mut self, ticket: Ticket, now: Time) -> bool {
        self.in_flight.extend(ticket, now)
    }

    /// Whether this consumer still holds an entry.
    pub(crate) fn holds(&self, ticket: Ticket) -> bool {
        self.in_flight.holds(ticket)
    }

    /// Starts the time limit of entries that were only waiting so far.
    pub(crate) fn pass_on(&mut self, tickets: &[Ticket], now: Time) {
        self.in_flight.pass_on(tickets, now, self.rules.handling);
    }

    /// Queues entries whose pause is over, and fails those that have exceeded their time limit. Returns the number of the latter.
    pub(crate) fn tick(&mut self, now: Time) -> u64 {
        while let Some(entry) = self.later.first_entry()
            && entry.key().0 <= now
        {
            self.again.push_back(entry.remove());
        }
        if now < self.next_look {
            return 0;
        }
        self.next_look = now + self.rules.handling / 8;
        let mut count = 0;
        for TimedOut { ticket, is_handled } in self.in_flight.late(now, self.rules.together > 1) {
            if is_handled {
                let attempt = self.in_flight.attempt(ticket);
                let failed = self.fail(ticket, now, LATE);
                count += u64::from(failed.is_some());
                self.late.extend(attempt);
            } else if let Some(mut item) = self.take_back(ticket) {
                // Its handler never started, so this is not counted as an attempt.
                item.due = now;
                self.put_back(item, "");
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
        let later = self.later.first_key_value().map(|((at, _), _)| *at);
        later.map_or(self.next_look, |at| at.min(self.next_look))
    }

    /// Entries to be delivered again, with the number of the attempt, which has to be stored first.
    pub(crate) fn notes(&mut self) -> Vec<(Place, u32)> {
        if self.storing.is_empty() {
            for _ in 0..self.again.len() {
                let Some(item) = self.again.pop_front() else { break };
                if self.is_last_chance(&item) {
                    if self.is_one_alone {
                        self.again.push_back(item);
                        continue;
                    }
                    self.is_one_alone = true;
                }
                self.storing.push(item);
                if self.storing.len() == self.batch {
                    break;
                }
            }
        }
        self.storing.iter().map(|item| (item.place, item.tries + 1)).collect()
    }

    /// Makes the entries of the last [`notes`](Self::notes) available, once those are stored.
    pub(crate) fn noted(&mut self) {
        if !self.storing.is_empty() {
            self.batch = (self.batch * 2).min(MAX_BATCH);
            self.ready.extend(self.storing.drain(..));
        }
    }

    /// Entries that were given up and are not in the dead letters yet.
    pub(crate) fn dead(&self) -> Vec<DeadEntry> {
        self.dead.iter().cloned().collect()
    }

    /// Takes the results of writing the first [`dead`](Self::dead) entries to the dead letters. Written entries are removed, and the others
    /// move to the end.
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
        self.unsettled -= count;
    }

    pub(crate) fn unsettled(&self) -> usize {
        self.unsettled
    }

    /// Whether there are acknowledgements to store.
    pub(crate) fn has_done(&self) -> bool {
        !self.done.is_empty()
    }

    /// Pauses delivery until the partitions of this member are known, and returns whether that changes anything.
    pub(crate) fn pause(&mut self, is_paused: bool) -> bool {
        mem::replace(&mut self.is_paused, is_paused) != is_paused
    }

    /// Drops delivered entries of all partitions but these: other members handle them.
    pub(crate) fn lose_others(&mut self, partitions: &[u32]) {
        for item in self.in_flight.take_back(|item| !partitions.contains(&item.place.partition)) {
            self.held -= 1;
            self.advance(item.lane);
        }
        self.is_one_alone =
            self.ready.iter().chain(self.in_flight.items()).any(|item| self.is_last_chance(item));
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

    /// Whether no entry of the partition is being handled or waits to be stored as acknowledged.
    pub(crate) fn is_free(&self, partition: u32) -> bool {
        self.in_flight.is_free(partition) && !self.done.iter().any(|place| place.partition == partition)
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
        self.held -= self.lanes.values_mut().map(|lane| lane.waiting.retain(is_ours)).sum::<usize>();
        let all = mem::take(&mut self.ready).into_iter();
        let (ready, mut heads): (VecDeque<_>, VecDeque<_>) = all.partition(is_ours);
        self.ready = ready;
        let again = self.storing.drain(..).chain(mem::take(&mut self.again));
        let again = again.chain(mem::take(&mut self.later).into_values());
        let (again, gone): (VecDeque<_>, VecDeque<_>) = again.partition(is_ours);
        self.again = again;
        heads.extend(gone);
        let (dead, gone): (VecDeque<_>, VecDeque<_>) =
            mem::take(&mut self.dead).into_iter().partition(|dead| is_ours(&dead.item));
        self.dead = dead;
        heads.extend(gone.into_iter().map(|dead| dead.item));
        self.is_one_alone =
            self.ready.iter().chain(self.in_flight.items()).any(|item| self.is_last_chance(item));
        self.held -= heads.len();
        heads.iter().for_each(|item| self.advance(item.lane));
        before - self.held
    }

    /// Queues an entry that is the first of its key.
    fn queue(&mut self, item: QueuedEntry) {
        if item.tries == 0 {
            self.ready.push_back(item);
        } else if self.is_used_up(&item) {
            self.dead.push_back(DeadEntry {
                item,
                reason: "each consumer that received it ended without an answer".into(),
            });
        } else if item.due > Time::ZERO {
            self.wait(item);
        } else {
            self.again.push_back(item);
        }
    }

    /// Whether a redelivered entry is being handled here, or was.
    fn is_known(&self, place: Place) -> bool {
        self.done.contains(&place) || self.in_flight.items().any(|item| item.place == place)
    }

    fn wait(&mut self, item: QueuedEntry) {
        self.later_number += 1;
        self.later.insert((item.due, self.later_number), item);
    }

    fn finish(&mut self, item: &QueuedEntry) {
        self.held -= 1;
        self.unsettled += 1;
        self.done.push(item.place);
        self.advance(item.lane);
    }

    /// Removes an entry of the key. If it was the last one in progress, the next one is queued.
    fn advance(&mut self, key: u64) {
        if key == 0 {
            return;
        }
        let LaneOf::Occupied(mut entry) = self.lanes.entry(key) else { return };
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
        let Some(lane) = self.lanes.get_mut(&key) else { return };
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
        open.retain(|key| lanes.get_mut(key).is_some_and(|lane| mem::take(&mut lane.is_listed)));
        for key in &*open {
            lanes.get_mut(key).into_iter().for_each(|lane| lane.is_listed = true);
        }
    }

    /// Takes back the entries of the same key that were delivered after `item`, and closes its lane. Returns whether no earlier one is in
    /// progress.
    fn take_back_behind(&mut self, item: &QueuedEntry, is_ours: bool) -> bool {
        let Some(lane) = self.lanes.get_mut(&item.lane) else { return true };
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
        if self.is_last_chance(&item) {
            self.is_one_alone = false;
        }
        Some(item)
    }

    fn is_used_up(&self, item: &QueuedEntry) -> bool {
        self.rules.attempts > 0 && item.tries >= self.rules.attempts
    }

    fn is_last_chance(&self, item: &QueuedEntry) -> bool {
        item.is_orphan && self.rules.attempts > 0 && item.tries + 1 >= self.rules.attempts
    }
}

impl DeadEntry {
    pub(crate) fn record(&self) -> &Record {
        &self.item.record
    }

    pub(crate) fn place(&self) -> Place {
        self.item.place
    }

    pub(crate) fn attempts(&self) -> u32 {
        self.item.tries
    }
}

backends::impl_debug!(DeliveryQueue { partitions: assigned, held, ready: ready.len() });

/// A hasher for keys that are hashes already.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.0 = self.0.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

#[cfg(test)]
mod tests;
