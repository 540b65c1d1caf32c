//! What the HTTP layer needs of a limiter: a decision at once if it is in memory, or else a future.

use std::hash::Hash;

use backends::Result;
use clock::Clock;

use super::SendFields;
use crate::{Decision, Limit, Memory, Plan, RateLimiter, Request, Store, store::Remaining};

/// A limiter that the layer can use: an in-memory [`RateLimiter`], or [`OverStore`] for any [`Store`].
pub trait Decide<K>: Limited {
    /// Decides synchronously if possible. If this returns `None`, await [`decide`](Decide::decide) instead.
    ///
    /// `parts` has to be filled only if the response gets headers according to `send_fields`.
    fn decide_now(
        &self,
        key: &K,
        plan: Option<&Plan>,
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
        send_fields: SendFields,
    ) -> Option<Result<Decision>>;

    /// Takes `cost` tokens from `key` if they are available under `plan`, or without one under the limiter's own
    /// limit. See [`Store::decide`] for `parts`.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, it has taken either the whole cost or nothing.
    fn decide(
        &self,
        key: K,
        plan: Option<&Plan>,
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
    ) -> impl Future<Output = Result<Decision>> + Send;
}

/// A limiter that exposes its [`Limit`].
pub trait Limited: Send + Sync + 'static {
    /// Returns the limit that applies to each key.
    fn limit(&self) -> &Limit;

    /// Returns the name of the store's backend, which labels its failures in the metrics. With `None`, each
    /// failure is labelled with the backend of its error.
    fn backend(&self) -> Option<&'static str>;
}

/// Adapts a limiter on any [`Store`] for use in the layer. The store is called asynchronously, with one boxed
/// future per request.
///
/// Its keys are bytes: the key type of the [`KeyFn`](super::KeyFn) must implement `AsRef<[u8]>`.
#[derive(Debug)]
pub struct OverStore<S>(pub(super) RateLimiter<S>);

impl<S> OverStore<S> {
    /// Returns the wrapped limiter.
    pub const fn limiter(&self) -> &RateLimiter<S> {
        &self.0
    }
}

impl<S> From<RateLimiter<S>> for OverStore<S> {
    fn from(limiter: RateLimiter<S>) -> Self {
        Self(limiter)
    }
}

impl<S: Store> Limited for OverStore<S> {
    fn limit(&self) -> &Limit {
        self.0.limit()
    }

    fn backend(&self) -> Option<&'static str> {
        Some(self.0.capability().backend)
    }
}

impl<S: Store, K: AsRef<[u8]> + Send> Decide<K> for OverStore<S> {
    fn decide_now(
        &self,
        _key: &K,
        _plan: Option<&Plan>,
        _cost: u32,
        _parts: Option<&mut Vec<Remaining>>,
        _send_fields: SendFields,
    ) -> Option<Result<Decision>> {
        None
    }

    async fn decide(
        &self,
        key: K,
        plan: Option<&Plan>,
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Decision> {
        let limit = plan.map_or(self.0.limit(), Plan::limit);
        let response = self
            .0
            .decide_with(key.as_ref(), limit, Request::Take(cost), parts)
            .await?;
        Ok(self.0.apply_shadow(response.decision))
    }
}

impl<K: Send + 'static, C: Clock> Limited for RateLimiter<Memory<K, Limit, C>> {
    fn limit(&self) -> &Limit {
        Self::limit(self)
    }

    fn backend(&self) -> Option<&'static str> {
        None
    }
}

impl<K: Hash + Eq + Clone + Send + 'static, C: Clock> Decide<K> for RateLimiter<Memory<K, Limit, C>> {
    #[inline]
    fn decide_now(
        &self,
        key: &K,
        plan: Option<&Plan>,
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
        send_fields: SendFields,
    ) -> Option<Result<Decision>> {
        Some(self.take_and_report(key, plan, cost, parts, send_fields))
    }

    async fn decide(
        &self,
        key: K,
        plan: Option<&Plan>,
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Decision> {
        self.take_and_report(&key, plan, cost, parts, SendFields::Always)
    }
}

impl<K: Hash + Clone, C: Clock> RateLimiter<Memory<K, Limit, C>> {
    #[inline(always)]
    fn take_and_report(
        &self,
        key: &K,
        plan: Option<&Plan>,
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
        send_fields: SendFields,
    ) -> Result<Decision> {
        let limit = plan.map_or(self.limit(), |plan| plan.limit().in_memory());
        let decision = self.try_take_under(key, limit, cost);

        if let Some(parts) = parts
            && (send_fields == SendFields::Always || matches!(decision, Ok(Decision::Denied { .. })))
        {
            *parts = self.store().remaining(key, limit);
        }
        decision
    }
}
