//! A store that fails on request.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use cache::{
    Ack, Acks, Error, ErrorKind, Floor, Result, Store,
    backend::{Capability, Entry, Fill, FillResponse, LeaseRequest, LeaseResponse, LeaseToken, Namespace},
};

#[derive(Debug)]
pub(crate) struct Unreliable<T> {
    store: T,
    everything: AtomicBool,
    invalidations: AtomicBool,
    invalidation_error: Error,
    fills: AtomicBool,
    lease_requests: AtomicU64,
    releases: AtomicU64,
}

impl<T> Unreliable<T> {
    pub(crate) fn new(store: T) -> Self {
        Self {
            store,
            everything: AtomicBool::new(false),
            invalidations: AtomicBool::new(false),
            invalidation_error: down(),
            fills: AtomicBool::new(false),
            lease_requests: AtomicU64::new(0),
            releases: AtomicU64::new(0),
        }
    }

    /// Creates a store whose invalidations fail with `error`.
    pub(crate) fn without_invalidations(store: T, error: Error) -> Self {
        Self {
            invalidations: AtomicBool::new(true),
            invalidation_error: error,
            ..Self::new(store)
        }
    }

    pub(crate) fn fail_everything(&self, fail: bool) {
        self.everything.store(fail, Relaxed);
    }

    pub(crate) fn fail_invalidations(&self, fail: bool) {
        self.invalidations.store(fail, Relaxed);
    }

    pub(crate) fn fail_fills(&self, fail: bool) {
        self.fills.store(fail, Relaxed);
    }

    pub(crate) fn lease_requests(&self) -> u64 {
        self.lease_requests.load(Relaxed)
    }

    pub(crate) fn releases(&self) -> u64 {
        self.releases.load(Relaxed)
    }

    fn works(&self) -> Result<()> {
        if self.everything.load(Relaxed) {
            Err(down())
        } else {
            Ok(())
        }
    }
}

fn down() -> Error {
    Error::new(ErrorKind::Unavailable, "unreliable", "call", "down")
}

impl<T: Store<u64, String>> Store<u64, String> for Unreliable<T> {
    fn capability(&self) -> Capability {
        self.store.capability()
    }

    async fn get(&self, key: &u64) -> Result<Option<Entry<String>>> {
        self.works()?;
        self.store.get(key).await
    }

    async fn get_many(&self, keys: &[u64]) -> Vec<Result<Option<Entry<String>>>> {
        if self.works().is_err() {
            return keys.iter().map(|_| Err(down())).collect();
        }
        self.store.get_many(keys).await
    }

    async fn lease(&self, key: &u64, request: LeaseRequest) -> Result<LeaseResponse<Entry<String>>> {
        self.works()?;
        self.lease_requests.fetch_add(1, Relaxed);
        self.store.lease(key, request).await
    }

    async fn fill(&self, key: &u64, token: LeaseToken, fill: Fill<String>) -> Result<FillResponse> {
        self.works()?;
        if self.fills.load(Relaxed) {
            return Err(down());
        }
        self.store.fill(key, token, fill).await
    }

    async fn renew(&self, key: &u64, token: LeaseToken, ttl: Duration) -> Result<bool> {
        self.works()?;
        self.store.renew(key, token, ttl).await
    }

    async fn current_lease(&self, key: &u64) -> Result<Option<LeaseToken>> {
        self.works()?;
        self.store.current_lease(key).await
    }

    fn unreadable_entries(&self) -> u64 {
        self.store.unreadable_entries()
    }

    fn namespace(&self) -> Option<Namespace> {
        self.store.namespace()
    }

    async fn release(&self, key: &u64, token: LeaseToken) -> Result<()> {
        self.works()?;
        self.releases.fetch_add(1, Relaxed);
        self.store.release(key, token).await
    }

    async fn invalidate(&self, key: &u64, floor: Floor, keep: Duration, ack: Ack) -> Result<Acks> {
        self.works()?;
        if self.invalidations.load(Relaxed) {
            return Err(self.invalidation_error.clone());
        }
        self.store.invalidate(key, floor, keep, ack).await
    }

    async fn put(&self, key: &u64, fill: Fill<String>) -> Result<()> {
        self.works()?;
        self.store.put(key, fill).await
    }

    async fn remove(&self, key: &u64) -> Result<()> {
        self.works()?;
        self.store.remove(key).await
    }

    async fn health(&self) -> Result<()> {
        self.works()?;
        self.store.health().await
    }

    async fn close(&self) -> Result<()> {
        self.store.close().await
    }
}
