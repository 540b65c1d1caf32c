//! Remembers the fingerprints of recently evicted keys.

use hashbrown::HashTable;

/// A ring of fingerprints, with an index. Two keys have the same fingerprint with a probability of 2^-32. A
/// new key is then treated as a recently evicted one.
pub(super) struct Ghost {
    /// 0 marks an unused place.
    ring: Vec<u32>,
    places: HashTable<u32>,
    next: usize,
    room: usize,
}

impl Ghost {
    /// Creates a ring for `room` keys.
    pub(super) const fn new(room: usize) -> Self {
        Self {
            ring: Vec::new(),
            places: HashTable::new(),
            next: 0,
            room,
        }
    }

    pub(super) fn insert(&mut self, hash: u64) {
        if self.room == 0 {
            return;
        }

        let print = print(hash);
        let place = self.next;
        self.next = (place + 1) % self.room;

        if place == self.ring.len() {
            self.ring.push(print);
        } else {
            let before = std::mem::replace(&mut self.ring[place], print);
            if let Ok(entry) = self.places.find_entry(spread(before), |i| *i as usize == place) {
                entry.remove();
            }
        }

        let ring = &self.ring;
        self.places
            .insert_unique(spread(print), place as u32, |i| spread(ring[*i as usize]));
    }

    /// Returns whether the key is in the ring, and removes it.
    pub(super) fn remove(&mut self, hash: u64) -> bool {
        let print = print(hash);
        let ring = &mut self.ring;

        let Ok(entry) = self
            .places
            .find_entry(spread(print), |i| ring[*i as usize] == print)
        else {
            return false;
        };

        let (place, _) = entry.remove();
        ring[place as usize] = 0;
        true
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.room);
    }
}

/// Uses bits of the hash that select neither the shard nor the tag in its table.
fn print(hash: u64) -> u32 {
    ((hash >> 8) as u32).max(1)
}

const fn spread(print: u32) -> u64 {
    (print as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
