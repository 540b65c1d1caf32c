//! The calls of a limiter under a plan.

use std::{borrow::Borrow, hash::Hash};

use backends::{Outcomes, Result};
use clock::Clock;

use crate::{
    Answer, Balance, BatchStore, Decision, Limit, Memory, RateLimiter, Refusal, Request, Response, Store,
    store::{InProcess, Remaining},
    telemetry,
};

/// A handle that enforces a [`Plan`](crate::Plan) instead of the limiter's own limit. Create one with
/// [`RateLimiter::under`].
///
/// Each method works like the [`RateLimiter`] method of the same name, and has the same cancel safety. The
/// handle only borrows the limiter and the plan, so you can create one for each request.
///
/// ```
/// use rate_limiter::{Plan, RateLimiter};
///
/// let limiter = RateLimiter::keyed("5/min")?;
/// let pro = Plan::counting("calls", "pro", "20k/month".parse()?)?;
/// assert!(limiter.under(&pro).try_acquire("ann", 100)?.is_allowed());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use]
pub struct Under<'a, S> {
    pub(crate) limiter: &'a RateLimiter<S>,
    pub(crate) limit: &'a Limit,
}

impl<S> Clone for Under<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S> Copy for Under<'_, S> {}

impl<S: Store> Under<'_, S> {
    /// Takes one token from `key`, or fails if the request may not go ahead now.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::check`].
    pub fn check(self, key: impl AsRef<[u8]> + Send) -> impl Future<Output = Result<(), Refusal>> + Send {
        async move {
            let key = key.as_ref();
            if let Some(retry_after) = self.take_in_process(|store, limit| store.check_now(key, limit)) {
                return Refusal::unless_allowed(self.limiter.conclude_check(retry_after));
            }
            self.take_now(key, 1).await.map(drop)
        }
    }

    /// Takes one token from `key`, and returns whether the request may go ahead now.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::allow`].
    pub fn allow<A: Answer>(self, key: impl AsRef<[u8]> + Send) -> impl Future<Output = Result<A>> + Send {
        async move {
            let key = key.as_ref();
            if let Some(is_allowed) = self.take_in_process(|store, limit| store.allow_now(key, limit)) {
                return Ok(A::from_bool(self.limiter.conclude_allow(is_allowed)));
            }

            match self.take_now(key, 1).await {
                Err(Refusal::Failed(error)) => Err(error),
                taken => Ok(A::from_bool(taken.is_ok())),
            }
        }
    }

    /// Takes `cost` tokens from `key` if they are all available, and otherwise takes none.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::acquire`].
    pub fn acquire(
        self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
    ) -> impl Future<Output = Result<Decision>> + Send {
        async move {
            let response = self.decide(key.as_ref(), Request::Take(cost)).await?;
            Ok(self.limiter.apply_shadow(response.decision))
        }
    }

    /// Takes as many tokens from `key` as are available, at most `max`.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::acquire_up_to`].
    pub fn acquire_up_to(
        self,
        key: impl AsRef<[u8]> + Send,
        max: u32,
    ) -> impl Future<Output = Result<Response>> + Send {
        async move { self.decide(key.as_ref(), Request::TakeUpTo(max)).await }
    }

    /// Returns the decision that `acquire` would make, without taking anything.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::peek`].
    pub fn peek(
        self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
    ) -> impl Future<Output = Result<Decision>> + Send {
        async move { self.peek_by_part(key.as_ref(), cost, None).await }
    }

    /// Returns the tokens that `key` has left.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::remaining`].
    pub fn remaining(self, key: impl AsRef<[u8]> + Send) -> impl Future<Output = Result<Balance>> + Send {
        async move {
            let mut parts = Vec::new();
            let peek = self.peek_by_part(key.as_ref(), 1, Some(&mut parts)).await?;
            Ok(Balance::new(self.limit, peek, &parts))
        }
    }

    /// Refunds `cost` tokens to `key`. Pass the time at which they were taken, from [`Response::at`].
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::refund`].
    pub fn refund(
        self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
        taken_at: u64,
    ) -> impl Future<Output = Result<()>> + Send {
        let store = &self.limiter.store;
        async move {
            store
                .refund(key.as_ref(), self.limit.stored_in(store), cost, taken_at)
                .await
        }
    }

    /// Clears the usage of `key` under this plan, and under all other plans that
    /// [count the same resource](crate::Plan::counting).
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::reset`].
    pub fn reset(self, key: impl AsRef<[u8]> + Send) -> impl Future<Output = Result<()>> + Send {
        let store = &self.limiter.store;
        async move { store.reset_key(key.as_ref(), self.limit.stored_in(store)).await }
    }

    /// The fast path of [`take_now`](Self::take_now), for one token from a store in memory. If it returns `None`, it has
    /// taken nothing, and `take_now` has to decide or fail.
    #[inline(always)]
    fn take_in_process<T>(self, take: impl FnOnce(&dyn InProcess, &Limit) -> Result<T>) -> Option<T> {
        let Self { limiter, limit } = self;
        let store = limiter.in_process(limit).filter(|_| !limit.may_delay())?;
        let taken = take(store, limit.in_memory()).ok()?;

        limiter.refusal.accepted();
        Some(taken)
    }

    /// Takes `cost` tokens for a caller that does not wait. So a request that `leaky-bucket-queue` would delay leaves
    /// the queue, and is denied. In shadow mode, a denial is an `Ok` that has taken nothing.
    pub(crate) fn take_now(
        self,
        key: &[u8],
        cost: u32,
    ) -> impl Future<Output = Result<Response, Refusal>> + Send {
        async move {
            let mut response = self.decide(key, Request::Take(cost)).await?;

            let delay = response.decision.delay();
            if !delay.is_zero() {
                self.refund(key, cost, response.at).await?;
                response = Response::denied(delay, response.at);
            }

            Refusal::unless_allowed(self.limiter.apply_shadow(response.decision))?;
            Ok(response)
        }
    }

    pub(crate) fn decide(
        self,
        key: &[u8],
        request: Request,
    ) -> impl Future<Output = Result<Response>> + Send {
        self.limiter.decide_with(key, self.limit, request, None)
    }

    /// A peek is not a request, so the metrics count only its errors.
    async fn peek_by_part(
        self,
        key: &[u8],
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Decision> {
        let Self { limiter, limit } = self;
        let backend = limiter.store.capability().backend;
        let stored = limit.stored_in(&limiter.store);
        let peek = limiter.store.decide(key, stored, Request::Peek(cost), parts);
        let result = telemetry::in_span(backend, peek).await;

        match result {
            Ok(_) => limiter.record_health(key, cost, &result),
            Err(_) => limiter.record(backend, key, cost, &result),
        }
        Ok(result?.decision)
    }
}

impl<S: BatchStore> Under<'_, S> {
    /// Takes `cost` tokens from each of `keys`, and returns one result per key. See
    /// [`RateLimiter::acquire_many`].
    pub fn acquire_many<K: AsRef<[u8]> + Sync>(
        self,
        keys: &[K],
        cost: u32,
    ) -> impl Future<Output = Outcomes<Decision>> + Send {
        async move {
            let Self { limiter, limit } = self;
            let stored = limit.stored_in(&limiter.store);

            let requests: Vec<_> = keys
                .iter()
                .map(|key| (key.as_ref(), Request::Take(cost)))
                .collect();
            let responses = limiter.store.decide_many(stored, &requests).await;
            let backend = limiter.store.capability().backend;

            let mut decisions = Vec::with_capacity(keys.len());
            for (key, response) in keys.iter().zip(responses) {
                limiter.record(backend, key.as_ref(), cost, &response);
                decisions.push(response.map(|response| limiter.apply_shadow(response.decision)));
            }
            decisions.into()
        }
    }
}

impl<K, C: Clock> Under<'_, Memory<K, Limit, C>> {
    /// Takes one token from `key`, and returns whether the request is allowed. This call is synchronous.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::try_allow`].
    pub fn try_allow<A: Answer>(self, key: &(impl Hash + ToOwned<Owned = K> + ?Sized)) -> Result<A> {
        self.limiter
            .try_allow_under(key, self.limit.in_memory())
            .map(A::from_bool)
    }

    /// Takes `cost` tokens from `key` if they are all available, and otherwise takes none. This call is
    /// synchronous.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::try_acquire`].
    pub fn try_acquire<Q>(self, key: &Q, cost: u32) -> Result<Decision>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        self.limiter.try_take_under(key, self.limit.in_memory(), cost)
    }

    /// Returns the tokens that `key` has left. This call is synchronous.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::try_remaining`].
    pub fn try_remaining<Q>(self, key: &Q) -> Result<Balance>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        let (store, stored) = (&self.limiter.store, self.limit.in_memory());
        let peek = store.try_decide(key, stored, Request::Peek(1))?.decision;
        Ok(Balance::new(self.limit, peek, &store.remaining(key, stored)))
    }

    /// Clears the usage of `key` under this plan, and under all other plans that
    /// [count the same resource](crate::Plan::counting). This call is synchronous.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::try_reset`].
    pub fn try_reset<Q>(self, key: &Q) -> Result<()>
    where
        K: Borrow<Q>,
        Q: Hash + ?Sized,
    {
        self.limiter.store.try_reset(key, self.limit.in_memory())
    }
}
