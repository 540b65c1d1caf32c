//! Finds the losses that a late message hides after a failover.
//!
//! A master that has become a replica still accepts messages, and forwards them to its successor. A publisher
//! may therefore send message 1 to the old master and then 2 and 3 to the new one, where the subscriber
//! arrives only after 2. The subscriber reports its gap, and receives the forwarded 1 followed by 3: the loss
//! is not where that gap was reported.
//!
//! A jump in a publisher's numbers is usually no loss, because it also publishes in other slots. So each
//! frame carries the epoch of the publisher's slot map, and only a jump between two epochs is reported.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;

use crate::Origin;

/// How long a slot is watched after its gap: twice the default time after which nodes give up the link
/// between them.
const WATCH_FOR: Duration = Duration::from_secs(30);
/// The maximum number of pairs of slot and publisher that are remembered.
const MAX_PUBLISHERS: usize = 65_536;

/// The latest message of each publisher in the slots that had a gap recently.
#[derive(Debug, Default)]
pub(super) struct Reroutes {
    /// The end of the watch for each slot.
    slots: HashMap<u64, Instant>,
    /// The end of the last watch.
    end: Option<Instant>,
    /// By slot and publisher.
    latest: HashMap<(u64, u64), Latest>,
}

#[derive(Clone, Copy, Debug)]
struct Latest {
    sequence: u64,
    /// The epoch of the publisher's slot map when it sent the message, modulo 32.
    epoch: u8,
}

impl Reroutes {
    /// Starts to watch slots for which a gap was just reported. `slots` are sorted.
    pub(super) fn watch(&mut self, slots: &[u64], now: Instant) {
        let end = now + WATCH_FOR;
        self.end = Some(end);
        self.slots.extend(slots.iter().map(|slot| (*slot, end)));

        // The gap that was just reported covers any loss after the earlier messages, so forget them.
        self.latest
            .retain(|(slot, _), _| slots.binary_search(slot).is_err());
    }

    /// Whether any slot is watched. If not, messages need not be passed to
    /// [`is_after_loss`](Self::is_after_loss).
    pub(super) fn is_watching(&self) -> bool {
        self.end.is_some()
    }

    /// Notes a message, and returns whether messages of its publisher may be missing before it.
    pub(super) fn is_after_loss(&mut self, slot: u64, origin: Origin, epoch: u8, now: Instant) -> bool {
        if self.end.is_some_and(|end| now >= end) {
            *self = Self::default();
        }

        if self.slots.get(&slot).is_none_or(|end| now >= *end) {
            return false;
        }

        let key = (slot, origin.publisher);
        let message = Latest {
            sequence: origin.sequence,
            epoch,
        };

        let Some(latest) = self.latest.get_mut(&key) else {
            if self.latest.len() < MAX_PUBLISHERS {
                self.latest.insert(key, message);
            }
            return false;
        };

        // A late message fills a hole that was reported before.
        if message.sequence <= latest.sequence {
            return false;
        }

        let is_after_loss = message.epoch != latest.epoch && message.sequence - latest.sequence > 1;
        *latest = message;
        is_after_loss
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes pairs of sequence number and epoch in slot 7, and returns the numbers before which a loss is
    /// reported.
    fn losses(reroutes: &mut Reroutes, now: Instant, messages: &[(u64, u8)]) -> Vec<u64> {
        let mut losses = Vec::new();
        for &(sequence, epoch) in messages {
            if reroutes.is_after_loss(
                7,
                Origin {
                    publisher: 1,
                    sequence,
                },
                epoch,
                now,
            ) {
                losses.push(sequence);
            }
        }

        losses
    }

    #[test]
    fn only_a_jump_between_two_epochs_is_a_loss() {
        let now = Instant::now();
        for (messages, expected) in [
            (&[(109, 0), (136, 1), (137, 1)][..], &[136][..]),
            (
                &[(109, 0), (136, 1), (110, 0), (137, 1), (111, 0), (140, 1)],
                &[136],
            ),
            (&[(109, 0), (110, 1)], &[]),
            (&[(136, 1), (109, 0), (150, 1)], &[]),
        ] {
            let mut reroutes = Reroutes::default();
            reroutes.watch(&[7], now);
            assert_eq!(losses(&mut reroutes, now, messages), expected, "{messages:?}");
        }
    }

    #[test]
    fn only_slots_with_a_recent_gap_are_watched() {
        let now = Instant::now();
        let mut reroutes = Reroutes::default();
        reroutes.watch(&[8], now);
        assert!(losses(&mut reroutes, now, &[(1, 0), (3, 1)]).is_empty());

        reroutes.watch(&[7], now);
        assert!(losses(&mut reroutes, now + WATCH_FOR, &[(5, 2), (7, 3)]).is_empty());
        assert!(!reroutes.is_watching());
    }
}
