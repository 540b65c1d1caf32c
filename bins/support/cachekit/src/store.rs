//! Times the calls of a store of cache entries, and injects the loss of invalidations.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bench::{Fact, Label, Rng, Stage};
use cache::{
    Ack, Acks, Error, Floor, Result, Store,
    backend::{Capability, Entry, Fill, FillResponse, LeaseRequest, LeaseResponse, LeaseToken, Namespace},
};

/// A store whose calls are timed. On request, it loses some of the invalidations.
#[derive(Debug)]
pub struct TimedStore<T> {
    /// The store without measurements and faults.
    pub inner: T,
    /// Counts and times the reads of entries.
    pub reads: Stage,
    /// Counts and times the requests for leases, and the stores of loaded rows.
    pub fills: Stage,
    invalidations: Stage,
    /// Called when `get` has found an entry.
    on_hit: fn(),
    loss: Loss,
    /// The cache only counts the errors of its store.
    first_error: OnceLock<String>,
}

/// Invalidations that are reported as delivered, although they are lost.
#[derive(Debug, Default)]
struct Loss {
    share: f64,
    seed: u64,
    /// The number of random draws so far, which seeds the next one.
    draws: AtomicU64,
    lost: AtomicU64,
    has_ended: AtomicBool,
}

impl<T> TimedStore<T> {
    /// Times one in `sample_interval` calls. Calls `on_hit` in the task that reads a single entry, if the
    /// store has it.
    pub fn new(inner: T, sample_interval: u64, on_hit: fn()) -> Self {
        let stage = || Stage::new(sample_interval);
        let loss = Loss::default();

        Self {
            inner,
            reads: stage(),
            fills: stage(),
            invalidations: stage(),
            on_hit,
            loss,
            first_error: OnceLock::new(),
        }
    }

    /// Loses this share of the invalidations until [`recover`](Self::recover).
    #[must_use]
    pub fn losing(self, share: f64, seed: u64) -> Self {
        Self {
            loss: Loss {
                share,
                seed,
                ..Loss::default()
            },
            ..self
        }
    }

    /// The number of lost invalidations.
    pub fn lost(&self) -> u64 {
        self.loss.lost.load(Ordering::Relaxed)
    }

    /// Stops losing invalidations.
    pub fn recover(&self) {
        self.loss.has_ended.store(true, Ordering::Relaxed);
    }

    /// `; the first: ...`, with the message of the first read, lease or fill that has failed; or nothing.
    pub fn first_error_suffix(&self) -> String {
        self.first_error
            .get()
            .map_or_else(String::new, |error| format!("; the first: {error}"))
    }

    /// Forgets the times so far.
    pub(crate) fn reset_times(&self) {
        for stage in [&self.reads, &self.fills, &self.invalidations] {
            stage.reset();
        }
    }

    #[cold]
    fn remember(&self, error: &Error) {
        self.first_error.get_or_init(|| error.to_string());
    }

    /// Lines for the report with the time that each kind of call took.
    pub fn facts(&self) -> impl Iterator<Item = Fact> {
        let reads = Label::new("store_read_times", "store: reads");
        let fills = Label::new("store_fill_times", "store: leases and fills");
        let invalidations = Label::new("store_invalidation_times", "store: invalidations");
        let facts = [
            self.reads.fact(reads),
            self.fills.fact(fills),
            self.invalidations.fact(invalidations),
        ];
        facts.into_iter().flatten()
    }
}

impl Loss {
    /// Draws whether the next invalidation is lost, and counts it if so.
    fn draw_loss(&self) -> bool {
        if self.share <= 0.0 || self.has_ended.load(Ordering::Relaxed) {
            return false;
        }

        let draw = self.draws.fetch_add(1, Ordering::Relaxed);
        // The constant, "lose" in ASCII, separates these draws from others with the same seed.
        let lost = Rng::new(self.seed ^ 0x6c6f_7365, draw).unit() < self.share;
        self.lost.fetch_add(u64::from(lost), Ordering::Relaxed);
        lost
    }
}

impl<V: Send + Sync + 'static, T: Store<u64, V>> Store<u64, V> for TimedStore<T> {
    fn capability(&self) -> Capability {
        self.inner.capability()
    }

    async fn get(&self, key: &u64) -> Result<Option<Entry<V>>> {
        let found = self.reads.time(self.inner.get(key)).await;
        match &found {
            Ok(Some(_)) => (self.on_hit)(),
            Ok(None) => {}
            Err(error) => self.remember(error),
        }
        found
    }

    async fn get_many(&self, keys: &[u64]) -> Vec<Result<Option<Entry<V>>>> {
        self.reads.time(self.inner.get_many(keys)).await
    }

    async fn lease(&self, key: &u64, request: LeaseRequest) -> Result<LeaseResponse<Entry<V>>> {
        let response = self.fills.time(self.inner.lease(key, request)).await;
        response.inspect_err(|error| self.remember(error))
    }

    async fn fill(&self, key: &u64, token: LeaseToken, fill: Fill<V>) -> Result<FillResponse> {
        let response = self.fills.time(self.inner.fill(key, token, fill)).await;
        response.inspect_err(|error| self.remember(error))
    }

    async fn renew(&self, key: &u64, token: LeaseToken, ttl: Duration) -> Result<bool> {
        self.inner.renew(key, token, ttl).await
    }

    async fn current_lease(&self, key: &u64) -> Result<Option<LeaseToken>> {
        self.inner.current_lease(key).await
    }

    fn unreadable_entries(&self) -> u64 {
        self.inner.unreadable_entries()
    }

    fn namespace(&self) -> Option<Namespace> {
        self.inner.namespace()
    }

    async fn release(&self, key: &u64, token: LeaseToken) -> Result<()> {
        self.inner.release(key, token).await
    }

    async fn invalidate(&self, key: &u64, floor: Floor, keep: Duration, ack: Ack) -> Result<Acks> {
        if self.loss.draw_loss() {
            // Claim every replica and the disk, so that any requested acknowledgement seems to be met.
            return Ok(Acks::new(u32::MAX, true));
        }
        self.invalidations
            .time(self.inner.invalidate(key, floor, keep, ack))
            .await
    }

    async fn put(&self, key: &u64, fill: Fill<V>) -> Result<()> {
        self.fills.time(self.inner.put(key, fill)).await
    }

    async fn remove(&self, key: &u64) -> Result<()> {
        if self.loss.draw_loss() {
            return Ok(());
        }
        self.invalidations.time(self.inner.remove(key)).await
    }

    async fn health(&self) -> Result<()> {
        self.inner.health().await
    }

    async fn close(&self) -> Result<()> {
        self.inner.close().await
    }
}
