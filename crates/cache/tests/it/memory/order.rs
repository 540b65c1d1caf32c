//! Compares the order of evictions with a simple, slow model of each policy.

use std::collections::VecDeque;

use cache::Policy;
use proptest::{collection::vec, prelude::*};
use testkit::SplitMix64;

use super::{POLICIES, read, store, value};

/// The front is first.
#[derive(Default)]
struct Lru {
    keys: VecDeque<u64>,
}

impl Lru {
    fn read(&mut self, key: u64) -> bool {
        let index = self.keys.iter().position(|other| *other == key);
        let key = index.and_then(|index| self.keys.remove(index));
        key.map(|key| self.keys.push_front(key)).is_some()
    }

    fn write(&mut self, key: u64, capacity: usize) {
        if !self.read(key) {
            if self.keys.len() == capacity {
                self.keys.pop_back();
            }
            self.keys.push_front(key);
        }
    }
}

/// As in the paper, with the cold start of its authors' simulator. The front is first, and each key has its number of uses.
#[derive(Default)]
struct S3Fifo {
    small: VecDeque<(u64, u8)>,
    main: VecDeque<(u64, u8)>,
    /// `None` replaces a key that was used again.
    ghost: VecDeque<Option<u64>>,
    has_evicted: bool,
}

impl S3Fifo {
    fn read(&mut self, key: u64) -> bool {
        let mut all = self.small.iter_mut().chain(&mut self.main);
        let Some((_, uses)) = all.find(|(other, _)| *other == key) else {
            return false;
        };
        *uses = (*uses + 1).min(3);
        true
    }

    fn write(&mut self, key: u64, capacity: usize) {
        if self
            .small
            .iter()
            .chain(&self.main)
            .any(|(other, _)| *other == key)
        {
            return;
        }

        if self.small.len() + self.main.len() == capacity {
            self.evict(capacity);
        }

        match self.ghost.iter_mut().find(|other| **other == Some(key)) {
            Some(index) => {
                *index = None;
                self.main.push_front((key, 0));
            }
            None if !self.has_evicted && self.small.len() >= (capacity / 10).max(1) => {
                self.main.push_front((key, 0));
            }
            None => self.small.push_front((key, 0)),
        }
    }

    fn evict(&mut self, capacity: usize) {
        self.has_evicted = true;
        let small = (capacity / 10).max(1);
        loop {
            if self.small.len() >= small || self.main.is_empty() {
                let (key, uses) = self.small.pop_back().unwrap();
                if uses > 1 {
                    self.main.push_front((key, 0));
                    continue;
                }

                self.ghost.push_front(Some(key));
                self.ghost.truncate(capacity - small);
                return;
            }

            let (key, uses) = self.main.pop_back().unwrap();
            if uses == 0 {
                return;
            }
            self.main.push_front((key, uses - 1));
        }
    }
}

/// The hash table of a store fills with tombstones, and is rebuilt many times during this test.
#[test]
fn the_order_survives_a_long_series_of_evictions_and_removals() {
    const CAPACITY: usize = 80;
    let [(lru, _), (s3_fifo, _)] = POLICIES.map(|policy| store(CAPACITY, policy));
    let (mut lru_model, mut s3_fifo_model) = (Lru::default(), S3Fifo::default());
    let mut random = SplitMix64(7);

    for step in 0..20_000 {
        let keys = random.of(&[40, 200, 5_000]);
        let key = random.below(keys);
        let expected = [lru_model.read(key), s3_fifo_model.read(key)];
        let found = [&lru, &s3_fifo].map(|store| read(store, key).is_some());
        assert_eq!(found, expected, "step {step}");

        if random.below(20) == 0 {
            [&lru, &s3_fifo].iter().for_each(|store| store.remove_now(&key));
            lru_model.keys.retain(|other| *other != key);
            s3_fifo_model.small.retain(|(other, _)| *other != key);
            s3_fifo_model.main.retain(|(other, _)| *other != key);
        } else {
            [&lru, &s3_fifo]
                .iter()
                .for_each(|store| store.put_now(&key, value(key)));
            lru_model.write(key, CAPACITY);
            s3_fifo_model.write(key, CAPACITY);
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Read(u64),
    Write(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    // Some keys are frequent, others rare.
    let key = || prop_oneof![0..8_u64, 0..80_u64];
    vec(
        prop_oneof![key().prop_map(Step::Read), key().prop_map(Step::Write)],
        0..600,
    )
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn lru_evicts_what_was_used_longest_ago(capacity in 1_usize..50, steps in steps()) {
        let (store, _) = store(capacity, Policy::Lru);
        let mut model = Lru::default();
        for step in steps {
            match step {
                Step::Read(key) => prop_assert_eq!(read(&store, key).is_some(), model.read(key), "{:?}", step),
                Step::Write(key) => {
                    store.put_now(&key, value(key));
                    model.write(key, capacity);
                }
            }
        }
        prop_assert_eq!(store.len(), model.keys.len());
        prop_assert!(model.keys.iter().all(|key| read(&store, *key) == Some(*key)));
    }

    #[test]
    fn s3_fifo_evicts_what_the_paper_says(capacity in 1_usize..50, steps in steps()) {
        let (store, _) = store(capacity, Policy::S3Fifo);
        let mut model = S3Fifo::default();
        for step in steps {
            match step {
                Step::Read(key) => prop_assert_eq!(read(&store, key).is_some(), model.read(key), "{:?}", step),
                Step::Write(key) => {
                    store.put_now(&key, value(key));
                    model.write(key, capacity);
                }
            }
        }
        let keys: Vec<u64> = model.small.iter().chain(&model.main).map(|(key, _)| *key).collect();
        prop_assert_eq!(store.len(), keys.len());
        prop_assert!(keys.iter().all(|key| read(&store, *key) == Some(*key)));
    }
}
