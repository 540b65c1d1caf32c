//! The state machine behind every queue: all notifications in progress, and the rules by which they change.
//!
//! It does no I/O: callers say what happened, and when. Durable queues also store its [`Change`]s.
//!
//! - An [`Entry`] is one notification. It lives in a *slot*, an index into `entries` that is reused later.
//!   Its *generation* tells it from earlier entries in that slot.
//! - A [`Delivery`] is the state of an entry on one channel, also called a *message*.
//! - A message that is due waits in a *lane*: each channel has one for each priority.
//! - An entry *starts* when it is due: its messages are then queued.
//! - A *route* lists the channels of an entry. They are used all at once, or each as a fallback for the last.
//! - A *plan* makes an entry recurring, due at a local time, or an item of a *digest*, which merges several
//!   notifications into one.
//! - *Reserved* workers take only critical messages; *general* workers take all.
//!
//! The usual life of a message is `Held` (not due), `Queued` (in its lane), `Sending` (with a worker) and
//! `Sent`. After a failure it is `Waiting` for a timer, which queues it again. On a channel that the route
//! does not have, it is `Unasked`.
//!
//! This file admits notifications and hands out messages. `completion` ends them, `plans` handles recurring
//! notifications and digests, `waiting` holds messages back until their channel can send, and `dead_letters`
//! keeps what could not be sent.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
};

use backends::{Error, ErrorKind, Result};
use clock::Time;
use hashbrown::HashMap;

use crate::{
    notification::{Channel, Channels, Notification, Priority, RecipientId},
    priority_queue::{PriorityQueue, QueuedMessage},
    provider::OutgoingMessage,
    queue::{Counts, Settings, State, Status},
};

mod changes;
mod completion;
mod dead_letters;
mod entry;
mod plans;
mod timers;
mod waiting;

pub(crate) use changes::Change;
use dead_letters::{DeadEntry, Resent};
use entry::Handle;
pub(crate) use entry::{Delivery, Entry, Progress};
use plans::DigestKey;
use timers::{Timer, Timers};

/// The tasks to wake after a change, and what to tell the operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wakeups {
    /// Channels whose lanes were empty, and now have work for general workers.
    pub(crate) general: Channels,
    /// Channels that had no critical message, and now have work for reserved workers.
    pub(crate) reserved: Channels,
    /// A new timer expires before all others.
    pub(crate) timer: bool,
    /// Capacity is free for callers that wait for it.
    pub(crate) capacity: bool,
    /// The dead letters have just reached their limit.
    pub(crate) dead_letters_full: bool,
}

#[derive(Debug)]
pub(crate) struct DeliveryQueue {
    pub(crate) settings: Settings,
    entries: Vec<Entry>,
    free_slots: Vec<u32>,
    /// The slot of each notification, by id.
    slots: HashMap<u64, u32>,
    /// By channel.
    lanes: [PriorityQueue; 3],
    /// By channel, when its lanes were last searched for messages that need not wait: during a short delay,
    /// and during a long one, which also ends superseded messages.
    swept_at: [[Time; 2]; 3],
    /// By channel, when a message was last sent.
    sent_at: [Time; 3],
    /// The slots and channels of messages that a worker has, but that only wait for their turn.
    waiting_with_worker: BTreeSet<(u32, Channel)>,
    timers: Timers,
    dead_letters: BTreeMap<(u64, Channel), DeadEntry>,
    /// The last notifications that have ended, the oldest first.
    history: VecDeque<Status>,
    /// The ids of recurring notifications.
    recurring: BTreeSet<u64>,
    /// The ids of notifications that go by the time zone of their recipient.
    in_recipient_zone: BTreeSet<(RecipientId, u64)>,
    /// When each digest that is being collected is due. Past ones are removed lazily.
    digest_ends: HashMap<DigestKey, Time>,
    /// For a notification that was merged into a digest, the id of that digest.
    merged_into: HashMap<u64, u64>,
    counts: Counts,
    /// The size of the contents of notifications in progress.
    content_bytes: usize,
    resent: Resent,
    /// The size of the contents of dead letters.
    dead_letter_bytes: u64,
    wakeups: Wakeups,
    /// Whether a caller that was refused waits until the queue [has room](Self::has_room).
    is_capacity_awaited: bool,
    /// Changes that have not been collected yet; `None` for a queue that is not durable.
    journal: Option<Vec<Change>>,
    next_id: u64,
    next_generation: u32,
}

impl DeliveryQueue {
    pub(crate) fn new(settings: Settings, first_id: u64) -> Self {
        Self {
            settings,
            entries: Vec::new(),
            free_slots: Vec::new(),
            slots: HashMap::new(),
            lanes: Default::default(),
            swept_at: [[Time::ZERO; 2]; 3],
            sent_at: [Time::ZERO; 3],
            waiting_with_worker: BTreeSet::new(),
            timers: Timers::default(),
            dead_letters: BTreeMap::new(),
            history: VecDeque::new(),
            recurring: BTreeSet::new(),
            in_recipient_zone: BTreeSet::new(),
            digest_ends: HashMap::new(),
            merged_into: HashMap::new(),
            counts: Counts::default(),
            content_bytes: 0,
            resent: Resent::default(),
            dead_letter_bytes: 0,
            wakeups: Wakeups::default(),
            is_capacity_awaited: false,
            journal: None,
            next_id: first_id,
            next_generation: 0,
        }
    }

    /// Lets the queue keep its changes for [`take_changes`](Self::take_changes).
    pub(crate) fn with_journal(mut self) -> Self {
        self.journal = Some(Vec::new());
        self
    }

    pub(crate) const fn counts(&self) -> Counts {
        self.counts
    }

    pub(crate) const fn content_bytes(&self) -> usize {
        self.content_bytes
    }

    /// The part of [`content_bytes`](Self::content_bytes) that counts against a new notification of this priority.
    #[cfg(feature = "http")]
    pub(crate) fn content_bytes_against(&self, priority: Priority) -> usize {
        match priority {
            Priority::Critical => self.content_bytes - self.resent.content_bytes,
            _ => self.content_bytes,
        }
    }

    /// Returns the tasks to wake for the changes since the last call.
    pub(crate) fn take_wakeups(&mut self) -> Wakeups {
        self.wakeups.timer = self.timers.take_wakeup();
        mem::take(&mut self.wakeups)
    }

    /// Checks that `notifications` fit. The error is permanent if they never will.
    pub(crate) fn check_capacity(&self, backend: &'static str, notifications: &[Notification]) -> Result<()> {
        let (count, capacity) = (notifications.len(), self.settings.capacity);
        if count > capacity {
            let message =
                format!("{count} notifications exceed the capacity of {capacity}; send them in parts");
            return Err(Error::new(ErrorKind::Invalid, backend, "put", message));
        }

        // A campaign that has failed must not stop login codes, neither as dead letters nor when those are resent.
        let is_critical = notifications.iter().all(|new| new.priority == Priority::Critical);
        let exempt = if is_critical { self.resent.notifications } else { 0 };

        if self.counts.open - exempt + count as u64 > capacity as u64 {
            let message = format!("the queue is full, with {capacity} notifications");
            return Err(Error::new(ErrorKind::Overloaded, backend, "put", message));
        }

        if self.are_dead_letters_full() && !is_critical {
            let message = format!(
                "the queue has {} dead letters and no room for more, so it accepts only critical notifications; resend or \
                 discard some (POST /dead-letters/resend or /dead-letters/discard)",
                self.counts.dead
            );
            return Err(Error::new(ErrorKind::Overloaded, backend, "put", message));
        }
        Ok(())
    }

    /// Whether a caller that was refused may try again. If not, [`Wakeups::capacity`] is set once it may.
    pub(crate) fn poll_capacity(&mut self) -> bool {
        self.is_capacity_awaited = !self.has_room();
        !self.is_capacity_awaited
    }

    /// Wakes the callers that were refused, if they may try again.
    fn wake_refused_callers(&mut self) {
        if self.is_capacity_awaited && self.has_room() {
            self.is_capacity_awaited = false;
            self.wakeups.capacity = true;
        }
    }

    /// Whether a quarter of the capacity is free, and the dead letters are below their limits.
    fn has_room(&self) -> bool {
        let three_quarters = self.settings.capacity as u64 / 4 * 3;
        self.counts.open <= three_quarters && !self.are_dead_letters_full()
    }

    /// Reserves `count` consecutive ids, and returns the first.
    pub(crate) fn reserve_ids(&mut self, count: usize) -> u64 {
        let first = self.next_id;
        self.next_id += count as u64;
        first
    }

    /// Adds a notification that was loaded after a restart.
    pub(crate) fn restore(&mut self, now: Time, mut entry: Entry) {
        let is_untouched = |delivery: &Delivery| matches!(delivery.state, State::Held | State::Unasked);

        // The start of a notification is not stored once it has passed. Counting from now instead would make
        // its lifetime look short, and it would expire without a dead letter.
        if !entry.deliveries.iter().all(is_untouched) {
            let lifetime = u64::try_from(self.settings.lifetime.as_nanos()).unwrap_or(u64::MAX);
            let started = entry.expires.as_nanos().saturating_sub(lifetime);
            entry.first_queued = Time::from_nanos(started).min(now);
        }
        self.admit(now, entry);
    }

    /// Adds a notification that is new, or is being restored.
    pub(crate) fn admit(&mut self, now: Time, entry: Entry) {
        let due = entry.starts_at;
        let deliveries = entry.deliveries;
        // The start of a recurring notification or of a digest affects other entries. It waits for a timer
        // even if it is due, so that all entries are loaded first after a restart.
        let starts_by_timer = entry.starts_by_timer();

        // `version` counts the changes of an entry. One that has changed was counted as accepted before.
        let is_new = entry.version == 0;
        if is_new {
            self.counts.accepted += 1;
        }
        self.counts.open += 1;
        self.content_bytes += entry.content_bytes();
        self.resent.add(&entry);

        let slot = self.allocate_slot(entry);
        self.index_plan(now, slot);

        // The start time of an entry is zero once it has started on all its channels.
        let has_started = due == Time::ZERO;
        if !has_started {
            if due > now || starts_by_timer {
                self.timers.add(Timer::start(due, slot));
            } else {
                self.start(now, due, slot);
            }
        }

        for channel in Channel::ALL {
            self.resume(now, slot, channel, deliveries[channel as usize]);
        }
        self.finish_if_done(slot);
    }

    /// Puts an entry into a free slot, with a new generation.
    fn allocate_slot(&mut self, mut entry: Entry) -> u32 {
        entry.generation = self.next_generation;
        self.next_generation = self.next_generation.wrapping_add(1);

        let id = entry.id;
        let slot = if let Some(slot) = self.free_slots.pop() {
            self.entries[slot as usize] = entry;
            slot
        } else {
            self.entries.push(entry);
            (self.entries.len() - 1) as u32
        };

        self.slots.insert(id, slot);
        slot
    }

    fn release_slot(&mut self, slot: u32) {
        self.remove_plan(slot);

        let entry = &mut self.entries[slot as usize];
        entry.content = None;
        self.slots.remove(&entry.id);
        self.free_slots.push(slot);
    }

    /// Continues a message from the state in which it was stored. Does nothing for a new message, which is
    /// `Held` or `Unasked`.
    fn resume(&mut self, now: Time, slot: u32, channel: Channel, stored: Delivery) {
        match stored.state {
            State::Sending => {
                // A worker had it when the process ended.
                self.entries[slot as usize].deliveries[channel as usize].may_have_arrived = true;
                self.enqueue(now, slot, channel);
            }
            State::Queued => self.enqueue(now, slot, channel),
            State::Waiting => {
                self.counts.waiting[channel as usize] += 1;
                self.timers.add(Timer::retry(stored.retry_at, slot, channel));
            }
            _ => {}
        }
    }

    /// The number of messages that a worker could take.
    pub(crate) fn available(&self, channel: Channel, is_reserved: bool) -> usize {
        let queued_by_priority = &self.counts.queued[channel as usize];
        if is_reserved {
            queued_by_priority[Priority::Critical as usize] as usize
        } else {
            queued_by_priority.iter().sum::<u64>() as usize
        }
    }

    /// Moves up to `max` messages into the empty `batch`, only critical ones for a reserved worker.
    pub(crate) fn take(
        &mut self,
        now: Time,
        channel: Channel,
        is_reserved: bool,
        max: usize,
        batch: &mut Vec<OutgoingMessage>,
    ) {
        batch.reserve(max.min(self.available(channel, is_reserved)));

        let lanes = &mut self.lanes[channel as usize];
        // The closure returns whether the message is still wanted.
        lanes.take(now, self.settings.aging, is_reserved, max, |queued| {
            let entry = &mut self.entries[queued.slot as usize];
            if !entry.is_queued_as(channel, queued) {
                return false;
            }

            batch.push(entry.begin_attempt(channel, queued));
            true
        });
        self.record_taken(channel, batch);
    }

    fn record_taken(&mut self, channel: Channel, batch: &[OutgoingMessage]) {
        self.counts.sending[channel as usize] += batch.len() as u64;

        for message in batch {
            self.counts.queued[channel as usize][message.priority as usize] -= 1;
            // The state `Sending` is stored, so that `resume` knows after a crash what may have arrived.
            if self.journal.is_some() {
                self.journal_progress(Handle::from_bits(message.handle).slot);
            }
        }
    }

    /// Replaces a notification that no channel has begun to send, and returns the new entry.
    pub(crate) fn replace(&mut self, now: Time, id: u64, notification: &Notification) -> Option<Entry> {
        let slot = *self.slots.get(&id)?;
        let old = &self.entries[slot as usize];
        if !old.deliveries.iter().all(Delivery::is_replaceable) {
            return None;
        }

        // The old entry leaves the counts here, and `admit` adds the new one. A version above 0 keeps it from
        // being counted as accepted again.
        let version = old.version + 1;
        self.content_bytes -= old.content_bytes();
        self.counts.open -= 1;
        // `Unasked` removes the old messages without counting them as cancelled.
        self.stop(slot, State::Unasked);
        self.release_slot(slot);

        let new = Entry {
            version,
            ..self.prepare(now, id, notification)
        };
        self.admit(now, new.clone());
        Some(new)
    }

    /// What became of a notification so far. One that was merged into a digest shares the fate of the digest.
    pub(crate) fn status(&self, id: u64) -> Option<Status> {
        let digest_status = self
            .merged_into
            .get(&id)
            .and_then(|digest_id| self.find_status(*digest_id));
        let mut status = digest_status.or_else(|| self.find_status(id))?;

        // The status of a digest has the id of the digest, but the caller has asked for `id`.
        status.id = id;
        Some(status)
    }

    /// Searches the notifications in progress, and then those that have ended.
    fn find_status(&self, id: u64) -> Option<Status> {
        if let Some(&slot) = self.slots.get(&id) {
            return Some(Status::new(id, &self.entries[slot as usize].deliveries));
        }
        self.history.iter().rfind(|status| status.id == id).copied()
    }

    /// Handles up to `max` expired timers. Returns when the next one expires, which may be now.
    pub(crate) fn advance(&mut self, now: Time, max: usize) -> Option<Time> {
        for _ in 0..max {
            let Some(timer) = self.timers.pop_expired(now) else {
                // `arm` returns the next expiry. It also notes that the caller sleeps until then, so that an
                // earlier timer wakes it.
                return self.timers.arm();
            };

            if let Some(channel) = timer.retry_on {
                self.counts.waiting[channel as usize] -= 1;
                self.enqueue(timer.at, timer.slot, channel);
            } else {
                self.start(now, timer.at, timer.slot);
            }
        }

        Some(now)
    }

    /// Queues the messages of a notification that became `due`. If its route tries one channel after the
    /// other, this is called for each of them.
    fn start(&mut self, now: Time, due: Time, slot: u32) {
        if self.entries[slot as usize].plan.is_some() {
            // A recurring notification is not sent itself: its plan queues a copy.
            let is_sent_itself = self.carry_out_plan(now, due, slot);
            if !is_sent_itself {
                return;
            }
        }

        let entry = &mut self.entries[slot as usize];
        entry.starts_at = Time::ZERO;
        let route = entry.route;
        let held = entry.channels_in(State::Held);
        let mut untried = route.order().filter(|channel| held.contains(*channel));

        // A route without a fallback uses all its channels at once.
        let Some(fallback_after) = route.fallback_after() else {
            for channel in untried {
                self.enqueue(due, slot, channel);
            }
            return;
        };

        if let Some(channel) = untried.next() {
            self.enqueue(due, slot, channel);
        }

        let has_fallback = untried.next().is_some();
        if has_fallback {
            let fallback_at = now + fallback_after;
            self.entries[slot as usize].starts_at = fallback_at;
            self.timers.add(Timer::start(fallback_at, slot));
        }
    }

    /// Puts a message that became due at `due_at` into its lane.
    fn enqueue(&mut self, due_at: Time, slot: u32, channel: Channel) {
        let entry = &mut self.entries[slot as usize];
        entry.deliveries[channel as usize].state = State::Queued;
        if entry.first_queued == Time::ZERO {
            entry.first_queued = due_at;
        }

        // Workers sleep only while there is nothing for them, so only the first message has to wake them.
        let queued_by_priority = &mut self.counts.queued[channel as usize];
        if queued_by_priority.iter().all(|count| *count == 0) {
            self.wakeups.general = self.wakeups.general.with(channel);
        }
        if entry.priority == Priority::Critical && queued_by_priority[Priority::Critical as usize] == 0 {
            self.wakeups.reserved = self.wakeups.reserved.with(channel);
        }
        queued_by_priority[entry.priority as usize] += 1;

        let queued = QueuedMessage {
            slot,
            generation: entry.generation,
            due_at,
        };
        self.lanes[channel as usize].push(entry.priority, entry.tenant, queued);
    }
}
