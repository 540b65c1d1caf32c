//! What the HTTP layer needs of a limiter: a decision at once if it is in memory, or else a future.

use std::{
    borrow::Cow,
    future::ready,
    hash::Hash,
    sync::{Arc, OnceLock},
};

use backends::Result;
use clock::{Clock, TokioClock};

use super::{SendFields, StoredKey};
use crate::{Decision, Limit, Memory, Plan, RateLimiter, Request, SharedLimiter, Store, store::Remaining};

/// Counts the requests for which a limiter's store has failed. The first failure creates it. It belongs to the limiter,
/// so that the layers of several routes do not each grant the whole quota.
pub(crate) type LocalStore = Arc<OnceLock<Result<Memory<Vec<u8>, Limit, TokioClock>>>>;

/// A limiter that the layer can use: a [`RateLimiter`] in [`Memory`], or a [`SharedLimiter`] on any [`Store`].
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
        key: &K,
        plan: Option<&Plan>,
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
    ) -> impl Future<Output = Result<Decision>> + Send;

    /// Decides in the memory of this process, after [`decide`](Decide::decide) has failed. Returns `None` if the
    /// limiter cannot do that.
    fn decide_locally(
        &self,
        key: &K,
        plan: Option<&Plan>,
        cost: u32,
        parts: &mut Vec<Remaining>,
    ) -> Option<Decision>;
}

/// A limiter that exposes its [`Limit`].
#[diagnostic::on_unimplemented(
    message = "the layer cannot use `{Self}` as it is",
    note = "call `into_shared()` on the limiter"
)]
pub trait Limited: Send + Sync + 'static {
    /// Returns the limit that applies to each key.
    fn limit(&self) -> &Limit;

    /// Returns the name of the store's backend, which labels its failures in the metrics. With `None`, each
    /// failure is labelled with the backend of its error.
    fn backend(&self) -> Option<&'static str>;
}

impl Limited for SharedLimiter {
    fn limit(&self) -> &Limit {
        Self::limit(self)
    }

    fn backend(&self) -> Option<&'static str> {
        Some(self.capability().backend)
    }
}

impl<K: StoredKey> Decide<K> for SharedLimiter {
    fn decide_now(
        &self,
        key: &K,
        plan: Option<&Plan>,
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
        send_fields: SendFields,
    ) -> Option<Result<Decision>> {
        let limit = plan.map_or(self.limit(), Plan::limit);
        let store = self.in_process(limit)?;

        let parts = parts.filter(|_| send_fields == SendFields::Always);
        let response = self.decide_in_process(store, &key.to_bytes(), limit, Request::Take(cost), parts);
        Some(response.map(|response| self.apply_shadow(response.decision)))
    }

    fn decide(
        &self,
        key: &K,
        plan: Option<&Plan>,
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
    ) -> impl Future<Output = Result<Decision>> + Send {
        // The future holds only the bytes, so that the key need not be `Sync`.
        take_from_store(self, key.to_bytes(), plan, cost, parts)
    }

    fn decide_locally(
        &self,
        key: &K,
        plan: Option<&Plan>,
        cost: u32,
        parts: &mut Vec<Remaining>,
    ) -> Option<Decision> {
        let create = || Memory::builder().clock(TokioClock::new()).build();
        let local = self.local.get_or_init(create).as_ref().ok()?;

        let key = &*key.to_bytes();
        let limit = plan.map_or(self.limit(), Plan::limit).in_memory();
        let decision = local.try_acquire(key, limit, cost).ok()?;
        *parts = local.remaining(key, limit);
        Some(self.apply_shadow(decision))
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

    fn decide(
        &self,
        key: &K,
        plan: Option<&Plan>,
        cost: u32,
        parts: Option<&mut Vec<Remaining>>,
    ) -> impl Future<Output = Result<Decision>> + Send {
        ready(self.take_and_report(key, plan, cost, parts, SendFields::Always))
    }

    fn decide_locally(&self, _: &K, _: Option<&Plan>, _: u32, _: &mut Vec<Remaining>) -> Option<Decision> {
        None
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

/// This is generic, because the compiler cannot prove that a future which names `Arc<dyn DynStore>` is `Send`.
async fn take_from_store<S: Store>(
    limiter: &RateLimiter<S>,
    key: Cow<'_, [u8]>,
    plan: Option<&Plan>,
    cost: u32,
    parts: Option<&mut Vec<Remaining>>,
) -> Result<Decision> {
    let limit = plan.map_or(limiter.limit(), Plan::limit);
    let response = limiter
        .decide_with(&key, limit, Request::Take(cost), parts)
        .await?;
    Ok(limiter.apply_shadow(response.decision))
}
