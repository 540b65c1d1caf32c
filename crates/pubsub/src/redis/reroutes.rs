//! Finds the losses that a late message hides after a failover in a Redis cluster.
//!
//! Each publisher numbers its messages. A *gap* is the event that tells a subscriber that some may be
//! missing.
//!
//! A master that has become a replica still accepts messages, and forwards them to its successor. A publisher
//! may therefore send message 1 to the old master and then 2 and 3 to the new one, where the subscriber
//! arrives only after 2. The subscriber reports its gap, and receives the forwarded 1 followed by 3: the loss
//! is not where that gap was reported.
//!
//! A jump in a publisher's numbers is usually no loss, because it also publishes in other slots. So each
//! message carries an *epoch*, which counts the changes of the publisher's slot map, and only a jump between
//! two epochs is reported.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;

use crate::Origin;

/// How long a slot is watched after its gap: twice the default time after which nodes give up the link
/// between them.
const WATCH_DURATION: Duration = Duration::from_secs(30);
/// The maximum number of pairs of slot and publisher that are remembered.
const MAX_PUBLISHERS: usize = 65_536;

/// The latest message of each publisher in the slots that had a gap recently.
#[derive(Debug, Default)]
pub(super) struct Reroutes {
    /// When the watch of each slot ends.
    watch_ends: HashMap<u64, Instant>,
    /// When the last watch ends.
    last_watch_end: Option<Instant>,
    /// By slot and publisher.
    latest: HashMap<(u64, u64), SeenMessage>,
}

#[derive(Clone, Copy, Debug)]
struct SeenMessage {
    sequence: u64,
    /// The epoch of the publisher's slot map when it sent the message, modulo 32.
    epoch: u8,
}

impl Reroutes {
    /// Starts to watch slots for which a gap was just reported. `slots` are sorted.
    pub(super) fn watch(&mut self, slots: &[u64], now: Instant) {
        let end = now + WATCH_DURATION;
        self.last_watch_end = Some(end);
        self.watch_ends.extend(slots.iter().map(|slot| (*slot, end)));

        // The gap that was just reported covers any loss after the earlier messages, so forget them.
        self.latest
            .retain(|(slot, _), _| slots.binary_search(slot).is_err());
    }

    /// Whether any slot is watched. If not, messages need not be passed to
    /// [`observe`](Self::observe).
    pub(super) fn is_watching(&self) -> bool {
        self.last_watch_end.is_some()
    }

    /// Notes a message, and returns whether messages of its publisher may be missing before it.
    pub(super) fn observe(&mut self, slot: u64, origin: Origin, epoch: u8, now: Instant) -> bool {
        // All watches have ended, so nothing needs to be remembered.
        if self.last_watch_end.is_some_and(|end| now >= end) {
            *self = Self::default();
        }

        let is_watched = self.watch_ends.get(&slot).is_some_and(|end| now < *end);
        if !is_watched {
            return false;
        }

        let key = (slot, origin.publisher);
        let message = SeenMessage {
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

        let skips_numbers = message.sequence - latest.sequence > 1;
        let is_after_loss = skips_numbers && message.epoch != latest.epoch;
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
            if reroutes.observe(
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
            // The numbers jump where the epoch changes.
            (&[(109, 0), (136, 1), (137, 1)][..], &[136][..]),
            (
                &[(109, 0), (136, 1), (110, 0), (137, 1), (111, 0), (140, 1)],
                &[136],
            ),
            // The epoch changes without a jump.
            (&[(109, 0), (110, 1)], &[]),
            // The late 109 is ignored, so the jump from 136 to 150 is within one epoch.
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
        // `losses` uses slot 7, which is not watched at first.
        reroutes.watch(&[8], now);
        assert!(losses(&mut reroutes, now, &[(1, 0), (3, 1)]).is_empty());

        reroutes.watch(&[7], now);
        // Slot 7 is watched now, but these messages come when its watch has ended.
        assert!(losses(&mut reroutes, now + WATCH_DURATION, &[(5, 2), (7, 3)]).is_empty());
        assert!(!reroutes.is_watching());
    }
}
