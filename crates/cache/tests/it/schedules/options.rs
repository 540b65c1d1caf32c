//! Seeded schedules for random combinations of the options of a `SimpleCache`, on the paused clock of Tokio.

use std::{cell::RefCell, rc::Rc, time::Duration};

use cache::SimpleCache;
use tokio::{
    task::{JoinSet, LocalSet},
    time::{Instant, sleep},
};

use super::{schedules, world::Chance};

const KEYS: u64 = 4;
const SECOND: Duration = Duration::from_secs(1);

/// The version of a row, or `None` for every third version, in which the row is deleted.
type Value = Option<u64>;

fn row(version: u64) -> Value {
    (version % 3 != 2).then_some(version)
}

fn weight(value: Value) -> u64 {
    value.map_or(1, |version| 1 + version % 4)
}

fn own_lifetime(value: Value) -> Duration {
    SECOND * value.map_or(9, |version| 1 + version as u32 % 7)
}

#[derive(Clone, Copy, Debug)]
struct Options {
    max_capacity: Option<u64>,
    max_weight: Option<u64>,
    time_to_live: Option<Duration>,
    time_to_idle: Option<Duration>,
    has_expire_after: bool,
    negative_ttl: Option<Duration>,
    stale_if_error: Option<Duration>,
}

impl Options {
    fn draw(chance: &Chance) -> Self {
        let maybe = |least: u64, spread: u64| chance.one_in(2).then(|| least + chance.below(spread));
        Self {
            max_capacity: maybe(2, 4),
            max_weight: maybe(4, 10),
            time_to_live: maybe(1, 8).map(Duration::from_secs),
            time_to_idle: maybe(1, 30).map(Duration::from_secs),
            has_expire_after: chance.one_in(2),
            negative_ttl: maybe(1, 3).map(Duration::from_secs),
            stale_if_error: maybe(1, 20).map(Duration::from_secs),
        }
    }

    fn build(self) -> SimpleCache<u64, Value> {
        let mut builder = SimpleCache::builder();
        if let Some(entries) = self.max_capacity {
            builder = builder.max_capacity(entries);
        }
        if let Some(max) = self.max_weight {
            builder = builder.max_weight(max, |_, value| weight(*value) as usize);
        }
        if let Some(duration) = self.time_to_live {
            builder = builder.time_to_live(duration);
        }
        if let Some(duration) = self.time_to_idle {
            builder = builder.time_to_idle(duration);
        }
        if self.has_expire_after {
            builder = builder.expire_after(|_, value| own_lifetime(*value));
        }
        if let Some(duration) = self.negative_ttl {
            builder = builder.negative_ttl(duration);
        }
        builder
            .stale_if_error(self.stale_if_error.unwrap_or_default())
            .build()
    }

    /// The shortest of the lifetimes that apply to `value`.
    fn lifetime(self, value: Value) -> Option<Duration> {
        let own = self.has_expire_after.then(|| own_lifetime(value));
        let negative = self.negative_ttl.filter(|_| value.is_none());
        [self.time_to_live, own, negative].into_iter().flatten().min()
    }
}

/// What has happened to one key.
#[derive(Debug, Default)]
struct History {
    version: u64,
    /// The version and the time of each successful load and of each insert.
    offered: Vec<(u64, Instant)>,
    last_failure: Option<Instant>,
}

struct World {
    options: Options,
    cache: SimpleCache<u64, Value>,
    histories: [RefCell<History>; KEYS as usize],
}

impl World {
    async fn write(&self, key: u64, inserts: bool) {
        let history = &self.histories[key as usize];
        history.borrow_mut().version += 1;
        let version = history.borrow().version;

        if inserts {
            history.borrow_mut().offered.push((version, Instant::now()));
            self.cache.insert(key, row(version)).await.unwrap();
        } else {
            self.cache.invalidate(&key).await.unwrap();
        }
    }

    /// Reads `key`, and checks that a load or an insert explains the result.
    async fn read(&self, key: u64, load_time: Duration, fails: bool) -> Result<(), String> {
        let history = &self.histories[key as usize];
        let (start, version_at_start) = (Instant::now(), history.borrow().version);

        let load = async {
            let version = history.borrow().version;
            sleep(load_time).await;
            if fails {
                history.borrow_mut().last_failure = Some(Instant::now());
                return Err(());
            }
            history.borrow_mut().offered.push((version, Instant::now()));
            Ok(row(version))
        };
        let Ok(value) = self.cache.try_get_with(&key, load).await else {
            return Ok(());
        };

        let history = history.borrow();
        let has_failed = history.last_failure.is_some_and(|at| at >= start);
        let stale_time = self.options.stale_if_error.filter(|_| has_failed);
        let explains = |&(version, at): &(u64, Instant)| {
            let Some(end) = self.options.lifetime(value).map(|lifetime| at + lifetime) else {
                return row(version) == value && version >= version_at_start;
            };
            let is_fresh = start <= end && version >= version_at_start;
            let is_stale = stale_time.is_some_and(|time| start <= end + time) && version == history.version;
            row(version) == value && (is_fresh || is_stale)
        };

        if history.offered.iter().any(explains) {
            return Ok(());
        }
        Err(format!("{value:?} was read from {start:?} on: {history:?}"))
    }

    async fn check_bounds(&self) -> Result<(), String> {
        let mut total = 0;
        for key in 0..KEYS {
            total += self.cache.get(&key).await.map_or(0, weight);
        }

        let entries = self.cache.entry_count().await.unwrap();
        let exceeds = |limit: Option<u64>, actual| limit.is_some_and(|limit| actual > limit);
        if exceeds(self.options.max_weight, total) || exceeds(self.options.max_capacity, entries) {
            return Err(format!("{entries} entries weigh {total}"));
        }
        Ok(())
    }

    /// Checks that a new value is kept for its lifetime, and that it then stands in for a load that fails.
    async fn check_new_value(&self) -> Result<(), String> {
        self.write(0, true).await;
        let value = row(self.histories[0].borrow().version);
        let lifetime = self.options.lifetime(value).unwrap_or(SECOND * 10);

        // Reads keep it from being idle.
        for _ in 0..lifetime.as_secs() * 2 {
            if self.cache.get(&0).await != Some(value) {
                return Err(format!("{value:?} has ended early"));
            }
            sleep(SECOND / 2).await;
        }

        let is_served = self.options.lifetime(value).is_none() || self.options.stale_if_error.is_some();
        let read = self.cache.get_with(&0, async { Err(()) }).await;
        if read.ok() != is_served.then_some(value) {
            return Err(format!("{value:?} is {read:?} after its lifetime"));
        }
        Ok(())
    }
}

async fn run(options: Options, chance: &Chance) -> Result<(), String> {
    let world = Rc::new(World {
        options,
        cache: options.build(),
        histories: Default::default(),
    });

    let mut reads = JoinSet::new();
    for _ in 0..60 {
        let key = chance.below(KEYS);
        match chance.below(10) {
            0 | 1 => world.write(key, chance.one_in(3)).await,
            2 => world.check_bounds().await?,
            _ => {
                // Loads end between the steps of the schedule, so that the order of the two is clear.
                let load_time = Duration::from_millis(chance.below(30) * 100 + 1);
                let (world, fails) = (world.clone(), chance.one_in(2));
                reads.spawn_local(async move { world.read(key, load_time, fails).await });
            }
        }
        sleep(Duration::from_millis((1 + chance.below(10)) * 100)).await;
    }

    reads.join_all().await.into_iter().collect::<Result<(), _>>()?;
    world.check_new_value().await
}

#[tokio::test(start_paused = true)]
async fn every_combination_of_options_keeps_the_promises_of_each() {
    for seed in 0..schedules().div_ceil(10) {
        let chance = Chance::new(seed);
        let options = Options::draw(&chance);

        let result = LocalSet::new().run_until(run(options, &chance)).await;
        assert_eq!(result, Ok(()), "seed {seed}, {options:?}");
    }
}
