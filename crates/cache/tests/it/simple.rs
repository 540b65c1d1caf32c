//! A `SimpleCache` in memory.

use std::{
    assert_matches,
    convert::Infallible,
    future::pending,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use cache::{ManualClock, SimpleCache};
use testkit::answered;
use tokio::{
    task::JoinSet,
    time::{Instant, advance, sleep, timeout},
};

type Ages = SimpleCache<String, u32>;

/// An error that can be neither cloned nor shared.
#[derive(Debug, PartialEq)]
struct Down(u32);

const SECOND: Duration = Duration::from_secs(1);

/// Takes `seconds` to load `age`.
async fn slow(seconds: u32, age: u32) -> Result<u32, Down> {
    sleep(seconds * SECOND).await;
    Ok(age)
}

/// Reads one key in ten tasks. The load of each gets the number of its task.
async fn ten_readers<L>(ages: &Ages, load: impl Fn(u32) -> L) -> Vec<Result<u32, Down>>
where
    L: Future<Output = Result<u32, Down>> + Send + 'static,
{
    let mut readers = JoinSet::new();
    for reader in 0..10 {
        let ages = ages.clone();
        let load = load(reader);
        readers.spawn(async move { ages.get_with("ann", load).await });
    }

    readers.join_all().await
}

#[tokio::test(start_paused = true)]
async fn concurrent_misses_share_one_load() {
    let ages = Ages::new(100);

    let answers = ten_readers(&ages, |reader| slow(1, reader)).await;

    assert!(answers.iter().all(|age| *age == Ok(0)), "{answers:?}");
    assert_eq!(ages.get_with("ann", slow(1, 99)).await, Ok(0));

    let stats = ages.stats();
    assert_eq!(
        (stats.loads, stats.coalesced, stats.misses, stats.hits),
        (1, 9, 10, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_neither_cached_nor_shared() {
    let ages = Ages::new(100);
    let first_fails = async |reader| {
        slow(1, reader)
            .await
            .and(if reader == 0 { Err(Down(0)) } else { Ok(37) })
    };

    let answers = ten_readers(&ages, first_fails).await;

    assert_eq!(answers.iter().filter(|age| **age == Ok(37)).count(), 9);
    assert_eq!((ages.stats().failed_loads, ages.stats().loads), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn callers_of_a_database_that_is_down_do_not_fail_one_after_the_other() {
    let ages = Ages::new(100);
    let start = Instant::now();

    let answers = ten_readers(&ages, async |reader| slow(1, reader).await.and(Err(Down(reader)))).await;

    assert!(
        (0..10).all(|reader| answers.contains(&Err(Down(reader)))),
        "{answers:?}"
    );
    assert_eq!(start.elapsed(), 3 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn waiting_callers_share_a_failure_of_their_own_type() {
    let ages = Ages::new(100);
    let fails = async |reader| slow(1, 0).await.and(Err(Down(reader)));

    let (first, same_type, other_type) = tokio::join!(
        ages.try_get_with("ann", fails(1)),
        ages.try_get_with("ann", fails(2)),
        ages.try_get_with("ann", async { Err("other") }),
    );

    assert_eq!(
        [first, same_type],
        [Err(Arc::new(Down(1))), Err(Arc::new(Down(1)))]
    );
    assert_eq!(other_type, Err(Arc::new("other")));
    assert_eq!(ages.try_get_with("ann", slow(1, 37)).await, Ok(37));
}

#[tokio::test(start_paused = true)]
async fn callers_that_wait_for_their_turn_get_the_first_value_that_is_loaded() {
    let ages = Ages::new(100);
    let recovery = Instant::now() + 4 * SECOND;

    let mut readers = JoinSet::new();
    for _ in 0..500 {
        let ages = ages.clone();
        let load = async move {
            let age = slow(1, 37).await;
            if Instant::now() < recovery {
                Err(Down(0))
            } else {
                age
            }
        };
        readers.spawn(async move { ages.get_with("ann", load).await });
    }
    readers.join_all().await;

    assert_eq!(Instant::now(), recovery);
    assert_eq!((ages.stats().failed_loads, ages.stats().loads), (2 + 8, 8));
}

#[tokio::test(start_paused = true)]
async fn after_a_slow_load_callers_with_a_timeout_do_not_time_out_one_after_the_other() {
    let ages = Ages::builder().load_timeout(3_600 * SECOND).build();

    let mut readers = JoinSet::new();
    for reader in 0..200 {
        let ages = ages.clone();
        let load = slow(if reader == 0 { 60 } else { 10 }, 37);
        readers.spawn(async move { timeout(50 * SECOND, ages.try_get_with("ann", load)).await });
        sleep(1_010 * SECOND / 1_000).await;
    }

    // Those that arrived in the first ten seconds cannot wait for the second load.
    let timeouts = readers
        .join_all()
        .await
        .into_iter()
        .filter(Result::is_err)
        .count();
    assert_eq!(timeouts, 10);
}

#[tokio::test(start_paused = true)]
async fn an_overdue_load_is_kept_unless_its_key_was_invalidated() {
    for (is_invalidated, expected) in [(false, Some(37)), (true, None)] {
        let ages = Ages::builder().load_timeout(10 * SECOND).build();
        let check = async {
            sleep(12 * SECOND).await;
            if is_invalidated {
                ages.invalidate("ann").await.unwrap();
            }
            sleep(4 * SECOND).await;
            ages.get("ann").await
        };

        let (_, _, cached) = tokio::join!(
            ages.get_with("ann", slow(15, 37)),
            ages.get_with("ann", slow(15, 38)),
            check
        );

        assert_eq!([cached, ages.get("ann").await], [expected; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_load_undoes_no_change() {
    for (change, expected) in [
        ("invalidate", None),
        ("invalidate_all", None),
        ("insert", Some(38)),
    ] {
        let ages = Ages::new(100);
        let write = async {
            sleep(SECOND).await;
            match change {
                "invalidate" => ages.invalidate("ann").await,
                "invalidate_all" => ages.invalidate_all().await,
                _ => ages.insert("ann".to_owned(), 38).await,
            }
        };

        let (late, written) = tokio::join!(ages.get_with("ann", slow(2, 37)), write);

        written.unwrap();
        assert_eq!((late, ages.get("ann").await), (Ok(37), expected), "{change}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_after_an_invalidation_does_not_wait_for_an_older_load() {
    let ages = Ages::new(100);
    let start = Instant::now();

    let after = async {
        sleep(SECOND).await;
        ages.invalidate("ann").await.unwrap();
        (ages.get_with("ann", slow(1, 38)).await, start.elapsed())
    };

    let (_, after) = tokio::join!(ages.get_with("ann", slow(9, 37)), after);

    assert_eq!(after, (Ok(38), 2 * SECOND));
    assert_eq!(ages.get("ann").await, Some(38));
}

#[tokio::test(start_paused = true)]
async fn a_hung_load_is_replaced_even_if_no_caller_waits_that_long() {
    let ages = Ages::builder().load_timeout(10 * SECOND).build();
    let impatient = async {
        let mut attempts = 1;
        while timeout(3 * SECOND, ages.get_with("ann", slow(1, 38)))
            .await
            .is_err()
        {
            attempts += 1;
        }

        attempts
    };

    let (hung, attempts) = tokio::join!(ages.get_with("ann", slow(3_600, 37)), impatient);

    assert_eq!((hung, attempts), (Ok(37), 4));
    assert_eq!(ages.get("ann").await, Some(38));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_caller_leaves_the_load_to_the_next() {
    let ages = Ages::new(100);
    let start = Instant::now();
    let dropped = timeout(SECOND, ages.get_with("ann", pending::<Result<u32, Down>>()));

    let (dropped, next) = tokio::join!(dropped, ages.get_with("ann", slow(1, 37)));

    assert!(dropped.is_err());
    assert_eq!(
        (next, start.elapsed(), ages.get("ann").await),
        (Ok(37), 2 * SECOND, Some(37))
    );
}

#[tokio::test(start_paused = true)]
async fn a_load_borrows_and_sees_the_task_locals_of_its_caller() {
    tokio::task_local!(static TENANT: u32);
    let ages = Ages::new(100);
    let calls = AtomicU32::new(0);

    let load = async {
        sleep(SECOND).await;
        calls.fetch_add(1, Relaxed);
        TENANT.get()
    };

    assert_eq!(TENANT.scope(7, ages.get_or_insert_with("ann", load)).await, 7);
    assert_eq!(calls.load(Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn loads_that_wait_for_each_other_end() {
    let ages = Ages::new(100);
    let start = Instant::now();

    let older_than = async |other: &str| {
        sleep(SECOND).await;
        Ok::<_, Down>(ages.get_with(other, slow(0, 30)).await? + 1)
    };

    let both = tokio::join!(
        ages.get_with("ann", older_than("bob")),
        ages.get_with("bob", older_than("ann"))
    );

    assert_matches!(both, (Ok(31), Ok(32)) | (Ok(32), Ok(31)));
    assert!(start.elapsed() < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn reads_keep_an_entry_from_being_idle_but_not_beyond_its_time_to_live() {
    let ages = Ages::builder()
        .time_to_live(10 * SECOND)
        .time_to_idle(4 * SECOND)
        .build();
    ages.insert("ann".to_owned(), 37).await.unwrap();
    ages.insert("bob".to_owned(), 41).await.unwrap();

    for _ in 0..3 {
        advance(3 * SECOND).await;
        assert_eq!(ages.get("ann").await, Some(37));
    }

    assert_eq!(ages.get("bob").await, None);

    advance(SECOND).await;
    assert_eq!(ages.get("ann").await, None);
}

#[tokio::test(start_paused = true)]
async fn the_shortest_lifetime_of_an_entry_applies() {
    let ages = SimpleCache::<u32, Option<u32>>::builder()
        .time_to_live(4 * SECOND)
        .expire_after(|seconds, _| *seconds * SECOND)
        .negative_ttl(2 * SECOND)
        .build();
    for (key, age) in [(1, Some(37)), (8, None), (3, Some(37)), (9, Some(37))] {
        ages.get_or_insert_with(&key, async { age }).await;
    }

    for (key, remaining) in [(1, 3), (8, 2), (3, 1), (9, 0)] {
        assert!(ages.get(&key).await.is_some(), "{key}");
        advance(SECOND).await;
        assert_eq!(ages.entry_count().await.unwrap(), remaining);
        assert_eq!(ages.get(&key).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn an_old_value_stands_in_only_for_a_failed_load_and_only_on_request() {
    let down = async || slow(1, 0).await.and(Err(Down(0)));
    let strict = Ages::builder().time_to_live(SECOND).build();
    let ages = Ages::builder()
        .time_to_live(SECOND)
        .stale_if_error(10 * SECOND)
        .build();
    for name in ["ann", "bob", "cy"] {
        strict.insert(name.to_owned(), 37).await.unwrap();
        ages.insert(name.to_owned(), 37).await.unwrap();
    }
    ages.invalidate("cy").await.unwrap();
    advance(SECOND).await;

    assert_eq!(strict.get_with("ann", down()).await, Err(Down(0)));
    assert_eq!(ages.get("ann").await, None);
    assert!(
        ten_readers(&ages, |_| down())
            .await
            .iter()
            .all(|age| *age == Ok(37))
    );
    assert_eq!((ages.stats().failed_loads, ages.stats().stale_hits), (1, 10));
    assert_eq!(ages.get_with("cy", down()).await, Err(Down(0)));

    assert_eq!(ages.get_with("bob", slow(1, 38)).await, Ok(38));
    assert_eq!(ages.get("bob").await, Some(38));

    advance(10 * SECOND).await;
    assert_eq!(ages.get_with("ann", down()).await, Err(Down(0)));
}

#[tokio::test(start_paused = true)]
async fn a_cache_that_keeps_nothing_says_why_until_it_serves_a_value() {
    let ages = Ages::builder().max_weight(10, |_, age| *age as usize).build();
    let read_heavy = async |times| {
        for _ in 0..times {
            ages.get_or_insert_with("ann", async { 37 }).await;
        }
    };

    read_heavy(9).await;
    assert_eq!(ages.stats().rejected, 9);
    assert!(ages.last_rejection().unwrap().contains("weighs 37"));
    ages.health().await.unwrap();

    read_heavy(1).await;
    assert!(ages.health().await.unwrap_err().to_string().contains("weighs 37"));
    advance(10 * SECOND).await;
    ages.health().await.unwrap();

    read_heavy(1).await;
    ages.health().await.unwrap_err();
    ages.insert("bob".to_owned(), 4).await.unwrap();
    assert_eq!(ages.get("bob").await, Some(4));
    ages.health().await.unwrap();
}

#[tokio::test]
async fn a_read_can_be_spawned_although_its_error_cannot() {
    let read = tokio::spawn(async {
        let load = async { Ok::<_, Box<dyn std::error::Error>>(37) };
        Ages::new(100).get_with("ann", load).await.ok()
    });

    assert_eq!(read.await.unwrap(), Some(37));
}

#[tokio::test]
async fn entries_expire_by_a_clock_of_the_user() {
    let clock = ManualClock::new();
    let ages = Ages::builder().time_to_live(SECOND).clock(clock.clone()).build();
    ages.insert("ann".to_owned(), 37).await.unwrap();
    assert_eq!(ages.get("ann").await, Some(37));

    clock.advance(SECOND);

    assert_eq!(ages.get("ann").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_full_cache_stores_the_values_of_many_concurrent_loads() {
    let ages: SimpleCache<u32, u32> = SimpleCache::new(100);
    for key in 100..200 {
        ages.insert(key, 0).await.unwrap();
    }

    let mut readers = JoinSet::new();
    for key in 0..50 {
        let ages = ages.clone();
        readers.spawn(async move { ages.get_with(&key, slow(2, 37)).await });
    }

    sleep(SECOND).await;
    ages.invalidate(&0).await.unwrap();
    ages.insert(1, 38).await.unwrap();
    readers.join_all().await;

    assert_eq!(ages.get(&0).await, None);
    assert_ne!(ages.get(&1).await, Some(37));

    // Only those two fills were refused. The policy decides how long the other values stay.
    assert_eq!((ages.stats().loads, ages.stats().refused_revoked), (50, 2));
}

#[tokio::test]
async fn the_capacity_and_the_weight_are_limits() {
    let weighed = SimpleCache::builder().max_weight(20, |_, _| 4).build();
    let caches = [
        (SimpleCache::new(0), 0),
        (SimpleCache::new(10), 10),
        (SimpleCache::new(u64::MAX), 50),
        (weighed, 5),
    ];

    for (cache, expected) in caches {
        // In memory, keys need no encoding.
        for key in 0..50 {
            assert_eq!(cache.get_or_insert_with(&('k', key), async { key }).await, key);
        }

        let mut kept = 0;
        for key in 0..50 {
            kept += usize::from(cache.get(&('k', key)).await.is_some());
        }
        assert_eq!(kept, expected);
    }
}

#[tokio::test]
async fn a_cache_serves_requests_of_a_web_server() {
    async fn hello(ages: Ages) -> String {
        let name = "ann".to_owned();
        ages.insert(name.clone(), 36).await.unwrap();
        ages.invalidate(&name).await.unwrap();
        let Ok(age) = ages.get_with(&name, async { Ok::<_, Infallible>(37) }).await;
        format!("{name} is {age}")
    }

    assert_eq!(answered(hello, Ages::new(100)).await, "ann is 37");
}

#[test]
fn a_miss_and_a_hit_that_wait_for_nothing_end_at_the_first_poll() {
    let ages = Ages::builder().time_to_live(3_600 * SECOND).build();

    for age in [37, 0] {
        let read = pin!(ages.get_or_insert_with("ann", async { age }));
        assert_eq!(
            read.poll(&mut Context::from_waker(Waker::noop())),
            Poll::Ready(37)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_cache_in_memory_expires_after_an_hour_by_default() {
    let hour = 3_600 * SECOND;
    let backend = cache::Backend::open("memory:").await.unwrap();
    let open = async |builder: cache::SimpleBuilder<u64, String>, name| {
        builder.open_with(&backend, name, cache::Raw).await.unwrap()
    };

    let builder = SimpleCache::builder;
    for (cache, expires) in [
        (open(builder(), "default").await, true),
        (open(builder().time_to_idle(2 * hour), "idle").await, true),
        (
            open(builder().time_to_live(Duration::MAX), "lasting").await,
            false,
        ),
        (
            open(builder().expire_after(move |_, _| 2 * hour), "own").await,
            false,
        ),
        (SimpleCache::new(10), true),
        (builder().build(), true),
        (builder().time_to_idle(2 * hour).build(), true),
        (builder().stale_if_error(hour).build(), true),
        (builder().time_to_live(2 * hour).build(), false),
        (builder().time_to_live(Duration::MAX).build(), false),
        (builder().expire_after(move |_, _| 2 * hour).build(), false),
    ] {
        cache.insert(7, "seven".to_owned()).await.unwrap();
        advance(hour - SECOND).await;
        assert!(cache.get(&7).await.is_some());

        advance(SECOND).await;
        assert_eq!(cache.get(&7).await.is_none(), expires, "{cache:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_negative_ttl_leaves_other_values_their_time_to_live() {
    let builder = || SimpleCache::<u64, Option<u32>>::builder().negative_ttl(SECOND);

    for (cache, expires) in [
        (builder().build(), true),
        (builder().time_to_live(Duration::MAX).build(), false),
    ] {
        cache.insert(1, Some(37)).await.unwrap();
        cache.insert(2, None).await.unwrap();
        advance(SECOND).await;
        assert_eq!((cache.get(&1).await, cache.get(&2).await), (Some(Some(37)), None));

        advance(3_599 * SECOND).await;
        assert_eq!(cache.get(&1).await.is_none(), expires);
    }
}

#[tokio::test(start_paused = true)]
async fn the_load_timeout_starts_with_the_first_waiter() {
    let ages = Ages::builder().load_timeout(10 * SECOND).build();
    let start = Instant::now();
    let read_at = async |seconds: u32| {
        sleep(seconds * SECOND).await;
        (ages.get_with("ann", slow(1, seconds)).await, start.elapsed())
    };

    let (_, first, second) = tokio::join!(ages.get_with("ann", slow(60, 0)), read_at(4), read_at(8));

    assert_eq!(first, second);
    assert_eq!(first.1, 15 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn an_overdue_load_and_its_successor_do_not_depend_on_each_other() {
    for fails in [1, 2] {
        let ages = Ages::builder().load_timeout(10 * SECOND).build();
        // The load that fails ends first, while both are running.
        let load = async |number: u32| match number == fails {
            true => slow(22 - 10 * number, 0).await.and(Err(Down(number))),
            false => slow(30, number).await,
        };

        let (_, _) = tokio::join!(ages.get_with("ann", load(1)), ages.get_with("ann", load(2)));

        assert_eq!(ages.get("ann").await, Some(3 - fails));
    }
}

#[tokio::test(start_paused = true)]
async fn reads_keep_entries_from_being_idle_while_others_come_and_go() {
    let builder = SimpleCache::<u32, u32>::builder().max_capacity(600);
    let ages = builder.time_to_idle(4 * SECOND).build();
    for key in 0..50 {
        ages.insert(key, key).await.unwrap();
    }

    for round in 1..30 {
        advance(3 * SECOND).await;
        for key in 0..50 {
            assert_eq!(ages.get(&key).await, Some(key), "round {round}");
        }
        for key in round * 1_000..round * 1_000 + 200 {
            ages.insert(key, key).await.unwrap();
        }
    }

    assert_eq!(ages.entry_count().await.unwrap(), 50 + 2 * 200);
}

#[tokio::test(start_paused = true)]
async fn a_load_replaces_a_stale_value_for_all_caches_of_its_name() {
    let backend = cache::Backend::open("memory:").await.unwrap();
    let open = async |stale| {
        let builder = SimpleCache::<u64, String>::builder().time_to_live(SECOND);
        let opened = builder
            .stale_if_error(stale)
            .open_with(&backend, "names", cache::Raw);
        opened.await.unwrap()
    };
    let (lenient, strict) = (open(60 * SECOND).await, open(Duration::ZERO).await);

    for name in ["ann", "bob"] {
        lenient.get_or_insert_with(&7, async { name.to_owned() }).await;
        assert_eq!(strict.to_vec().unwrap(), [(7, name.to_owned())]);
        advance(SECOND).await;
    }
    assert_eq!((lenient.stats().loads, strict.stats().loads), (2, 0));
}
