//! A [`tower`](https://docs.rs/tower) layer that applies a [`RateLimiter`] to each HTTP request.
//!
//! ```
//! use http::{Request, Response, StatusCode};
//! use rate_limiter::{Limit, Memory, RateLimiter, tower::RateLimitLayer};
//! use tower_layer::Layer;
//! use tower_service::Service;
//!
//! # #[derive(Clone)] struct Hello;
//! # impl Service<Request<()>> for Hello {
//! #     type Response = Response<String>;
//! #     type Error = std::convert::Infallible;
//! #     type Future = std::future::Ready<Result<Response<String>, Self::Error>>;
//! #     fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Self::Error>> {
//! #         std::task::Poll::Ready(Ok(()))
//! #     }
//! #     fn call(&mut self, _: Request<()>) -> Self::Future {
//! #         std::future::ready(Ok(Response::new("hello".into())))
//! #     }
//! # }
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let limiter = RateLimiter::<Memory<String>>::in_memory(Limit::token_bucket("2/min".parse()?)?);
//! let user = |request: &Request<()>| Some(request.headers().get("x-user")?.to_str().ok()?.to_owned());
//! let layer = RateLimitLayer::builder(limiter, user).policy("free").build()?;
//!
//! let mut service = layer.layer(Hello); // axum: router.layer(layer)
//! let request = || Request::builder().header("x-user", "alice").body(()).unwrap();
//!
//! let response = service.call(request()).await?;
//! assert_eq!(response.headers()["ratelimit-policy"], "\"free\";q=2;w=60");
//! assert_eq!(response.headers()["ratelimit"], "\"free\";r=1;t=30;a=1;w=30");
//!
//! service.call(request()).await?;
//! let response = service.call(request()).await?;
//! assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
//! assert_eq!(response.headers()["ratelimit"], "\"free\";r=0;t=30;a=0;w=30");
//! assert_eq!(response.headers()["retry-after"], "30");
//! # Ok(())
//! # }
//! ```
//!
//! # Keys
//!
//! A [`KeyFn`] or a closure extracts the key from a request. [`ClientIp`] uses the client's address, even
//! behind trusted proxies. You can also choose the [`cost`](RateLimitBuilder::cost) per request, pick a
//! limiter with [`tier_by`](RateLimitBuilder::tier_by), or use [`plan_by`](RateLimitBuilder::plan_by) for
//! limits that are known only at run time. Clones of the layer, and all services that it creates, share the
//! limiters, so the quota covers all of a server's connections.
//!
//! # Responses
//!
//! | request | status | `RateLimit` | `Retry-After` | can be changed by |
//! |---|---|---|---|---|
//! | allowed | from the service | `a` and `w` | | |
//! | denied | 429 | `a=0` and `w` | `w` | `on_denied` |
//! | costs more than the burst | 413 | | | `on_denied` |
//! | no key | 403 | | | [`OnNoKey`] |
//! | the store failed | as decided in this process | | | [`OnStoreError`]: 503 |
//! | costs nothing, with or without a key | from the service | | | |
//!
//! While the store fails, the layer logs a warning every 10 seconds, and counts the requests in
//! [`Counts::store_failed`] and in the metric `patterns.rate_limiter.decided_here`.
//!
//! A rejected gRPC call gets a gRPC status, such as `RESOURCE_EXHAUSTED`. With tonic, pass [`GrpcStatus`] to
//! `on_denied`.
//!
//! The headers follow [`DRAFT`]. They are structured fields (RFC 9651), and the body of a denial has problem
//! details (RFC 9457) with the type `quota-exceeded`. Errors from the inner service pass through unchanged.
//!
//! - **`RateLimit-Policy`** has an item for each part of the limit: `q` tokens in `w` seconds. A period that
//!   is not a whole number of seconds is rounded up, and `q` is scaled to match. The burst is not sent.
//! - **`RateLimit`** has a line for each part, starting with the one that has the fewest tokens. `a` is the
//!   number of remaining tokens. `w` is the number of seconds that it takes to refill that many, rounded up,
//!   or the rest of the window if that is longer. A client that spreads `a` requests over `w` seconds is
//!   therefore never denied, in line with the draft's advice to cap the ratio. If a store does not
//!   [report its parts](crate::Store::decide), every line has the `a` of the strictest part. For clients of draft 11, `r` and
//!   `t` repeat `a` and `w`.
//! - **A denial** has one `RateLimit` line, for the part that denied the request. Sometimes that part is
//!   unknown, for example with [`SendFields::WhenRefused`] and a [`SharedLimiter`]. In that case,
//!   the denial has a line for each part, and names the whole limit.
//! - **413 instead of 429** is sent if the cost exceeds the burst, because clients retry after a 429, with or
//!   without `Retry-After`. If a handler returns a [`Refusal`](crate::Refusal) for such a cost, the status is
//!   still 429.
//! - [`SendFields`] can restrict the headers to rejected requests.
//! - The parameter `pk` is not sent, because a key may be a secret.
//! - In shadow mode every request is allowed, with `a=0` if it would have been denied;
//!   [`RateLimiter::shadow_denied`] counts these.
//!
//! # Asynchronous behaviour
//!
//! With a limiter in memory, the layer awaits nothing and boxes nothing. Its future wraps the inner service's future
//! and two header values. A limiter on a server needs boxed futures, and so does a [`SharedLimiter`] whose spans you
//! record.
//! With `leaky-bucket-queue`, the layer waits out the request's delay on a Tokio timer before it calls the
//! service, which also needs a boxed future.
//!
//! `poll_ready` forwards to the inner service. Tokens are taken in `call`, so none are spent while the
//! service is not ready. If a request is rejected, the service stays ready for the next one.
//!
//! **Cancel safety.** Dropping the future does not refund its tokens, because the service may already have
//! done its work, and clients could otherwise avoid the limit by disconnecting. The request also keeps its
//! place in a queue. With an asynchronous store, the tokens may not have been taken yet.
//!
//! **Protocol upgrades.** A WebSocket counts as one request, so messages after the 101 response are not
//! counted. A stream or a body of any length also counts as one request. To charge for body size, let
//! [`cost`](RateLimitBuilder::cost) return a number based on `Content-Length`.

// Only the semaphore's layer uses them, but Cargo cannot enable a dependency for a pair of features.
#[cfg(not(feature = "semaphore"))]
use {bytes as _, http_body as _};

use std::{fmt, sync::Arc};

use tower_layer::Layer;

pub(crate) use self::decide::LocalStore;
pub use self::{
    builder::RateLimitBuilder,
    client_ip::ClientIp,
    counts::Counts,
    decide::{Decide, Limited},
    denial::{Denial, OnDenied, ProblemJson},
    fields::QuotaUnit,
    future::ResponseFuture,
    grpc::GrpcStatus,
    key::{KeyFn, WithCost, WithPlan, WithTier},
    service::RateLimit,
    stored_key::StoredKey,
};
use self::{counts::Counters, fields::Policies};
#[cfg(feature = "semaphore")]
pub use self::{
    permit_body::PermitBody,
    semaphore::{SemaphoreBuilder, SemaphoreLayer, SemaphoreService},
};
use crate::{Plan, RateLimiter, SharedLimiter};

mod builder;
mod cidr;
pub(crate) mod client_ip;
mod counts;
mod decide;
mod denial;
pub(crate) mod fields;
mod forwarded;
mod future;
mod grpc;
mod key;
#[cfg(feature = "semaphore")]
mod permit_body;
#[cfg(feature = "semaphore")]
mod semaphore;
mod service;
mod stored_key;

/// The version of the IETF draft that the `RateLimit` headers follow. The headers may change with the next
/// draft.
pub const DRAFT: &str = "draft-ietf-httpapi-ratelimit-headers-12";

/// What happens to a request that has no key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnNoKey {
    /// Reject the request with 403, so that clients cannot avoid the limit by omitting the key.
    #[default]
    Refuse,
    /// Let the request through without counting it against any quota.
    Pass,
}

/// What happens to a request if the store fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnStoreError {
    /// Apply the same limit in the memory of this process, so that a failure of the store neither takes your service
    /// down nor lifts the limit.
    ///
    /// Each process counts these requests separately, starting from a full quota, and the store never learns of
    /// them. Layers share that count if they have clones of one limiter.
    ///
    /// Every request still waits for the store to fail. To shorten that wait, or to divide the quota among your
    /// processes, wrap the store in a `Fallback`.
    ///
    /// If the store is in memory itself, for example one that was closed, the request is rejected with 503. So it is if
    /// the store [refuses a quota of a day or more](RateLimiter::open).
    #[default]
    Local,
    /// Reject the request with 503. There is no `Retry-After`, because the length of the outage is unknown.
    Deny,
}

impl OnStoreError {
    /// The label `policy` in metrics.
    const fn label(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Deny => "deny",
        }
    }
}

/// Which responses get the `RateLimit-Policy` and `RateLimit` headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SendFields {
    /// Send the `RateLimit` headers in the responses to both allowed and rejected requests.
    #[default]
    Always,
    /// Send the `RateLimit` headers only when the layer rejects a request. This is faster, because writing the
    /// two headers takes several times as long as everything else that the layer does.
    WhenRefused,
}

/// Wraps services in a [`RateLimit`]. Clones share all state.
///
/// `L` is the limiter, `F` extracts the key from a request, and `R` builds the response to a rejected
/// request.
pub struct RateLimitLayer<L = SharedLimiter, F = ClientIp, R = ProblemJson> {
    shared: Arc<Inner<L, F, R>>,
}

/// The state shared by all clones of a service.
pub(crate) struct Inner<L, F, R> {
    /// Never empty. The first tier is for requests without one.
    tiers: Box<[Tier<L>]>,
    key_fn: F,
    on_denied: R,
    unit: QuotaUnit,
    on_no_key: OnNoKey,
    on_store_error: OnStoreError,
    send_fields: SendFields,
    counts: Counters,
}

/// A class of requests with a limiter of its own, such as the free or the paid ones.
struct Tier<L> {
    name: Box<str>,
    limiter: Arc<L>,
    /// The quotas of the limiter, as `RateLimit-Policy` announces them.
    policies: Policies,
}

impl<S, F> RateLimitLayer<RateLimiter<S>, F>
where
    RateLimiter<S>: Limited,
{
    /// Returns a builder for a layer that limits requests by `key`.
    ///
    /// `limiter` comes from [`RateLimiter::open`], or is in [`Memory`](crate::Memory). For any other store, call
    /// [`into_shared`](RateLimiter::into_shared) first. In memory, any hashable type can be the key, and otherwise any
    /// [`StoredKey`].
    pub fn builder(limiter: impl Into<Arc<RateLimiter<S>>>, key: F) -> RateLimitBuilder<RateLimiter<S>, F> {
        RateLimitBuilder::new(limiter.into(), key)
    }
}

impl<L, F, R> RateLimitLayer<L, F, R> {
    /// Returns a snapshot of the counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.shared.counts.read()
    }
}

impl<L, F, R> Inner<L, F, R> {
    /// The index of the tier `name`. Without a name, or with an unknown one, it is that of the first tier.
    #[inline]
    fn tier_index(&self, name: Option<&str>) -> usize {
        let Some(name) = name else { return 0 };
        self.tiers
            .iter()
            .position(|tier| *tier.name == *name)
            .unwrap_or(0)
    }

    /// The policies of a request: those of its plan (a limit that was chosen at run time), or else of its
    /// tier.
    #[inline]
    fn policies<'a>(&'a self, tier: usize, plan: Option<&'a Plan>) -> &'a Policies {
        plan.map_or(&self.tiers[tier].policies, |plan| plan.policies(self.unit))
    }
}

impl<S, L, F, R> Layer<S> for RateLimitLayer<L, F, R> {
    type Service = RateLimit<S, L, F, R>;

    fn layer(&self, inner: S) -> Self::Service {
        RateLimit {
            inner,
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<L, F, R> Clone for RateLimitLayer<L, F, R> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

backends::impl_debug!(<L: fmt::Debug, F, R> RateLimitLayer { shared });

backends::impl_debug!(<L: fmt::Debug, F, R> Inner { tiers, on_no_key, on_store_error, send_fields, counts });

backends::impl_debug!(<L: fmt::Debug> Tier { name, limiter });
