//! The textbook form in `examples/` has the same hits as a cache.
//!
//! Eviction and expiry are compared apart: a store releases expired entries early, which leaves room that the
//! textbook form lacks. Before each read, its row is set to the number of the read without an invalidation,
//! so equal values mean equal hits.

use std::time::Duration;

use cache::{ManualClock, Memory, Policy, SimpleCache, Version, backend::Fill};
use testkit::SplitMix64;
use textbook_cache_aside::{Database, Lru};

#[path = "../../examples/textbook_cache_aside.rs"]
#[expect(dead_code, reason = "its `main`")]
mod textbook_cache_aside;

#[test]
fn lru_evicts_as_its_textbook_form() {
    for seed in 0..10 {
        let mut random = SplitMix64(seed);
        let capacity = random.of(&[1, 4, 12]);
        let mut textbook = Lru::new(capacity, 60);
        let mut database = Database::new();

        let builder = Memory::builder()
            .max_capacity(capacity)
            .policy(Policy::Lru)
            .shards(1);
        let store: Memory<u64, u64, _> = builder.clock(ManualClock::new()).build().unwrap();

        for read in 0..500 {
            let key = random.below(16);
            database.insert(key, read);
            let cached = store.get_now(&key).and_then(|entry| entry.value);
            if cached.is_none() {
                let fill = Fill {
                    value: Some(read),
                    version: Version::new(read + 1).unwrap(),
                    fresh: Duration::from_secs(60),
                    keep: Duration::from_secs(60),
                    load_time: Duration::ZERO,
                };
                store.put_now(&key, fill);
            }

            assert_eq!(
                textbook_cache_aside::read(&mut textbook, &database, key, 0),
                cached.unwrap_or(read),
                "seed {seed}"
            );
        }
    }
}

#[tokio::test]
async fn entries_expire_and_are_invalidated_as_in_the_textbook_form() {
    for seed in 0..10 {
        let mut random = SplitMix64(seed);
        let lifetime = random.of(&[1, 10, 60]);
        let mut textbook = Lru::new(100, lifetime);
        let mut database = Database::new();

        let clock = ManualClock::new();
        let builder = SimpleCache::builder().time_to_live(Duration::from_secs(lifetime));
        let real: SimpleCache<u64, u64> = builder.clock(clock.clone()).build();

        let mut now = 0;
        for read in 0..500 {
            let pause = random.of(&[0, 0, 1, 3]);
            clock.advance(Duration::from_secs(pause));
            now += pause;

            let key = random.below(6);
            database.insert(key, read);
            if random.below(10) == 0 {
                textbook_cache_aside::write(&mut textbook, &mut database, key, read);
                real.invalidate(&key).await.unwrap();
            }

            let value = real.get_or_insert_with(&key, async { read }).await;
            assert_eq!(
                textbook_cache_aside::read(&mut textbook, &database, key, now),
                value,
                "seed {seed}, read {read}"
            );
        }
    }
}
