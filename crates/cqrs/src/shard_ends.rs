//! Caches the *end* of the log of each shard, the number of its last event, for the stores on Redis and
//! PostgreSQL.
//!
//! A waiting reader compares its checkpoint with these ends, so most waits need no request. An end moves
//! back if the server has lost events.

use std::ops::Range;

use parking_lot::Mutex;

use crate::{Checkpoint, throttle::Throttle};

/// The last known event of each shard, shared by the clones of a handle.
#[derive(Debug)]
pub(crate) struct ShardEnds {
    known: Mutex<Box<[ShardEnd]>>,
    /// Limits how often the server is polled for all ends.
    pub(crate) throttle: Throttle,
}

#[derive(Clone, Debug, Default)]
struct ShardEnd {
    number: u64,
    /// Whether the log is shorter than before, because the server has lost events.
    has_shrunk: bool,
    /// The events that are known to be small, by their index in the log, which is their number minus 1.
    #[cfg_attr(
        not(feature = "redis"),
        expect(dead_code, reason = "only Redis reads by the number of events")
    )]
    small: Range<u64>,
}

/// How many events are read at a time if their size is unknown, since all may be large.
#[cfg(feature = "redis")]
const UNKNOWN_SIZE_COUNT: u64 = 32;

impl ShardEnds {
    pub(crate) fn new(shards: u32) -> Self {
        Self {
            known: Mutex::new((0..shards).map(|_| ShardEnd::default()).collect()),
            throttle: Throttle::default(),
        }
    }

    pub(crate) fn at(&self, shard: u32) -> u64 {
        self.known.lock()[shard as usize].number
    }

    pub(crate) fn all(&self) -> Vec<u64> {
        self.known.lock().iter().map(|end| end.number).collect()
    }

    /// Records that an event of this number exists.
    pub(crate) fn observe(&self, shard: u32, number: u64) {
        let end = &mut self.known.lock()[shard as usize];
        end.number = end.number.max(number);
    }

    /// Records the end `number` that the server has reported. `end_at_request` was the known end when the
    /// request was sent. A lower `number` means lost events only if the known end is still `end_at_request`;
    /// otherwise the reply may just be stale.
    pub(crate) fn apply_reply(&self, shard: u32, end_at_request: u64, number: u64) {
        let end = &mut self.known.lock()[shard as usize];
        if number > end.number {
            end.number = number;
        } else if number < end.number && end.number == end_at_request {
            *end = ShardEnd {
                number,
                has_shrunk: true,
                small: 0..0,
            };
        }
    }

    /// Records that no event after `last_large` and up to `number` has more than 8 KiB. 1,024 such events fit
    /// into a reply.
    #[cfg(feature = "redis")]
    pub(crate) fn set_small_range(&self, shard: u32, last_large: u64, number: u64) {
        self.known.lock()[shard as usize].small = last_large..number;
    }

    /// How many events after `after` can be read without exceeding the size of a reply: those that are known
    /// to be small, and a few of unknown size. `None` if `after` is before the last large event.
    #[cfg(feature = "redis")]
    pub(crate) fn safe_read_count(&self, shard: u32, after: u64) -> Option<u64> {
        let small = self.known.lock()[shard as usize].small.clone();
        if after < small.start {
            return None;
        }

        Some(small.end.saturating_sub(after) + UNKNOWN_SIZE_COUNT)
    }

    /// Returns whether a reader at `seen` lacks events, or has seen events that were lost.
    pub(crate) fn has_new_events(&self, seen: &Checkpoint) -> bool {
        (0..).zip(&**self.known.lock()).any(|(shard, end)| {
            let seen = seen.at(shard);
            let has_seen_lost_events = end.has_shrunk && end.number < seen;
            end.number > seen || has_seen_lost_events
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Position;

    #[test]
    fn a_reader_that_has_seen_lost_events_is_notified() {
        let ends = ShardEnds::new(2);
        let seen = |number| Checkpoint::from(Position { shard: 1, number });
        // The end is 5. A reader that is ahead of it has no news, as long as the log has not shrunk.
        ends.apply_reply(1, 0, 5);
        assert!(
            ends.has_new_events(&seen(4)) && !ends.has_new_events(&seen(5)) && !ends.has_new_events(&seen(6))
        );

        // A stale reply, sent before the sixth event, does not move the end back.
        ends.observe(1, 6);
        ends.apply_reply(1, 5, 5);
        assert!(ends.has_new_events(&seen(5)) && !ends.has_new_events(&seen(6)));
        // A current reply with a lower end: events 4 to 6 are lost, so a reader at 6 is notified too.
        ends.apply_reply(1, 6, 3);
        assert!(
            ends.has_new_events(&seen(6)) && ends.has_new_events(&seen(2)) && !ends.has_new_events(&seen(3))
        );
    }
}
