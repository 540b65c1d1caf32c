//! Checks that a read of the in-memory cache allocates no memory, whether it is a hit or a miss.

use std::{
    future::ready,
    hint::black_box,
    pin::pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use allocation_counter::measure;
use cache::{Memory, Policy, SimpleCache, SyncCache, Version, backend::Fill};

const KEYS: u64 = 1_000;
const MINUTE: Duration = Duration::from_mins(1);

#[test]
fn nothing_is_allocated_by_a_read() {
    for policy in [Policy::Lru, Policy::S3Fifo] {
        let store = Memory::builder()
            .max_capacity(KEYS as usize)
            .policy(policy)
            .build::<String, u64>()
            .unwrap();
        let keys: Vec<String> = (0..2 * KEYS)
            .map(|key| format!("tenant-7:user-{key:08}"))
            .collect();
        let (version, load_time) = (Version::ABSENT, Duration::ZERO);
        for (key, value) in keys.iter().zip(0..KEYS) {
            store.put_now(
                key,
                Fill {
                    value: Some(value),
                    version,
                    fresh: MINUTE,
                    keep: MINUTE,
                    load_time,
                },
            );
        }
        let mut hits = 0;
        let info = measure(|| {
            for key in &keys {
                hits += u64::from(black_box(store.get_now(key.as_str())).is_some());
            }
        });
        assert_eq!((info.count_total, hits), (0, KEYS), "{policy:?}: {info:?}");
        let info = measure(|| store.remove_now(&keys[0]));
        assert!(info.count_current < 0, "what is given back is seen: {info:?}");
    }
}

#[test]
fn nothing_is_allocated_by_a_hit_of_get_with() {
    let cache = SimpleCache::<String, u64>::builder()
        .time_to_live(MINUTE)
        .time_to_idle(MINUTE)
        .build();
    let read = |value| {
        let read = pin!(cache.get_with("ann", ready(Ok::<_, ()>(value))));
        read.poll(&mut Context::from_waker(Waker::noop()))
    };
    assert_eq!(read(37), Poll::Ready(Ok(37)));

    let info = measure(|| assert_eq!(read(0), Poll::Ready(Ok(37))));

    assert_eq!(info.count_total, 0, "{info:?}");
}

/// Only the hash table allocates, when it is rebuilt after hundreds of evictions.
#[test]
fn a_load_allocates_nothing_of_its_own() {
    const LOADS: u64 = 10 * KEYS;
    let builder = || SimpleCache::builder().max_capacity(KEYS).time_to_live(MINUTE);
    let (simple, sync): (_, SyncCache<u64, u64>) = (builder().build(), builder().build_sync());

    let load = |key| {
        let read = pin!(simple.get_or_insert_with(&key, ready(key)));
        assert!(read.poll(&mut Context::from_waker(Waker::noop())).is_ready());
        sync.get_or_insert_with(&key, || key);
    };
    (0..LOADS).for_each(load);

    let info = measure(|| (LOADS..2 * LOADS).for_each(load));

    assert_eq!((simple.stats().loads, sync.stats().loads), (2 * LOADS, 2 * LOADS));
    assert!(info.count_total < LOADS / 20, "{info:?}");
}
