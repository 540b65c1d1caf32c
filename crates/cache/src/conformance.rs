//! The conformance suite: the cases that every backend of this crate must pass.
//!
//! Each case gets a [`Fixture`]: a store, and control over the store's time. A case panics when the store
//! breaks the [contract](crate::Store). A store may drop any key at any time, but these cases require that it
//! does not do so during the test. All times are whole seconds, and ten or more where nothing may expire by
//! itself. This leaves enough time for a server that also expires keys by its own clock.

use std::{num::NonZeroU64, sync::Arc, time::Duration};

use backends::conformance::{done, kind_of};

use crate::{
    Ack, BoxFuture, Capability, DynStore, Entry, Fill, Filled, Floor, Leased, Result, Token, Version, Wish,
};

mod fills;
mod floors;
mod leases;
mod reads;
mod whole;
mod writes;

/// Controls the time of a store.
pub trait Time: Send + Sync {
    /// Advances the time by `by`. The first call may come at any time. Time does not advance by itself.
    fn advance(&self, by: Duration) -> BoxFuture<'_, Result<()>>;
}

/// The store that a case runs on.
#[derive(Clone)]
pub struct Fixture {
    store: Arc<dyn DynStore<String, String>>,
    time: Arc<dyn Time>,
    /// Separates the keys of this case from those of others on the same server.
    prefix: Arc<str>,
}

backends::conformance_case!(Fixture, Capability);

/// Returns all cases.
#[must_use]
pub fn cases() -> Vec<Case> {
    let all = [
        reads::cases,
        leases::cases,
        fills::cases,
        floors::cases,
        writes::cases,
        whole::cases,
    ];

    all.into_iter().flat_map(|cases| cases()).collect()
}

backends::impl_debug!(Fixture { store, prefix });

impl Fixture {
    /// Creates a fixture whose keys begin with `prefix`, which must be unique on the server.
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
            .unwrap_or_else(|error| panic!("the time did not move: {error}"));
    }

    async fn get(&self, key: &str) -> Option<Entry<String>> {
        done(self.store.get(&self.key(key)).await)
    }

    /// Returns the entry, which must exist.
    async fn entry(&self, key: &str) -> Entry<String> {
        self.get(key)
            .await
            .unwrap_or_else(|| panic!("nothing is known of {key:?}"))
    }

    async fn value(&self, key: &str) -> Option<String> {
        self.get(key).await.and_then(|entry| entry.value)
    }

    async fn wish(&self, key: &str, number: u64, ttl: Duration, seen: Option<u64>) -> Leased<Entry<String>> {
        done(
            self.store
                .lease(
                    &self.key(key),
                    Wish {
                        token: token(number),
                        ttl,
                        seen,
                    },
                )
                .await,
        )
    }

    /// Requests a lease of a minute, without a previously seen entry.
    async fn lease(&self, key: &str, number: u64) -> Leased<Entry<String>> {
        self.wish(key, number, MINUTE, None).await
    }

    async fn fill(&self, key: &str, number: u64, fill: Fill<String>) -> Filled {
        done(self.store.fill(&self.key(key), token(number), fill).await)
    }

    /// Takes a lease, which must be granted, and fills the entry.
    async fn load(&self, key: &str, fill: Fill<String>) -> Filled {
        let seen = self.get(key).await.map(|entry| entry.fresh_until);
        assert_eq!(self.wish(key, LOADER, MINUTE, seen).await, Leased::Granted);
        self.fill(key, LOADER, fill).await
    }

    async fn renew(&self, key: &str, number: u64, ttl: Duration) -> bool {
        done(self.store.renew(&self.key(key), token(number), ttl).await)
    }

    async fn release(&self, key: &str, number: u64) {
        done(self.store.release(&self.key(key), token(number)).await);
    }

    async fn invalidate(&self, key: &str, floor: Floor, keep: Duration) {
        let acks = done(
            self.store
                .invalidate(&self.key(key), floor, keep, Ack::None)
                .await,
        );
        assert!(acks.satisfy(Ack::None));
    }

    async fn put(&self, key: &str, fill: Fill<String>) {
        done(self.store.put(&self.key(key), fill).await);
    }

    async fn remove(&self, key: &str) {
        done(self.store.remove(&self.key(key)).await);
    }
}

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// The token of a lease that cases use only to load entries.
const LOADER: u64 = 1_000_000;

fn token(number: u64) -> Token {
    Token(NonZeroU64::new(number).unwrap_or_else(|| panic!("a token is no zero")))
}

fn version(version: u64) -> Version {
    Version::new(version).unwrap_or_else(|| panic!("{version} is no version"))
}

/// Creates a row that is fresh for 30 seconds and kept for 60.
fn row(value: &str, of: u64) -> Fill<String> {
    let value = Some(value.to_owned());
    Fill {
        value,
        version: version(of),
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
