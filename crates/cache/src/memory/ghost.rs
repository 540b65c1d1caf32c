//! The ghost queue of S3-FIFO, which remembers the fingerprints of recently evicted keys. If such a key
//! returns, it goes directly to the main queue.
//!
//! Evictions are numbered. Each is recorded in a ring, with the number of the previous one whose fingerprint has the
//! same low bits, like the hash chains of LZ77. A search follows such a chain until it is too old, so forgetting the
//! oldest key takes no work. Each chain has a tiny Bloom filter, which spares most searches.

/// Two keys have the same fingerprint with a probability of 2^-32. A new key is then treated as a recently evicted
/// one.
pub(super) struct Ghost {
    /// Indexed by the low bits of an eviction's number. Empty until the first eviction.
    ring: Vec<Eviction>,
    /// Indexed by the low bits of a fingerprint.
    chains: Vec<Chain>,
    /// The number of the latest eviction. It wraps around.
    latest: u32,
    pub(super) capacity: u32,
}

#[derive(Clone, Copy, Default)]
struct Eviction {
    fingerprint: u32,
    previous: u32,
}

#[derive(Clone, Copy, Default)]
struct Chain {
    /// The number of its latest eviction.
    latest: u32,
    /// Has the [`filter_bit`] of each key in the chain.
    filter: u32,
}

impl Ghost {
    /// Creates a queue that remembers the last `capacity` evictions.
    pub(super) const fn new(capacity: u32) -> Self {
        Self {
            ring: Vec::new(),
            chains: Vec::new(),
            // The empty chains have the number 0, which has to be too old.
            latest: capacity,
            capacity,
        }
    }

    #[inline(always)]
    pub(super) fn insert(&mut self, fingerprint: u32) {
        if self.ring.is_empty() {
            self.ring = vec![Eviction::default(); self.capacity.next_power_of_two() as usize];
            self.chains = vec![Chain::default(); self.ring.len().div_ceil(2)];
        }

        self.latest = self.latest.wrapping_add(1);
        let (index, position) = (wrap(fingerprint, &self.chains), wrap(self.latest, &self.ring));
        let chain = &mut self.chains[index];

        // A chain that is too old starts with an empty filter.
        let is_recent = self.latest.wrapping_sub(chain.latest) < self.capacity;
        chain.filter = std::hint::select_unpredictable(is_recent, chain.filter, 0) | filter_bit(fingerprint);
        let previous = std::mem::replace(&mut chain.latest, self.latest);
        self.ring[position] = Eviction {
            fingerprint,
            previous,
        };
    }

    /// Returns whether the key was evicted recently, and forgets it.
    #[inline(always)]
    pub(super) fn remove(&mut self, fingerprint: u32) -> bool {
        let chain = self.chains.get(wrap(fingerprint, &self.chains));
        let Some(chain) = chain.filter(|chain| chain.filter & filter_bit(fingerprint) != 0) else {
            return false;
        };

        // Each step has to lead to an older eviction, so that the search ends even after the numbers have wrapped.
        let (mut number, mut ages) = (chain.latest, 0..self.capacity);
        while ages.contains(&self.latest.wrapping_sub(number)) {
            let position = wrap(number, &self.ring);
            let eviction = &mut self.ring[position];
            if eviction.fingerprint == fingerprint {
                // That fingerprint belongs to another chain.
                eviction.fingerprint = !fingerprint;
                return true;
            }

            ages.start = self.latest.wrapping_sub(number) + 1;
            number = eviction.previous;
        }
        false
    }
}

/// Returns an index into `items`, whose length is a power of two or 0.
const fn wrap<T>(number: u32, items: &[T]) -> usize {
    number as usize & items.len().wrapping_sub(1)
}

const fn filter_bit(fingerprint: u32) -> u32 {
    1 << (fingerprint >> 27)
}
