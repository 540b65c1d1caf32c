//! Conformance tests for your own implementation of [`Store`](crate::Store). Requires the `conformance` feature.
//!
//! Run each of the [`cases`] that applies to your store on a new [`Fixture`], which holds the store and controls
//! its clock. See [`slot`](crate::slot) for the rules on leases, fills and floors that the cases check.
//!
//! A case panics if the store breaks the [contract](crate::Store). Although the contract lets a store drop any key
//! at any time, it must not do so during these tests. All durations are whole seconds. Keys that must survive a
//! case have a lifetime of at least ten seconds, because a server also expires keys by its own clock, which keeps
//! running during the case.

use std::{num::NonZeroU64, sync::Arc, time::Duration};

use backends::conformance::{done as expect_ok, kind_of};

use crate::{
    Ack, DynStore, Floor, Result, Version,
    backend::{BoxFuture, Capability, Entry, Fill, FillResponse, LeaseRequest, LeaseResponse, LeaseToken},
};

mod fills;
mod floors;
mod leases;
mod lifecycle;
mod reads;
mod writes;

/// Lets a test case advance the clock of the store under test.
pub trait Time: Send + Sync {
    /// Advances the store's clock by the duration `by`. The clock must not advance on its own between calls. A test
    /// case may call this method for the first time at any point in the test.
    fn advance(&self, by: Duration) -> BoxFuture<'_, Result<()>>;
}

/// The store under test, together with a handle that controls its clock.
#[derive(Clone)]
pub struct Fixture {
    store: Arc<dyn DynStore<String, String>>,
    time: Arc<dyn Time>,
    /// Separates the keys of this case from those of others on the same server.
    prefix: Arc<str>,
}

// Defines `Case`: a named test that runs on a `Fixture`.
backends::conformance_case!(Fixture, Capability);

/// Returns all test cases of the conformance suite.
#[must_use]
pub fn cases() -> Vec<Case> {
    let groups = [
        reads::cases,
        leases::cases,
        fills::cases,
        floors::cases,
        writes::cases,
        lifecycle::cases,
    ];

    groups
        .into_iter()
        .flat_map(|cases_of_group| cases_of_group())
        .collect()
}

backends::impl_debug!(Fixture { store, prefix });

impl Fixture {
    /// Creates a fixture for `store`, whose clock is controlled by `time`. All keys that the test uses start with
    /// `prefix`, which must be unique on the server.
    pub fn new(
        store: Arc<dyn DynStore<String, String>>,
        time: Arc<dyn Time>,
        prefix: impl Into<Arc<str>>,
    ) -> Self {
        Self {
            store,
            time,
            prefix: prefix.into(),
        }
    }

    fn key(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    async fn advance(&self, by: Duration) {
        self.time
            .advance(by)
            .await
            .unwrap_or_else(|error| panic!("cannot advance the store's clock: {error}"));
    }

    async fn get(&self, key: &str) -> Option<Entry<String>> {
        expect_ok(self.store.get(&self.key(key)).await)
    }

    /// Returns the entry, which must exist.
    async fn entry(&self, key: &str) -> Entry<String> {
        self.get(key)
            .await
            .unwrap_or_else(|| panic!("there is no entry for {key:?}"))
    }

    async fn value(&self, key: &str) -> Option<String> {
        self.get(key).await.and_then(|entry| entry.value)
    }

    /// Requests a lease. `seen` is the `fresh_until` of the entry that the caller wants to replace.
    async fn request_lease(
        &self,
        key: &str,
        token_id: u64,
        ttl: Duration,
        seen: Option<u64>,
    ) -> LeaseResponse<Entry<String>> {
        let request = LeaseRequest {
            token: token(token_id),
            ttl,
            seen,
        };
        expect_ok(self.store.lease(&self.key(key), request).await)
    }

    /// Requests a lease of a minute, without a previously seen entry.
    async fn lease(&self, key: &str, token_id: u64) -> LeaseResponse<Entry<String>> {
        self.request_lease(key, token_id, MINUTE, None).await
    }

    async fn fill(&self, key: &str, token_id: u64, fill: Fill<String>) -> FillResponse {
        expect_ok(self.store.fill(&self.key(key), token(token_id), fill).await)
    }

    /// Takes a lease, which must be granted, and fills the entry.
    async fn load(&self, key: &str, fill: Fill<String>) -> FillResponse {
        let seen = self.get(key).await.map(|entry| entry.fresh_until);
        assert_eq!(
            self.request_lease(key, LOADER, MINUTE, seen).await,
            LeaseResponse::Granted
        );
        self.fill(key, LOADER, fill).await
    }

    async fn renew(&self, key: &str, token_id: u64, ttl: Duration) -> bool {
        expect_ok(self.store.renew(&self.key(key), token(token_id), ttl).await)
    }

    async fn current_lease(&self, key: &str) -> Option<LeaseToken> {
        expect_ok(self.store.current_lease(&self.key(key)).await)
    }

    async fn release(&self, key: &str, token_id: u64) {
        expect_ok(self.store.release(&self.key(key), token(token_id)).await);
    }

    async fn invalidate(&self, key: &str, floor: Floor, keep: Duration) {
        let acks = expect_ok(
            self.store
                .invalidate(&self.key(key), floor, keep, Ack::None)
                .await,
        );
        assert!(acks.satisfy(Ack::None));
    }

    async fn put(&self, key: &str, fill: Fill<String>) {
        expect_ok(self.store.put(&self.key(key), fill).await);
    }

    async fn remove(&self, key: &str) {
        expect_ok(self.store.remove(&self.key(key)).await);
    }
}

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
/// The token of a lease that cases use only to load entries.
const LOADER: u64 = 1_000_000;

fn token(token_id: u64) -> LeaseToken {
    LeaseToken(NonZeroU64::new(token_id).unwrap_or_else(|| panic!("a token must not be zero")))
}

fn version(version: u64) -> Version {
    Version::new(version).unwrap_or_else(|| panic!("{version} is not a valid version"))
}

/// Creates a row that is fresh for 30 seconds and kept for 60.
fn row(value: &str, row_version: u64) -> Fill<String> {
    let value = Some(value.to_owned());
    Fill {
        value,
        version: version(row_version),
        fresh: MINUTE / 2,
        keep: MINUTE,
        load_time: Duration::ZERO,
    }
}

/// Creates the absence of a row, with the same times.
fn no_row() -> Fill<String> {
    Fill {
        value: None,
        version: Version::ABSENT,
        ..row("", 0)
    }
}
