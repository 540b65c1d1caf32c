//! What the HTTP layer needs of a limiter: a decision at once if it is in memory, or else a future.

use std::{future::ready, hash::Hash};

use backends::{Error, ErrorKind, Result};
use clock::Clock;

use crate::{Decision, Limit, Memory, RateLimiter, Request, Store, store::Remaining};

/// A limiter that the layer can use: an in-memory [`RateLimiter`], or [`OverStore`] for any [`Store`].
pub trait Decide<K>: Limited {
    /// Decides synchronously if possible. If this returns `None`, await [`decide`](Decide::decide) instead.
    fn decide_now(&self, key: &K, cost: u32) -> Option<Result<Decision>>;

    /// Takes `cost` tokens from `key` if they are available, and returns the decision.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, it has taken either the whole cost or nothing.
    fn decide(&self, key: K, cost: u32) -> impl Future<Output = Result<Decision>> + Send;

    /// Like [`decide_now`](Decide::decide_now), but enforces the limit of a [`Plan`](super::Plan).
    fn decide_now_under(&self, key: &K, limit: &Limit, cost: u32) -> Option<Result<Decision>> {
        let _ = (key, limit, cost);
        None
    }

    /// Like [`decide`](Decide::decide), but enforces the limit of a [`Plan`](super::Plan). The default
    /// implementation returns [`Unsupported`](crate::ErrorKind::Unsupported).
    fn decide_under(
        &self,
        key: K,
        limit: &Limit,
        cost: u32,
    ) -> impl Future<Output = Result<Decision>> + Send {
        let _ = (key, limit, cost);
        ready(Err(Error::new(
            ErrorKind::Unsupported,
            "any",
            "acquire",
            "this limiter does not support plans",
        )))
    }

    /// What remains of each part after a decision that needed no waiting. `plan` is the limit of its plan.
    #[doc(hidden)]
    fn remaining_now(&self, key: &K, plan: Option<&Limit>) -> Vec<Remaining> {
        let _ = (key, plan);
        Vec::new()
    }

    /// Decides under the limit of a plan, if there is one. `parts` is that of [`Store::ask_by_part`].
    #[doc(hidden)]
    fn decide_by_part(
        &self,
        key: K,
        plan: Option<&Limit>,
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
    ) -> impl Future<Output = Result<Decision>> + Send
    where
        K: Send,
    {
        let _ = parts;
        async move {
            match plan {
                None => self.decide(key, cost).await,
                Some(limit) => self.decide_under(key, limit, cost).await,
            }
        }
    }
}

/// A limiter that exposes its [`Limit`].
pub trait Limited: Send + Sync + 'static {
    /// Returns the limit that applies to each key.
    fn limit(&self) -> &Limit;

    /// The label `backend` in the metrics of a store that can fail.
    #[doc(hidden)]
    fn backend(&self) -> Option<&'static str> {
        None
    }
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
    fn decide_now(&self, _key: &K, _cost: u32) -> Option<Result<Decision>> {
        None
    }

    async fn decide(&self, key: K, cost: u32) -> Result<Decision> {
        self.0.acquire(key, cost).await
    }

    async fn decide_under(&self, key: K, limit: &Limit, cost: u32) -> Result<Decision> {
        self.decide_by_part(key, Some(limit), cost, None).await
    }

    async fn decide_by_part(
        &self,
        key: K,
        plan: Option<&Limit>,
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Decision> {
        let limit = plan.unwrap_or(self.0.limit());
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
}

impl<K: Hash + Eq + Clone + Send + 'static, C: Clock> Decide<K> for RateLimiter<Memory<K, Limit, C>> {
    #[inline]
    fn decide_now(&self, key: &K, cost: u32) -> Option<Result<Decision>> {
        Some(self.try_acquire(key, cost))
    }

    async fn decide(&self, key: K, cost: u32) -> Result<Decision> {
        self.try_acquire(&key, cost)
    }

    fn decide_now_under(&self, key: &K, limit: &Limit, cost: u32) -> Option<Result<Decision>> {
        Some(self.try_take_under(key, limit.in_memory(), cost))
    }

    async fn decide_under(&self, key: K, limit: &Limit, cost: u32) -> Result<Decision> {
        self.try_take_under(&key, limit.in_memory(), cost)
    }

    fn remaining_now(&self, key: &K, plan: Option<&Limit>) -> Vec<Remaining> {
        self.store()
            .remaining(key, plan.map_or(Self::limit(self), Limit::in_memory))
    }
}
