//! Computes the offset to commit when messages of a partition are acknowledged in any order.

use std::collections::VecDeque;

/// The delivered messages of a partition. The committed offset is that of the first message that is not done.
///
/// Offsets increase, but may skip numbers: transactions and compaction leave holes.
#[derive(Debug)]
pub(super) struct Offsets {
    /// The messages in order, beginning with the first one that is not done.
    pending: VecDeque<PendingMessage>,
    /// The number of messages that subscribers hold and have not acknowledged.
    claimed: usize,
    /// The offset after the last message. Negative until the first message if the start of the partition is
    /// unknown.
    end: i64,
    /// The last committed offset.
    committed: i64,
    /// Whether the partition was revoked, or the bus is closing.
    is_closed: bool,
}

#[derive(Debug)]
struct PendingMessage {
    offset: i64,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Waits to be read.
    Waiting,
    /// A subscriber holds the message.
    Claimed,
    /// Acknowledged, or dropped by the overflow policy.
    Done,
}

impl Offsets {
    /// Creates the state without messages. The first message has offset `start` or a later one.
    pub(super) fn new(start: i64) -> Self {
        Self {
            pending: VecDeque::new(),
            claimed: 0,
            end: start,
            committed: start,
            is_closed: false,
        }
    }

    /// Creates the state of a partition whose reading begins anew at `start`. It commits `start` even without
    /// messages, to overwrite an older offset.
    pub(super) fn restarted(start: i64) -> Self {
        Self {
            // One less than `start`, so that `take_uncommitted` sees an advance.
            committed: start - 1,
            ..Self::new(start)
        }
    }

    /// Adds a delivered message.
    pub(super) fn push(&mut self, offset: i64) {
        if self.end < 0 {
            // The start was unknown, and is this offset. With `committed` below it, `take_uncommitted`
            // returns it at once, so that the next member knows that the group has begun.
            self.committed = offset - 1;
        }
        self.pending.push_back(PendingMessage {
            offset,
            state: State::Waiting,
        });
        self.end = offset + 1;
    }

    /// Marks a message as held by a subscriber. Returns `false` if the partition has been revoked in the
    /// meantime.
    pub(super) fn claim(&mut self, offset: i64) -> bool {
        if self.is_closed {
            return false;
        }

        if let Some(message) = self.find_mut(offset)
            && message.state == State::Waiting
        {
            message.state = State::Claimed;
            self.claimed += 1;
        }
        true
    }

    /// Marks a message as done. Repeated calls have no effect.
    pub(super) fn finish(&mut self, offset: i64) {
        let Some(message) = self.find_mut(offset) else {
            return;
        };

        let was_claimed = message.state == State::Claimed;
        message.state = State::Done;
        if was_claimed {
            self.claimed -= 1;
        }

        while self
            .pending
            .front()
            .is_some_and(|first| first.state == State::Done)
        {
            self.pending.pop_front();
        }
    }

    /// Stops subscribers from claiming more messages.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Returns whether subscribers hold no unacknowledged message.
    pub(super) fn is_idle(&self) -> bool {
        self.claimed == 0
    }

    /// Returns whether all messages are done, or subscribers hold none and can claim no more.
    pub(super) fn is_done(&self) -> bool {
        self.pending.is_empty() || (self.is_closed && self.is_idle())
    }

    /// Returns the offset at which to continue after a crash. All messages before it are done.
    pub(super) fn commit_offset(&self) -> i64 {
        match self.pending.front() {
            Some(first) => first.offset,
            None => self.end,
        }
    }

    /// Returns the [`commit_offset`](Self::commit_offset) if it has advanced since the last call.
    pub(super) fn take_uncommitted(&mut self) -> Option<i64> {
        let offset = self.commit_offset();
        if offset <= self.committed {
            return None;
        }

        self.committed = offset;
        Some(offset)
    }

    fn find_mut(&mut self, offset: i64) -> Option<&mut PendingMessage> {
        // It is usually the first message, which saves the search.
        if self.pending.front()?.offset == offset {
            return self.pending.front_mut();
        }

        let index = self
            .pending
            .binary_search_by_key(&offset, |message| message.offset);
        self.pending.get_mut(index.ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_unfinished_offset_is_committed() {
        let mut offsets = Offsets::new(5);
        assert_eq!((offsets.commit_offset(), offsets.take_uncommitted()), (5, None));
        [7, 8, 12].into_iter().for_each(|offset| offsets.push(offset));

        // Finishes `offset`, checks that the commit offset is then `next`, and returns it if it has advanced.
        let mut finish = |offset, next| {
            offsets.finish(offset);
            assert_eq!(offsets.commit_offset(), next, "after {offset}");
            offsets.take_uncommitted()
        };

        // Offsets 5 and 6 are holes, so the commit offset has advanced to 7. Offset 9 was never delivered.
        assert_eq!(finish(12, 7), Some(7));
        assert_eq!(finish(8, 7), None);
        assert_eq!(finish(9, 7), None);
        assert_eq!(finish(7, 13), Some(13));
        assert_eq!(finish(7, 13), None);
    }

    #[test]
    fn an_unknown_start_offset_is_committed_with_the_first_message() {
        let mut offsets = Offsets::new(-1);
        assert_eq!(offsets.take_uncommitted(), None);
        offsets.push(3);
        assert_eq!(
            (offsets.take_uncommitted(), offsets.take_uncommitted()),
            (Some(3), None)
        );
        offsets.finish(3);
        assert_eq!(offsets.take_uncommitted(), Some(4));
        assert_eq!(Offsets::restarted(0).take_uncommitted(), Some(0));
    }

    #[test]
    fn a_revoked_partition_is_idle_when_subscribers_are_done() {
        let mut offsets = Offsets::new(0);
        [0, 1].into_iter().for_each(|offset| offsets.push(offset));
        assert!(offsets.is_idle() && offsets.claim(0) && !offsets.is_idle());
        offsets.close();
        assert!(!offsets.claim(1));
        assert!(!offsets.is_done());
        offsets.finish(0);
        assert_eq!(
            (offsets.is_idle(), offsets.is_done(), offsets.commit_offset()),
            (true, true, 1)
        );
    }
}
