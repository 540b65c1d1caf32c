//! Times the calls of the database behind a cache, and waits for the end of its writes.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use bench::{Fact, Label, Stage};
use cache::{Cache, Floor, Reads, Result, Row, Source, SourceError, Store};
use clock::{Clock, PreciseClock};

/// How long to wait for pending invalidations, and for the store to respond.
const SETTLE_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A database whose calls are timed.
#[derive(Debug)]
pub struct TimedSource<S> {
    /// The database without measurements.
    pub inner: S,
    /// Counts and times the loads of rows.
    pub loads: Stage,
    writes: Stage,
    /// The writes that `writes` has forgotten at the end of the warm-up.
    earlier_writes: AtomicU64,
    failed_writes: AtomicU64,
}

impl<S> TimedSource<S> {
    /// Times one in `sample_interval` calls.
    pub fn new(inner: S, sample_interval: u64) -> Self {
        Self {
            inner,
            loads: Stage::new(sample_interval),
            writes: Stage::new(sample_interval),
            earlier_writes: AtomicU64::new(0),
            failed_writes: AtomicU64::new(0),
        }
    }

    /// Forgets the times so far. No write may be in progress.
    pub(crate) fn reset_times(&self) {
        self.earlier_writes
            .fetch_add(self.writes.calls(), Ordering::Relaxed);
        self.writes.reset();
        self.loads.reset();
    }

    /// The time that the calls took.
    pub fn facts(&self) -> impl Iterator<Item = Fact> {
        let loads = Label::new("database_load_times", "database: loads");
        let writes = Label::new("database_write_times", "database: writes");
        [self.loads.fact(loads), self.writes.fact(writes)]
            .into_iter()
            .flatten()
    }
}

impl<V: Send + Sync + 'static, S: Source<u64, V>> Source<u64, V> for TimedSource<S> {
    fn reads(&self) -> Reads {
        self.inner.reads()
    }

    async fn load(&self, key: &u64) -> Result<Row<V>> {
        self.loads.time(self.inner.load(key)).await
    }

    async fn store(&self, key: &u64, value: Option<&V>) -> Result<Floor, SourceError> {
        self.writes
            .time(self.inner.store(key, value))
            .await
            .inspect_err(|_| {
                self.failed_writes.fetch_add(1, Ordering::Relaxed);
            })
    }

    fn table(&self) -> Option<String> {
        self.inner.table()
    }

    fn canonical_key(&self, key: &u64) -> Option<u64> {
        self.inner.canonical_key(key)
    }
}

/// Waits until all writes have ended, all invalidations are delivered, and the store responds.
///
/// # Errors
///
/// Returns one line for the user if this takes longer than a minute.
pub async fn settled<V, S, T>(cache: &Cache<u64, V, TimedSource<S>, T>) -> Result<(), String>
where
    V: Clone + Send + Sync + 'static,
    S: Source<u64, V>,
    T: Store<u64, V>,
{
    let clock = PreciseClock::new();
    let began = clock.now();

    loop {
        let undelivered = undelivered_invalidations(cache);
        match cache.health().await {
            Ok(()) if undelivered == 0 => return Ok(()),
            _ if clock.now().since(began) < SETTLE_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
            Ok(()) => {
                return Err(format!(
                    "{undelivered} invalidations were not delivered within {SETTLE_TIMEOUT:?}"
                ));
            }
            Err(error) => return Err(format!("the store does not answer: {error}")),
        }
    }
}

/// Returns the number of invalidations that are queued, or whose write is still in progress.
fn undelivered_invalidations<V, S, T>(cache: &Cache<u64, V, TimedSource<S>, T>) -> u64
where
    V: Clone + Send + Sync + 'static,
    S: Source<u64, V>,
    T: Store<u64, V>,
{
    let source = cache.source();
    let write_calls = source.earlier_writes.load(Ordering::Relaxed) + source.writes.calls();
    let database_writes = write_calls.saturating_sub(source.failed_writes.load(Ordering::Relaxed));
    let queued = cache.pending() as u64;

    // An interrupted run leaves writes in progress. Such a write has reached the database, but the cache
    // counts it only after its invalidation.
    let in_progress = database_writes.saturating_sub(cache.stats().writes);
    queued + in_progress
}
