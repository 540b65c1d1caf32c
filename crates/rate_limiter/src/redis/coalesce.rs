//! Lets concurrent requests share a call of the Lua script, which halves the work of the server.
//!
//! A [`Coalescer`](backends::__private::redis::Coalescer) collects the keys. This file says which requests can
//! share a call, and how it is made.

use std::sync::Arc;

use backends::{
    __private::redis::{RedisConnection, RequestGuard, SharedCall},
    Error, ErrorKind, Result, Retry,
};

use super::{client::Client, many};
use crate::{Limit, Request, Response};

/// A call of the script that decides on the same request, under the same limit, for many keys.
pub(super) struct SharedDecision {
    client: Arc<Client>,
    connection: RedisConnection,
    limit: Limit,
    request: Request,
}

/// Decides on `request` together with concurrent ones. `connection` must lead to a single server.
///
/// Cancel safe: a dropped request is left out unless it was sent already.
pub(super) async fn decide(
    guard: &RequestGuard<'_, SharedDecision>,
    client: &Arc<Client>,
    connection: RedisConnection,
    key: &[u8],
    limit: &Limit,
    request: Request,
) -> Result<Response> {
    let new_call = || SharedDecision {
        client: Arc::clone(client),
        connection,
        limit: limit.clone(),
        request,
    };

    let result = guard.join(key, |call| call.matches(limit, request), new_call);
    result.await.unwrap_or_else(|_| Err(runtime_shut_down()))
}

impl SharedDecision {
    fn matches(&self, limit: &Limit, request: Request) -> bool {
        // `==` on limits ignores their names, which are part of the keys in Redis. `has_slots` says whether
        // the state is stored with the ids of its parts.
        let has_same_keys = self.limit.name() == limit.name() && self.limit.has_slots() == limit.has_slots();
        has_same_keys && self.request == request && self.limit == *limit
    }
}

impl SharedCall for SharedDecision {
    type Output = Result<Response>;
    const MAX_KEYS: usize = many::MAX_KEYS;

    async fn send(self, keys: &[&[u8]]) -> Vec<Result<Response>> {
        let requests: Vec<_> = keys.iter().map(|key| (*key, self.request)).collect();
        many::decide(&self.client, &self.connection, &self.limit, &requests).await
    }
}

/// The runtime has dropped the task of the call, perhaps after it had sent the request.
#[cold]
fn runtime_shut_down() -> Error {
    Error::new(
        ErrorKind::Unavailable,
        "redis",
        "acquire",
        "the Tokio runtime shut down before the store responded; the tokens may have been taken",
    )
    .with_retry(Retry::Ambiguous)
}
