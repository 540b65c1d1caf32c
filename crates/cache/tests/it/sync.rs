//! A `SyncCache`, on plain threads and inside Tokio's runtimes.

use std::{
    panic::resume_unwind,
    sync::{
        Arc, Barrier,
        atomic::{AtomicU64, Ordering::SeqCst},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use cache::{Clock, ManualClock, SimpleBuilder, SyncCache, Time};
use testkit::eventually;
use tokio::{runtime, task::coop};

type Numbers = SyncCache<u64, u64>;
type Loaded = Result<u64, &'static str>;

const DEADLINE: Duration = Duration::from_secs(30);
const HOUR: Duration = Duration::from_hours(1);

/// Where a caller runs.
#[derive(Clone, Copy, PartialEq)]
enum Location {
    Thread,
    CurrentThreadRuntime,
    MultiThreadRuntime,
    PausedRuntime,
    TaskWithoutBudget,
}

const LOCATIONS: [Location; 5] = [
    Location::Thread,
    Location::CurrentThreadRuntime,
    Location::MultiThreadRuntime,
    Location::PausedRuntime,
    Location::TaskWithoutBudget,
];

impl Location {
    /// Runs `call` in a new place of this kind. Only the paused runtime has timers.
    fn spawn<T: Send + 'static>(
        self,
        numbers: &Numbers,
        call: impl FnOnce(&Numbers) -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let numbers = numbers.clone();
        thread::spawn(move || {
            let mut single = runtime::Builder::new_current_thread();
            let runtime = match self {
                Self::Thread => return call(&numbers),
                Self::CurrentThreadRuntime | Self::TaskWithoutBudget => single.build(),
                Self::MultiThreadRuntime => runtime::Builder::new_multi_thread().worker_threads(1).build(),
                Self::PausedRuntime => single.enable_time().start_paused(true).build(),
            };

            let runtime = runtime.unwrap();
            let task = runtime.spawn(async move {
                while self == Self::TaskWithoutBudget && coop::has_budget_remaining() {
                    coop::consume_budget().await;
                }
                call(&numbers)
            });
            runtime.block_on(task).unwrap()
        })
    }
}

/// A load of key 1 that runs until the test ends it.
struct HeldLoad {
    result: mpsc::SyncSender<Loaded>,
    caller: JoinHandle<Loaded>,
}

impl HeldLoad {
    fn start(location: Location, numbers: &Numbers) -> Self {
        let (start, started) = mpsc::sync_channel(1);
        let (result, released) = mpsc::sync_channel(1);
        let load = move || {
            start.send(()).unwrap();
            released
                .recv()
                .unwrap_or_else(|error| resume_unwind(Box::new(error)))
        };

        let caller = location.spawn(numbers, |numbers| {
            numbers.try_get_with(&1, load).map_err(|error| *error)
        });
        started.recv_timeout(DEADLINE).unwrap();
        Self { result, caller }
    }

    fn finish(self, loaded: Loaded) {
        self.result.send(loaded).unwrap();
        assert_eq!(join(self.caller), loaded);
    }

    fn panic(self) {
        drop(self.result);
        assert!(self.caller.join().is_err());
    }
}

/// With this timeout, a caller that is never woken fails its test.
fn builder() -> SimpleBuilder<u64, u64> {
    Numbers::builder().load_timeout(HOUR)
}

fn join<T>(caller: JoinHandle<T>) -> T {
    eventually(DEADLINE, "the call returns", || caller.is_finished());
    caller.join().unwrap()
}

/// Starts a caller of key 1 in each place, and returns once all are waiting. Their own loads would return 2.
fn waiting_callers(numbers: &Numbers) -> [JoinHandle<Loaded>; 5] {
    let read = |numbers: &Numbers| numbers.try_get_with(&1, || Loaded::Ok(2)).map_err(|error| *error);
    let callers = LOCATIONS.map(|location| location.spawn(numbers, read));
    eventually(DEADLINE, "all callers wait", || numbers.stats().coalesced == 5);
    callers
}

#[test]
fn every_method_works_in_every_place() {
    for location in LOCATIONS {
        join(location.spawn(&Numbers::new(100), |numbers| {
            assert_eq!(numbers.get(&1), None);
            assert_eq!(numbers.get_or_insert_with(&1, || 10), 10);
            assert_eq!(numbers.get_or_insert_with(&1, || 11), 10);
            assert_eq!((numbers.stats().misses, numbers.stats().hits), (2, 1));

            numbers.insert(2, 20);
            numbers.insert(3, 30);
            assert_eq!(numbers.entry_count(), 3);

            numbers.invalidate(&1);
            // The predicate may use the cache.
            numbers.invalidate_if(|key, _| numbers.get(key) == Some(20));
            assert_eq!(numbers.to_vec(), [(3, 30)]);

            numbers.invalidate_all();
            assert_eq!(numbers.entry_count(), 0);
        }));
    }
}

#[test]
fn callers_share_a_value_or_an_error_but_only_a_value_is_cached() {
    for location in LOCATIONS {
        for loaded in [Ok(1), Err("down")] {
            let numbers = builder().build_sync();
            let load = HeldLoad::start(location, &numbers);
            let callers = waiting_callers(&numbers);

            load.finish(loaded);

            assert_eq!(callers.map(join), [loaded; 5]);
            assert_eq!(numbers.get(&1), loaded.ok());
        }
    }
}

#[test]
fn after_a_panic_one_waiting_caller_loads() {
    for location in LOCATIONS {
        let numbers = builder().build_sync();
        let load = HeldLoad::start(location, &numbers);
        let callers = waiting_callers(&numbers);

        load.panic();

        assert_eq!(callers.map(join), [Ok(2); 5]);
        assert_eq!((numbers.stats().loads, numbers.stats().coalesced), (1, 5));
    }
}

/// A caller waits for loads whose errors have another type than its own, so it cannot share them.
#[test]
fn a_caller_loads_by_itself_after_two_failures() {
    for location in LOCATIONS {
        let numbers = builder().build_sync();
        let mut load = HeldLoad::start(Location::Thread, &numbers);
        let caller = location.spawn(&numbers, |numbers| numbers.try_get_with(&1, || Err(2)));
        eventually(DEADLINE, "the caller waits", || numbers.stats().coalesced == 1);

        // Each load starts before the previous one fails, so that the caller finds another one to wait for.
        eventually(DEADLINE, "the caller gives up waiting", || {
            numbers.invalidate(&1);
            let next = HeldLoad::start(Location::Thread, &numbers);
            std::mem::replace(&mut load, next).finish(Err("down"));
            caller.is_finished()
        });

        assert_eq!(join(caller), Err(Arc::new(2)));
        load.finish(Ok(1));
    }
}

#[test]
fn a_hung_load_is_replaced_and_delays_no_later_miss() {
    for location in LOCATIONS {
        let clock = ManualClock::new();
        let builder = builder().clock(clock.clone()).time_to_live(HOUR);
        let numbers = builder.load_timeout(Duration::from_millis(20)).build_sync();
        let hung = HeldLoad::start(Location::Thread, &numbers);

        let caller = location.spawn(&numbers, |numbers| numbers.get_or_insert_with(&1, || 2));
        assert_eq!(join(caller), 2);
        assert_eq!(numbers.get(&1), Some(2));

        clock.advance(HOUR);
        let waits = numbers.stats().coalesced;
        assert_eq!(numbers.get_or_insert_with(&1, || 3), 3);
        assert_eq!(numbers.stats().coalesced, waits);

        hung.finish(Ok(1));
        assert_eq!(numbers.get(&1), Some(3));
    }
}

#[test]
fn a_load_may_read_other_keys_and_its_own() {
    fn fibonacci(numbers: &Numbers, n: u64) -> u64 {
        numbers.get_or_insert_with(&n, || match n {
            0 | 1 => numbers.get_or_insert_with(&n, || n),
            _ => fibonacci(numbers, n - 1) + fibonacci(numbers, n - 2),
        })
    }

    let numbers = builder().build_sync();
    let callers = LOCATIONS.map(|location| location.spawn(&numbers, |numbers| fibonacci(numbers, 30)));

    assert_eq!(callers.map(join), [832_040; 5]);
    // One load for each key, and two that bypass the cache.
    assert_eq!(numbers.stats().loads, 31 + 2);
}

#[test]
fn loads_that_read_each_other_do_not_deadlock() {
    for location in LOCATIONS {
        let numbers = builder().build_sync();
        let both_loading = Arc::new(Barrier::new(2));

        let callers = [(1, 2), (2, 1)].map(|(own, other)| {
            let both_loading = Arc::clone(&both_loading);
            location.spawn(&numbers, move |numbers| {
                numbers.get_or_insert_with(&own, || {
                    both_loading.wait();
                    numbers.get_or_insert_with(&other, || 7)
                })
            })
        });

        assert_eq!(callers.map(join), [7, 7]);
    }
}

/// More loads are running than the cache has room for.
#[test]
fn a_slow_load_is_cached_in_a_full_cache() {
    fn nest(numbers: &Numbers, depth: u64) -> u64 {
        numbers.get_or_insert_with(&depth, || if depth == 0 { 7 } else { nest(numbers, depth - 1) })
    }

    let numbers = Numbers::new(4);
    nest(&numbers, 20);
    assert_eq!(numbers.get(&20), Some(7));
}

#[test]
fn an_expired_value_is_served_only_if_its_load_fails() {
    let clock = ManualClock::new();
    let builder = builder().clock(clock.clone()).time_to_live(2 * HOUR);
    let numbers = builder.stale_if_error(HOUR).build_sync();
    numbers.insert(1, 1);

    for (cached, during_outage) in [(Some(1), Some(1)), (None, Some(1)), (None, None)] {
        clock.advance(HOUR);
        assert_eq!(numbers.get(&1), cached);
        assert_eq!(numbers.try_get_with(&1, || Err("down")).ok(), during_outage);
    }
}

#[tokio::test(start_paused = true)]
async fn entries_expire_after_an_hour_by_default() {
    for numbers in [Numbers::new(10), Numbers::builder().build_sync()] {
        numbers.insert(1, 1);
        for cached in [Some(1), None] {
            tokio::time::advance(HOUR / 2).await;
            assert_eq!(numbers.get(&1), cached);
        }
    }
}

#[test]
fn a_cache_that_keeps_entries_for_ever_reads_no_clock() {
    #[derive(Debug)]
    struct Unused;

    impl Clock for Unused {
        fn now(&self) -> Time {
            panic!("the clock was read");
        }
    }

    let numbers = builder().clock(Unused).time_to_live(Duration::MAX).build_sync();
    numbers.insert(1, 1);
    assert_eq!(numbers.get(&1), Some(1));
    assert_eq!(numbers.get_or_insert_with(&2, || 2), 2);
    assert_eq!(numbers.entry_count(), 2);
}

#[test]
fn an_idle_time_applies_without_a_time_to_live() {
    let clock = ManualClock::new();
    let builder = builder().clock(clock.clone()).time_to_live(Duration::MAX);
    let numbers = builder.time_to_idle(2 * HOUR).build_sync();
    numbers.insert(1, 1);

    for (pause, cached) in [(HOUR, Some(1)), (HOUR, Some(1)), (2 * HOUR, None)] {
        clock.advance(pause);
        assert_eq!(numbers.get(&1), cached);
    }
}

#[test]
fn the_default_clock_runs_without_a_runtime() {
    let numbers = builder().time_to_live(Duration::from_millis(5)).build_sync();
    numbers.insert(1, 1);
    eventually(DEADLINE, "the entry expires", || numbers.get(&1).is_none());
}

#[test]
fn a_late_load_undoes_no_change() {
    let changes: [fn(&Numbers); 4] = [
        |numbers| numbers.insert(1, 2),
        |numbers| numbers.invalidate(&1),
        |numbers| numbers.invalidate_if(|_, value| *value == 1),
        Numbers::invalidate_all,
    ];

    for change in changes {
        let numbers = builder().build_sync();
        let late = HeldLoad::start(Location::Thread, &numbers);
        let callers = waiting_callers(&numbers);

        change(&numbers);
        late.finish(Ok(1));

        assert_eq!(callers.map(join), [Ok(2); 5]);
        assert_eq!(numbers.get(&1), Some(2));
    }
}

/// Each thread keeps raising a shared version and invalidating older ones, and reads the cache in between.
#[test]
fn no_read_is_older_than_a_finished_invalidation() {
    for capacity in [2, 100] {
        let numbers = builder().max_capacity(capacity).build_sync();
        let versions = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);

        let callers = LOCATIONS.map(|location| {
            let versions = Arc::clone(&versions);
            location.spawn(&numbers, move |numbers| {
                let [written, invalidated] = &*versions;
                for _ in 0..200 {
                    let version = written.fetch_add(1, SeqCst) + 1;
                    numbers.invalidate_if(|_, value| *value < version);
                    invalidated.fetch_max(version, SeqCst);

                    for key in 0..5 {
                        let least = invalidated.load(SeqCst);
                        assert!(numbers.get_or_insert_with(&key, || written.load(SeqCst)) >= least);
                    }
                }
            })
        });

        callers.into_iter().for_each(join);
    }
}

#[test]
fn a_panic_after_the_load_releases_its_waiters() {
    let weigh = |_: &u64, value: &u64| {
        if *value == 1 {
            resume_unwind(Box::new(()))
        } else {
            1
        }
    };
    let numbers = builder().max_weight(10, weigh).build_sync();
    let load = HeldLoad::start(Location::Thread, &numbers);
    let callers = waiting_callers(&numbers);

    load.result.send(Ok(1)).unwrap();

    assert!(load.caller.join().is_err());
    assert_eq!(callers.map(join), [Ok(2); 5]);
}

/// More threads are running than have counters of their own, and later threads take over those of earlier ones.
#[test]
fn the_counts_of_many_threads_are_exact() {
    const THREADS: u64 = 80;
    const READS: u64 = 500;
    let numbers = Numbers::new(10);
    numbers.insert(1, 1);

    for round in 1..=2 {
        let all_counting = Barrier::new(THREADS as usize);
        thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    assert_eq!(numbers.get(&2), None);
                    all_counting.wait();
                    (0..READS).for_each(|_| assert_eq!(numbers.get(&1), Some(1)));
                });
            }
        });

        let stats = numbers.stats();
        assert_eq!(
            (stats.misses, stats.hits),
            (round * THREADS, round * THREADS * READS)
        );
    }
}
