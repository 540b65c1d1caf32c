//! A queue of messages for one reader, or for a group in which one reader gets each message.

use std::{
    collections::{HashMap, VecDeque},
    mem,
    task::Waker,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, TryAcquireError};

use super::{Read, TAKE};
use crate::{Cause, Event, Message, Overflow, Stats, Topic};

#[derive(Debug)]
pub(super) struct Queue {
    capacity: usize,
    overflow: Overflow,
    /// The free room under [`Overflow::Block`]. Closed when there are no readers left.
    room: Semaphore,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    entries: VecDeque<Entry>,
    /// The number of entries that are messages.
    messages: usize,
    /// For [`Overflow::Conflate`]: the number of the first entry, and the entry number of the waiting message
    /// of each key.
    first: u64,
    keys: HashMap<Key, u64>,
    /// The number of messages missing before the first entry, and a gap that follows them.
    lost: u64,
    gap: Option<Cause>,
    /// Under [`Overflow::Disconnect`]: the number of messages that arrived after the queue was full. If there
    /// are any, the subscription ends after the queued messages.
    cut: u64,
    readers: usize,
    entered: usize,
    /// The number of returned messages that exceed the capacity, because new ones had taken their room.
    too_many: usize,
    /// Wakers of waiting readers, by reader number.
    waiting: Vec<(usize, Waker)>,
    is_closed: bool,
}

#[derive(Debug)]
enum Entry {
    /// A message, and how many messages with the same key it replaced.
    Message(Message, u64),
    Lagged(u64),
    Gap(Cause),
}

#[derive(Debug, PartialEq, Eq, Hash)]
enum Key {
    Own(Bytes),
    Topic(Topic),
}

impl Key {
    fn of(message: &Message) -> Self {
        message.key().map_or_else(
            || Self::Topic(message.topic().clone()),
            |key| Self::Own(key.clone()),
        )
    }
}

impl Queue {
    pub(super) fn new(capacity: usize, overflow: Overflow) -> Self {
        let room = Semaphore::new(capacity.min(Semaphore::MAX_PERMITS));
        Self {
            capacity,
            overflow,
            room,
            state: Mutex::default(),
        }
    }

    /// Returns whether publishers wait for room.
    pub(super) fn blocks(&self) -> bool {
        self.overflow == Overflow::Block
    }

    /// Reserves room for one message, which [`push`](Self::push) then uses. Without readers, no room is
    /// needed.
    pub(super) async fn reserve(&self) -> ReservedRoom<'_> {
        ReservedRoom(self.room.acquire().await.ok())
    }

    /// Reserves room for one message if it is available now.
    fn try_take_room(&self) -> bool {
        match self.room.try_acquire() {
            Ok(permit) => {
                permit.forget();
                true
            }
            Err(error) => error == TryAcquireError::Closed,
        }
    }

    /// Adds a message. Under [`Overflow::Block`], the caller has reserved room.
    pub(super) fn push(&self, message: Message, wakers: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        if state.is_closed || state.readers == 0 {
            return;
        }

        let is_full = state.messages >= self.capacity;
        match self.overflow {
            _ if state.cut > 0 => state.cut += 1,
            Overflow::Conflate => state.conflate(message, is_full),
            Overflow::DropNewest if is_full => {
                message.ack();
                match state.entries.back_mut() {
                    Some(Entry::Lagged(lost)) => *lost += 1,
                    _ => state.entries.push_back(Entry::Lagged(1)),
                }
            }
            Overflow::Disconnect if is_full => state.cut = 1,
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
        if !state.ends_with_gap() && state.cut == 0 {
            state.entries.push_back(Entry::Gap(cause));
            // Messages after the gap must not replace those before it.
            state.keys.clear();
        }

        wake(state);
    }

    /// Ends the readers, after they have received the queued messages.
    pub(super) fn close(&self) {
        self.room.close();
        let mut state = self.state.lock();
        state.is_closed = true;
        wake(state);
    }

    /// Returns whether the queue accepts no more messages. New subscriptions must not join it.
    pub(super) fn is_over(&self) -> bool {
        let state = self.state.lock();
        state.is_closed || state.cut > 0
    }

    /// Adds a reader and returns its number.
    pub(super) fn enter(&self) -> usize {
        let mut state = self.state.lock();
        state.readers += 1;
        state.entered += 1;
        state.entered
    }

    /// Removes a reader and returns how many are left.
    pub(super) fn leave(&self, reader: usize) -> usize {
        let mut state = self.state.lock();
        state.readers -= 1;
        state.waiting.retain(|(waiting, _)| *waiting != reader);

        if state.readers == 0 {
            self.room.close();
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
        let most = if state.readers == 1 { TAKE } else { 1 };
        let mut messages = 0;

        // The final loss of a subscription that ends is read separately, so that it counts all messages that
        // arrive until then.
        while messages < most
            && (events.is_empty() || !state.is_at_cut())
            && let Some(event) = state.pop()
        {
            messages += usize::from(matches!(event, Event::Message(_)));
            events.push(event);
        }

        if !events.is_empty() {
            let kept = messages.min(state.too_many);
            state.too_many -= kept;
            drop(state);

            if self.blocks() {
                self.room.add_permits(messages - kept);
            }

            events.reverse();
            return Read::Events(Stats::of(events));
        }

        if state.is_closed {
            return Read::End;
        }

        if let Some(waker) = waker {
            match state.waiting.iter_mut().find(|(waiting, _)| *waiting == reader) {
                Some((_, known)) => known.clone_from(waker),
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
            let more = state.messages - messages;
            state.too_many += more - self.room.forget_permits(more);
        }
        wake(state);
    }
}

/// Reserves room for one message in all queues, or in none.
pub(super) fn try_take_room<'a>(queues: impl Iterator<Item = &'a Queue> + Clone) -> bool {
    let Some(full) = queues.clone().position(|queue| !queue.try_take_room()) else {
        return true;
    };
    queues.take(full).for_each(|queue| queue.room.add_permits(1));
    false
}

/// Room for one message. Dropping it frees the room, unless it was filled.
pub(super) struct ReservedRoom<'a>(Option<tokio::sync::SemaphorePermit<'a>>);

impl ReservedRoom<'_> {
    /// Marks the room as used by a message.
    pub(super) fn fill(self) {
        if let Some(permit) = self.0 {
            permit.forget();
        }
    }
}

impl State {
    /// Returns whether only losses were added since the last gap.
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

    /// Under this policy, entries leave only from the front, so the entry numbers stay valid.
    fn conflate(&mut self, message: Message, is_full: bool) {
        let key = Key::of(&message);
        if let Some(&number) = self.keys.get(&key) {
            if let Entry::Message(waiting, replaced) =
                &mut self.entries[number.wrapping_sub(self.first) as usize]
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
            .insert(key, self.first.wrapping_add(self.entries.len() as u64));
        self.append(message);
    }

    /// Puts events, given in reverse order, in front of all others.
    fn put_back(&mut self, events: Vec<Event>) {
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

            self.first = self.first.wrapping_sub(1);
            self.entries.push_front(entry);
        }
    }

    fn drop_oldest(&mut self) {
        while let Some(entry) = self.take() {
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

    fn take(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.first = self.first.wrapping_add(1);

        if let Entry::Message(message, _) = &entry {
            self.messages -= 1;

            if !self.keys.is_empty() {
                // A newer message with this key may follow a gap.
                let key = Key::of(message);
                let number = self.first.wrapping_sub(1);
                if self.keys.get(&key) == Some(&number) {
                    self.keys.remove(&key);
                }
            }
        }

        Some(entry)
    }

    fn is_at_cut(&self) -> bool {
        self.cut > 0 && self.entries.is_empty() && self.lost == 0 && self.gap.is_none()
    }

    fn pop(&mut self) -> Option<Event> {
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
            None if self.cut > 0 => {
                self.is_closed = true;
                return Some(Event::Lagged(mem::take(&mut self.cut)));
            }
            None => return None,
        }

        self.take().map(|entry| match entry {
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
    waiting.into_iter().for_each(|(_, waker)| waker.wake());
}
