//! `to_vec`, `invalidate_if` and `invalidate_all`, which visit all entries of a `SimpleCache` in memory.

use std::{
    pin::{Pin, pin},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    task::{Context, Poll, Waker},
    thread,
    time::Duration,
};

use cache::{ErrorKind, SimpleCache, SyncCache};
use tokio::{
    sync::watch,
    task::{JoinSet, yield_now},
    time::advance,
};

type Numbers = SimpleCache<u64, u64>;

const MINUTE: Duration = Duration::from_mins(1);

/// Returns a cache in which the keys 1 and 2 have stale values, equal to their keys.
async fn with_stale_values() -> Numbers {
    let builder = Numbers::builder().time_to_live(MINUTE);
    let numbers = builder.stale_if_error(10 * MINUTE).build();
    for key in [1, 2] {
        numbers.insert(key, key).await.unwrap();
    }

    advance(2 * MINUTE).await;
    numbers
}

#[tokio::test]
async fn only_matching_entries_are_removed() {
    let numbers = Numbers::new(100_000);
    for key in 0..1_000 {
        numbers.insert(key, key % 2).await.unwrap();
    }

    numbers
        .invalidate_if(|key, value| *key >= 6 || *value == 0)
        .unwrap();

    let mut left = numbers.to_vec().unwrap();
    left.sort_unstable();
    assert_eq!(left, [(1, 1), (3, 1), (5, 1)]);
    assert_eq!(numbers.stats().invalidations, 997);
}

#[tokio::test(start_paused = true)]
async fn a_visit_is_not_a_read() {
    let numbers = Numbers::builder().time_to_idle(3 * MINUTE).build();
    numbers.insert(1, 1).await.unwrap();

    advance(2 * MINUTE).await;
    numbers.invalidate_if(|_, _| false).unwrap();
    assert_eq!(numbers.to_vec().unwrap(), [(1, 1)]);

    advance(2 * MINUTE).await;
    assert_eq!(numbers.to_vec().unwrap(), []);
    assert_eq!(numbers.stats().hits, 0);
}

/// Fifty loads are running, which is more than the smaller cache has room for.
#[tokio::test]
async fn running_loads_bring_back_no_matching_value() {
    for capacity in [4, 1_000] {
        let numbers = Numbers::new(capacity);
        let (release, released) = watch::channel(());
        let mut readers = JoinSet::new();
        for key in 0..50 {
            let (numbers, mut released) = (numbers.clone(), released.clone());
            let load = async move { released.changed().await.map(|()| 0) };
            readers.spawn(async move { numbers.get_with(&key, load).await.unwrap() });
        }
        while numbers.stats().misses < 50 {
            yield_now().await;
        }

        numbers.invalidate_if(|_, value| *value == 0).unwrap();
        release.send(()).unwrap();
        readers.join_all().await;

        assert_eq!(numbers.get_or_insert_with(&7, async { 1 }).await, 1);
        assert_eq!(numbers.to_vec().unwrap(), [(7, 1)]);
    }
}

/// The database is down. An invalidation of other values must not take away those that bridge the outage.
#[tokio::test(start_paused = true)]
async fn stale_values_are_not_listed_and_go_only_if_they_match() {
    let numbers = with_stale_values().await;
    assert_eq!(numbers.to_vec().unwrap(), []);

    numbers.invalidate_if(|_, value| *value == 1).unwrap();

    assert_eq!(numbers.get_with(&1, async { Err(()) }).await, Err(()));
    assert_eq!(numbers.get_with(&2, async { Err(()) }).await, Ok(2));
}

/// A read holds a stale value, which leaves the cache before the predicate can see it. Then its load fails.
#[tokio::test(start_paused = true)]
async fn a_running_read_does_not_fall_back_to_a_matching_value() {
    let numbers = with_stale_values().await;
    let load = async {
        advance(20 * MINUTE).await;
        numbers.invalidate_if(|_, value| *value == 1).unwrap();
        Err(())
    };

    assert_eq!(numbers.get_with(&1, load).await, Err(()));
}

#[tokio::test]
async fn a_closed_cache_refuses_visits() {
    let numbers = Numbers::new(10);
    numbers.close().await.unwrap();

    for result in [numbers.to_vec().map(drop), numbers.invalidate_if(|_, _| true)] {
        assert_eq!(result.unwrap_err().kind(), ErrorKind::Closed);
    }
}

/// The predicate stands for another thread. Each time it finds an old value, that thread derives a new entry from it.
#[test]
fn values_that_are_loaded_during_an_invalidation_stay_unless_they_are_derived() {
    let numbers = SyncCache::<u64, u64>::new(10);
    numbers.insert(1, 0);

    numbers.invalidate_if(|key, value| {
        if *value == 0 {
            numbers.get_or_insert_with(&(key + 1), || numbers.get(key).unwrap());
            numbers.get_or_insert_with(&100, || 1);
            // An overlapping invalidation ends first.
            numbers.invalidate_if(|_, _| false);
        }
        *value == 0
    });

    assert_eq!(numbers.to_vec(), [(100, 1)]);
}

#[test]
fn a_nested_read_does_not_keep_other_loads_from_being_cached() {
    let (users, pages) = (SyncCache::<u64, u64>::new(10), SyncCache::<u64, u64>::new(10));
    users.insert(1, 0);

    users.invalidate_if(|_, _| {
        users.get_or_insert_with(&2, || {
            thread::scope(|scope| {
                scope.spawn(|| pages.get_or_insert_with(&1, || users.get(&1).unwrap()));
            });
            7
        });
        false
    });

    assert_eq!(users.get(&2), Some(7));
}

#[test]
fn a_derived_value_is_loaded_once_during_an_invalidation() {
    let numbers = SyncCache::<u64, u64>::new(100);
    (0..10).for_each(|key| numbers.insert(key, 0));
    let mut loads = 0;

    numbers.invalidate_if(|_, _| {
        numbers.get_or_insert_with(&50, || {
            loads += 1;
            numbers.get(&0).unwrap()
        });
        false
    });

    assert_eq!((loads, numbers.get(&50)), (1, None));
}

/// The load begins during the call, and ends after it.
#[tokio::test]
async fn a_load_that_outlasts_an_invalidation_is_cached_unless_it_has_read_the_cache() {
    for is_derived in [false, true] {
        let numbers = Numbers::new(10);
        numbers.insert(1, 0).await.unwrap();
        let mut read = pin!(numbers.get_or_insert_with(&7, async {
            let base = if is_derived { numbers.get(&1).await } else { None };
            yield_now().await;
            base.unwrap_or(1)
        }));

        let matches = |_: &u64, value: &u64| {
            assert!(poll_once(read.as_mut()).is_pending());
            *value == 0
        };
        numbers.invalidate_if(matches).unwrap();

        let mut later_read = pin!(numbers.get_or_insert_with(&7, async { 2 }));
        assert!(poll_once(later_read.as_mut()).is_pending());
        read.await;
        assert_eq!(later_read.await, if is_derived { 2 } else { 1 });
    }
}

/// Pages include a header from the same cache. A thread reads them while the header changes.
#[test]
fn no_derived_value_survives_invalidate_all() {
    let pages = SyncCache::<u64, u64>::new(10_000);
    let (header, is_done) = (AtomicU64::new(0), AtomicBool::new(false));
    // Each page has its own copy of the header, so that some of these are in shards that are cleared later.
    let read =
        |page| pages.get_or_insert_with(&page, || pages.get_or_insert_with(&!page, || header.load(SeqCst)));

    thread::scope(|scope| {
        scope.spawn(|| {
            for page in (0..100).cycle().take_while(|_| !is_done.load(SeqCst)) {
                read(page);
            }
        });

        let is_always_current = (1..100).all(|version| {
            header.store(version, SeqCst);
            pages.invalidate_all();
            (0..100).all(|page| read(page) == version)
        });
        is_done.store(true, SeqCst);
        assert!(is_always_current);
    });
}

fn poll_once<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}
