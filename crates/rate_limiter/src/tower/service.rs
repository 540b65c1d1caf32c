//! The tower service that decides on each HTTP request, and then calls the inner service or refuses.
//!
//! - A *tier* is a class of requests with a limiter of its own.
//! - A *plan* is a limit chosen at run time, which replaces that of the tier.
//! - The *fields* are the response headers `RateLimit` (`Fields::limit`) and `RateLimit-Policy`
//!   (`Fields::policy`).
//! - The *policies* are the parts of a limit, prepared as values for those headers.

use std::{
    fmt, mem,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use backends::{Error, ErrorKind, Result};
use http::{Request, Response, header::RETRY_AFTER};
use tower_service::Service;

use super::{
    Inner, OnNoKey, OnStoreError, SendFields,
    decide::{Decide, Limited},
    denial::{Denial, OnDenied, ProblemJson},
    fields::Policies,
    future::{Fields, ResponseFuture},
    grpc::Protocol,
    key::KeyFn,
};
use crate::{Decision, store::Remaining};

/// A service that limits its requests, created by [`RateLimitLayer`](super::RateLimitLayer).
///
/// Clones share the limiter. `S` is the inner service, `L` the limiter, `F` extracts the key from a request,
/// and `R` builds the response to a rejected request.
pub struct RateLimit<S, L, F, R = ProblemJson> {
    pub(super) inner: S,
    pub(super) shared: Arc<Inner<L, F, R>>,
}

impl<S: Clone, L, F, R> Clone for RateLimit<S, L, F, R> {
    fn clone(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            shared: Arc::clone(&self.shared),
        }
    }
}

/// How a request is handled.
enum Verdict<ResBody> {
    Pass { delay: Duration, fields: Fields },
    Refuse(Response<ResBody>),
}

impl<S, L, F, R, ReqBody, ResBody> Service<Request<ReqBody>> for RateLimit<S, L, F, R>
where
    S: Service<Request<ReqBody>, Response = Response<ResBody>> + Clone + Send + 'static,
    S::Future: Send,
    F: KeyFn<ReqBody> + Send + Sync + 'static,
    F::Key: Send + 'static,
    L: Decide<F::Key>,
    R: OnDenied<ResBody> + Send + Sync + 'static,
    ReqBody: Send + 'static,
{
    type Response = Response<ResBody>;
    type Error = S::Error;
    type Future = ResponseFuture<S::Future, ResBody, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    #[inline]
    fn call(&mut self, request: Request<ReqBody>) -> Self::Future {
        let shared = &*self.shared;
        let Some(key) = shared.key_fn.key(&request) else {
            return match shared.on_no_key {
                // A request that costs nothing, such as a health check, needs no key.
                OnNoKey::Refuse if shared.key_fn.cost(&request) > 0 => ResponseFuture::refused(
                    shared.refuse_without_key(shared.key_fn.missing(), Protocol::of(&request)),
                ),
                OnNoKey::Refuse | OnNoKey::Pass => self.call_now(request, Fields::default()),
            };
        };

        let tier = shared.tier_index(shared.key_fn.tier(&request));
        let plan = shared.key_fn.plan(&request);
        let policies = shared.policies(tier, plan.as_ref());

        let cost = shared.key_fn.cost(&request);
        // A request that costs nothing passes without a decision.
        if cost == 0 {
            let fields = shared.policy_field(policies);
            return self.call_now(request, fields);
        }

        let limiter = &shared.tiers[tier].limiter;
        let mut parts = Vec::new();
        let wanted = policies.has_several().then_some(&mut parts);
        let decision = limiter.decide_now(&key, plan.as_ref(), cost, wanted, shared.send_fields);

        // `decide_now` returns `None` if the store is not in memory. The decision then has to be awaited.
        let Some(decision) = decision else {
            let (shared, protocol) = (Arc::clone(&self.shared), Protocol::of(&request));
            return self.call_later(request, async move {
                let limiter = &shared.tiers[tier].limiter;
                let mut parts = Vec::new();
                let wanted = (shared.send_fields == SendFields::Always).then_some(&mut parts);

                let decision = limiter.decide(&key, plan.as_ref(), cost, wanted).await;
                let decision = decision.or_else(|error| {
                    let decide_locally = || limiter.decide_locally(&key, plan.as_ref(), cost, &mut parts);
                    shared.after_store_error(tier, error, decide_locally)
                });

                let policies = shared.policies(tier, plan.as_ref());
                shared.verdict(policies, cost, decision, &parts, || protocol)
            });
        };

        let decision = decision.or_else(|error| shared.after_store_error(tier, error, || None));
        match shared.verdict(policies, cost, decision, &parts, || Protocol::of(&request)) {
            Verdict::Pass {
                delay: Duration::ZERO,
                fields,
            } => self.call_now(request, fields),
            // The limit queues requests, so this one has to wait for its turn.
            Verdict::Pass { delay, fields } => {
                self.call_later(request, async move { Verdict::Pass { delay, fields } })
            }
            Verdict::Refuse(response) => ResponseFuture::refused(response),
        }
    }
}

impl<S, L, F, R> RateLimit<S, L, F, R> {
    #[inline(always)]
    fn call_now<ReqBody, ResBody>(
        &mut self,
        request: Request<ReqBody>,
        fields: Fields,
    ) -> ResponseFuture<S::Future, ResBody, S::Error>
    where
        S: Service<Request<ReqBody>, Response = Response<ResBody>>,
    {
        ResponseFuture::inner(self.inner.call(request), fields)
    }

    /// Combines the decision, the delay and the call in one boxed future.
    #[inline(never)]
    fn call_later<ReqBody, ResBody>(
        &mut self,
        request: Request<ReqBody>,
        verdict: impl Future<Output = Verdict<ResBody>> + Send + 'static,
    ) -> ResponseFuture<S::Future, ResBody, S::Error>
    where
        S: Service<Request<ReqBody>, Response = Response<ResBody>> + Clone + Send + 'static,
        S::Future: Send,
        ReqBody: Send + 'static,
    {
        // The future needs an inner service of its own. It takes the instance that `poll_ready` has found
        // ready, and leaves a clone, which is polled before the next call.
        let clone = self.inner.clone();
        let mut inner = mem::replace(&mut self.inner, clone);
        ResponseFuture::later(Box::pin(async move {
            let (delay, fields) = match verdict.await {
                Verdict::Pass { delay, fields } => (delay, fields),
                Verdict::Refuse(response) => return Ok(response),
            };

            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }

            let mut response = inner.call(request).await?;
            fields.add_to(&mut response);
            Ok(response)
        }))
    }
}

impl<L: Limited, F, R> Inner<L, F, R> {
    /// Turns a decision into the handling of the request. Only the usual case is inlined, and it needs no `protocol`.
    #[inline(always)]
    fn verdict<ResBody>(
        &self,
        policies: &Policies,
        cost: u32,
        decision: Result<Decision>,
        parts: &[Remaining],
        protocol: impl FnOnce() -> Protocol,
    ) -> Verdict<ResBody>
    where
        R: OnDenied<ResBody>,
    {
        match decision {
            Ok(Decision::Allowed {
                delay,
                remaining,
                reset_after,
            }) => {
                let of_all = Remaining {
                    tokens: remaining,
                    reset_after,
                };
                let fields = match self.send_fields {
                    SendFields::Always => policies.allowed(of_all, parts),
                    SendFields::WhenRefused => Fields::default(),
                };
                Verdict::Pass { delay, fields }
            }
            other => self.verdict_slow(policies, cost, other, parts, protocol()),
        }
    }

    /// The fields for a request that goes ahead without a decision, so that its remaining tokens are unknown.
    #[inline]
    fn policy_field(&self, policies: &Policies) -> Fields {
        match self.send_fields {
            SendFields::Always => Fields::policy_only(policies.header()),
            SendFields::WhenRefused => Fields::default(),
        }
    }

    #[cold]
    fn verdict_slow<ResBody>(
        &self,
        policies: &Policies,
        cost: u32,
        decision: Result<Decision>,
        parts: &[Remaining],
        protocol: Protocol,
    ) -> Verdict<ResBody>
    where
        R: OnDenied<ResBody>,
    {
        match decision {
            // Not reached: `verdict` handles grants itself.
            Ok(Decision::Allowed { delay, .. }) => Verdict::Pass {
                delay,
                fields: Fields::default(),
            },
            Ok(Decision::Denied { retry_after }) => {
                Verdict::Refuse(self.too_many_requests(policies, cost, retry_after, parts, protocol))
            }
            // The cost exceeds the burst, so waiting would not help.
            Ok(Decision::NeverFits { burst }) => {
                let denial = Denial::NeverFits {
                    policy: policies.name_by_burst(burst),
                    cost,
                    burst,
                };
                Verdict::Refuse(self.refuse(&denial, Fields::policy_only(policies.header()), protocol))
            }
            Err(error) => {
                let fields = Fields::policy_only(policies.header());
                Verdict::Refuse(self.refuse(&Denial::StoreFailed(&error), fields, protocol))
            }
        }
    }

    /// Reports the store's `error`, and replaces it by a local decision if there may be one.
    #[cold]
    fn after_store_error(
        &self,
        tier: usize,
        error: Error,
        decide_locally: impl FnOnce() -> Option<Decision>,
    ) -> Result<Decision> {
        let backend = self.tiers[tier].limiter.backend().unwrap_or(error.backend());

        // A store in this process fails only on purpose: it was closed, or refuses to keep this limit in memory.
        let is_in_process = matches!(error.backend(), "memory" | "disk");
        // This is how a server is refused for a quota that it would lose. Memory would lose that even sooner.
        let is_unsafe_server = error.kind() == ErrorKind::Config && error.op() == "open";

        let decision = match self.on_store_error {
            OnStoreError::Local if !is_in_process && !is_unsafe_server => decide_locally(),
            OnStoreError::Local | OnStoreError::Deny => None,
        };

        let Some(decision) = decision else {
            self.counts
                .report_store_error(backend, &error, OnStoreError::Deny);
            return Err(error);
        };

        self.counts
            .report_store_error(backend, &error, OnStoreError::Local);
        self.counts.count_store_failure();
        Ok(decision)
    }

    /// Refuses a request whose quota is used up.
    fn too_many_requests<ResBody>(
        &self,
        policies: &Policies,
        cost: u32,
        retry_after: Duration,
        parts: &[Remaining],
        protocol: Protocol,
    ) -> Response<ResBody>
    where
        R: OnDenied<ResBody>,
    {
        let exceeded = policies.denied(cost, retry_after, parts);
        let denial = Denial::Denied {
            policy: exceeded.policy,
            retry_after,
        };
        let mut response = self.refuse(&denial, exceeded.fields, protocol);

        // `Retry-After` has the same seconds as the parameter `w` of `RateLimit`, unless `on_denied` has set
        // it.
        response
            .headers_mut()
            .entry(RETRY_AFTER)
            .or_insert_with(|| exceeded.seconds.into());
        response
    }

    /// Refuses a request without a key. `reason` names a mistake in the setup that may be the cause.
    #[cold]
    fn refuse_without_key<ResBody>(
        &self,
        reason: Option<&'static str>,
        protocol: Protocol,
    ) -> Response<ResBody>
    where
        R: OnDenied<ResBody>,
    {
        let Some(reason) = reason else {
            return self.refuse(&Denial::NoKey, Fields::default(), protocol);
        };

        // Only the first such refusal is logged, since a mistake in the setup affects every request.
        let earlier_refusals = self.counts.count_refusal(&Denial::NoKey);
        if earlier_refusals == 0 {
            tracing::warn!("rejected a request without a key: {reason}");
        }

        protocol.respond_without_key(&self.on_denied, Some(reason))
    }

    fn refuse<ResBody>(&self, denial: &Denial<'_>, fields: Fields, protocol: Protocol) -> Response<ResBody>
    where
        R: OnDenied<ResBody>,
    {
        self.counts.count_refusal(denial);
        let mut response = protocol.respond(&self.on_denied, denial);
        fields.add_to(&mut response);
        response
    }
}

backends::impl_debug!(<S: fmt::Debug, L: fmt::Debug, F, R> RateLimit { inner, shared });
