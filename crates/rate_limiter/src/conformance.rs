//! A test suite that every rate limiter backend must pass. Run it if you write your own.
//!
//! Call [`cases`] to get the tests, and run each one with a new [`Fixture`], which holds your store and a way
//! to advance its clock. A test panics if the store violates the [contract](crate::Store). Tests that apply to
//! all algorithms are listed once per algorithm, each under its own name.

use std::{sync::Arc, time::Duration};

use backends::conformance::{done, kind_of};

use crate::{
    Algorithm, Capability, Decision, DynStore, Limit, Quota, Request, Response, Result, store::BoxFuture,
};

mod every;
mod migration;
mod plans;
mod releases;
mod single;

/// Lets the tests control the clock of the store under test.
pub trait Time: Send + Sync {
    /// Advances the store's clock by `by`. The clock must not move between calls to this method. A test may
    /// already have used the store before its first call to `advance`.
    fn advance(&self, by: Duration) -> BoxFuture<'_, Result<()>>;

    /// Sets the store's clock back by `by`, which is never more than the test has advanced it.
    fn set_back(&self, by: Duration) -> BoxFuture<'_, Result<()>>;
}

/// The store that a test case runs on, and a way to advance its clock.
#[derive(Clone)]
pub struct Fixture {
    store: Arc<dyn DynStore>,
    time: Arc<dyn Time>,
    /// Separates the keys of this case from those of others on the same server.
    prefix: Arc<str>,
    /// The algorithm, for cases that hold for every one.
    algorithm: Algorithm,
    is_brief: bool,
}

backends::conformance_case!(Fixture, Capability);

/// Returns all test cases.
#[must_use]
pub fn cases() -> Vec<Case> {
    every::cases()
        .into_iter()
        .chain(single::cases())
        .chain(releases::cases())
        .chain(plans::cases())
        .chain(migration::cases())
        .collect()
}

backends::impl_debug!(Fixture { store, prefix });

impl Fixture {
    /// Creates a fixture that tests `store`, and starts every key with `prefix`. Give each fixture on the same
    /// server a different prefix.
    pub fn new(store: Arc<dyn DynStore>, time: Arc<dyn Time>, prefix: impl Into<Arc<str>>) -> Self {
        Self {
            store,
            time,
            prefix: prefix.into(),
            algorithm: Algorithm::TokenBucket,
            is_brief: false,
        }
    }

    /// Shortens the tests, for a store that takes milliseconds per decision. The long tests then make hundreds
    /// of decisions instead of thousands, and use 4 concurrent callers instead of 64.
    #[must_use]
    pub fn brief(self) -> Self {
        Self {
            is_brief: true,
            ..self
        }
    }

    /// Chooses the size of a case.
    fn full_or_brief<T>(&self, full: T, brief: T) -> T {
        if self.is_brief { brief } else { full }
    }

    fn with_algorithm(self, algorithm: Algorithm) -> Self {
        Self { algorithm, ..self }
    }

    /// A limit with this quota, in its text form, and the algorithm of the case.
    fn limit(&self, quota: &str) -> Limit {
        let quota: Quota = done(quota.parse());
        done(Limit::new(self.algorithm, quota))
    }

    async fn advance(&self, by: Duration) {
        self.time
            .advance(by)
            .await
            .unwrap_or_else(|error| panic!("the time did not move: {error}"));
    }

    async fn try_decide(&self, key: &str, limit: &Limit, request: Request) -> Result<Response> {
        let key = format!("{}{key}", self.prefix);
        self.store.decide(key.as_bytes(), limit, request, None).await
    }

    async fn decide(&self, key: &str, limit: &Limit, request: Request) -> Response {
        done(self.try_decide(key, limit, request).await)
    }

    async fn take(&self, key: &str, limit: &Limit, cost: u32) -> Decision {
        self.decide(key, limit, Request::Take(cost)).await.decision
    }

    async fn allows(&self, key: &str, limit: &Limit, cost: u32) -> bool {
        self.take(key, limit, cost).await.is_allowed()
    }

    async fn refund(&self, key: &str, limit: &Limit, cost: u32, taken_at: u64) {
        let key = format!("{}{key}", self.prefix);
        done(self.store.refund(key.as_bytes(), limit, cost, taken_at).await);
    }

    /// Takes one token at a time until denied, and returns how many were granted.
    async fn drain(&self, key: &str, limit: &Limit) -> u64 {
        let mut granted = 0;
        while self.allows(key, limit, 1).await {
            granted += 1;
            assert!(granted <= 100_000, "the limiter does not limit");
        }
        granted
    }
}

/// The time to wait after a denied request.
fn retry_after(decision: Decision) -> Duration {
    decision
        .retry_after()
        .unwrap_or_else(|| panic!("expected a denial, got {decision:?}"))
}

/// The next number of Knuth's linear congruential generator. Its high bits are the most random ones.
const fn next_random(previous: u64) -> u64 {
    previous
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407)
}
