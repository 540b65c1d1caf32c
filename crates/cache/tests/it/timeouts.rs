//! Loads that never end.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use cache::{Cache, ErrorKind, ManualClock, Memory, ReadOnly, Reads, Retry, Row, Source, Version};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a source whose row is the number of its load, and whose load number `hung` never ends.
fn hangs_at(hung: u64) -> impl Source<u64, u64> {
    let loads = AtomicU64::new(0);
    ReadOnly::new(Reads::Latest, move |_: u64| {
        let load = loads.fetch_add(1, Relaxed);
        async move {
            if load == hung {
                pending::<()>().await;
            }
            Ok(Row::new(load, Version::MAX))
        }
    })
}

#[tokio::test(start_paused = true)]
async fn a_hung_load_fails_its_readers_and_the_next_read_loads_again() {
    for (timeout, expected) in [(None, 300 * SECOND), (Some(7 * SECOND), 7 * SECOND)] {
        let mut builder = Cache::builder(hangs_at(0), Memory::builder().build().unwrap());
        if let Some(timeout) = timeout {
            builder = builder.load_timeout(timeout);
        }

        let cache = builder.build().unwrap();
        let start = Instant::now();

        let (first, second) = tokio::join!(cache.get(&7), cache.get(&7));

        for error in [first.unwrap_err(), second.unwrap_err()] {
            assert_eq!(
                (error.kind(), error.retry()),
                (ErrorKind::Timeout, Retry::Safe),
                "{error}"
            );
        }

        assert_eq!(start.elapsed(), expected);
        assert_eq!(
            [cache.get(&7).await.unwrap(), cache.get(&7).await.unwrap()],
            [Some(1); 2]
        );
        assert_eq!(cache.stats().failed_loads, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_load_that_hangs_in_another_process_does_not_keep_the_row_from_being_cached() {
    let store = Arc::new(Memory::builder().clock(ManualClock::new()).build().unwrap());
    let source = Arc::new(hangs_at(0));
    let [far, near] = [(); 2].map(|()| {
        Cache::builder(Arc::clone(&source), Arc::clone(&store))
            .build()
            .unwrap()
    });
    tokio::spawn(async move { far.get(&7).await });
    sleep(SECOND).await;

    assert_eq!(
        [near.get(&7).await.unwrap(), near.get(&7).await.unwrap()],
        [Some(1); 2]
    );
}

#[tokio::test(start_paused = true)]
async fn a_hung_refresh_makes_room_for_the_next() {
    let clock = ManualClock::new();
    let store = Memory::builder().clock(clock.clone()).build().unwrap();
    let builder = Cache::builder(hangs_at(1), store)
        .time_to_live(SECOND)
        .stale_for(3_600 * SECOND);
    let cache = builder.max_refreshes(1).load_timeout(SECOND).build().unwrap();
    cache.get(&7).await.unwrap();
    clock.advance(2 * SECOND);

    for expected in [0, 0, 2] {
        assert_eq!(cache.get(&7).await.unwrap(), Some(expected));
        sleep(10 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_refresh_that_finds_no_room_is_counted() {
    let clock = ManualClock::new();
    let store = Memory::builder().clock(clock.clone()).build().unwrap();
    let builder = Cache::builder(hangs_at(2), store).time_to_live(SECOND);
    let cache = builder.stale_for(60 * SECOND).max_refreshes(1).build().unwrap();

    for _ in 0..2 {
        cache.get(&7).await.unwrap();
        cache.get(&8).await.unwrap();
        clock.advance(2 * SECOND);
    }

    assert_eq!(cache.stats().refreshes_skipped, 1);
}
