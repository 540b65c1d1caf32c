//! The known ends of the logs.

use parking_lot::Mutex;

use crate::{Token, throttle::Throttle};

/// The last known event of each shard, shared by the clones of a handle.
#[derive(Debug)]
pub(crate) struct ShardEnds {
    known: Mutex<Box<[ShardEnd]>>,
    /// Limits how often the server is asked for all ends.
    pub(crate) pace: Throttle,
}

#[derive(Clone, Copy, Debug, Default)]
struct ShardEnd {
    number: u64,
    /// Whether the log is shorter than before, because the server has lost events.
    has_shrunk: bool,
    /// The events after the first number, up to and including the second, are known to be small.
    #[cfg_attr(
        not(feature = "redis"),
        expect(dead_code, reason = "only Redis reads by the number of events")
    )]
    small: (u64, u64),
}

/// How many events are read at a time if their size is unknown, since all may be large.
#[cfg(feature = "redis")]
const UNKNOWN: u64 = 32;

impl ShardEnds {
    pub(crate) fn new(shards: u32) -> Self {
        Self {
            known: Mutex::new((0..shards).map(|_| ShardEnd::default()).collect()),
            pace: Throttle::default(),
        }
    }

    pub(crate) fn at(&self, shard: u32) -> u64 {
        self.known.lock()[shard as usize].number
    }

    pub(crate) fn all(&self) -> Vec<u64> {
        self.known.lock().iter().map(|head| head.number).collect()
    }

    /// Notes that an event of this number exists.
    pub(crate) fn saw(&self, shard: u32, number: u64) {
        let head = &mut self.known.lock()[shard as usize];
        head.number = head.number.max(number);
    }

    /// Takes a reply of the server. `before` was the known end when the request was sent: if the end has
    /// changed since, it is newer than the reply.
    pub(crate) fn apply_reply(&self, shard: u32, before: u64, number: u64) {
        let head = &mut self.known.lock()[shard as usize];
        if number > head.number {
            head.number = number;
        } else if number < head.number && head.number == before {
            *head = ShardEnd {
                number,
                has_shrunk: true,
                small: (0, 0),
            };
        }
    }

    /// Notes that no event after `large` and up to `number` has more than 8 KiB. 1,024 such events fit into a
    /// reply.
    #[cfg(feature = "redis")]
    pub(crate) fn are_small(&self, shard: u32, large: u64, number: u64) {
        self.known.lock()[shard as usize].small = (large, number);
    }

    /// How many events after `after` can be read without exceeding the size of a reply; `None` if there may
    /// be a large one.
    #[cfg(feature = "redis")]
    pub(crate) fn room(&self, shard: u32, after: u64) -> Option<u64> {
        let (large, number) = self.known.lock()[shard as usize].small;
        (after >= large).then(|| number.saturating_sub(after) + UNKNOWN)
    }

    /// Returns whether a reader at `seen` lacks events, or has seen events that were lost.
    pub(crate) fn has_news(&self, seen: &Token) -> bool {
        (0..).zip(&**self.known.lock()).any(|(shard, head)| {
            let seen = seen.at(shard);
            head.number > seen || head.has_shrunk && head.number < seen
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Position;

    #[test]
    fn a_reader_that_has_seen_lost_events_is_notified() {
        let heads = ShardEnds::new(2);
        let seen = |number| Token::from(Position { shard: 1, number });
        heads.apply_reply(1, 0, 5);
        assert!(heads.has_news(&seen(4)) && !heads.has_news(&seen(5)) && !heads.has_news(&seen(6)));

        // A reply that was sent before the sixth event.
        heads.saw(1, 6);
        heads.apply_reply(1, 5, 5);
        assert!(heads.has_news(&seen(5)) && !heads.has_news(&seen(6)));
        heads.apply_reply(1, 6, 3);
        assert!(heads.has_news(&seen(6)) && heads.has_news(&seen(2)) && !heads.has_news(&seen(3)));
    }
}
