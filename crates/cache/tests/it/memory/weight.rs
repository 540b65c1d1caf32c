//! A bound by weight evicts the same kind of entries as a bound by count.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use cache::{Floor, Memory, Policy, Version, backend::Fill};
use clock::ManualClock;
use testkit::SplitMix64;

use super::{POLICIES, lease_request, ms, read, token, value};

type Store = Memory<u64, u64, ManualClock>;

/// Returns two stores with room for `room` values: one bounded by count, and one by weight. The weight of a
/// value is the value itself.
fn stores(room: usize, policy: Policy) -> [Store; 2] {
    let builder = Memory::builder().policy(policy).clock(ManualClock::new());
    let by_count = builder.clone().max_capacity(room).build();
    let by_weight = builder
        .max_weight(room as u64, |_, value| *value as usize)
        .build();
    [by_count.unwrap(), by_weight.unwrap()]
}

/// Reads `key`, and stores a value of the weight 1 after a miss. Returns whether it was a hit.
fn read_through(store: &Store, key: u64) -> bool {
    let is_hit = read(store, key).is_some();
    if !is_hit {
        store.put_now(&key, value(1));
    }
    is_hit
}

/// Reads each key once, and stores a value of this `weight` after a miss. Returns the percentage of hits.
fn read_all(store: &Store, keys: Range<u64>, weight: u64) -> u64 {
    let mut hits = 0;
    for key in keys.clone() {
        match read(store, key) {
            Some(_) => hits += 1,
            None => store.put_now(&key, value(weight)),
        }
    }
    100 * hits / (keys.end - keys.start)
}

#[test]
fn keys_that_are_read_in_a_loop_displace_unused_values_of_any_weight() {
    const ROOM: u64 = 20_000;

    for (old_weight, new_weight) in [(20, 10), (50, 10), (1_000, 10), (10, 10), (10, 100)] {
        let [_, store] = stores(ROOM as usize, Policy::S3Fifo);
        for _ in 0..5 {
            read_all(&store, 0..ROOM / old_weight, old_weight);
        }

        let keys = ROOM..ROOM + ROOM * 8 / 10 / new_weight;
        let hits = [(); 5].map(|()| read_all(&store, keys.clone(), new_weight));
        assert!(hits[4] >= 90, "from {old_weight} to {new_weight}: {hits:?} %");
    }
}

#[test]
fn light_values_that_return_too_late_do_not_displace_heavy_ones() {
    let [_, store] = stores(10_000, Policy::S3Fifo);
    for _ in 0..5 {
        read_all(&store, 0..80, 100);
    }

    // Each scan has twice the maximum weight.
    for _ in 0..4 {
        read_all(&store, 1_000..3_000, 10);
    }
    assert!(read_all(&store, 0..80, 100) >= 90);
}

#[test]
fn the_hit_rate_is_within_two_points_of_a_bound_by_count() {
    const READS: usize = 15_000;

    for policy in POLICIES {
        for room in [10, 100, 1_000] {
            let [by_count, by_weight] = stores(room, policy).map(|store| {
                let mut random = SplitMix64(7);
                // The logarithm of the key is uniform, which is close to Zipf's law.
                let mut key = || (20.0 * room as f64).powf(random.below(1 << 20) as f64 / f64::from(1 << 20));
                (0..READS).filter(|_| read_through(&store, key() as u64)).count()
            });

            assert!(
                by_weight + READS / 50 >= by_count,
                "{policy:?}, room for {room}: {by_weight} hits against {by_count}"
            );
        }
    }
}

#[test]
fn a_hot_key_outlasts_keys_that_are_read_once() {
    for policy in POLICIES {
        let [_, store] = stores(10, policy);
        store.put_now(&0, value(1));

        for cold_key in 1..2_000 {
            assert!((0..3).all(|_| read_through(&store, 0)), "{policy:?}: {cold_key}");
            read_through(&store, cold_key);
        }
    }
}

#[test]
fn a_value_is_never_evicted_to_make_room_for_itself() {
    for policy in POLICIES {
        let [_, store] = stores(100, policy);
        let mut random = SplitMix64(7);

        for _ in 0..2_000 {
            let key = random.below(200);
            let weight = if random.below(20) == 0 {
                50 + random.below(51)
            } else {
                1
            };
            store.put_now(&key, value(weight));

            assert_eq!(read(&store, key), Some(weight), "{policy:?}");
            assert!(store.stats().weight <= 100, "{policy:?}");
        }
    }
}

#[test]
fn large_values_that_are_read_once_do_not_displace_small_hot_ones() {
    for policy in POLICIES {
        let [_, store] = stores(1_000, policy);
        let mut misses = 0;

        for round in 0..50 {
            misses += (0..100).filter(|key| !read_through(&store, *key)).count();
            store.put_now(&(1_000 + round), value(400));
        }
        assert_eq!(misses, 100, "{policy:?}");
    }
}

#[test]
fn a_value_that_changes_in_place_counts_with_the_weight_that_it_was_stored_with() {
    type Size = Arc<AtomicUsize>;
    type Sizes = Memory<u64, Size, ManualClock>;

    fn sized(size: usize) -> Fill<Size> {
        Fill {
            value: Some(Arc::new(size.into())),
            version: Version::MAX,
            fresh: ms(60_000),
            keep: ms(60_000),
            load_time: ms(0),
        }
    }

    // Each way for the value of key 0 to leave the store, and the weight that remains.
    type Removal = (fn(&Sizes), u64);
    let removals: [Removal; 5] = [
        (|store| store.remove_now(&0), 0),
        (|store| store.invalidate_now(&0, Floor::UNKNOWN, ms(1_000)), 0),
        (Sizes::clear, 0),
        (|store| store.put_now(&0, sized(7)), 7),
        (|store| store.put_now(&1, sized(950)), 950),
    ];

    for policy in POLICIES {
        for (remove, remaining) in removals {
            for new_size in [1, 5_000] {
                let builder = Memory::builder().policy(policy).clock(ManualClock::new());
                let weighted = builder.max_weight(1_000, |_, size: &Size| size.load(Relaxed));
                let store = weighted.build().unwrap();

                store.lease_now(&0, lease_request(1));
                store.fill_now(&0, token(1), sized(100));
                store.get_now(&0).unwrap().value.unwrap().store(new_size, Relaxed);
                // This fill has no lease, so its weight must not count.
                store.fill_now(&0, token(2), sized(300));
                assert_eq!(store.stats().weight, 100);

                remove(&store);
                assert_eq!(store.stats().weight, remaining, "{policy:?}, {new_size}");
                store.put_now(&2, sized(10));
                store.put_now(&3, sized(10));
                assert!(store.get_now(&2).is_some(), "{policy:?}, {new_size}");
            }
        }
    }
}
