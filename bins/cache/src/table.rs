//! The database in memory: a version counter for each row, with simulated latency and an optional replica
//! that lags.
//!
//! The replica stores no rows. Its version of a row is the current one, minus the number of the row's writes
//! within the lag.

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
    delay_count: AtomicU64,
    replica: Option<LaggingReplica>,
}

/// A replica that lags by `delay` and serves a share of the loads.
#[derive(Debug)]
struct LaggingReplica {
    share: f64,
    delay: Duration,
    seed: u64,
    /// The number of all loads so far, which seeds the next draw.
    loads: AtomicU64,
    /// The number of loads that the replica served.
    served_loads: AtomicU64,
    clock: PreciseClock,
    /// The recent write times of each row, in `SHARDS` maps that are locked separately.
    write_times: Box<[Mutex<WriteTimes>]>,
}

/// For each key, the times of the writes that the replica may not have yet: in nanoseconds, oldest first.
type WriteTimes = HashMap<u64, VecDeque<u64>>;

/// The initial version of every row.
const FIRST_VERSION: u64 = 1;
const SHARDS: u64 = 64;

// These are mixed into the seed, so that each kind of draw has its own random sequence.
const DELAY_SALT: u64 = 0x7761_7973;
const REPLICA_SALT: u64 = 0x6c61_6721;

impl Table {
    /// Creates a table. A load or a write takes between 0.5 and 1.5 times `latency`.
    pub(crate) fn new(rows: u64, payload: usize, latency: Duration, seed: u64) -> Self {
        let versions = (0..rows).map(|_| AtomicU64::new(FIRST_VERSION)).collect();
        Self {
            versions,
            payload,
            latency,
            seed,
            delay_count: AtomicU64::new(0),
            replica: None,
        }
    }

    /// Lets a replica that lags by `delay` serve `share` of the loads.
    pub(crate) fn with_lag(self, share: f64, delay: Duration) -> Self {
        let seed = self.seed;
        let loads = AtomicU64::new(0);
        let served_loads = AtomicU64::new(0);
        let write_times = (0..SHARDS).map(|_| Mutex::default()).collect();

        let replica = LaggingReplica {
            share,
            delay,
            seed,
            loads,
            served_loads,
            clock: PreciseClock::new(),
            write_times,
        };

        Self {
            replica: Some(replica),
            ..self
        }
    }

    /// Tells the cache whether a load may return an outdated row.
    pub(crate) const fn reads(&self) -> Reads {
        if self.replica.is_some() {
            Reads::MayLag
        } else {
            Reads::Latest
        }
    }

    /// The number of loads that the replica served.
    pub(crate) fn replica_loads(&self) -> u64 {
        self.replica
            .as_ref()
            .map_or(0, |replica| replica.served_loads.load(Ordering::Relaxed))
    }

    pub(crate) async fn load(&self, key: u64) -> Row<Value> {
        self.network_delay().await;
        let row = match &self.replica {
            Some(replica) if replica.serves_next_load() => {
                self.row(key, |counter| replica.version(key, counter))
            }
            _ => self.latest(key),
        };

        self.network_delay().await;
        row
    }

    /// The current row, without a delay.
    pub(crate) fn latest(&self, key: u64) -> Row<Value> {
        self.row(key, |counter| counter.load(Ordering::Acquire))
    }

    /// Increments the version of the row. Returns the new version, and the floor just below it: loads that
    /// have returned a version up to the floor are outdated.
    pub(crate) async fn store(&self, key: u64) -> Result<(u64, Floor)> {
        self.network_delay().await;

        let Some(counter) = self.counter(key) else {
            return Err(Error::new(
                ErrorKind::Invalid,
                "table",
                "store",
                format!("there is no row {key}"),
            ));
        };

        let previous_version = match &self.replica {
            Some(replica) => replica.write(key, counter),
            None => counter.fetch_add(1, Ordering::AcqRel),
        };
        self.network_delay().await;

        // The version is unique to this write.
        let version = previous_version + 1;
        let floor = Floor::below(Version::new(version).unwrap_or(Version::MAX));
        Ok((version, floor))
    }

    fn counter(&self, key: u64) -> Option<&AtomicU64> {
        self.versions.get(usize::try_from(key).ok()?)
    }

    /// Generates the row for the version that `read_version` derives from its counter.
    fn row(&self, key: u64, read_version: impl FnOnce(&AtomicU64) -> u64) -> Row<Value> {
        let Some(counter) = self.counter(key) else {
            return Row::ABSENT;
        };

        let number = read_version(counter);
        match Version::new(number) {
            // The number of the version also serves as the sequence number of the write.
            Some(version) => Row::new(Value::new(key, number, self.payload, number), version),
            None => Row::ABSENT,
        }
    }

    /// Simulates the network delay of a request or of a response. The times vary, so that responses can
    /// overtake each other.
    async fn network_delay(&self) {
        if !self.latency.is_zero() {
            let number = self.delay_count.fetch_add(1, Ordering::Relaxed);
            let factor = 0.5 + Rng::new(self.seed ^ DELAY_SALT, number).unit();
            tokio::time::sleep((self.latency / 2).mul_f64(factor)).await;
        }
    }
}

impl LaggingReplica {
    /// Draws whether the replica serves this load, and counts it if so.
    fn serves_next_load(&self) -> bool {
        let load = self.loads.fetch_add(1, Ordering::Relaxed);
        let is_served = Rng::new(self.seed ^ REPLICA_SALT, load).unit() < self.share;
        self.served_loads
            .fetch_add(u64::from(is_served), Ordering::Relaxed);
        is_served
    }

    /// Increments the version, and returns the previous one. The time of the write is recorded under the same
    /// lock, so that `version` never sees one without the other.
    fn write(&self, key: u64, counter: &AtomicU64) -> u64 {
        let mut write_times = self.shard(key).lock();
        let times = write_times.entry(key).or_default();
        let now = self.clock.now().as_nanos();
        drop_replicated(times, self.replicated_until(now));
        times.push_back(now);
        counter.fetch_add(1, Ordering::AcqRel)
    }

    /// The version that the replica has.
    fn version(&self, key: u64, counter: &AtomicU64) -> u64 {
        let mut write_times = self.shard(key).lock();
        let Some(times) = write_times.get_mut(&key) else {
            return counter.load(Ordering::Acquire);
        };

        drop_replicated(times, self.replicated_until(self.clock.now().as_nanos()));
        let missing_writes = times.len() as u64;
        if missing_writes == 0 {
            write_times.remove(&key);
        }

        counter
            .load(Ordering::Acquire)
            .saturating_sub(missing_writes)
            .max(FIRST_VERSION)
    }

    /// The replica has received all writes before this time.
    fn replicated_until(&self, now: u64) -> u64 {
        now.saturating_sub(u64::try_from(self.delay.as_nanos()).unwrap_or(u64::MAX))
    }

    fn shard(&self, key: u64) -> &Mutex<WriteTimes> {
        &self.write_times[(key % SHARDS) as usize]
    }
}

fn drop_replicated(times: &mut VecDeque<u64>, replicated_until: u64) {
    while times.front().is_some_and(|time| *time <= replicated_until) {
        times.pop_front();
    }
}

backends::impl_debug!(Table { rows: versions.len() });

#[cfg(test)]
mod tests {
    use super::*;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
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
        assert_eq!(version(block_on(table.load(3))), 1);

        let (version_of_write, floor) = block_on(table.store(3)).unwrap();
        assert_eq!((version_of_write, floor.version().get()), (2, 1));
        assert_eq!(version(block_on(table.load(3))), 2);
        assert_eq!(block_on(table.load(10)).value.map(|value| value.version), None);
        assert!(block_on(table.store(10)).is_err());
    }

    #[test]
    fn a_replica_is_behind_by_the_writes_of_its_delay() {
        // The replica serves all loads, and lags by an hour.
        let hour = Table::new(10, 100, Duration::ZERO, 1).with_lag(1.0, Duration::from_hours(1));
        for _ in 0..3 {
            block_on(hour.store(3)).unwrap();
        }

        assert_eq!((version(block_on(hour.load(3))), version(hour.latest(3))), (1, 4));
        assert_eq!((hour.reads(), hour.replica_loads()), (Reads::MayLag, 1));

        let none = Table::new(10, 100, Duration::ZERO, 1).with_lag(1.0, Duration::ZERO);
        block_on(none.store(3)).unwrap();
        assert_eq!(version(block_on(none.load(3))), 2, "nothing is on its way");
    }
}
