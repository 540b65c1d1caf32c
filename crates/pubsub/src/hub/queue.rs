//! A queue of messages for one reader, or for a group in which one reader gets each message.
//!
//! When the queue is full, its [`Overflow`] policy applies. Losses are queued among the messages, so that a
//! reader learns of each where it occurred. A dropped message is acknowledged, so that a backend that stores
//! messages does not deliver it again.

use std::{
    collections::{HashMap, VecDeque},
    mem, ptr,
    sync::atomic::{AtomicU32, Ordering},
    task::Waker,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, SemaphorePermit, TryAcquireError};

use super::{
    MAX_READ_BATCH, Read,
    cycle::{Cycle, QueueId},
    handler::Handler,
    task::Runner,
};
use crate::{Cause, Event, Message, Overflow, Stats, Topic};

#[derive(Debug)]
pub(super) struct Queue {
    capacity: usize,
    overflow: Overflow,
    /// The free capacity under [`Overflow::Block`]. Closed when there are no readers left.
    permits: Semaphore,
    /// How many cycles of branches through this queue were broken after a grace period since a reader last got an event.
    unanswered_excesses: AtomicU32,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    entries: VecDeque<Entry>,
    /// The number of entries that are messages.
    message_count: usize,
    /// Entries are numbered consecutively. This is the number of the first. It may wrap around, because
    /// entries that are put back count it down.
    first_number: u64,
    /// For [`Overflow::Conflate`]: the entry number of the queued message of each key.
    keys: HashMap<Key, u64>,
    /// The number of messages missing before the first entry.
    lost: u64,
    /// A gap between those missing messages and the first entry.
    gap: Option<Cause>,
    /// Under [`Overflow::Disconnect`]: the number of messages that arrived after the queue was full. If there
    /// are any, the subscription ends after the queued messages.
    rejected: u64,
    reader_count: usize,
    last_reader_number: usize,
    /// Under `Overflow::Block`: how many queued messages hold no permit. A reader put them back after new
    /// messages had taken their permits, or they are the [excess](Reservation::Excess) of a cycle.
    over_capacity: usize,
    /// Wakers of waiting readers, by reader number.
    waiting: Vec<(usize, Waker)>,
    /// Under `Overflow::Block`: the publisher that has ended the last wait of the readers.
    woken_by: Option<Runner>,
    /// Under `Overflow::Block`: the tasks that handle the messages, by reader number. See `handler.rs`.
    handlers: Vec<(usize, Handler)>,
    /// The last cycle that a publish to this queue has broken since `handlers` was set.
    last_cycle: Option<Cycle>,
    is_closed: bool,
}

#[derive(Debug)]
enum Entry {
    /// A message, and how many messages with the same key it replaced.
    Message { message: Message, replaced: u64 },
    /// This many messages were dropped here.
    Lagged(u64),
    /// The backend reported that an unknown number of messages may be missing here.
    Gap(Cause),
}

/// If this many excesses have not let the readers of a queue go on, they stall for another reason. Otherwise a joined
/// pipeline with a stalled end would grow for ever.
const MAX_UNANSWERED_EXCESSES: u32 = 128;

/// What [`Overflow::Conflate`] compares: the key of a message, or its topic if it has none.
#[derive(Debug, PartialEq, Eq, Hash)]
enum Key {
    Explicit(Bytes),
    Topic(Topic),
}

impl Key {
    fn of(message: &Message) -> Self {
        match message.key() {
            Some(key) => Self::Explicit(key.clone()),
            None => Self::Topic(message.topic().clone()),
        }
    }
}

impl Queue {
    pub(super) fn new(capacity: usize, overflow: Overflow) -> Self {
        let permits = Semaphore::new(capacity.min(Semaphore::MAX_PERMITS));
        Self {
            capacity,
            overflow,
            permits,
            unanswered_excesses: AtomicU32::new(0),
            state: Mutex::default(),
        }
    }

    pub(super) fn id(&self) -> QueueId {
        QueueId(ptr::from_ref(self).addr())
    }

    /// Returns whether publishers wait for capacity.
    pub(super) fn blocks(&self) -> bool {
        self.overflow == Overflow::Block
    }

    pub(super) const fn capacity(&self) -> usize {
        self.capacity
    }

    /// Reserves capacity for one message, which [`push`](Self::push) then uses. Without readers, none is
    /// needed.
    pub(super) async fn reserve(&self) -> Reservation<'_> {
        self.permits
            .acquire()
            .await
            .map_or(Reservation::NotNeeded, Reservation::Permit)
    }

    /// Reserves capacity for one message if it is available now. The permit is not kept: `read` adds one for
    /// each message that leaves the queue.
    fn try_reserve(&self) -> bool {
        match self.permits.try_acquire() {
            Ok(permit) => {
                permit.forget();
                true
            }
            // A closed queue discards the message, and so needs no capacity.
            Err(error) => error == TryAcquireError::Closed,
        }
    }

    /// Adds a message. Under [`Overflow::Block`], the caller has reserved capacity. The wakers of waiting
    /// readers are moved to `wakers`, so that the caller can wake them once for a whole batch.
    pub(super) fn push(&self, message: Message, wakers: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        // Nobody could receive the message, so it is discarded.
        if state.is_closed || state.reader_count == 0 {
            return;
        }

        let is_full = state.message_count >= self.capacity;
        match self.overflow {
            // The subscription has overflowed under `Disconnect`. Later messages are only counted.
            _ if state.rejected > 0 => state.rejected += 1,
            Overflow::Conflate => state.conflate(message, is_full),
            Overflow::DropNewest if is_full => {
                message.ack();
                match state.entries.back_mut() {
                    Some(Entry::Lagged(lost)) => *lost += 1,
                    _ => state.entries.push_back(Entry::Lagged(1)),
                }
            }
            Overflow::Disconnect if is_full => state.rejected = 1,
            Overflow::DropOldest if is_full => {
                state.drop_oldest();
                state.append(message);
            }
            Overflow::Block | Overflow::DropOldest | Overflow::DropNewest | Overflow::Disconnect => {
                state.append(message);
            }
        }

        if !state.waiting.is_empty() {
            state.woken_by = self.blocks().then(Runner::current);
            wakers.extend(state.waiting.drain(..).map(|(_, waker)| waker));
        }
    }

    /// Reports that messages may be missing at this point.
    pub(super) fn gap(&self, cause: Cause) {
        let mut state = self.state.lock();
        // Consecutive gaps are reported once. A subscription that has overflowed gets no more entries.
        if !state.ends_with_gap() && state.rejected == 0 {
            state.entries.push_back(Entry::Gap(cause));
            // Messages after the gap must not replace those before it.
            state.keys.clear();
        }

        wake_readers(state);
    }

    /// Ends the readers, after they have received the queued messages.
    pub(super) fn close(&self) {
        self.permits.close();
        let mut state = self.state.lock();
        state.is_closed = true;
        wake_readers(state);
    }

    /// Returns whether the queue accepts no more messages. New subscriptions must not join it.
    pub(super) fn is_finished(&self) -> bool {
        let state = self.state.lock();
        state.is_closed || state.rejected > 0
    }

    /// Adds a reader and returns its number.
    pub(super) fn add_reader(&self) -> usize {
        let mut state = self.state.lock();
        state.reader_count += 1;
        state.last_reader_number += 1;
        state.last_reader_number
    }

    /// Removes a reader and returns how many are left.
    pub(super) fn remove_reader(&self, reader: usize) -> usize {
        let mut state = self.state.lock();
        state.reader_count -= 1;
        state.waiting.retain(|(waiting, _)| *waiting != reader);
        state.handlers.retain(|(number, _)| *number != reader);

        // Publishers that wait for capacity would otherwise wait forever.
        if state.reader_count == 0 {
            self.permits.close();
        }
        state.reader_count
    }

    /// Sets or removes the task that handles the messages of a reader.
    pub(super) fn set_handler(&self, reader: usize, handler: Option<Handler>) {
        let mut state = self.state.lock();
        state.handlers.retain(|(number, _)| *number != reader);
        state.handlers.extend(handler.map(|handler| (reader, handler)));
        state.last_cycle = None;
    }

    pub(super) fn note_cycle(&self, cycle: Cycle) {
        self.state.lock().last_cycle = Some(cycle);
    }

    pub(super) fn count_excess(&self) {
        self.unanswered_excesses.fetch_add(1, Ordering::Relaxed);
    }

    /// Notes that a reader has got an event.
    pub(super) fn answer_excesses(&self) {
        // Reading first leaves the cache line shared with the publishers.
        if self.unanswered_excesses.load(Ordering::Relaxed) > 0 {
            self.unanswered_excesses.store(0, Ordering::Relaxed);
        }
    }

    /// Returns whether `cycle` can be broken at once, because the current handlers have been in one before. A cycle of
    /// branches may not be real, so it fills the queue only to twice its capacity without a pause.
    pub(super) fn skips_grace_period(&self, cycle: Cycle) -> bool {
        let state = self.state.lock();
        state.last_cycle == Some(cycle) && (cycle == Cycle::OfTasks || state.over_capacity < self.capacity)
    }

    /// Returns the handlers of up to `max` readers, or nothing if any reader has none, or no publish holds them up.
    pub(super) fn handlers(&self, max: usize) -> Vec<Handler> {
        let state = self.state.lock();
        let is_stalled = self.unanswered_excesses.load(Ordering::Relaxed) >= MAX_UNANSWERED_EXCESSES;
        if state.handlers.len() < state.reader_count || is_stalled {
            return Vec::new();
        }
        state
            .handlers
            .iter()
            .take(max)
            .map(|(_, handler)| handler.clone())
            .collect()
    }

    /// Returns whether a message from `runner` has ended the last wait of the readers.
    pub(super) fn was_woken_by(&self, runner: Runner) -> bool {
        self.state.lock().woken_by == Some(runner)
    }

    /// Frees all messages. There must be no readers left.
    pub(super) fn clear(&self) {
        let state = mem::take(&mut *self.state.lock());
        // Free the messages without the lock.
        drop(state);
    }

    /// Moves the next events to `events` in reverse order, so that the reader can pop them from the end.
    /// Registers the waker if there are none.
    pub(super) fn read(&self, reader: usize, events: &mut Vec<Event>, waker: Option<&Waker>) -> Read {
        let mut state = self.state.lock();
        let messages = state.take_events(events);

        if !events.is_empty() {
            // Messages beyond the capacity hold no permit, so reading them frees none.
            let excess = messages.min(state.over_capacity);
            state.over_capacity -= excess;
            drop(state);

            if self.blocks() {
                self.permits.add_permits(messages - excess);
            }

            events.reverse();
            return Read::Events(Stats::of(events));
        }

        if state.is_closed {
            return Read::End;
        }

        if let Some(waker) = waker {
            state.register(reader, waker);
        }
        Read::Nothing
    }

    /// Takes back events that a reader took but did not consume, for the other members of its group.
    pub(super) fn put_back(&self, events: Vec<Event>) {
        let mut state = self.state.lock();
        let count_before = state.message_count;
        state.put_back(events);

        if self.blocks() {
            let returned = state.message_count - count_before;
            // The returned messages take their permits again, as far as there are any.
            let permits_taken = self.permits.forget_permits(returned);
            state.over_capacity += returned - permits_taken;
        }
        wake_readers(state);
    }
}

/// Reserves capacity for one message in all queues, or in none.
pub(super) fn try_reserve_all<'a>(queues: impl Iterator<Item = &'a Queue> + Clone) -> bool {
    for (index, queue) in queues.clone().enumerate() {
        let is_reserved = queue.try_reserve();
        if !is_reserved {
            // Undo the reservations in the queues before this one.
            for earlier in queues.take(index) {
                earlier.permits.add_permits(1);
            }
            return false;
        }
    }

    true
}

/// Capacity for one message. Dropping it frees the capacity, unless it was committed.
pub(super) enum Reservation<'a> {
    Permit(SemaphorePermit<'a>),
    /// The queue is closed.
    NotNeeded,
    /// The message goes beyond the capacity, to break a cycle.
    Excess(&'a Queue),
}

impl Reservation<'_> {
    /// Marks the capacity as used by a message.
    pub(super) fn commit(self) {
        match self {
            Self::Permit(permit) => permit.forget(),
            Self::NotNeeded => {}
            Self::Excess(queue) => queue.state.lock().over_capacity += 1,
        }
    }
}

impl State {
    /// Moves the events of one read to `events`, and returns how many of them are messages. Members of a
    /// group take one message at a time.
    ///
    /// A loss is taken together with the message that follows it. Otherwise a reader that is exactly as slow
    /// as the publisher would receive only losses.
    #[inline]
    fn take_events(&mut self, events: &mut Vec<Event>) -> usize {
        let max_messages = if self.reader_count == 1 { MAX_READ_BATCH } else { 1 };
        let mut messages = 0;

        while messages < max_messages {
            // The final loss of a subscription that ends is read separately, so that it counts all messages
            // that arrive until then.
            if !events.is_empty() && self.is_at_disconnect() {
                break;
            }

            let Some(event) = self.next_event() else { break };
            if matches!(event, Event::Message(_)) {
                messages += 1;
            }
            events.push(event);
        }

        messages
    }

    /// Registers the waker of a reader, or replaces its earlier one.
    fn register(&mut self, reader: usize, waker: &Waker) {
        self.woken_by = None;
        match self.waiting.iter_mut().find(|(number, _)| *number == reader) {
            Some((_, earlier)) => earlier.clone_from(waker),
            None => self.waiting.push((reader, waker.clone())),
        }
    }

    /// Returns whether the last entry is a gap, or a gap followed only by a count of dropped messages.
    fn ends_with_gap(&self) -> bool {
        let mut newest_first = self.entries.iter().rev();
        match newest_first.next() {
            Some(Entry::Gap(_)) => true,
            Some(Entry::Lagged(_)) => matches!(newest_first.next(), Some(Entry::Gap(_))),
            Some(Entry::Message { .. }) | None => false,
        }
    }

    fn append(&mut self, message: Message) {
        self.message_count += 1;
        self.entries.push_back(Entry::Message { message, replaced: 0 });
    }

    /// Replaces the queued message with the same key, or appends the message. Under this policy, entries
    /// leave only from the front, so the entry numbers stay valid.
    fn conflate(&mut self, message: Message, is_full: bool) {
        let key = Key::of(&message);
        if let Some(&number) = self.keys.get(&key) {
            let index = number.wrapping_sub(self.first_number) as usize;
            if let Entry::Message {
                message: queued,
                replaced,
            } = &mut self.entries[index]
            {
                let outdated = mem::replace(queued, message);
                outdated.ack();
                *replaced += 1;
            }

            return;
        }

        if is_full {
            self.drop_oldest();
        }

        let number = self.first_number.wrapping_add(self.entries.len() as u64);
        self.keys.insert(key, number);
        self.append(message);
    }

    /// Puts events, given in reverse order, in front of all others.
    fn put_back(&mut self, events: Vec<Event>) {
        // The order ends up as `events`, the lost messages, the gap, and the earlier entries.
        if let Some(cause) = self.gap.take() {
            self.push_front(Entry::Gap(cause));
        }
        if self.lost > 0 {
            let lost = mem::take(&mut self.lost);
            self.push_front(Entry::Lagged(lost));
        }

        for event in events {
            match event {
                Event::Message(message) => {
                    self.message_count += 1;
                    self.push_front(Entry::Message { message, replaced: 0 });
                }
                Event::Lagged(lost) => self.push_front(Entry::Lagged(lost)),
                Event::Gap(cause) => self.push_front(Entry::Gap(cause)),
                Event::Closed => {}
            }
        }
    }

    fn push_front(&mut self, entry: Entry) {
        self.first_number = self.first_number.wrapping_sub(1);
        self.entries.push_front(entry);
    }

    /// Drops the oldest message. The losses and gaps before it are merged into `lost` and `gap`.
    fn drop_oldest(&mut self) {
        while let Some(entry) = self.pop_entry() {
            match entry {
                Entry::Message { message, replaced } => {
                    message.ack();
                    self.lost += 1 + replaced;
                    return;
                }
                Entry::Lagged(lost) => self.lost += lost,
                Entry::Gap(cause) => self.gap = Some(cause),
            }
        }
    }

    /// Removes the first entry.
    fn pop_entry(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        let number = self.first_number;
        self.first_number = number.wrapping_add(1);

        if let Entry::Message { message, .. } = &entry {
            self.message_count -= 1;

            if !self.keys.is_empty() {
                // Keep the key if it points to a newer message, which may follow a gap.
                let key = Key::of(message);
                if self.keys.get(&key) == Some(&number) {
                    self.keys.remove(&key);
                }
            }
        }

        Some(entry)
    }

    /// Returns whether only the final loss under [`Overflow::Disconnect`] is left to report.
    fn is_at_disconnect(&self) -> bool {
        let has_other_events = !self.entries.is_empty() || self.lost > 0 || self.gap.is_some();
        self.rejected > 0 && !has_other_events
    }

    /// Removes the next event. Losses before the first entry come first.
    fn next_event(&mut self) -> Option<Event> {
        if self.lost > 0 {
            return Some(Event::Lagged(mem::take(&mut self.lost)));
        }

        if let Some(cause) = self.gap.take() {
            return Some(Event::Gap(cause));
        }

        match self.entries.front_mut() {
            // Report the replaced messages first.
            Some(Entry::Message { replaced, .. }) if *replaced > 0 => {
                return Some(Event::Lagged(mem::take(replaced)));
            }
            Some(_) => {}
            // Under `Disconnect`, the rejected messages are the last event, and the subscription ends.
            None if self.rejected > 0 => {
                self.is_closed = true;
                return Some(Event::Lagged(mem::take(&mut self.rejected)));
            }
            None => return None,
        }

        self.pop_entry().map(|entry| match entry {
            Entry::Message { message, .. } => Event::Message(message),
            Entry::Lagged(lost) => Event::Lagged(lost),
            Entry::Gap(cause) => Event::Gap(cause),
        })
    }
}

/// Wakes all members of a group, because a single woken member might be busy with something else.
fn wake_readers(mut state: MutexGuard<'_, State>) {
    let waiting = mem::take(&mut state.waiting);
    drop(state);
    for (_, waker) in waiting {
        waker.wake();
    }
}
