//! A ring of messages shared by many readers. Each reader has its own position; new messages replace the
//! oldest.

use std::{collections::VecDeque, mem, task::Waker};

use parking_lot::{Mutex, MutexGuard};

use super::{Read, TAKE};
use crate::{Cause, Event, Message, Stats};

/// The number of messages that are released at once.
const SWEEP: u64 = 64;
/// The most replaced messages that may wait to be freed.
const DROPPED: usize = 256;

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
    count: usize,
    /// The ring releases read messages in steps, up to this number. `behind` counts the readers that have not
    /// reached it; at 0, all readers have read everything.
    mark: u64,
    behind: usize,
    /// Gaps, at most one before each message number.
    gaps: VecDeque<Gap>,
    last_gap: u64,
    /// Replaced messages that are not freed yet.
    dropped: Vec<Message>,
    /// Whether the backend keeps messages until they are acknowledged.
    is_kept: bool,
    waiting: Vec<(usize, Waker)>,
    is_closed: bool,
}

#[derive(Debug)]
struct ReaderPosition {
    /// The number of the next message to read.
    next: u64,
    /// The last gap that was reported.
    last_gap: u64,
    is_waiting: bool,
}

#[derive(Debug)]
struct Gap {
    before: u64,
    /// Gaps are numbered, because a second gap may follow at a position where one was already reported.
    count: u64,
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
        if state.is_closed || state.count == 0 {
            return;
        }

        let dropped = if state.messages.len() == self.capacity {
            state.make_room()
        } else {
            None
        };

        state.is_kept |= message.receipt().is_some();
        state.messages.push_back(message);

        if state.behind == 0 {
            state.mark = state.end();
            state.behind = state.count;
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
            count: state.last_gap,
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
    pub(super) fn enter(&self) -> usize {
        let mut state = self.state.lock();
        let position = Some(ReaderPosition {
            next: state.end(),
            last_gap: state.last_gap,
            is_waiting: false,
        });

        state.count += 1;
        if let Some(free) = state.free.pop() {
            state.readers[free] = position;
            return free;
        }

        state.readers.push(position);
        state.readers.len() - 1
    }

    /// Removes a reader and returns how many are left.
    pub(super) fn leave(&self, reader: usize) -> usize {
        let mut state = self.state.lock();
        let Some(position) = state.readers[reader].take() else {
            return state.count;
        };

        state.free.push(reader);
        if position.is_waiting {
            state.waiting.retain(|(waiting, _)| *waiting != reader);
        }

        state.count -= 1;
        if position.next < state.mark {
            state.behind -= 1;
            state.sweep();
        }

        state.count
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
            mark,
            ..
        } = &mut *state;

        let Some(position) = readers[reader].as_mut() else {
            return Read::End;
        };

        let before = position.next;
        let mut gap = None;
        let mut end = *first + messages.len() as u64;
        position.next = position.next.max(*first);

        if !gaps.is_empty() {
            gap = gaps
                .iter()
                .rfind(|gap| gap.before <= position.next && gap.count > position.last_gap);
            position.last_gap = gap.map_or(position.last_gap, |gap| gap.count);
            end = gaps
                .iter()
                .find(|gap| gap.before > position.next)
                .map_or(end, |gap| gap.before);
        }

        let at = (position.next - *first) as usize;
        let until = ((end - *first) as usize).min(at + TAKE);
        events.extend(messages.range(at..until).rev().cloned().map(Event::Message));

        let mut taken = Stats {
            delivered: (until - at) as u64,
            ..Stats::default()
        };

        if let Some(gap) = gap {
            taken.gaps = 1;
            events.push(Event::Gap(gap.cause));
        }

        if before < *first {
            taken.lost = *first - before;
            events.push(Event::Lagged(taken.lost));
        }

        position.next = *first + until as u64;
        if before < *mark && position.next >= *mark {
            state.behind -= 1;
            state.sweep();
        }

        if !events.is_empty() {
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
    fn make_room(&mut self) -> Option<Vec<Message>> {
        let dropped = (self.dropped.len() == DROPPED).then(|| self.take_dropped());
        self.drop_oldest();
        dropped
    }

    /// Drops the oldest message, and acknowledges it if no reader has read it.
    fn drop_oldest(&mut self) {
        let oldest = self.first;
        self.first += 1;

        // Readers that lag behind several gaps are told only of the last one.
        while self.gaps.get(1).is_some_and(|gap| gap.before <= self.first) {
            self.gaps.pop_front();
        }

        if let Some(message) = self.messages.pop_front() {
            if self.is_kept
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
            room => mem::replace(&mut self.dropped, Vec::with_capacity(room)),
        }
    }

    /// Releases the messages that all readers have read.
    fn sweep(&mut self) {
        while self.behind == 0 && self.first < self.end() {
            if self.mark > self.first {
                let read = (self.mark - self.first) as usize;
                self.messages.drain(..read.min(self.messages.len()));
                self.first = self.mark;
                while self.gaps.front().is_some_and(|gap| gap.before < self.first) {
                    self.gaps.pop_front();
                }
            }

            self.mark = self.end().min(self.first + SWEEP);
            let mark = self.mark;

            self.behind = self
                .readers
                .iter()
                .flatten()
                .filter(|position| position.next < mark)
                .count();
        }
    }

    fn wait(&mut self, reader: usize, waker: &Waker) {
        let Some(position) = self.readers[reader].as_mut() else {
            return;
        };

        if !mem::replace(&mut position.is_waiting, true) {
            self.waiting.push((reader, waker.clone()));
        } else if let Some((_, known)) = self.waiting.iter_mut().find(|(waiting, _)| *waiting == reader) {
            known.clone_from(waker);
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
    wakers.into_iter().for_each(Waker::wake);
}
