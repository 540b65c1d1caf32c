//! A ring of messages shared by many readers. Each reader has its own position; new messages replace the
//! oldest.
//!
//! Messages are numbered in order of arrival. A reader whose position is before the oldest message has
//! lagged, and the difference is the number of messages that it lost. A *gap* is a loss of unknown size that
//! the backend reports.
//!
//! Messages that all readers have read are released early. To avoid a scan of all readers after each read,
//! the ring sets a *release mark* some messages ahead, and counts the readers that are behind it. When the
//! last one passes the mark, the messages before it are released and the mark moves on.

use std::{collections::VecDeque, mem, task::Waker};

use parking_lot::{Mutex, MutexGuard};

use super::{MAX_READ_BATCH, Read};
use crate::{Cause, Event, Message, Stats};

/// The number of messages that are released at once.
const RELEASE_STEP: u64 = 64;
/// The maximum number of replaced messages that may wait to be freed.
const MAX_DROPPED: usize = 256;

#[derive(Debug)]
pub(super) struct Ring {
    capacity: usize,
    state: Mutex<State>,
}

/// Messages are numbered in order of arrival.
#[derive(Debug, Default)]
struct State {
    /// The newest `capacity` messages, except those that all readers have read.
    messages: VecDeque<Message>,
    /// The number of the first message in `messages`.
    first: u64,
    readers: Vec<Option<ReaderPosition>>,
    /// Unused indices of `readers`.
    free: Vec<usize>,
    reader_count: usize,
    /// The messages before this number are released next.
    release_mark: u64,
    /// The number of readers that have not reached the mark. Between calls, 0 means that all have read
    /// everything.
    readers_behind: usize,
    /// Gaps, at most one before each message number.
    gaps: VecDeque<Gap>,
    /// The id of the newest gap.
    last_gap: u64,
    /// Replaced messages that are not freed yet.
    dropped: Vec<Message>,
    /// Whether the backend keeps messages until they are acknowledged.
    needs_acks: bool,
    /// The wakers of waiting readers, by index in `readers`.
    waiting: Vec<(usize, Waker)>,
    is_closed: bool,
}

#[derive(Debug)]
struct ReaderPosition {
    /// The number of the next message to read.
    next: u64,
    /// The id of the last gap that this reader has seen, or that was reported before it joined.
    last_gap: u64,
    /// Whether its waker is in `State::waiting`.
    is_waiting: bool,
}

#[derive(Debug)]
struct Gap {
    /// The number of the message that follows the gap.
    before: u64,
    /// Gaps are numbered, because a second gap may follow at a position where one was already reported.
    id: u64,
    cause: Cause,
}

impl Ring {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            state: Mutex::default(),
        }
    }

    pub(super) fn push(&self, message: Message, wakers: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        if state.is_closed || state.reader_count == 0 {
            return;
        }

        let dropped = if state.messages.len() == self.capacity {
            state.evict()
        } else {
            None
        };

        state.needs_acks |= message.receipt().is_some();
        state.messages.push_back(message);

        // All readers had caught up, so all are behind this message.
        if state.readers_behind == 0 {
            state.release_mark = state.end();
            state.readers_behind = state.reader_count;
        }

        if !state.waiting.is_empty() {
            state.take_waiting(wakers);
        }

        drop(state);
        drop(dropped);
    }

    /// Reports that messages may be missing at this point.
    pub(super) fn gap(&self, cause: Cause) {
        let mut state = self.state.lock();
        state.last_gap += 1;

        let gap = Gap {
            before: state.end(),
            id: state.last_gap,
            cause,
        };

        if state.gaps.back().is_some_and(|last| last.before == gap.before) {
            state.gaps.pop_back();
        }

        state.gaps.push_back(gap);
        wake(state);
    }

    /// Ends the readers, after they have received the queued messages.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        wake(state);
    }

    /// Adds a reader, which starts with the next message, and returns its number.
    pub(super) fn add_reader(&self) -> usize {
        let mut state = self.state.lock();
        let position = Some(ReaderPosition {
            next: state.end(),
            last_gap: state.last_gap,
            is_waiting: false,
        });

        state.reader_count += 1;
        if let Some(free) = state.free.pop() {
            state.readers[free] = position;
            return free;
        }

        state.readers.push(position);
        state.readers.len() - 1
    }

    /// Removes a reader and returns how many are left.
    pub(super) fn remove_reader(&self, reader: usize) -> usize {
        let mut state = self.state.lock();
        let Some(position) = state.readers[reader].take() else {
            return state.reader_count;
        };

        state.free.push(reader);
        if position.is_waiting {
            state.waiting.retain(|(waiting, _)| *waiting != reader);
        }

        state.reader_count -= 1;
        // The reader was counted in `readers_behind`.
        if position.next < state.release_mark {
            state.readers_behind -= 1;
            state.release_read();
        }

        state.reader_count
    }

    /// Frees all messages. There must be no readers left.
    pub(super) fn clear(&self) {
        let state = mem::take(&mut *self.state.lock());
        // Free the messages without the lock.
        drop(state);
    }

    /// Takes the next events of a reader in reverse order, or registers the waker if there are none.
    pub(super) fn read(&self, reader: usize, events: &mut Vec<Event>, waker: Option<&Waker>) -> Read {
        let mut state = self.state.lock();
        let State {
            messages,
            first,
            readers,
            gaps,
            release_mark,
            ..
        } = &mut *state;

        let Some(position) = readers[reader].as_mut() else {
            return Read::End;
        };

        let previous = position.next;
        let mut gap = None;
        let mut end = *first + messages.len() as u64;
        // Skip the messages that were replaced before this reader got to them.
        position.next = position.next.max(*first);

        // Report the newest unreported gap up to this position, and read no further than the next gap.
        if !gaps.is_empty() {
            gap = gaps
                .iter()
                .rfind(|gap| gap.before <= position.next && gap.id > position.last_gap);
            position.last_gap = gap.map_or(position.last_gap, |gap| gap.id);
            end = gaps
                .iter()
                .find(|gap| gap.before > position.next)
                .map_or(end, |gap| gap.before);
        }

        // The caller pops events from the end, so it sees the lag, then the gap, then the messages.
        let start_index = (position.next - *first) as usize;
        let end_index = ((end - *first) as usize).min(start_index + MAX_READ_BATCH);
        events.extend(
            messages
                .range(start_index..end_index)
                .rev()
                .cloned()
                .map(Event::Message),
        );

        let mut taken = Stats {
            delivered: (end_index - start_index) as u64,
            ..Stats::default()
        };

        if let Some(gap) = gap {
            taken.gaps = 1;
            events.push(Event::Gap(gap.cause));
        }

        if previous < *first {
            taken.lost = *first - previous;
            events.push(Event::Lagged(taken.lost));
        }

        position.next = *first + end_index as u64;
        // This read has passed the release mark.
        if previous < *release_mark && position.next >= *release_mark {
            state.readers_behind -= 1;
            state.release_read();
        }

        if !events.is_empty() {
            // Free replaced messages without the lock.
            let dropped = state.take_dropped();
            drop(state);
            drop(dropped);
            return Read::Events(taken);
        }

        if state.is_closed {
            return Read::End;
        }

        if let Some(waker) = waker {
            state.wait(reader, waker);
        }
        Read::Nothing
    }
}

impl State {
    /// Returns the number of the next message.
    fn end(&self) -> u64 {
        self.first + self.messages.len() as u64
    }

    /// Drops the oldest message. Returns messages that the caller has to free without the lock.
    ///
    /// The next reader frees replaced messages, or the publisher frees many at once. A stalled reader
    /// therefore does not slow down publishers.
    #[inline(never)]
    fn evict(&mut self) -> Option<Vec<Message>> {
        let dropped = (self.dropped.len() == MAX_DROPPED).then(|| self.take_dropped());
        self.drop_oldest();
        dropped
    }

    /// Drops the oldest message, and acknowledges it if no reader has read it.
    fn drop_oldest(&mut self) {
        let oldest = self.first;
        self.first += 1;

        // Readers that lag behind several gaps learn only of the last one.
        while self.gaps.get(1).is_some_and(|gap| gap.before <= self.first) {
            self.gaps.pop_front();
        }

        if let Some(message) = self.messages.pop_front() {
            if self.needs_acks
                && !self
                    .readers
                    .iter()
                    .flatten()
                    .any(|position| position.next > oldest)
            {
                message.ack();
            }

            self.dropped.push(message);
        }
    }

    /// Takes the replaced messages. The new list has the same capacity, so that publishers do not grow it
    /// step by step.
    fn take_dropped(&mut self) -> Vec<Message> {
        match self.dropped.len() {
            0 => Vec::new(),
            len => mem::replace(&mut self.dropped, Vec::with_capacity(len)),
        }
    }

    /// Once no reader is behind the release mark, releases the messages before it and moves the mark on.
    /// Repeats that until a reader is behind the new mark, or the ring is empty.
    fn release_read(&mut self) {
        while self.readers_behind == 0 && self.first < self.end() {
            if self.release_mark > self.first {
                let read = (self.release_mark - self.first) as usize;
                self.messages.drain(..read.min(self.messages.len()));
                self.first = self.release_mark;
                while self.gaps.front().is_some_and(|gap| gap.before < self.first) {
                    self.gaps.pop_front();
                }
            }

            self.release_mark = self.end().min(self.first + RELEASE_STEP);
            let release_mark = self.release_mark;

            self.readers_behind = self
                .readers
                .iter()
                .flatten()
                .filter(|position| position.next < release_mark)
                .count();
        }
    }

    /// Registers the waker of a reader, or replaces its earlier one.
    fn wait(&mut self, reader: usize, waker: &Waker) {
        let Some(position) = self.readers[reader].as_mut() else {
            return;
        };

        if !mem::replace(&mut position.is_waiting, true) {
            self.waiting.push((reader, waker.clone()));
        } else if let Some((_, registered)) = self.waiting.iter_mut().find(|(waiting, _)| *waiting == reader)
        {
            registered.clone_from(waker);
        }
    }

    fn take_waiting(&mut self, wakers: &mut Vec<Waker>) {
        for (reader, waker) in self.waiting.drain(..) {
            if let Some(position) = self.readers[reader].as_mut() {
                position.is_waiting = false;
            }
            wakers.push(waker);
        }
    }
}

fn wake(mut state: MutexGuard<'_, State>) {
    let mut wakers = Vec::new();
    state.take_waiting(&mut wakers);
    drop(state);
    for waker in wakers {
        waker.wake();
    }
}
