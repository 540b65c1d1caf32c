//! Loads that are slow, or never end.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use cache::{
    Cache, ErrorKind, Floor, ManualClock, Memory, ReadOnly, Reads, Retry, Row, Source, Store, TokioClock,
    Version,
    backend::{LeaseRequest, LeaseToken},
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::unreliable::Unreliable;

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

type SharedStore = Arc<Memory<u64, u64, TokioClock>>;
type Process<S> = Cache<u64, u64, S, SharedStore>;

/// Returns four caches that stand for processes, and their store. Each row is the number of its load.
fn processes(load_time: Duration) -> ([Process<impl Source<u64, u64>>; 4], SharedStore) {
    let store = Arc::new(Memory::builder().clock(TokioClock::new()).build().unwrap());
    let loads = AtomicU64::new(0);
    let source = Arc::new(ReadOnly::new(Reads::Latest, move |_: u64| {
        let load = loads.fetch_add(1, Relaxed);
        async move {
            sleep(load_time).await;
            Ok(Row::new(load, Version::MAX))
        }
    }));

    let caches = [(); 4].map(|()| {
        let builder = Cache::builder(Arc::clone(&source), Arc::clone(&store));
        builder.load_timeout(30 * SECOND).build().unwrap()
    });
    (caches, store)
}

/// Reads one key in all `caches` at once, and returns the values and the total number of loads.
async fn read_in_all(caches: &[Process<impl Source<u64, u64>>]) -> (Vec<u64>, u64) {
    let reads = caches.iter().cloned();
    let reads: JoinSet<_> = reads
        .map(|cache| async move { cache.get(&7).await.unwrap().unwrap() })
        .collect();
    let values = reads.join_all().await;

    // A load that another has overtaken is counted when it ends.
    sleep(30 * SECOND).await;
    (values, caches.iter().map(|cache| cache.stats().loads).sum())
}

#[tokio::test(start_paused = true)]
async fn processes_share_a_load_for_as_long_as_it_runs() {
    for seconds in [2, 4, 29] {
        let (caches, _) = processes(seconds * SECOND);
        assert_eq!(read_in_all(&caches).await, (vec![0; 4], 1), "{seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn one_process_takes_over_within_a_lease_when_the_loading_one_dies() {
    let (caches, store) = processes(10 * SECOND);
    let dying = LeaseRequest {
        token: LeaseToken(1.try_into().unwrap()),
        ttl: 3 * SECOND,
        seen: None,
    };
    store.lease(&7, dying).await.unwrap();

    let watch = async {
        for _ in 0..5 {
            sleep(SECOND).await;
            assert!(store.renew(&7, dying.token, dying.ttl).await.unwrap());
        }

        sleep(13 * SECOND + SECOND / 100).await;
        assert!(
            store.get(&7).await.unwrap().is_some(),
            "a lease and a load have passed"
        );
    };

    assert_eq!(tokio::join!(read_in_all(&caches), watch).0, (vec![0; 4], 1));
}

#[tokio::test(start_paused = true)]
async fn an_invalidation_defeats_a_long_load_in_every_process() {
    let (caches, _) = processes(10 * SECOND);
    let write = async {
        sleep(8 * SECOND).await;
        caches[0].invalidate(&7, Floor::UNKNOWN).await.unwrap();
    };

    // Only the caller that runs the first load gets its value.
    let ((values, loads), ()) = tokio::join!(read_in_all(&caches), write);
    assert_eq!((values, loads), (vec![0, 1, 1, 1], 2));
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_stays_held_is_waited_for_until_the_load_timeout() {
    let (caches, store) = processes(SECOND);
    let hung = LeaseRequest {
        token: LeaseToken(1.try_into().unwrap()),
        ttl: 3_600 * SECOND,
        seen: None,
    };
    store.lease(&7, hung).await.unwrap();

    let start = Instant::now();
    assert_eq!(caches[0].get(&7).await.unwrap(), Some(0));
    assert_eq!(start.elapsed().as_secs(), 31);
}

#[tokio::test(start_paused = true)]
async fn a_long_wait_for_another_process_takes_few_requests_and_ends_soon_after_its_load() {
    for (load_time, max_requests, max_delay) in [
        (SECOND / 2, 25, Duration::from_millis(60)),
        (4 * SECOND, 60, Duration::from_millis(260)),
        (200 * SECOND, 470, Duration::from_millis(510)),
    ] {
        let store = Memory::builder().clock(TokioClock::new()).build().unwrap();
        let store = Arc::new(Unreliable::new(store));
        let [loading, waiting] = [(); 2].map(|()| {
            let source = ReadOnly::new(Reads::Latest, move |_: u64| async move {
                sleep(load_time).await;
                Ok(Row::new(String::new(), Version::MAX))
            });
            Cache::builder(source, Arc::clone(&store)).build().unwrap()
        });

        let start = Instant::now();
        tokio::try_join!(biased; loading.get(&7), waiting.get(&7)).unwrap();

        let (requests, delay) = (store.lease_requests(), start.elapsed() - load_time);
        assert!(requests <= max_requests, "{requests} in {load_time:?}");
        assert!(delay <= max_delay, "{delay:?} after {load_time:?}");
    }
}
