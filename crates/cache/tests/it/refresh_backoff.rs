//! Background refreshes of many keys while the database fails.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use cache::{Cache, Error, Memory, ReadOnly, Reads, Row, TokioClock, Version};
use tokio::{task::yield_now, time::sleep};

use crate::leaks::heap::HELD;

const KEYS: u64 = 10_000;
const MINUTE: Duration = Duration::from_mins(1);

/// Returns a function that reads the keys below its argument, and returns how many loads that has caused. The
/// database fails for the keys below `failing`.
fn reader(failing: &Arc<AtomicU64>) -> impl AsyncFn(u64) -> u64 {
    let loads = Arc::new(AtomicU64::new(0));
    let source = ReadOnly::new(Reads::Latest, {
        let (loads, failing) = (Arc::clone(&loads), Arc::clone(failing));
        move |key: u64| {
            loads.fetch_add(1, Relaxed);
            let result = if key < failing.load(Relaxed) {
                Err(Error::transient(io::Error::other("the database is down")))
            } else {
                Ok(Row::new(key, Version::MAX))
            };
            async { result }
        }
    });
    let store = Memory::builder().clock(TokioClock::new()).build().unwrap();
    let builder = Cache::builder(source, store).time_to_live(MINUTE);
    let cache = builder.stale_for(60 * MINUTE).build().unwrap();

    async move |keys| {
        for key in 0..keys {
            assert_eq!(cache.get(&key).await.unwrap(), Some(key));
            // Lets the refresh run.
            yield_now().await;
        }
        loads.swap(0, Relaxed)
    }
}

#[tokio::test(start_paused = true)]
async fn every_key_whose_refresh_failed_is_paused_and_no_other() {
    let failing = Arc::default();
    let read = reader(&failing);
    read(KEYS + 100).await;
    sleep(2 * MINUTE).await;

    failing.store(KEYS, Relaxed);
    assert_eq!(read(KEYS).await, KEYS);
    assert_eq!(read(KEYS).await, 0);
    assert_eq!(read(KEYS + 100).await, 100, "the keys that did not fail");

    failing.store(0, Relaxed);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(read(KEYS).await, KEYS);
}

#[tokio::test(start_paused = true)]
async fn the_pauses_stay_long_throughout_an_outage() {
    let failing = Arc::default();
    let read = reader(&failing);
    read(100).await;
    sleep(2 * MINUTE).await;

    failing.store(100, Relaxed);
    let mut loads = 0;
    for _ in 0..60 {
        loads += read(100).await;
        sleep(Duration::from_secs(1)).await;
    }

    // After three shorter pauses, each takes 4 to 8 s.
    assert!((800..=1_800).contains(&loads), "{loads} loads of 100 keys");
}

#[tokio::test(start_paused = true)]
async fn a_few_keys_keep_their_long_pauses_between_bursts_of_reads() {
    let failing = Arc::default();
    let read = reader(&failing);
    read(20).await;
    sleep(2 * MINUTE).await;

    failing.store(20, Relaxed);
    for burst in 0..10 {
        let mut loads = 0;
        for _ in 0..3 {
            loads += read(20).await;
            sleep(Duration::from_secs(1)).await;
        }

        // From the fourth failure on, a pause outlasts the burst.
        assert!(burst < 3 || loads == 20, "{loads} loads in burst {burst}");
        sleep(MINUTE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_memory_of_an_outage_is_freed_even_if_its_keys_are_not_read_again() {
    for (seconds_later, keys_read_again) in [(2, KEYS), (20, 1)] {
        let failing = Arc::default();
        let read = reader(&failing);
        // The first round loads the keys, and the second one refreshes them.
        for _ in 0..2 {
            read(KEYS).await;
            sleep(2 * MINUTE).await;
        }
        let before = HELD.get();

        failing.store(KEYS, Relaxed);
        read(KEYS).await;
        failing.store(0, Relaxed);
        sleep(Duration::from_secs(seconds_later)).await;
        read(keys_read_again).await;

        let bytes = HELD.get() - before;
        assert!(bytes < KEYS as isize, "{bytes} bytes are left");
    }
}
