//! The database in memory: a version counter for each row, with simulated latency and an optional replica
//! that lags.
//!
//! The replica stores no rows. Its version of a row is the current one, minus the number of the row's writes
//! within the lag. The hexadecimal constants that are mixed into seeds only separate the random sequences.

use std::{
    collections::{HashMap, VecDeque},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use bench::Rng;
use cache::{Error, ErrorKind, Floor, Reads, Result, Row, Version};
use clock::{Clock, PreciseClock};
use parking_lot::Mutex;

use crate::row::Value;

/// A table whose values are computed from key and version. A load reads an array, and generates the value.
pub(crate) struct Table {
    versions: Box<[AtomicU64]>,
    payload: usize,
    latency: Duration,
    seed: u64,
    /// The number of simulated network delays so far, which seeds the next one.
    delays: AtomicU64,
    lag: Option<LaggingReplica>,
}

/// A replica that lags by `delay` and serves a share of the loads.
#[derive(Debug)]
struct LaggingReplica {
    share: f64,
    delay: Duration,
    seed: u64,
    /// The number of all loads so far, which seeds the next draw.
    loads: AtomicU64,
    /// The number of loads that the replica answered.
    lagging: AtomicU64,
    clock: PreciseClock,
    /// The recent write times of each row, in `SHARDS` maps that are locked separately.
    written: Box<[Mutex<WriteTimes>]>,
}

/// For each key, the times of the writes that the replica may not have yet: in nanoseconds, oldest first.
type WriteTimes = HashMap<u64, VecDeque<u64>>;

/// The initial version of every row.
const FIRST_VERSION: u64 = 1;
const SHARDS: u64 = 64;

impl Table {
    /// Creates a table. A load or a write takes between 0.5 and 1.5 times `latency`.
    pub(crate) fn new(rows: u64, payload: usize, latency: Duration, seed: u64) -> Self {
        let versions = (0..rows).map(|_| AtomicU64::new(FIRST_VERSION)).collect();
        Self {
            versions,
            payload,
            latency,
            seed,
            delays: AtomicU64::new(0),
            lag: None,
        }
    }

    /// Lets a replica that lags by `delay` serve `share` of the loads.
    pub(crate) fn with_lag(self, share: f64, delay: Duration) -> Self {
        let seed = self.seed;
        let loads = AtomicU64::new(0);
        let lagging = AtomicU64::new(0);
        let written = (0..SHARDS).map(|_| Mutex::default()).collect();

        let lag = LaggingReplica {
            share,
            delay,
            seed,
            loads,
            lagging,
            clock: PreciseClock::new(),
            written,
        };

        Self {
            lag: Some(lag),
            ..self
        }
    }

    pub(crate) const fn reads(&self) -> Reads {
        if self.lag.is_some() {
            Reads::MayLag
        } else {
            Reads::Latest
        }
    }

    /// The number of loads that the replica served.
    pub(crate) fn lagging(&self) -> u64 {
        self.lag
            .as_ref()
            .map_or(0, |lag| lag.lagging.load(Ordering::Relaxed))
    }

    pub(crate) async fn load(&self, key: u64) -> Row<Value> {
        self.network_delay().await;
        let row = match &self.lag {
            Some(lag) if lag.answers_next() => self.row(key, |row| lag.version(key, row)),
            _ => self.latest(key),
        };

        self.network_delay().await;
        row
    }

    /// The current row, without a delay.
    pub(crate) fn latest(&self, key: u64) -> Row<Value> {
        self.row(key, |row| row.load(Ordering::Acquire))
    }

    /// Increments the version of the row. Returns the new version, and the floor just below it: loads that
    /// have returned a version up to the floor are outdated.
    pub(crate) async fn store(&self, key: u64) -> Result<(u64, Floor)> {
        self.network_delay().await;

        let Some(row) = self.counter(key) else {
            return Err(Error::new(
                ErrorKind::Invalid,
                "table",
                "store",
                format!("there is no row {key}"),
            ));
        };

        // Both arms return the previous version.
        let version = 1 + match &self.lag {
            Some(lag) => lag.write(key, row),
            None => row.fetch_add(1, Ordering::AcqRel),
        };
        self.network_delay().await;

        // The version is unique to this write.
        Ok((
            version,
            Floor::below(Version::new(version).unwrap_or(Version::MAX)),
        ))
    }

    fn counter(&self, key: u64) -> Option<&AtomicU64> {
        self.versions.get(usize::try_from(key).ok()?)
    }

    fn row(&self, key: u64, version: impl FnOnce(&AtomicU64) -> u64) -> Row<Value> {
        let Some(row) = self.counter(key) else {
            return Row::ABSENT;
        };

        let number = version(row);
        match Version::new(number) {
            Some(version) => Row::new(Value::new(key, number, self.payload, number), version),
            None => Row::ABSENT,
        }
    }

    /// Simulates the network delay of a request or of a response. The times vary, so that responses can
    /// overtake each other.
    async fn network_delay(&self) {
        if !self.latency.is_zero() {
            let number = self.delays.fetch_add(1, Ordering::Relaxed);
            let part = 0.5 + Rng::new(self.seed ^ 0x7761_7973, number).unit();
            tokio::time::sleep((self.latency / 2).mul_f64(part)).await;
        }
    }
}

impl LaggingReplica {
    /// Whether the replica serves this load.
    fn answers_next(&self) -> bool {
        let load = self.loads.fetch_add(1, Ordering::Relaxed);
        let is_lagging = Rng::new(self.seed ^ 0x6c61_6721, load).unit() < self.share;
        self.lagging.fetch_add(u64::from(is_lagging), Ordering::Relaxed);
        is_lagging
    }

    /// Increments the version, and returns the previous one.
    fn write(&self, key: u64, row: &AtomicU64) -> u64 {
        let mut written = self.shard(key).lock();
        let times = written.entry(key).or_default();
        let now = self.clock.now().as_nanos();
        drop_replicated(times, self.horizon(now));
        times.push_back(now);
        row.fetch_add(1, Ordering::AcqRel)
    }

    /// The version that the replica has.
    fn version(&self, key: u64, row: &AtomicU64) -> u64 {
        let mut written = self.shard(key).lock();
        let Some(times) = written.get_mut(&key) else {
            return row.load(Ordering::Acquire);
        };

        drop_replicated(times, self.horizon(self.clock.now().as_nanos()));
        let behind = times.len() as u64;
        if behind == 0 {
            written.remove(&key);
        }

        row.load(Ordering::Acquire)
            .saturating_sub(behind)
            .max(FIRST_VERSION)
    }

    /// The replica has received all writes before this time.
    fn horizon(&self, now: u64) -> u64 {
        now.saturating_sub(u64::try_from(self.delay.as_nanos()).unwrap_or(u64::MAX))
    }

    fn shard(&self, key: u64) -> &Mutex<WriteTimes> {
        &self.written[(key % SHARDS) as usize]
    }
}

fn drop_replicated(times: &mut VecDeque<u64>, horizon: u64) {
    while times.front().is_some_and(|time| *time <= horizon) {
        times.pop_front();
    }
}

backends::impl_debug!(Table { rows: versions.len() });

#[cfg(test)]
mod tests {
    use super::*;

    fn now<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap()
            .block_on(future)
    }

    fn version(row: Row<Value>) -> u64 {
        row.value.map_or(0, |value| value.version)
    }

    #[test]
    fn each_write_has_a_version_of_its_own() {
        let table = Table::new(10, 100, Duration::ZERO, 1);
        assert_eq!(version(now(table.load(3))), 1);

        let (version_of_write, floor) = now(table.store(3)).unwrap();
        assert_eq!((version_of_write, floor.version().get()), (2, 1));
        assert_eq!(version(now(table.load(3))), 2);
        assert_eq!(now(table.load(10)).value.map(|value| value.version), None);
        assert!(now(table.store(10)).is_err());
    }

    #[test]
    fn a_replica_is_behind_by_the_writes_of_its_delay() {
        let hour = Table::new(10, 100, Duration::ZERO, 1).with_lag(1.0, Duration::from_secs(3600));
        for _ in 0..3 {
            now(hour.store(3)).unwrap();
        }

        assert_eq!((version(now(hour.load(3))), version(hour.latest(3))), (1, 4));
        assert_eq!((hour.reads(), hour.lagging()), (Reads::MayLag, 1));

        let none = Table::new(10, 100, Duration::ZERO, 1).with_lag(1.0, Duration::ZERO);
        now(none.store(3)).unwrap();
        assert_eq!(version(now(none.load(3))), 2, "nothing is on its way");
    }
}
