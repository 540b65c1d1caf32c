//! The limiter that users call: a limit, and the store that keeps the state of its keys.

// Not `async fn`, because of stores that are chosen at run time: the signature has to state that the future
// is `Send`. The compiler cannot infer this where the future is spawned, as it no longer knows the lifetimes
// behind an `Arc<dyn DynStore>`.
#![expect(clippy::manual_async_fn, reason = "see above")]

use std::{
    borrow::Borrow,
    hash::Hash,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{ErrorKind, Result, health::Refusal};
use clock::{Clock, PreciseClock, Time, WallClock};

use crate::{
    Balance, BatchStore, Capability, Decision, Limit, Memory, Plan, Request, Response, SharedLimiter, Store,
    memory::BACKEND,
    plans,
    store::Remaining,
    telemetry::{self, Decisions},
};

mod under;

pub use under::Under;

/// Decides for each key whether a request may go ahead.
///
/// In memory, the methods without `await` take some tens of nanoseconds:
///
/// ```
/// use rate_limiter::{Decision, Limit, Memory, Quota, RateLimiter};
///
/// let limit = Limit::token_bucket(Quota::per_second(10)?.with_burst(2)?)?;
/// let limiter = RateLimiter::<Memory<String>>::in_memory(limit);
/// assert!(limiter.try_allow("alice")?);
/// assert!(limiter.try_allow("alice")?);
/// match limiter.try_acquire("alice", 1)? {
///     Decision::Denied { retry_after } => assert!(retry_after <= std::time::Duration::from_millis(100)),
///     other => panic!("{other:?}"),
/// }
/// assert!(limiter.try_allow("bob")?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// A limiter can be cloned if its store can, as that of a [`SharedLimiter`]. Clones
/// share the store, their health, the queues of `wait`, and the count of shadow mode.
#[derive(Clone, Debug)]
pub struct RateLimiter<S = Memory> {
    store: S,
    limit: Limit,
    /// `Some` in shadow mode.
    shadow: Option<Arc<Shadow>>,
    /// Counts the decisions in the metrics.
    decisions: Decisions,
    /// Set while the store refuses decisions, for example for lack of a permission.
    refusal: Arc<Refusal>,
    /// The callers that wait for tokens.
    #[cfg(feature = "wait")]
    queues: Arc<crate::wait::WaitQueues>,
}

/// Counts requests that would have been denied.
#[derive(Debug, Default)]
struct Shadow {
    denied: AtomicU64,
}

impl<S> RateLimiter<S> {
    /// Enforces `limit` on each key of `store`. Several limiters may share a store: each limit has its own
    /// state, unless two have the same [name](Limit::named), or are equal and unnamed.
    pub fn new(store: S, limit: Limit) -> Self {
        Self {
            store,
            // A limit without a name gets one from its quotas, which separates its state from that of others.
            limit: limit.or_named_as(None),
            shadow: None,
            decisions: Decisions::default(),
            refusal: Arc::default(),
            #[cfg(feature = "wait")]
            queues: Arc::default(),
        }
    }

    /// Enables shadow mode: every request is allowed, and [`shadow_denied`](RateLimiter::shadow_denied)
    /// counts those that would have been denied. Use it to test a quota on real traffic.
    #[must_use]
    pub fn shadow(self) -> Self {
        Self {
            shadow: Some(Arc::default()),
            ..self
        }
    }

    /// How many requests a limiter in shadow mode would have denied.
    pub fn shadow_denied(&self) -> u64 {
        self.shadow
            .as_ref()
            .map_or(0, |shadow| shadow.denied.load(Ordering::Relaxed))
    }

    /// Replaces the limit. Keys keep their state, as those of a [named](Limit::named) limit do.
    ///
    /// If several threads share the limiter, keep it behind a lock or swap an `Arc`.
    pub fn set_limit(&mut self, limit: Limit) {
        self.limit = limit.replacing(&self.limit);
        // The counters are labelled with the limit, so the new limit needs new ones.
        self.decisions = Decisions::default();
    }

    /// Returns this limiter's calls under `plan` instead of its own limit. The store, the metrics and shadow
    /// mode stay the same. See [`Plan`] for an example.
    pub fn under<'a>(&'a self, plan: &'a Plan) -> Under<'a, S> {
        Under {
            limiter: self,
            limit: plan.limit(),
        }
    }

    /// Lets a call that is written for plans run under the limiter's own limit.
    pub(crate) const fn under_own_limit(&self) -> Under<'_, S> {
        Under {
            limiter: self,
            limit: &self.limit,
        }
    }

    #[cfg(feature = "wait")]
    pub(crate) fn queues(&self) -> &crate::wait::WaitQueues {
        &self.queues
    }

    /// Counts a response of a store in memory in the metrics.
    #[cfg(feature = "wait")]
    pub(crate) fn count_in_memory(&self, response: &Response) {
        self.decisions.count(BACKEND, &self.limit, response.decision);
    }

    /// In shadow mode, counts a denial and turns it into a grant.
    #[inline]
    pub(crate) fn apply_shadow(&self, decision: Decision) -> Decision {
        match &self.shadow {
            Some(shadow) if !decision.is_allowed() => {
                shadow.denied.fetch_add(1, Ordering::Relaxed);
                Decision::allowed(0, Duration::ZERO)
            }
            _ => decision,
        }
    }

    /// The result of `allow` for a request that a leaky bucket as a queue has admitted for later. The caller of
    /// `allow` does not wait, so its token is refunded and the request is denied, except in shadow mode.
    fn deny_delayed(&self, admitted: Decision) -> bool {
        let retry_after = admitted.delay();
        self.apply_shadow(Decision::Denied { retry_after }).is_allowed()
    }

    /// The limit that applies to each key.
    pub const fn limit(&self) -> &Limit {
        &self.limit
    }

    /// The store of the state.
    pub const fn store(&self) -> &S {
        &self.store
    }
}

impl<S: Store> RateLimiter<S> {
    /// Whether a request of cost 1 may go ahead now. A request that a leaky bucket as a queue would delay is
    /// denied and leaves the queue. To wait instead, use `wait`, or [`acquire`](RateLimiter::acquire), which
    /// returns the delay.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for a cost of zero, [`Closed`](crate::ErrorKind::Closed) after
    /// the store was closed, and the errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have taken its token.
    pub fn allow(&self, key: impl AsRef<[u8]> + Send) -> impl Future<Output = Result<bool>> + Send {
        async move {
            let key = key.as_ref();
            let response = self.decide(key, Request::Take(1)).await?;
            if response.decision.delay().is_zero() {
                return Ok(self.apply_shadow(response.decision).is_allowed());
            }

            self.store.refund(key, &self.limit, 1, response.at).await?;
            Ok(self.deny_delayed(response.decision))
        }
    }

    /// Takes `cost` tokens from `key`, or nothing.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for a cost of zero, [`Closed`](crate::ErrorKind::Closed) after
    /// the store was closed, and the errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have taken its cost, never part of it.
    pub fn acquire(
        &self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
    ) -> impl Future<Output = Result<Decision>> + Send {
        async move {
            let response = self.decide(key.as_ref(), Request::Take(cost)).await?;
            Ok(self.apply_shadow(response.decision))
        }
    }

    /// Takes as many tokens from `key` as are available, at most `max`. [`Response::taken`] is their number.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for a cost of zero, [`Closed`](crate::ErrorKind::Closed) after
    /// the store was closed, and the errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have taken tokens.
    pub fn acquire_up_to(
        &self,
        key: impl AsRef<[u8]> + Send,
        max: u32,
    ) -> impl Future<Output = Result<Response>> + Send {
        async move { self.decide(key.as_ref(), Request::TakeUpTo(max)).await }
    }

    /// The decision that [`acquire`](RateLimiter::acquire) would make, without taking anything. It is not
    /// counted in the metrics. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for a cost of zero, [`Closed`](crate::ErrorKind::Closed) after
    /// the store was closed, and the errors of the connection.
    pub fn peek(
        &self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
    ) -> impl Future<Output = Result<Decision>> + Send {
        self.under_own_limit().peek(key, cost)
    }

    /// Returns the tokens that `key` has left, for example for a usage page. It takes nothing, and is not
    /// counted in the metrics. Cancel safe.
    ///
    /// During an outage, a `Fallback` reports only what it would grant locally.
    ///
    /// # Errors
    ///
    /// [`Closed`](crate::ErrorKind::Closed) after the store was closed, and the errors of the connection.
    pub fn remaining(&self, key: impl AsRef<[u8]> + Send) -> impl Future<Output = Result<Balance>> + Send {
        self.under_own_limit().remaining(key)
    }

    /// Gives back `cost` tokens of `key` that were taken at [`Response::at`].
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for a cost of zero, [`Closed`](crate::ErrorKind::Closed) after
    /// the store was closed, and the errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// A dropped call has given back all or nothing.
    pub fn refund(
        &self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
        taken_at: u64,
    ) -> impl Future<Output = Result<()>> + Send {
        async move { self.store.refund(key.as_ref(), &self.limit, cost, taken_at).await }
    }

    /// Gives `key` its full quota, as after a successful login. Other limits on the key keep their state.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::reset_key`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have reset the key.
    pub fn reset(&self, key: impl AsRef<[u8]> + Send) -> impl Future<Output = Result<()>> + Send {
        async move { self.store.reset_key(key.as_ref(), &self.limit).await }
    }

    /// Sends `request` to the store, and records the result.
    async fn decide(&self, key: &[u8], request: Request) -> Result<Response> {
        let backend = self.store.capability().backend;
        let result = telemetry::in_span(backend, self.store.ask(key, &self.limit, request)).await;
        self.record(backend, key, request.cost(), &result);
        result
    }

    /// Sends `request` under `limit`, which may belong to a plan. The metrics still count the decision under the
    /// limiter's own limit. See [`Store::ask_by_part`] for `parts`.
    pub(crate) async fn decide_with(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        let backend = self.store.capability().backend;
        let result = telemetry::in_span(backend, plans::ask(&self.store, key, limit, request, parts)).await;
        self.record(backend, key, request.cost(), &result);
        result
    }

    /// Records the result of a request for the metrics and for `health`.
    fn record(&self, backend: &'static str, key: &[u8], cost: u32, result: &Result<Response>) {
        self.decisions.count_result(backend, &self.limit, result);
        self.record_health(key, cost, result);
    }

    fn record_health(&self, key: &[u8], cost: u32, result: &Result<Response>) {
        // The store's own check finds an outage. A request that is invalid by itself says nothing about others.
        let is_well_formed = cost > 0 && !key.is_empty();
        match result {
            Ok(_) => self.refusal.accepted(),
            Err(error)
                if is_well_formed && matches!(error.kind(), ErrorKind::Config | ErrorKind::Invalid) =>
            {
                self.refusal.refused(WallClock.now().since(Time::ZERO), error);
            }
            Err(_) => {}
        }
    }

    /// Converts this limiter to a [`SharedLimiter`], which has the same type for every store and clock, and can
    /// be cloned. In a test, you can use it to give your program a limiter that follows paused time:
    ///
    /// ```
    /// use rate_limiter::{ManualClock, RateLimiter, SharedLimiter};
    ///
    /// let clock = ManualClock::new(); // or `TokioClock::new()`
    /// let limiter: SharedLimiter = RateLimiter::keyed_with_clock("100/s", clock)?.into_shared();
    /// # Ok::<(), rate_limiter::Error>(())
    /// ```
    pub fn into_shared(self) -> SharedLimiter {
        RateLimiter {
            store: Arc::new(self.store) as Arc<dyn crate::DynStore>,
            limit: self.limit,
            shadow: self.shadow,
            decisions: self.decisions,
            refusal: self.refusal,
            #[cfg(feature = "wait")]
            queues: self.queues,
        }
    }

    /// Properties that differ between backends.
    pub fn capability(&self) -> Capability {
        self.store.capability()
    }

    /// Checks whether the backend can serve requests. Cancel safe.
    ///
    /// # Errors
    ///
    /// If it cannot serve requests now. If it has refused the latest decision, for example because the user
    /// lacks a permission, that error is returned for 30 s or until a decision succeeds.
    pub fn health(&self) -> impl Future<Output = Result<()>> + Send {
        async move {
            self.store.health().await?;
            self.refusal.check(WallClock.now().since(Time::ZERO))
        }
    }

    /// Closes the store: later calls return [`Closed`](crate::ErrorKind::Closed). Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::close`].
    pub fn close(&self) -> impl Future<Output = Result<()>> + Send {
        async move { self.store.close().await }
    }
}

impl<S: BatchStore> RateLimiter<S> {
    /// Takes `cost` tokens from each of `keys`, or nothing from it. Returns one decision per key, in their
    /// order. As many requests as possible share a round trip.
    ///
    /// # Errors
    ///
    /// For each key, the errors of [`Store::ask`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have taken the cost from any of the keys.
    pub fn acquire_many<K: AsRef<[u8]> + Sync>(
        &self,
        keys: &[K],
        cost: u32,
    ) -> impl Future<Output = Vec<Result<Decision>>> + Send {
        self.under_own_limit().acquire_many(keys, cost)
    }
}

impl<K> RateLimiter<Memory<K, Limit, PreciseClock>> {
    /// Enforces `limit` in the memory of this process, with the defaults of [`Memory::builder`].
    #[must_use]
    pub fn in_memory(limit: Limit) -> Self {
        Self::new(Memory::default(), limit)
    }
}

impl<K, C: Clock> RateLimiter<Memory<K, Limit, C>> {
    /// Whether a request of cost 1 may go ahead, without `await`. Under a leaky bucket as a queue it may have
    /// to wait first, and has entered the queue: [`try_acquire`](Self::try_acquire) returns the delay, and
    /// [`allow`](Self::allow) denies instead.
    ///
    /// # Errors
    ///
    /// [`Closed`](crate::ErrorKind::Closed) after the store was closed.
    #[inline]
    pub fn try_allow<Q>(&self, key: &Q) -> Result<bool>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        let allowed = self.store.try_allow(key, &self.limit)?;
        // The fast path returns only a `bool`. The times in this decision are placeholders, and are not read.
        let decision = if allowed {
            Decision::allowed(0, Duration::ZERO)
        } else {
            Decision::Denied {
                retry_after: Duration::ZERO,
            }
        };

        self.decisions.count(BACKEND, &self.limit, decision);
        Ok(self.apply_shadow(decision).is_allowed())
    }

    /// Takes `cost` tokens from `key`, or nothing, without `await`.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for a cost of zero, [`Closed`](crate::ErrorKind::Closed) after
    /// the store was closed.
    #[inline]
    pub fn try_acquire<Q>(&self, key: &Q, cost: u32) -> Result<Decision>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        self.try_take_under(key, &self.limit, cost)
    }

    /// Returns the tokens that `key` has left, without `await`. It takes nothing, and is not counted in the
    /// metrics.
    ///
    /// # Errors
    ///
    /// [`Closed`](crate::ErrorKind::Closed) after the store was closed.
    pub fn try_remaining<Q>(&self, key: &Q) -> Result<Balance>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        self.under_own_limit().try_remaining(key)
    }

    /// Gives `key` its full quota, as after a successful login, without `await`.
    ///
    /// # Errors
    ///
    /// [`Closed`](crate::ErrorKind::Closed) after the store was closed.
    pub fn try_reset<Q>(&self, key: &Q) -> Result<()>
    where
        K: Borrow<Q>,
        Q: Hash + ?Sized,
    {
        self.store.try_reset(key, &self.limit)
    }

    /// Takes `cost` tokens under `limit` instead of the limiter's own, without `await`.
    #[inline(always)]
    pub(crate) fn try_take_under<Q>(&self, key: &Q, limit: &Limit, cost: u32) -> Result<Decision>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        let decision = self.store.try_acquire(key, limit, cost)?;
        self.decisions.count(BACKEND, &self.limit, decision);
        Ok(self.apply_shadow(decision))
    }
}
