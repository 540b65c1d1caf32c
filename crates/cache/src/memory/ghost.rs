//! The ghost queue of S3-FIFO, which remembers the fingerprints of recently evicted keys. If such a key
//! returns, it goes directly to the main queue.

use hashbrown::HashTable;

/// Marks a position in the ring whose key was removed.
const UNUSED: u32 = 0;

/// A ring of fingerprints, with an index. Two keys have the same fingerprint with a probability of 2^-32. A
/// new key is then treated as a recently evicted one.
pub(super) struct Ghost {
    /// The fingerprints in the order of their insertion.
    ring: Vec<u32>,
    /// Finds the position in `ring` of a fingerprint.
    positions: HashTable<u32>,
    /// The position that is overwritten next.
    next: usize,
    capacity: usize,
}

impl Ghost {
    /// Creates a ring for `capacity` keys.
    pub(super) const fn new(capacity: usize) -> Self {
        Self {
            ring: Vec::new(),
            positions: HashTable::new(),
            next: 0,
            capacity,
        }
    }

    pub(super) const fn capacity(&self) -> usize {
        self.capacity
    }

    /// Remembers the key with this `hash`. If the ring is full, the oldest key is forgotten.
    pub(super) fn insert(&mut self, hash: u64) {
        if self.capacity == 0 {
            return;
        }

        let fingerprint = fingerprint(hash);
        let position = self.next;
        self.next = (position + 1) % self.capacity;

        if position == self.ring.len() {
            self.ring.push(fingerprint);
        } else {
            let oldest = std::mem::replace(&mut self.ring[position], fingerprint);

            // The index does not have the oldest key any more if `remove` has taken it.
            let is_overwritten = |other: &u32| *other as usize == position;
            if let Ok(entry) = self.positions.find_entry(table_hash(oldest), is_overwritten) {
                entry.remove();
            }
        }

        let ring = &self.ring;
        let rehash = |other: &u32| table_hash(ring[*other as usize]);
        self.positions
            .insert_unique(table_hash(fingerprint), position as u32, rehash);
    }

    /// Returns whether the key is in the ring, and removes it.
    pub(super) fn remove(&mut self, hash: u64) -> bool {
        let fingerprint = fingerprint(hash);
        let ring = &mut self.ring;

        let has_fingerprint = |position: &u32| ring[*position as usize] == fingerprint;
        let Ok(entry) = self
            .positions
            .find_entry(table_hash(fingerprint), has_fingerprint)
        else {
            return false;
        };

        let (position, _) = entry.remove();
        ring[position as usize] = UNUSED;
        true
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.capacity);
    }
}

/// Uses bits 8 to 39 of the hash. The cache uses other bits to select a shard, and as the tag in the shard's
/// hash table. The result is never `UNUSED`.
fn fingerprint(hash: u64) -> u32 {
    ((hash >> 8) as u32).max(1)
}

/// Spreads a fingerprint over 64 bits, as the table needs. The factor is 2^64 divided by the golden ratio.
const fn table_hash(fingerprint: u32) -> u64 {
    (fingerprint as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
