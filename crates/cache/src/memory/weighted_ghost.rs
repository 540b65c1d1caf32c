//! The [ghost queue](super::ghost) of a store with a maximum weight.
//!
//! It has to remember as many keys as would fit into the store, and that depends on their weights. The number of
//! entries that the store has now is not enough: if those are heavy and unused, lighter keys would be forgotten
//! before they return, and would never displace them.

use std::collections::VecDeque;

use hashbrown::HashMap;

/// Remembers the latest evictions that together have the maximum weight of the store.
pub(super) struct WeightedGhost {
    max_weight: u64,
    max_len: usize,
    /// The oldest comes first. A key that has returned keeps its place.
    evictions: VecDeque<Eviction>,
    /// The sum over `evictions`.
    weight: u128,
    /// The number of the latest eviction for each fingerprint whose key has not returned.
    numbers: HashMap<u32, u32>,
    /// The number of the latest eviction. It wraps around.
    latest: u32,
}

struct Eviction {
    fingerprint: u32,
    number: u32,
    weight: u64,
}

impl WeightedGhost {
    /// Creates a queue for a store with these limits.
    pub(super) fn new(max_weight: u64, max_len: usize) -> Self {
        Self {
            max_weight,
            max_len,
            evictions: VecDeque::new(),
            weight: 0,
            numbers: HashMap::new(),
            latest: 0,
        }
    }

    /// Remembers an evicted key. The latest `min_len` evictions stay whatever they weigh, so that a few heavy values do
    /// not erase the history of many light ones.
    pub(super) fn insert(&mut self, fingerprint: u32, weight: u64, min_len: usize) {
        self.latest = self.latest.wrapping_add(1);
        self.numbers.insert(fingerprint, self.latest);
        self.weight += u128::from(weight);
        self.evictions.push_back(Eviction {
            fingerprint,
            number: self.latest,
            weight,
        });

        while self.is_overfull(min_len)
            && let Some(oldest) = self.evictions.pop_front()
        {
            self.weight -= u128::from(oldest.weight);
            // The key may have returned, and been evicted again.
            if self.numbers.get(&oldest.fingerprint) == Some(&oldest.number) {
                self.numbers.remove(&oldest.fingerprint);
            }
        }
    }

    /// Returns whether the key was evicted recently, and forgets it.
    pub(super) fn remove(&mut self, fingerprint: u32) -> bool {
        self.numbers.remove(&fingerprint).is_some()
    }

    fn is_overfull(&self, min_len: usize) -> bool {
        let len = self.evictions.len();
        len > self.max_len || (len > min_len && self.weight > u128::from(self.max_weight))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Evicts the keys from 0 with these weights, and returns those that are remembered.
    fn remembered(weights: &[u64], min_len: usize) -> Vec<u32> {
        let mut ghost = WeightedGhost::new(100, 5);
        for (key, weight) in (0..).zip(weights) {
            ghost.insert(key, *weight, min_len);
        }
        (0..10).filter(|key| ghost.remove(*key)).collect()
    }

    #[test]
    fn keys_are_remembered_by_weight_within_the_limits_of_their_number() {
        assert_eq!(remembered(&[1, 50, 25, 25], 1), [1, 2, 3]);
        assert_eq!(remembered(&[1, 1, 100, 100], 3), [1, 2, 3]);
        assert_eq!(remembered(&[0; 7], 1), [2, 3, 4, 5, 6]);
        assert_eq!(remembered(&[u64::MAX; 3], 2), [1, 2]);
    }

    #[test]
    fn a_key_is_remembered_from_its_latest_eviction() {
        let mut ghost = WeightedGhost::new(100, 5);
        ghost.insert(7, 50, 1);
        assert!(ghost.remove(7) && !ghost.remove(7));

        ghost.insert(7, 50, 1);
        ghost.insert(8, 50, 1);
        assert!(ghost.remove(7));
    }
}
