//! Messages that no attempt could deliver. They can be sent again.

use std::mem;

use clock::Time;

use super::{Change, Delivery, DeliveryQueue};
use crate::{
    notice::Channel,
    queue::{DeadLetter, State},
};

#[derive(Debug)]
pub(super) struct DeadEntry {
    pub(super) at: Time,
    pub(super) why: Box<str>,
}

impl DeliveryQueue {
    /// Takes in a dead letter that was read back after a restart.
    #[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
    pub(crate) fn admit_dead(&mut self, id: u64, channel: Channel, at: Time, why: Box<str>) {
        self.add_dead_letter(id, channel, DeadEntry { at, why });
    }

    pub(crate) fn dead_letters(&self, most: usize) -> Vec<DeadLetter> {
        let newest = self.dead.iter().rev().take(most);
        let letter = |(&(id, channel), death): (&(u64, Channel), &DeadEntry)| {
            let entry = &self.entries[*self.places.get(&id)? as usize];
            let attempts = entry.deliveries[channel as usize].attempts;

            Some(DeadLetter {
                id,
                channel,
                to: entry.to,
                attempts,
                at: death.at,
                why: death.why.clone(),
            })
        };

        newest.filter_map(letter).collect()
    }

    /// Returns the dead letters that were dropped since the last call.
    pub(crate) fn lost(&mut self) -> Vec<(u64, Channel, u8)> {
        mem::take(&mut self.lost)
    }

    pub(crate) fn send_again(&mut self, now: Time, id: u64, channel: Channel) -> bool {
        let Some(slot) = self.places.get(&id).copied() else {
            return false;
        };

        if self.dead.remove(&(id, channel)).is_none() {
            return false;
        }

        self.counts.dead -= 1;
        let entry = &mut self.entries[slot as usize];
        self.counts.open += u64::from(!entry.is_open());
        entry.stopped = false;
        entry.expires = entry.expires.max(now + self.settings.lifetime);

        let delivery = &mut entry.deliveries[channel as usize];
        *delivery = Delivery {
            round: delivery.round.wrapping_add(1),
            ..Delivery::new(State::Held)
        };
        self.record(|| Change::Revived { id, channel });
        self.enqueue(now, slot, channel);
        self.note(slot);
        true
    }

    pub(super) fn add_dead_letter(&mut self, id: u64, channel: Channel, death: DeadEntry) {
        self.dead.insert((id, channel), death);
        self.counts.dead += 1;

        if self.dead.len() <= self.settings.dead_letters {
            return;
        }

        let Some(((oldest, channel), _)) = self.dead.pop_first() else {
            return;
        };

        self.counts.dead -= 1;
        self.counts.forgotten += 1;
        self.record(|| Change::Revived { id: oldest, channel });

        if let Some(slot) = self.places.get(&oldest).copied() {
            let entry = &mut self.entries[slot as usize];
            let delivery = &mut entry.deliveries[channel as usize];
            delivery.state = State::Forgotten;
            self.lost.push((oldest, channel, delivery.attempts));

            // The caller ends the notice that it is settling.
            if oldest != id && !entry.is_open() && entry.having(State::Dead).is_empty() {
                self.forget(slot);
            }
        }
    }
}
