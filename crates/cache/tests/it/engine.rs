//! A cache in one process, with a store in memory.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Waker},
    time::Duration,
};

use cache::{
    Ack, Builder, Cache, ErrorKind, Floor, Memory, ReadOnly, Reads, Retry, Row, Store, Version, WriteError,
};
use clock::ManualClock;

use crate::{
    rows::{Mishap, Rows},
    unreliable::Unreliable,
};

mod failures;
mod logs;

type Local = Memory<u64, String, ManualClock>;
type Client<T = Arc<Local>> = Cache<u64, String, Rows, T>;

fn local() -> (ManualClock, Arc<Local>) {
    let clock = ManualClock::new();
    let memory = Memory::builder()
        .max_capacity(1_000)
        .clock(clock.clone())
        .build()
        .unwrap();
    (clock, Arc::new(memory))
}

fn exact(rows: &Rows, store: &Arc<Local>) -> Builder<Rows, Arc<Local>> {
    Cache::builder(rows.clone(), Arc::clone(store))
        .jitter(0.0)
        .early_refresh(0.0)
}

fn client(rows: &Rows) -> (ManualClock, Client) {
    let (clock, store) = local();
    (clock, exact(rows, &store).build().unwrap())
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Runs all tasks until they wait.
async fn settle() {
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn rows_that_are_only_read_need_a_function() {
    let squares = ReadOnly::new(Reads::Latest, async |n: u64| {
        Ok(Row::new((n * n).to_string(), Version::MAX))
    });
    let cache = Cache::builder(squares, local().1).build().unwrap();
    assert_eq!(cache.get(&7).await.unwrap().as_deref(), Some("49"));

    let Err(WriteError::Source(error)) = cache.write(&7, "50".to_owned()).await else {
        panic!("written")
    };

    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Unsupported, Retry::Never)
    );
}

#[tokio::test]
async fn a_miss_and_a_write_that_wait_for_nothing_end_at_the_first_poll() {
    let (_clock, cache) = client(&Rows::new().with(1, "one"));
    let mut context = Context::from_waker(Waker::noop());
    assert!(pin!(cache.get(&1)).poll(&mut context).is_ready());

    assert!(
        pin!(cache.write(&1, "two".to_owned()))
            .poll(&mut context)
            .is_ready()
    );

    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("two"));
    // A caller copies the future of a read even if it is a hit, so the load is not part of it.
    let size = size_of_val(&cache.get(&1));
    assert!(size <= 512, "{size} bytes");
}

#[tokio::test(start_paused = true)]
async fn a_thousand_waiters_of_a_cold_key_make_one_load() {
    let rows = Rows::new().with(1, "one");
    let (_clock, cache) = client(&rows);
    rows.hold();

    let waiters: Vec<_> = (0..1_000)
        .map(|_| {
            let cache = cache.clone();
            tokio::spawn(async move { cache.get(&1).await.unwrap() })
        })
        .collect();

    settle().await;
    rows.let_through();

    for waiter in waiters {
        assert_eq!(waiter.await.unwrap().as_deref(), Some("one"));
    }

    assert_eq!(rows.loads(), 1);
    assert_eq!((cache.stats().misses, cache.stats().coalesced), (1_000, 999));
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));
    assert_eq!((cache.stats().hits, rows.loads()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn two_caches_on_one_store_make_one_load() {
    let rows = Rows::new().with(1, "one");
    let (_clock, store) = local();
    let caches: Vec<Client> = (0..4).map(|_| exact(&rows, &store).build().unwrap()).collect();
    rows.hold();

    let waiters: Vec<_> = (0..1_000)
        .map(|number: usize| {
            let cache = caches[number % caches.len()].clone();
            tokio::spawn(async move { cache.get(&1).await.unwrap() })
        })
        .collect();

    settle().await;
    rows.let_through();

    for waiter in waiters {
        assert_eq!(waiter.await.unwrap().as_deref(), Some("one"));
    }
    assert_eq!(rows.loads(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_joins_a_load_takes_its_value_unless_another_cache_has_written() {
    for (is_written, expected, lease_requests) in [(false, "old", 1), (true, "new", 2)] {
        let rows = Rows::new().with(1, "old");
        let store = Arc::new(Unreliable::new(local().1));
        let build = || Cache::builder(rows.clone(), Arc::clone(&store)).build().unwrap();
        let [reader, writer]: [Client<_>; 2] = [build(), build()];
        let mut context = Context::from_waker(Waker::noop());
        rows.hold();

        assert!(pin!(reader.get(&1)).poll(&mut context).is_pending());
        if is_written {
            writer.write(&1, "new".to_owned()).await.unwrap();
        }
        let mut follower = pin!(reader.get(&1));
        assert!(follower.as_mut().poll(&mut context).is_pending());

        rows.let_through();
        assert_eq!(follower.await.unwrap().as_deref(), Some(expected));
        assert_eq!(store.lease_requests(), lease_requests);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cache_does_not_release_a_lease_that_it_was_denied() {
    let rows = Rows::new().with(1, "one");
    let store = Arc::new(Unreliable::new(local().1));
    let build = || Cache::builder(rows.clone(), Arc::clone(&store)).build().unwrap();
    let [first, second]: [Client<_>; 2] = [build(), build()];
    rows.hold();

    let (loaded, awaited, ()) = tokio::join!(first.get(&1), second.get(&1), async { rows.let_through() });
    assert_eq!(loaded.unwrap(), awaited.unwrap());
    settle().await;
    assert_eq!((store.lease_requests(), store.releases()), (3, 0));
}

#[tokio::test(start_paused = true)]
async fn a_load_that_began_before_a_write_does_not_fill_after_it() {
    let rows = Rows::new().with(1, "old");
    let (_clock, cache) = client(&rows);
    rows.hold();

    let early = tokio::spawn({
        let cache = cache.clone();
        async move { cache.get(&1).await.unwrap() }
    });
    settle().await;
    cache.write(&1, "new".to_owned()).await.unwrap();

    // A read after the write does not join the load that began before it.
    let late = tokio::spawn({
        let cache = cache.clone();
        async move { cache.get(&1).await.unwrap() }
    });
    settle().await;
    rows.let_through();

    assert_eq!(
        early.await.unwrap().as_deref(),
        Some("old"),
        "it asked before the write"
    );

    assert_eq!(late.await.unwrap().as_deref(), Some("new"));
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("new"));
    assert_eq!(cache.stats().refused_revoked, 1);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_waited_for_an_older_load_of_another_process_looks_again() {
    let rows = Rows::new().with(1, "old");
    let (_clock, store) = local();
    let caches: [Client; 2] = [
        exact(&rows, &store).build().unwrap(),
        exact(&rows, &store).build().unwrap(),
    ];
    let [reading, writing] = caches;

    rows.hold();
    let get = |cache: &Client| {
        let cache = cache.clone();
        tokio::spawn(async move { cache.get(&1).await.unwrap() })
    };

    let leader = get(&reading);
    settle().await;
    writing.write(&1, "new".to_owned()).await.unwrap();

    // This process does not know of the write, and joins the running load.
    let follower = get(&reading);
    settle().await;
    rows.let_through();
    assert_eq!(leader.await.unwrap().as_deref(), Some("old"));

    assert_eq!(
        follower.await.unwrap().as_deref(),
        Some("new"),
        "it asked after the write had returned"
    );
}

#[tokio::test(start_paused = true)]
async fn a_failed_load_reaches_all_waiting_callers_and_is_not_cached() {
    let rows = Rows::new().with(1, "one");
    let (_clock, cache) = client(&rows);
    rows.next_load(Mishap::Fails);
    rows.hold();

    let waiters: Vec<_> = (0..10)
        .map(|_| {
            let cache = cache.clone();
            tokio::spawn(async move { cache.get(&1).await })
        })
        .collect();

    settle().await;
    rows.let_through();

    for waiter in waiters {
        let error = waiter.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(error.to_string().contains("no luck"), "{error}");
    }

    settle().await;
    assert_eq!(rows.loads(), 1);
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));
    assert_eq!((cache.stats().failed_loads, cache.stats().loads), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_panicking_loader_releases_waiting_callers_and_the_lease() {
    let rows = Rows::new().with(1, "one");
    let (_clock, cache) = client(&rows);
    rows.next_load(Mishap::Panics);
    rows.hold();

    let get = || {
        let cache = cache.clone();
        tokio::spawn(async move { cache.get(&1).await })
    };

    let leader = get();
    settle().await;
    let follower = get();
    settle().await;
    rows.let_through();
    assert!(
        leader.await.unwrap_err().is_panic(),
        "the panic is the leader's own"
    );
    assert_eq!(
        follower.await.unwrap().unwrap_err().kind(),
        ErrorKind::Unavailable
    );
    settle().await;
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));
    assert_eq!((cache.stats().hits, rows.loads()), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn a_load_goes_on_without_its_caller() {
    let rows = Rows::new().with(1, "one");
    let (_clock, cache) = client(&rows);
    rows.hold();

    let get = || {
        let cache = cache.clone();
        tokio::spawn(async move { cache.get(&1).await.unwrap() })
    };

    let leader = get();
    settle().await;
    let follower = get();
    settle().await;
    leader.abort();
    settle().await;
    rows.let_through();
    assert_eq!(follower.await.unwrap().as_deref(), Some("one"));
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));
    assert_eq!((cache.stats().hits, rows.loads()), (1, 1), "one load served all");
}

#[tokio::test(start_paused = true)]
async fn a_read_that_is_not_driven_on_holds_up_no_other() {
    let rows = Rows::new().with(1, "one");
    let (_clock, cache) = client(&rows);
    rows.hold();

    let mut first = std::pin::pin!(cache.get(&1));
    assert!(tokio::time::timeout(ms(1), &mut first).await.is_err());
    rows.let_through();

    assert_eq!(
        cache.get(&1).await.unwrap().as_deref(),
        Some("one"),
        "while the first is paused"
    );

    assert_eq!(first.await.unwrap().as_deref(), Some("one"));
}

#[tokio::test(start_paused = true)]
async fn a_load_that_takes_longer_than_the_lease_is_kept() {
    let rows = Rows::new().with(1, "report");
    let (clock, store) = local();
    let cache = exact(&rows, &store).lease(ms(3_000)).build().unwrap();
    rows.hold();

    let slow = tokio::spawn({
        let cache = cache.clone();
        async move { cache.get(&1).await.unwrap() }
    });

    for _ in 0..20 {
        settle().await;
        tokio::time::sleep(ms(1_000)).await;
        clock.advance(ms(1_000));
    }

    rows.let_through();
    assert_eq!(slow.await.unwrap().as_deref(), Some("report"));
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("report"));
    assert_eq!((rows.loads(), cache.stats().refused_revoked), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_database_that_is_down_is_not_asked_at_every_stale_read() {
    let rows = Rows::new().with(1, "old");
    let (clock, store) = local();
    let cache = exact(&rows, &store)
        .time_to_live(ms(100))
        .stale_for(ms(3_600_000))
        .build()
        .unwrap();

    cache.get(&1).await.unwrap();
    clock.advance(ms(150));

    for _ in 0..100 {
        rows.next_load(Mishap::Fails);
    }

    for _ in 0..3_000 {
        assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("old"));
        tokio::time::sleep(ms(1)).await;
    }

    assert!(
        (2..=4).contains(&(rows.loads() - 1)),
        "{} attempts in three seconds",
        rows.loads() - 1
    );

    rows.recover();
    tokio::time::sleep(ms(10_000)).await;
    rows.set(1, Some("new"));
    cache.get(&1).await.unwrap();
    settle().await;

    assert_eq!(
        cache.get(&1).await.unwrap().as_deref(),
        Some("new"),
        "it is asked again in time"
    );
}

#[tokio::test(start_paused = true)]
async fn the_longest_lifetime_is_one() {
    let rows = Rows::new().with(1, "one");
    let cache = exact(&rows, &local().1)
        .time_to_live(Duration::MAX)
        .stale_for(Duration::MAX)
        .jitter(0.1)
        .build()
        .unwrap();

    for _ in 0..10 {
        assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));
        settle().await;
    }

    let stats = cache.stats();
    assert_eq!((rows.loads(), stats.hits, stats.stale_hits), (1, 9, 0));
}

#[tokio::test(start_paused = true)]
async fn an_absent_row_is_remembered_for_a_time_of_its_own_until_it_is_written() {
    let rows = Rows::new();
    let (clock, store) = local();
    let cache = exact(&rows, &store).negative_ttl(Some(ms(100))).build().unwrap();
    assert_eq!(cache.get(&1).await.unwrap(), None);
    assert_eq!(cache.get(&1).await.unwrap(), None);
    assert_eq!((rows.loads(), cache.stats().negative_hits), (1, 1));
    clock.advance(ms(101));
    assert_eq!(cache.get(&1).await.unwrap(), None);
    assert_eq!(rows.loads(), 2);
    cache.write(&1, "one".to_owned()).await.unwrap();
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));
    cache.delete(&1).await.unwrap();
    assert_eq!(cache.get(&1).await.unwrap(), None);

    let forgetful = exact(&rows, &local().1).negative_ttl(None).build().unwrap();
    assert_eq!(
        (forgetful.get(&1).await.unwrap(), forgetful.get(&1).await.unwrap()),
        (None, None)
    );
    assert_eq!(forgetful.stats().misses, 2);
}

/// An absent row expires at its own time, even if rows are served for a while after they have become stale.
#[tokio::test(start_paused = true)]
async fn an_absent_row_is_remembered_no_longer_than_its_own_time() {
    let rows = Rows::new();
    let (clock, store) = local();
    let cache = exact(&rows, &store)
        .time_to_live(ms(5_000))
        .stale_for(ms(5_000))
        .negative_ttl(Some(ms(100)));
    let cache = cache.build().unwrap();

    assert_eq!(cache.get(&1).await.unwrap(), None);
    // Another program writes the row without the cache.
    rows.set(1, Some("one"));
    assert_eq!(cache.get(&1).await.unwrap(), None);
    clock.advance(ms(101));
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));
}

#[tokio::test(start_paused = true)]
async fn something_stale_is_served_while_one_loads_it_anew() {
    let rows = Rows::new().with(1, "one");
    let (clock, store) = local();
    let cache = exact(&rows, &store)
        .time_to_live(ms(100))
        .stale_for(ms(1_000))
        .build()
        .unwrap();

    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));
    rows.set(1, Some("two"));
    clock.advance(ms(150));
    rows.hold();

    for _ in 0..10 {
        assert_eq!(
            cache.get(&1).await.unwrap().as_deref(),
            Some("one"),
            "the call does not wait"
        );
        settle().await;
    }

    assert_eq!(
        (rows.loads(), cache.stats().refreshes, cache.stats().stale_hits),
        (2, 1, 10)
    );
    rows.let_through();
    settle().await;
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("two"));
    clock.advance(ms(1_200));
    rows.set(1, Some("three"));

    assert_eq!(
        cache.get(&1).await.unwrap().as_deref(),
        Some("three"),
        "after that it is gone"
    );
}

#[tokio::test(start_paused = true)]
async fn what_a_write_made_stale_is_not_served_while_it_is_loaded() {
    let rows = Rows::new().with(1, "one");
    let (clock, store) = local();
    let cache = exact(&rows, &store)
        .time_to_live(ms(100))
        .stale_for(ms(1_000))
        .build()
        .unwrap();

    cache.get(&1).await.unwrap();
    clock.advance(ms(150));
    rows.hold();
    cache.get(&1).await.unwrap();
    settle().await;
    cache.write(&1, "two".to_owned()).await.unwrap();
    rows.let_through();
    settle().await;

    assert_eq!(
        cache.get(&1).await.unwrap().as_deref(),
        Some("two"),
        "the refresh under way had read the old row"
    );
}

#[tokio::test(start_paused = true)]
async fn entries_are_loaded_anew_before_they_become_stale() {
    let rows = Rows::new().with(1, "one");
    let (clock, store) = local();
    let eager = Cache::builder(rows.clone(), Arc::clone(&store))
        .jitter(0.0)
        .early_refresh(1_000.0)
        .time_to_live(ms(10_000));
    let cache = eager.build().unwrap();

    cache.get(&1).await.unwrap();
    clock.advance(ms(9_990));

    for _ in 0..20 {
        assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));
        settle().await;
    }

    assert!(cache.stats().refreshes >= 1);
    clock.advance(ms(5_000));
    cache.get(&1).await.unwrap();

    assert_eq!(
        (cache.stats().misses, cache.stats().stale_hits),
        (1, 0),
        "no other call has waited"
    );
}

#[tokio::test(start_paused = true)]
async fn what_was_filled_together_does_not_expire_together() {
    let rows = (0..500).fold(Rows::new(), |rows, key| rows.with(key, "row"));
    let (clock, store) = local();
    let builder = Cache::builder(rows.clone(), Arc::clone(&store))
        .jitter(0.5)
        .early_refresh(0.0)
        .time_to_live(ms(1_000));
    let cache = builder.seed(1).build().unwrap();
    let keys: Vec<u64> = (0..500).collect();

    cache.get_many(&keys).await;
    let mut left = Vec::new();
    for _ in 0..10 {
        left.push(keys.iter().filter(|key| store.get_now(*key).is_some()).count());
        clock.advance(ms(100));
    }

    assert_eq!(left[..5], [500; 5], "not before half of the time");
    assert!(
        left.array_windows().all(|[before, after]| before - after < 150),
        "{left:?}"
    );
    assert!(
        keys.iter().all(|key| store.get_now(key).is_none()),
        "none later than the whole"
    );
}

#[tokio::test(start_paused = true)]
async fn a_batch_asks_the_store_once_and_loads_only_what_is_missing() {
    let rows = (0..200).fold(Rows::new(), |rows, key| rows.with(key, &key.to_string()));
    let (_clock, cache) = client(&rows);
    cache.get(&7).await.unwrap();
    rows.next_load(Mishap::Fails);

    let keys: Vec<u64> = (0..201).collect();
    let values = cache.get_many(&keys).await;
    let failed = values.iter().filter(|value| value.is_err()).count();
    let right = keys.iter().zip(&values).filter(|(key, value)| {
        let expected = (**key < 200).then(|| key.to_string());
        value.as_ref().is_ok_and(|value| *value == expected)
    });

    assert_eq!((right.count(), failed), (200, 1));
    assert_eq!((rows.loads(), cache.stats().hits), (201, 1));
}

#[cfg(feature = "metrics-0_25")]
#[test]
fn what_happens_is_counted_for_others_to_see() {
    let recorder = testkit::Recorder::start();
    testkit::block_on(async {
        let (_clock, cache) = client(&Rows::new().with(1, "one"));
        for _ in 0..3 {
            cache.get(&1).await.unwrap();
        }
    });

    let hits = recorder
        .take()
        .count("patterns.cache.events", &["outcome=hits", "backend=memory"]);
    assert_eq!(hits, 2);
}
