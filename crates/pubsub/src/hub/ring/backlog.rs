//! The part of a ring that readers use: the messages that some have yet to read, and the position of each.
//!
//! Messages are numbered in order of arrival. When the backlog is full, a new message replaces the oldest. A
//! reader whose position is before the oldest message has lagged, and the difference is the number of
//! messages that it lost. A *gap* is a loss of unknown size that the backend reports.
//!
//! Messages that all readers have read are released early. To avoid a scan of all readers after each read,
//! the backlog sets a *release mark* some messages ahead, and counts the readers that are behind it. When the
//! last one passes the mark, the messages before it are released and the mark moves on.

use std::{collections::VecDeque, mem};

use super::inbox::Registration;
use crate::{Cause, Event, Message, Stats, hub::MAX_READ_BATCH};

/// The number of messages that are released at once.
const RELEASE_STEP: u64 = 64;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    capacity: usize,
    /// The newest `capacity` messages, except those that all readers have read.
    messages: VecDeque<Message>,
    /// The number of the first message in `messages`.
    first: u64,
    /// New messages between [`swap_in`](Self::swap_in) and [`append_swapped`](Self::append_swapped).
    /// Otherwise it is empty, and keeps its allocation for the next swap.
    swapped: Vec<Message>,
    /// The readers by their numbers, including those that have left.
    readers: Vec<Reader>,
    /// The numbers of the readers that have left, for reuse.
    free_numbers: Vec<usize>,
    /// The messages before this number are released next.
    release_mark: u64,
    /// The number of readers that have not reached the mark. The mark moves on as soon as this is 0. So
    /// outside the methods, 0 means that all readers have read everything.
    readers_behind: usize,
    /// Gaps in order, at most one before each message number.
    gaps: VecDeque<Gap>,
    /// The id of the newest gap.
    last_gap_id: u64,
}

#[derive(Debug)]
struct Reader {
    /// The number of the next message to read.
    next: u64,
    /// The id of the last gap that this reader has seen, or that was reported before it joined.
    last_gap_id: u64,
    has_left: bool,
    registration: Registration,
}

#[derive(Debug)]
struct Gap {
    /// The number of the message that follows the gap.
    before: u64,
    /// Gaps are numbered, because a second gap may follow at a position where one was already reported.
    id: u64,
    cause: Cause,
}

impl Backlog {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            ..Self::default()
        }
    }

    /// Takes new messages, and leaves an empty list in their place. This is the only step for which the
    /// caller needs the lock of that list; [`append_swapped`](Self::append_swapped) must follow.
    pub(super) fn swap_in(&mut self, new_messages: &mut Vec<Message>) {
        if !new_messages.is_empty() {
            mem::swap(&mut self.swapped, new_messages);
        }
    }

    /// Appends the new messages. Returns the old ones that they replaced, for the caller to free.
    pub(super) fn append_swapped(&mut self) -> Vec<Message> {
        if self.swapped.is_empty() {
            return Vec::new();
        }

        // All readers had caught up, so all are behind the new messages.
        if self.readers_behind == 0 {
            self.release_mark = self.end() + RELEASE_STEP.min(self.swapped.len() as u64);
            self.readers_behind = self.reader_count();
        }

        let excess = self.swapped.len().saturating_sub(self.free_capacity());
        if excess == 0 {
            self.messages.extend(self.swapped.drain(..));
            return Vec::new();
        }

        let mut replaced = Vec::with_capacity(excess);
        // The list is moved out so that the loop can borrow `self`, and is put back for its allocation.
        let mut new_messages = mem::take(&mut self.swapped);
        for message in new_messages.drain(..) {
            if self.free_capacity() == 0 {
                replaced.extend(self.remove_oldest());
            }
            self.messages.push_back(message);
        }

        self.swapped = new_messages;
        replaced
    }

    /// Returns how many messages can be appended before one is replaced.
    pub(super) fn free_capacity(&self) -> usize {
        self.capacity.saturating_sub(self.messages.len())
    }

    /// Returns whether a reader has as many unread messages as one read takes.
    pub(super) fn has_full_batch(&self, reader: usize) -> bool {
        self.end() - self.readers[reader].next >= MAX_READ_BATCH as u64
    }

    /// Returns whether a reader has anything to read: a message, a loss or a gap.
    pub(super) fn has_events(&self, reader: usize) -> bool {
        let reader = &self.readers[reader];
        reader.next < self.end() || reader.last_gap_id < self.last_gap_id
    }

    /// Takes the next events of a reader, and returns their counts. The caller pops `events` from the end, so
    /// they are added in reverse: it sees the loss, then the gap, then the messages.
    pub(super) fn read(&mut self, reader: usize, events: &mut Vec<Event>) -> Stats {
        let position = self.readers[reader].next;
        // Skip the messages that were replaced before this reader got to them.
        let start = position.max(self.first);
        let lost = start - position;

        let mut end = self.end().min(start + MAX_READ_BATCH as u64);
        let mut gap = None;
        if !self.gaps.is_empty() {
            gap = self.take_unreported_gap(reader, start);
            // Read no further than the next gap.
            if let Some(next_gap) = self.gaps.iter().find(|gap| gap.before > start) {
                end = end.min(next_gap.before);
            }
        }

        let indices = (start - self.first) as usize..(end - self.first) as usize;
        events.extend(self.messages.range(indices).rev().cloned().map(Event::Message));
        if let Some(cause) = gap {
            events.push(Event::Gap(cause));
        }
        if lost > 0 {
            events.push(Event::Lagged(lost));
        }

        self.readers[reader].next = end;
        let has_passed_mark = position < self.release_mark && end >= self.release_mark;
        if has_passed_mark {
            self.readers_behind -= 1;
            self.release_read_messages();
        }

        Stats {
            delivered: end - start,
            lost,
            gaps: u64::from(gap.is_some()),
        }
    }

    /// Adds a gap after the newest message. It replaces an earlier gap at the same position.
    pub(super) fn add_gap(&mut self, cause: Cause) {
        let before = self.end();
        self.gaps.pop_back_if(|last| last.before == before);

        self.last_gap_id += 1;
        self.gaps.push_back(Gap {
            before,
            id: self.last_gap_id,
            cause,
        });
    }

    /// Adds a reader, which starts with the next message, and returns its number.
    pub(super) fn add_reader(&mut self) -> usize {
        let reader = Reader {
            next: self.end(),
            last_gap_id: self.last_gap_id,
            has_left: false,
            registration: Registration::default(),
        };

        if let Some(number) = self.free_numbers.pop() {
            self.readers[number] = reader;
            return number;
        }

        self.readers.push(reader);
        self.readers.len() - 1
    }

    /// Removes a reader and returns how many are left.
    pub(super) fn remove_reader(&mut self, reader: usize) -> usize {
        self.readers[reader].has_left = true;
        self.free_numbers.push(reader);

        let was_behind = self.readers[reader].next < self.release_mark;
        if was_behind {
            self.readers_behind -= 1;
            self.release_read_messages();
        }

        self.reader_count()
    }

    /// Returns what the inbox has noted about the waker of a reader. The backlog only stores it.
    pub(super) fn registration(&mut self, reader: usize) -> &mut Registration {
        &mut self.readers[reader].registration
    }

    /// Returns the number of the next message.
    fn end(&self) -> u64 {
        self.first + self.messages.len() as u64
    }

    fn reader_count(&self) -> usize {
        self.readers.len() - self.free_numbers.len()
    }

    /// Iterates over the number of the next message of each reader.
    fn positions(&self) -> impl Iterator<Item = u64> {
        let present = self.readers.iter().filter(|reader| !reader.has_left);
        present.map(|reader| reader.next)
    }

    /// Returns the cause of the newest gap up to `position`, unless the reader has seen it. Marks it as seen.
    fn take_unreported_gap(&mut self, reader: usize, position: u64) -> Option<Cause> {
        let gap = self.gaps.iter().rfind(|gap| gap.before <= position)?;
        let reader = &mut self.readers[reader];
        if gap.id <= reader.last_gap_id {
            return None;
        }

        reader.last_gap_id = gap.id;
        Some(gap.cause)
    }

    /// Removes the oldest message. If no reader has read it, none will acknowledge it, so that is done here.
    fn remove_oldest(&mut self) -> Option<Message> {
        let message = self.messages.pop_front()?;
        let number = self.first;
        self.first += 1;

        // Readers that lag behind several gaps learn only of the last one.
        while self.gaps.get(1).is_some_and(|gap| gap.before <= self.first) {
            self.gaps.pop_front();
        }

        if message.needs_ack() && self.positions().all(|next| next <= number) {
            message.ack();
        }
        Some(message)
    }

    /// Once no reader is behind the release mark, releases the messages before it and moves the mark on.
    /// Repeats that until a reader is behind the new mark, or no message is left.
    fn release_read_messages(&mut self) {
        while self.readers_behind == 0 && !self.messages.is_empty() {
            if self.release_mark > self.first {
                let count = (self.release_mark - self.first) as usize;
                self.messages.drain(..count.min(self.messages.len()));
                self.first = self.release_mark;

                // All readers have passed these gaps.
                while self.gaps.front().is_some_and(|gap| gap.before < self.first) {
                    self.gaps.pop_front();
                }
            }

            self.release_mark = self.end().min(self.first + RELEASE_STEP);
            self.readers_behind = self.positions().filter(|&next| next < self.release_mark).count();
        }
    }
}
