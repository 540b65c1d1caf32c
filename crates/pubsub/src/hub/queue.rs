//! A queue of messages for one reader, or for a group in which one reader gets each message.
//!
//! When the queue is full, its [`Overflow`] policy applies. Losses are queued among the messages, so that a
//! reader learns of each where it occurred. A dropped message is acknowledged, so that a backend that stores
//! messages does not deliver it again.

use std::{
    collections::{HashMap, VecDeque},
    mem,
    task::Waker,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, TryAcquireError};

use super::{MAX_READ_BATCH, Read};
use crate::{Cause, Event, Message, Overflow, Stats, Topic};

#[derive(Debug)]
pub(super) struct Queue {
    capacity: usize,
    overflow: Overflow,
    /// The free capacity under [`Overflow::Block`]. Closed when there are no readers left.
    permits: Semaphore,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    entries: VecDeque<Entry>,
    /// The number of entries that are messages.
    messages: usize,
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
    readers: usize,
    last_reader_id: usize,
    /// Under `Overflow::Block`: how many queued messages hold no permit. A reader put them back after new
    /// messages had taken their permits.
    over_capacity: usize,
    /// Wakers of waiting readers, by reader number.
    waiting: Vec<(usize, Waker)>,
    is_closed: bool,
}

#[derive(Debug)]
enum Entry {
    /// A message, and how many messages with the same key it replaced.
    Message(Message, u64),
    /// This many messages were dropped here.
    Lagged(u64),
    /// The backend reported that an unknown number of messages may be missing here.
    Gap(Cause),
}

/// What [`Overflow::Conflate`] compares: the key of a message, or its topic if it has none.
#[derive(Debug, PartialEq, Eq, Hash)]
enum Key {
    Explicit(Bytes),
    Topic(Topic),
}

impl Key {
    fn of(message: &Message) -> Self {
        message.key().map_or_else(
            || Self::Topic(message.topic().clone()),
            |key| Self::Explicit(key.clone()),
        )
    }
}

impl Queue {
    pub(super) fn new(capacity: usize, overflow: Overflow) -> Self {
        let permits = Semaphore::new(capacity.min(Semaphore::MAX_PERMITS));
        Self {
            capacity,
            overflow,
            permits,
            state: Mutex::default(),
        }
    }

    /// Returns whether publishers wait for capacity.
    pub(super) fn blocks(&self) -> bool {
        self.overflow == Overflow::Block
    }

    /// Reserves capacity for one message, which [`push`](Self::push) then uses. Without readers, none is
    /// needed.
    pub(super) async fn reserve(&self) -> Reservation<'_> {
        Reservation(self.permits.acquire().await.ok())
    }

    /// Reserves capacity for one message if it is available now.
    fn try_reserve(&self) -> bool {
        match self.permits.try_acquire() {
            Ok(permit) => {
                permit.forget();
                true
            }
            Err(error) => error == TryAcquireError::Closed,
        }
    }

    /// Adds a message. Under [`Overflow::Block`], the caller has reserved capacity.
    pub(super) fn push(&self, message: Message, wakers: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        if state.is_closed || state.readers == 0 {
            return;
        }

        let is_full = state.messages >= self.capacity;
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
            wakers.extend(state.waiting.drain(..).map(|(_, waker)| waker));
        }
    }

    /// Reports that messages may be missing at this point.
    pub(super) fn gap(&self, cause: Cause) {
        let mut state = self.state.lock();
        if !state.ends_with_gap() && state.rejected == 0 {
            state.entries.push_back(Entry::Gap(cause));
            // Messages after the gap must not replace those before it.
            state.keys.clear();
        }

        wake(state);
    }

    /// Ends the readers, after they have received the queued messages.
    pub(super) fn close(&self) {
        self.permits.close();
        let mut state = self.state.lock();
        state.is_closed = true;
        wake(state);
    }

    /// Returns whether the queue accepts no more messages. New subscriptions must not join it.
    pub(super) fn is_over(&self) -> bool {
        let state = self.state.lock();
        state.is_closed || state.rejected > 0
    }

    /// Adds a reader and returns its number.
    pub(super) fn add_reader(&self) -> usize {
        let mut state = self.state.lock();
        state.readers += 1;
        state.last_reader_id += 1;
        state.last_reader_id
    }

    /// Removes a reader and returns how many are left.
    pub(super) fn remove_reader(&self, reader: usize) -> usize {
        let mut state = self.state.lock();
        state.readers -= 1;
        state.waiting.retain(|(waiting, _)| *waiting != reader);

        if state.readers == 0 {
            self.permits.close();
        }
        state.readers
    }

    /// Frees all messages. There must be no readers left.
    pub(super) fn clear(&self) {
        let state = mem::take(&mut *self.state.lock());
        // Free the messages without the lock.
        drop(state);
    }

    /// Takes the next events in reverse order, or registers the waker if there are none. Members of a group
    /// take one message at a time.
    ///
    /// A loss is returned together with the message that follows it. Otherwise a reader that is exactly as
    /// slow as the publisher would receive only losses.
    pub(super) fn read(&self, reader: usize, events: &mut Vec<Event>, waker: Option<&Waker>) -> Read {
        let mut state = self.state.lock();
        let max_messages = if state.readers == 1 { MAX_READ_BATCH } else { 1 };
        let mut messages = 0;

        // The final loss of a subscription that ends is read separately, so that it counts all messages that
        // arrive until then.
        while messages < max_messages
            && (events.is_empty() || !state.is_at_disconnect())
            && let Some(event) = state.next_event()
        {
            messages += usize::from(matches!(event, Event::Message(_)));
            events.push(event);
        }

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
            match state.waiting.iter_mut().find(|(waiting, _)| *waiting == reader) {
                Some((_, registered)) => registered.clone_from(waker),
                None => state.waiting.push((reader, waker.clone())),
            }
        }

        Read::Nothing
    }

    /// Takes back events that a reader took but did not consume, for the other members of its group.
    pub(super) fn put_back(&self, events: Vec<Event>) {
        let mut state = self.state.lock();
        let messages = state.messages;
        state.put_back(events);

        if self.blocks() {
            let returned = state.messages - messages;
            // The returned messages take their permits again, as far as there are any.
            state.over_capacity += returned - self.permits.forget_permits(returned);
        }
        wake(state);
    }
}

/// Reserves capacity for one message in all queues, or in none.
pub(super) fn try_reserve<'a>(queues: impl Iterator<Item = &'a Queue> + Clone) -> bool {
    let Some(full) = queues.clone().position(|queue| !queue.try_reserve()) else {
        return true;
    };

    // Undo the reservations in the queues before the full one.
    for queue in queues.take(full) {
        queue.permits.add_permits(1);
    }
    false
}

/// Capacity for one message. Dropping it frees the capacity, unless it was committed.
pub(super) struct Reservation<'a>(Option<tokio::sync::SemaphorePermit<'a>>);

impl Reservation<'_> {
    /// Marks the capacity as used by a message.
    pub(super) fn commit(self) {
        if let Some(permit) = self.0 {
            permit.forget();
        }
    }
}

impl State {
    /// Returns whether the last entry is a gap, or a gap followed only by a count of dropped messages.
    fn ends_with_gap(&self) -> bool {
        let mut last = self.entries.iter().rev();
        match last.next() {
            Some(Entry::Lagged(_)) => matches!(last.next(), Some(Entry::Gap(_))),
            last => matches!(last, Some(Entry::Gap(_))),
        }
    }

    fn append(&mut self, message: Message) {
        self.messages += 1;
        self.entries.push_back(Entry::Message(message, 0));
    }

    /// Replaces the queued message with the same key, or appends the message. Under this policy, entries
    /// leave only from the front, so the entry numbers stay valid.
    fn conflate(&mut self, message: Message, is_full: bool) {
        let key = Key::of(&message);
        if let Some(&number) = self.keys.get(&key) {
            if let Entry::Message(waiting, replaced) =
                &mut self.entries[number.wrapping_sub(self.first_number) as usize]
            {
                mem::replace(waiting, message).ack();
                *replaced += 1;
            }

            return;
        }

        if is_full {
            self.drop_oldest();
        }

        self.keys
            .insert(key, self.first_number.wrapping_add(self.entries.len() as u64));
        self.append(message);
    }

    /// Puts events, given in reverse order, in front of all others.
    fn put_back(&mut self, events: Vec<Event>) {
        // Each entry is pushed to the front, so the last comes first. The order ends up as `events`, the lost
        // messages, the gap, and the earlier entries.
        let gap = self.gap.take().map(Event::Gap);
        let lost = (self.lost > 0).then(|| Event::Lagged(mem::take(&mut self.lost)));
        for event in gap.into_iter().chain(lost).chain(events) {
            let entry = match event {
                Event::Message(message) => {
                    self.messages += 1;
                    Entry::Message(message, 0)
                }
                Event::Lagged(lost) => Entry::Lagged(lost),
                Event::Gap(cause) => Entry::Gap(cause),
                Event::Closed => continue,
            };

            self.first_number = self.first_number.wrapping_sub(1);
            self.entries.push_front(entry);
        }
    }

    /// Drops the oldest message. The losses and gaps before it are merged into `lost` and `gap`.
    fn drop_oldest(&mut self) {
        while let Some(entry) = self.pop_entry() {
            match entry {
                Entry::Message(message, replaced) => {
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
        self.first_number = self.first_number.wrapping_add(1);

        if let Entry::Message(message, _) = &entry {
            self.messages -= 1;

            if !self.keys.is_empty() {
                // A newer message with this key may follow a gap.
                let key = Key::of(message);
                let number = self.first_number.wrapping_sub(1);
                if self.keys.get(&key) == Some(&number) {
                    self.keys.remove(&key);
                }
            }
        }

        Some(entry)
    }

    /// Returns whether only the final loss under [`Overflow::Disconnect`] is left to report.
    fn is_at_disconnect(&self) -> bool {
        self.rejected > 0 && self.entries.is_empty() && self.lost == 0 && self.gap.is_none()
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
            Some(Entry::Message(_, replaced)) if *replaced > 0 => {
                return Some(Event::Lagged(mem::take(replaced)));
            }
            Some(_) => {}
            None if self.rejected > 0 => {
                self.is_closed = true;
                return Some(Event::Lagged(mem::take(&mut self.rejected)));
            }
            None => return None,
        }

        self.pop_entry().map(|entry| match entry {
            Entry::Message(message, _) => Event::Message(message),
            Entry::Lagged(lost) => Event::Lagged(lost),
            Entry::Gap(cause) => Event::Gap(cause),
        })
    }
}

/// Wakes all members of a group, because a single woken member might be busy with something else.
fn wake(mut state: MutexGuard<'_, State>) {
    let waiting = mem::take(&mut state.waiting);
    drop(state);
    for (_, waker) in waiting {
        waker.wake();
    }
}
