//! Decisions under the limit of a [`Plan`](crate::Plan), whose state belongs to its name.

use std::{future::poll_fn, pin::pin, task::Poll};

use backends::Result;

use crate::{Limit, Request, Response, Store, store::Remaining};

/// Takes `cost` tokens of `key` under `limit`, or nothing. `parts` is that of [`Store::ask_by_part`].
///
/// Cancel safety: a dropped call may or may not have taken its cost.
// Not `async fn`: for a store that is chosen at run time, the signature has to state that the future is `Send`.
pub(crate) fn take(
    store: &impl Store,
    key: &[u8],
    limit: &Limit,
    cost: u32,
    parts: Option<&mut Vec<Remaining>>,
) -> impl Future<Output = Result<Response>> + Send {
    take_under_plan(store, key, limit, cost, parts)
}

async fn take_under_plan(
    store: &impl Store,
    key: &[u8],
    limit: &Limit,
    cost: u32,
    mut parts: Option<&mut Vec<Remaining>>,
) -> Result<Response> {
    let request = Request::Take(cost);
    let Some(plan) = limit.plan() else {
        return store.ask_by_part(key, limit, request, parts).await;
    };

    if !store.capability().rolling_updates {
        return store.ask_by_part(key, &plan.in_memory, request, parts).await;
    }
    if limit.has_slots() {
        return store.ask_by_part(key, &plan.on_server, request, parts).await;
    }

    // Version 0.1.1 keeps the state of an unnamed limit under its quotas, and 0.1.2 also counts there. A process
    // of those versions may serve the same customer, so this request does, too. The calls share a round trip.
    let mut parts_by_quotas = Vec::new();
    let wanted = parts.is_some().then_some(&mut parts_by_quotas);
    let (by_name, by_quotas) = join(
        store.ask_by_part(key, &plan.on_server, request, parts.as_deref_mut()),
        store.ask_by_part(key, limit, request, wanted),
    )
    .await;

    for (part, other) in parts.into_iter().flatten().zip(parts_by_quotas) {
        part.tokens = part.tokens.min(other.tokens);
    }

    let is_allowed = |result: &Result<Response>| result.as_ref().is_ok_and(|it| it.decision.is_allowed());
    if is_allowed(&by_name) != is_allowed(&by_quotas) {
        for (result, limit) in [(&by_name, &plan.on_server), (&by_quotas, limit)] {
            if let Ok(Response { taken: 1.., at, .. }) = result {
                // If this fails, the key has fewer tokens than it should, never more.
                let _ = store.refund(key, limit, cost, *at).await;
            }
        }
    }

    let (by_name, by_quotas) = (by_name?, by_quotas?);
    Ok(Response {
        decision: crate::limit::strictest(by_name.decision, by_quotas.decision),
        taken: by_name.taken.min(by_quotas.taken),
        at: by_name.at,
    })
}

/// Runs two futures concurrently. Plans work without Tokio, so its macro is not available.
async fn join<T>(a: impl Future<Output = T>, b: impl Future<Output = T>) -> (T, T) {
    let (mut a, mut b) = (pin!(a), pin!(b));

    // Whichever is ready first leaves only the other one to wait for.
    let first = poll_fn(|context| match a.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Ok(output)),
        Poll::Pending => b.as_mut().poll(context).map(Err),
    });
    match first.await {
        Ok(of_a) => (of_a, b.await),
        Err(of_b) => (a.await, of_b),
    }
}
