//! Calls to a store under a limit that may belong to a [`Plan`](crate::Plan).

// For a store that is chosen at run time, the signature has to state that the future is `Send`.
#![expect(clippy::manual_async_fn, reason = "see above")]

use backends::Result;

use crate::{Limit, Request, Response, Store, deprecated::plans::ask_twice, store::Remaining};

/// The limit under which `store` keeps the state of `limit`. Only a plan from a deprecated constructor has a
/// second one.
pub(crate) fn stored_limits<'a>(store: &impl Store, limit: &'a Limit) -> (&'a Limit, Option<&'a Limit>) {
    match limit.plan() {
        None => (limit, None),
        Some(plan) if !store.capability().rolling_updates => (&plan.in_memory, None),
        Some(plan) => (&plan.on_server, (!limit.has_slots()).then_some(limit)),
    }
}

/// Calls [`Store::ask_by_part`], whose errors and cancel safety apply.
pub(crate) fn ask(
    store: &impl Store,
    key: &[u8],
    limit: &Limit,
    request: Request,
    parts: Option<&mut Vec<Remaining>>,
) -> impl Future<Output = Result<Response>> + Send {
    async move {
        match stored_limits(store, limit) {
            (stored, None) => store.ask_by_part(key, stored, request, parts).await,
            (first, Some(second)) => ask_twice(store, key, [first, second], request, parts).await,
        }
    }
}

/// Calls [`Store::refund`], whose errors and cancel safety apply.
pub(crate) fn refund(
    store: &impl Store,
    key: &[u8],
    limit: &Limit,
    cost: u32,
    taken_at: u64,
) -> impl Future<Output = Result<()>> + Send {
    async move {
        let (stored, second) = stored_limits(store, limit);
        if let Some(second) = second {
            store.refund(key, second, cost, taken_at).await?;
        }
        store.refund(key, stored, cost, taken_at).await
    }
}

/// Calls [`Store::reset_key`], whose errors and cancel safety apply.
pub(crate) fn reset(
    store: &impl Store,
    key: &[u8],
    limit: &Limit,
) -> impl Future<Output = Result<()>> + Send {
    async move {
        let (stored, second) = stored_limits(store, limit);
        if let Some(second) = second {
            store.reset_key(key, second).await?;
        }
        store.reset_key(key, stored).await
    }
}
