//! Seeded schedules for progress and bounds: how long a read waits, how many loads of a key run, and how many
//! values are held. Time is the paused clock of Tokio.
//!
//! Within a process, a read waits for at most two loads, plus one `load_timeout` if they take longer than
//! that. The cache holds at most twice as many values as are valid.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use cache::{
    Cache, DynStore, Error, Floor, Memory, ReadOnly, Reads, Row, SimpleCache, TokioClock, Version,
    backend::BoxFuture,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{schedules, world::Chance};

/// The default of a `SimpleCache`.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);
const FOR_EVER: Duration = Duration::from_secs(1_000_000);
const KEY: u64 = 0;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Cache,
    TryGetWith,
    GetWith,
}

const KINDS: [Kind; 3] = [Kind::Cache, Kind::TryGetWith, Kind::GetWith];

/// The number of writes before a load began, and a handle by which the copies of values are counted.
type Value = (u64, Arc<()>);

#[derive(Debug, Default)]
struct Database {
    load_time: Duration,
    is_down: bool,
    writes: AtomicU64,
    loads: AtomicU64,
    running: AtomicU64,
    most_running: AtomicU64,
    values: Arc<()>,
}

impl Database {
    async fn load(self: Arc<Self>) -> cache::Result<Value> {
        let writes = self.writes.load(Relaxed);
        self.loads.fetch_add(1, Relaxed);
        let running = self.running.fetch_add(1, Relaxed) + 1;
        self.most_running.fetch_max(running, Relaxed);

        sleep(self.load_time).await;
        self.running.fetch_sub(1, Relaxed);

        if self.is_down {
            return Err(Error::transient("down"));
        }
        Ok((writes, Arc::clone(&self.values)))
    }
}

type Call<T> = Box<dyn Fn(u64) -> BoxFuture<'static, T>>;

/// A cache of any kind in front of a database.
struct Subject {
    database: Arc<Database>,
    /// Returns `None` after a failure.
    read: Call<Option<Value>>,
    invalidate: Call<()>,
}

impl Subject {
    fn new(kind: Kind, ttl: Duration, database: Database) -> Self {
        match kind {
            Kind::Cache => Self::with_source(ttl, Arc::new(database)),
            Kind::TryGetWith | Kind::GetWith => Self::simple(kind, ttl, Arc::new(database)),
        }
    }

    fn with_source(ttl: Duration, database: Arc<Database>) -> Self {
        let rows = Arc::clone(&database);
        let source = ReadOnly::new(Reads::Latest, move |_: u64| {
            let load = Arc::clone(&rows).load();
            async { Ok(Row::new(load.await?, Version::MAX)) }
        });

        let memory = Memory::builder().clock(TokioClock::new()).build();
        let store: Arc<dyn DynStore<u64, Value>> = Arc::new(memory.unwrap());
        let reader = Cache::builder(source, store).time_to_live(ttl).build().unwrap();
        let writer = reader.clone();

        Self {
            database,
            read: Box::new(move |key| {
                let cache = reader.clone();
                Box::pin(async move { cache.get(&key).await.ok().flatten() })
            }),
            invalidate: Box::new(move |key| {
                let cache = writer.clone();
                Box::pin(async move { _ = cache.invalidate(&key, Floor::UNKNOWN).await.unwrap() })
            }),
        }
    }

    fn simple(kind: Kind, ttl: Duration, database: Arc<Database>) -> Self {
        let reader = SimpleCache::<u64, Value>::builder().time_to_live(ttl).build();
        let writer = reader.clone();

        Self {
            database: Arc::clone(&database),
            read: Box::new(move |key| {
                let cache = reader.clone();
                let load = Arc::clone(&database).load();
                Box::pin(async move {
                    match kind {
                        Kind::GetWith => cache.get_with(&key, load).await.ok(),
                        _ => cache.try_get_with(&key, load).await.ok(),
                    }
                })
            }),
            invalidate: Box::new(move |key| {
                let cache = writer.clone();
                Box::pin(async move { cache.invalidate(&key).await.unwrap() })
            }),
        }
    }

    /// Makes 100 reads or writes of one key, about ten in the time of a load. Checks that no read is stale,
    /// and returns the duration of the slowest.
    async fn traffic(&self, chance: &Chance, writes_in_100: u64) -> Duration {
        let mut reads = JoinSet::new();
        for _ in 0..100 {
            if chance.below(100) < writes_in_100 {
                self.database.writes.fetch_add(1, Relaxed);
                (self.invalidate)(KEY).await;
            } else {
                let writes = self.database.writes.load(Relaxed);
                let read = (self.read)(KEY);
                reads.spawn(async move {
                    let start = Instant::now();
                    assert!(read.await.is_none_or(|(seen, _)| seen >= writes), "a stale read");
                    start.elapsed()
                });
            }

            sleep(self.database.load_time * chance.below(20) as u32 / 100).await;
        }

        reads.join_all().await.into_iter().max().unwrap_or_default()
    }
}

/// Returns each kind of cache with each seed. A schedule here has many more steps than one of races.
fn cases() -> impl Iterator<Item = (Kind, u64)> {
    (0..schedules().div_ceil(200)).flat_map(|seed| KINDS.map(|kind| (kind, seed)))
}

/// Returns a database whose loads take up to three times the timeout.
fn database(chance: &Chance, is_down: bool) -> Database {
    Database {
        load_time: Duration::from_secs(1 + chance.below(3 * LOAD_TIMEOUT.as_secs())),
        is_down,
        ..Database::default()
    }
}

#[tokio::test(start_paused = true)]
async fn every_read_ends_within_two_loads_and_a_timeout() {
    for (kind, seed) in cases() {
        let chance = Chance::new(seed);
        // After failures, the callers of `get_with` take turns, because each needs an error of its own.
        let is_down = chance.one_in(3) && kind != Kind::GetWith;
        let subject = Subject::new(kind, FOR_EVER, database(&chance, is_down));

        let slowest = subject.traffic(&chance, chance.below(40)).await;

        let load_time = subject.database.load_time;
        let is_overdue = kind != Kind::Cache && load_time >= LOAD_TIMEOUT;
        let timeout = if is_overdue { LOAD_TIMEOUT } else { Duration::ZERO };
        assert!(
            slowest <= 2 * load_time + timeout,
            "{kind:?}, seed {seed}: {slowest:?} with loads of {load_time:?}"
        );
    }
}

/// Two caches on one store stand for two processes. The one that writes is always first to take the lease.
#[tokio::test(start_paused = true)]
async fn a_read_ends_within_three_loads_while_another_process_keeps_taking_the_lease() {
    let load_time = Duration::from_millis(200);
    let source = Arc::new(ReadOnly::new(Reads::Latest, move |_: u64| async move {
        sleep(load_time).await;
        Ok(Row::new(7, Version::MAX))
    }));
    let store = Arc::new(Memory::builder().clock(TokioClock::new()).build().unwrap());
    let [writer, reader] = [(); 2].map(|()| {
        Cache::builder(Arc::clone(&source), Arc::clone(&store))
            .build()
            .unwrap()
    });

    let writes = async {
        loop {
            writer.invalidate(&KEY, Floor::UNKNOWN).await.unwrap();
            // The load continues without its caller.
            timeout(load_time * 3 / 4, writer.get(&KEY)).await.unwrap_err();
        }
    };

    let start = Instant::now();
    tokio::select! {
        biased;
        () = writes => {}
        value = reader.get(&KEY) => assert_eq!(value.unwrap(), Some(7)),
    }
    assert!(start.elapsed() <= 3 * load_time, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_loads_of_a_key_stay_within_their_bound() {
    for (kind, seed) in cases() {
        let chance = Chance::new(seed);
        // Callers of `get_with` that have waited for a `load_timeout` load regardless of the bound.
        let is_down = chance.one_in(2) && kind != Kind::GetWith;
        let subject = Subject::new(kind, FOR_EVER, database(&chance, is_down));

        subject.traffic(&chance, 0).await;

        // A `SimpleCache` does not count a load that is overdue.
        let database = &subject.database;
        let timeouts = database.load_time.as_secs() / LOAD_TIMEOUT.as_secs();
        let bound = match kind {
            Kind::Cache => 1,
            Kind::GetWith | Kind::TryGetWith => 1 + timeouts,
        };

        // The first load that succeeds is kept, so the bound then holds for all loads together.
        let loads = if is_down {
            &database.most_running
        } else {
            &database.loads
        };
        assert!(
            loads.load(Relaxed) <= bound,
            "{kind:?}, seed {seed}: {database:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn get_with_runs_at_most_nine_failing_loads_while_no_caller_waits_too_long() {
    for seed in 0..schedules().div_ceil(200) {
        let chance = Chance::new(seed);
        let database = Database {
            load_time: Duration::from_millis(100 + chance.below(1_900)),
            is_down: true,
            ..Database::default()
        };
        let subject = Subject::new(Kind::GetWith, FOR_EVER, database);

        subject.traffic(&chance, 0).await;
        assert!(subject.database.most_running.load(Relaxed) <= 9, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn get_with_does_not_queue_without_end_while_loads_fail() {
    let load_time = Duration::from_secs(2);
    let database = Database {
        load_time,
        is_down: true,
        ..Database::default()
    };
    let subject = Subject::new(Kind::GetWith, FOR_EVER, database);

    let start = Instant::now();
    let reads: JoinSet<_> = (0..1_000).map(|_| (subject.read)(KEY)).collect();
    reads.join_all().await;

    // Each caller waits for two loads of others and for its turn, and then runs its own.
    assert!(start.elapsed() <= 3 * load_time + LOAD_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn held_values_stay_within_twice_the_valid_ones() {
    for (kind, seed) in cases().take(schedules().div_ceil(500) as usize) {
        let chance = Chance::new(seed);
        let ttl = Duration::from_secs(5 + chance.below(60));
        let subject = Subject::new(kind, ttl, Database::default());
        let mut load_times = Vec::new();

        // Bursts of new keys alternate with quiet times.
        for _ in 0..20 {
            for _ in 0..=chance.below(100) {
                (subject.read)(load_times.len() as u64).await;
                load_times.push(Instant::now());
            }

            // A value may be held for a second after it has expired.
            let is_recent = |time: &&Instant| time.elapsed() <= ttl + Duration::from_secs(1);
            let valid = load_times.iter().filter(is_recent).count();
            let held = Arc::strong_count(&subject.database.values) - 1;
            assert!(
                held <= 2 * valid,
                "{kind:?}, seed {seed}: {held} held, {valid} valid"
            );

            sleep(ttl * chance.below(150) as u32 / 100).await;
        }
    }
}
