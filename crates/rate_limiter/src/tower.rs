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
//! assert_eq!(response.headers()["ratelimit"], "\"free\";r=1;t=30");
//!
//! service.call(request()).await?;
//! let response = service.call(request()).await?;
//! assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
//! assert_eq!(response.headers()["ratelimit"], "\"free\";r=0;t=30");
//! assert_eq!(response.headers()["retry-after"], "30");
//! # Ok(())
//! # }
//! ```
//!
//! # Keys
//!
//! A [`KeyFn`] or a closure returns the key of a request. [`ClientIp`] uses the address of the client, also
//! behind listed proxies. [`cost`](RateLimitBuilder::cost) and [`tier_by`](RateLimitBuilder::tier_by) also
//! depend on the request, and so does [`plan_by`](RateLimitBuilder::plan_by), for limits that are known only
//! at run time. Clones of the layer, and all services that it creates, share the limiters, so the quota
//! covers all connections of a server.
//!
//! # Responses
//!
//! | request | status | `RateLimit` | `Retry-After` | can be changed by |
//! |---|---|---|---|---|
//! | allowed | from the service | `r` and `t` | | |
//! | denied | 429 | `r=0` and `t` | `t` | `on_denied` |
//! | costs more than the burst | 413 | | | `on_denied` |
//! | no key | 403 | | | [`OnNoKey`] |
//! | the store failed | from the service | | | [`OnStoreError`]: 503 |
//! | costs nothing, with or without a key | from the service | | | |
//!
//! If the store fails, requests go ahead without a limit by default. The layer then logs a warning every 10
//! seconds, and counts them in [`Counts::store_failed`] and in the metric
//! `patterns.rate_limiter.decided_here`.
//!
//! The fields follow [`DRAFT`]: structured fields (RFC 9651), and problem details (RFC 9457) with the type
//! `quota-exceeded`. Errors of the service pass unchanged.
//!
//! - **`RateLimit-Policy`** has an item for each part of the limit: `q` tokens in `w` seconds. A period that
//!   is not a whole number of seconds is rounded up, with the tokens that flow in during that time. The burst
//!   is not sent.
//! - **`RateLimit`** has a line for each part, the one with the fewest tokens first. `r` is the number of
//!   remaining tokens. `t` is the number of seconds in which that many tokens flow in, rounded up, or the rest
//!   of the window if that is longer. A client that spreads `r` requests over `t` seconds is never denied, as
//!   the draft wants the ratio capped. If a store does not [report its parts](Store::ask_by_part), each `r` is
//!   that of the strictest one. A denial has one line, for the part that denied it. If that is unknown, as with
//!   [`SendFields::WhenRefused`] over a store, it has a line for each part, and names the whole limit.
//! - **413 instead of 429** is sent for a cost that exceeds the burst: clients repeat a request after a 429,
//!   with or without `Retry-After`. A [`Refusal`](crate::Refusal) that a handler returns is 429 for such a
//!   cost.
//! - [`SendFields`] can restrict the fields to refused requests.
//! - The parameter `pk` is not sent, because a key may be a secret.
//! - In shadow mode every request is allowed, with `r=0` if it would have been denied;
//!   [`RateLimiter::shadow_denied`] counts these.
//!
//! # Asynchronous behaviour
//!
//! In memory, nothing is awaited: the future is that of the service plus two header values, and is not boxed.
//! Over another [`Store`], each request needs one boxed future. A leaky bucket as a queue determines when an
//! admitted request may go ahead; the service is called after that delay, by a tokio timer, also in a boxed
//! future.
//!
//! `poll_ready` is that of the service. A token is taken in `call`, never for a service that is not ready. If
//! a request is refused, the service stays ready for the next one.
//!
//! **Cancel safety.** If the future is dropped, its tokens stay taken; over another store they may not have
//! been taken yet. The service may have done its work already, and clients that disconnect would otherwise
//! not be limited. A request also keeps its position in a queue.
//!
//! **Upgrades.** A WebSocket counts as one request: messages after the 101 response are not counted. The same
//! applies to streams, and to bodies of any length. To limit these, let [`cost`](RateLimitBuilder::cost)
//! return a number based on `Content-Length`.

use std::{fmt, hash::Hash, sync::Arc};

use clock::Clock;
use tower_layer::Layer;

pub use self::{
    builder::RateLimitBuilder,
    client_ip::{ClientIp, ClientIpText},
    counts::Counts,
    decide::{Decide, Limited, OverStore},
    denial::{Denial, OnDenied, ProblemJson},
    fields::QuotaUnit,
    future::ResponseFuture,
    key::{KeyFn, WithCost, WithPlan, WithTier},
    service::RateLimit,
};
use self::{counts::Counters, fields::Policies};
pub use crate::Plan;
use crate::{Limit, Memory, RateLimiter, Store};

mod builder;
mod cidr;
mod client_ip;
mod counts;
mod decide;
mod denial;
pub(crate) mod fields;
mod forwarded;
mod future;
mod key;
mod service;

/// The version of the specification that the fields follow. They may change with the next version.
pub const DRAFT: &str = "draft-ietf-httpapi-ratelimit-headers-11";

/// What happens to a request that has no key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnNoKey {
    /// It is refused with 403. Otherwise clients could avoid the limit by omitting the key.
    #[default]
    Refuse,
    /// It goes ahead without being counted.
    Pass,
}

/// What happens to a request if the store fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnStoreError {
    /// It goes ahead: a limit should protect a service, not bring it down.
    #[default]
    Allow,
    /// It gets 503, without `Retry-After`, because the duration is unknown.
    Deny,
}

impl OnStoreError {
    /// The label `policy` in metrics.
    const fn label(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
        }
    }
}

/// Which responses contain the fields `RateLimit-Policy` and `RateLimit`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SendFields {
    /// All of them.
    #[default]
    Always,
    /// Only responses that the layer itself sends to refused requests. Writing both fields takes several
    /// times as long as everything else that the layer does.
    WhenRefused,
}

/// Wraps services in a [`RateLimit`]. Clones share all state.
///
/// `L` is the limiter, `F` finds the key of a request, and `R` makes the response to a refused one.
pub struct RateLimitLayer<L, F, R = ProblemJson> {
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

impl<K: Hash + Eq + Clone + Send + 'static, C: Clock, F> RateLimitLayer<RateLimiter<Memory<K, Limit, C>>, F> {
    /// A layer with an in-memory limiter, which decides without waiting.
    pub fn builder(
        limiter: impl Into<Arc<RateLimiter<Memory<K, Limit, C>>>>,
        key: F,
    ) -> RateLimitBuilder<RateLimiter<Memory<K, Limit, C>>, F> {
        RateLimitBuilder::new(limiter.into(), key)
    }
}

impl<S: Store, F> RateLimitLayer<OverStore<S>, F> {
    /// A layer with a limiter on any store, which is called asynchronously. Keys are bytes or text: for the
    /// address of a client, use [`ClientIp::into_text`].
    pub fn over_store(limiter: impl Into<Arc<OverStore<S>>>, key: F) -> RateLimitBuilder<OverStore<S>, F> {
        RateLimitBuilder::new(limiter.into(), key)
    }
}

impl<L, F, R> RateLimitLayer<L, F, R> {
    /// The counters so far.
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
