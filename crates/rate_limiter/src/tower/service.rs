//! The tower service that decides on each HTTP request, and then calls the inner service or refuses.
//!
//! A tier is a class of requests with a limiter of its own. A plan is a limit chosen at run time, which
//! replaces that of the tier. "Fields" are the headers `RateLimit` and `RateLimit-Policy`.

use std::{
    fmt, mem,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use backends::Result;
use http::{HeaderValue, Request, Response, header::RETRY_AFTER};
use tower_service::Service;

use super::{
    Inner, OnNoKey, OnStoreError, SendFields,
    decide::Decide,
    denial::{Denial, OnDenied, ProblemJson},
    fields::Policies,
    future::{Fields, ResponseFuture},
    key::KeyFn,
};
use crate::Decision;

/// A service that limits its requests, created by [`RateLimitLayer`](super::RateLimitLayer).
///
/// Clones share the limiter.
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
enum Verdict<B> {
    Pass { delay: Duration, fields: Fields },
    Refuse(Response<B>),
}

impl<S, L, F, R, B, C> Service<Request<B>> for RateLimit<S, L, F, R>
where
    S: Service<Request<B>, Response = Response<C>> + Clone + Send + 'static,
    S::Future: Send,
    F: KeyFn<B> + Send + Sync + 'static,
    F::Key: Send + 'static,
    L: Decide<F::Key>,
    R: OnDenied<C> + Send + Sync + 'static,
    B: Send + 'static,
{
    type Response = Response<C>;
    type Error = S::Error;
    type Future = ResponseFuture<S::Future, C, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    #[inline]
    fn call(&mut self, request: Request<B>) -> Self::Future {
        let shared = &*self.shared;
        let Some(key) = shared.key.key(&request) else {
            return match shared.on_no_key {
                OnNoKey::Pass => self.pass(request, Fields::default()),
                OnNoKey::Refuse => ResponseFuture::refused(shared.refuse_without_key(shared.key.missing())),
            };
        };

        let tier = shared.tier(shared.key.tier(&request));
        let plan = shared.key.plan(&request);
        let policies = shared.policies(tier, plan.as_ref());

        let cost = shared.key.cost(&request);
        if cost == 0 {
            let fields = shared.fields_of_pass(policies, |_| None);
            return self.pass(request, fields);
        }

        let limiter = &shared.tiers[tier].limiter;
        let decided = match &plan {
            None => limiter.decide_now(&key, cost),
            Some(plan) => limiter.decide_now_under(&key, plan.limit(), cost),
        };

        // The store is not in memory, so the decision has to be awaited.
        let Some(decided) = decided else {
            let shared = Arc::clone(&self.shared);
            return self.later(request, async move {
                let limiter = &shared.tiers[tier].limiter;
                let decided = match &plan {
                    None => limiter.decide(key, cost).await,
                    Some(plan) => limiter.decide_under(key, plan.limit(), cost).await,
                };
                shared.verdict(shared.policies(tier, plan.as_ref()), cost, decided)
            });
        };

        match shared.verdict(policies, cost, decided) {
            Verdict::Pass {
                delay: Duration::ZERO,
                fields,
            } => self.pass(request, fields),
            Verdict::Pass { delay, fields } => {
                self.later(request, async move { Verdict::Pass { delay, fields } })
            }
            Verdict::Refuse(response) => ResponseFuture::refused(response),
        }
    }
}

impl<S, L, F, R> RateLimit<S, L, F, R> {
    #[inline]
    fn pass<B, C>(&mut self, request: Request<B>, fields: Fields) -> ResponseFuture<S::Future, C, S::Error>
    where
        S: Service<Request<B>, Response = Response<C>>,
    {
        ResponseFuture::inner(self.inner.call(request), fields)
    }

    /// Combines the decision, the delay and the call in one boxed future.
    fn later<B, C>(
        &mut self,
        request: Request<B>,
        decided: impl Future<Output = Verdict<C>> + Send + 'static,
    ) -> ResponseFuture<S::Future, C, S::Error>
    where
        S: Service<Request<B>, Response = Response<C>> + Clone + Send + 'static,
        S::Future: Send,
        B: Send + 'static,
    {
        // Call the instance that reported readiness. The clone has to be polled again.
        let clone = self.inner.clone();
        let mut inner = mem::replace(&mut self.inner, clone);
        ResponseFuture::later(Box::pin(async move {
            let (delay, fields) = match decided.await {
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

impl<L, F, R> Inner<L, F, R> {
    /// Turns a decision into the handling of the request. Only the usual case is inlined.
    #[inline]
    fn verdict<C>(&self, policies: &Policies, cost: u32, decided: Result<Decision>) -> Verdict<C>
    where
        R: OnDenied<C>,
    {
        match decided {
            Ok(Decision::Allowed {
                delay,
                remaining,
                reset_after,
            }) => {
                let limit_field = |policies: &Policies| Some(policies.allowed(remaining, reset_after));
                Verdict::Pass {
                    delay,
                    fields: self.fields_of_pass(policies, limit_field),
                }
            }
            other => self.verdict_slow(policies, cost, other),
        }
    }

    /// The fields for a request that goes ahead. `limit` makes the field `RateLimit`, if it is sent.
    #[inline]
    fn fields_of_pass(
        &self,
        policies: &Policies,
        limit: impl FnOnce(&Policies) -> Option<HeaderValue>,
    ) -> Fields {
        match self.send_fields {
            SendFields::Always => Fields {
                policy: Some(policies.header()),
                limit: limit(policies),
            },
            SendFields::WhenRefused => Fields::default(),
        }
    }

    #[cold]
    fn verdict_slow<C>(&self, policies: &Policies, cost: u32, decided: Result<Decision>) -> Verdict<C>
    where
        R: OnDenied<C>,
    {
        if let Err(error) = &decided {
            self.counts.report(error, self.on_store_error);
        }

        let fields = |limit| Fields {
            policy: Some(policies.header()),
            limit,
        };

        Verdict::Refuse(match decided {
            // Not reached: `verdict` handles grants itself.
            Ok(Decision::Allowed { delay, .. }) => {
                return Verdict::Pass {
                    delay,
                    fields: Fields::default(),
                };
            }
            Ok(Decision::Denied { retry_after }) => {
                let exceeded = policies.denied(cost, retry_after);
                let denial = Denial::Denied {
                    policy: exceeded.policy,
                    retry_after,
                };
                let mut response = self.refuse(&denial, fields(Some(exceeded.field)));

                // `Retry-After` equals the parameter `t` of `RateLimit`, unless `on_denied` has set it.
                response
                    .headers_mut()
                    .entry(RETRY_AFTER)
                    .or_insert_with(|| exceeded.seconds.into());
                response
            }
            Ok(Decision::NeverFits { burst }) => {
                let denial = Denial::NeverFits {
                    policy: policies.name_by_burst(burst),
                    cost,
                    burst,
                };

                // The remaining tokens are unknown here, and irrelevant.
                self.refuse(&denial, fields(None))
            }
            Err(error) => match self.on_store_error {
                OnStoreError::Allow => {
                    self.counts.store_failed();
                    let fields = self.fields_of_pass(policies, |_| None);
                    return Verdict::Pass {
                        delay: Duration::ZERO,
                        fields,
                    };
                }
                OnStoreError::Deny => self.refuse(&Denial::StoreFailed(&error), fields(None)),
            },
        })
    }

    /// Refuses a request without a key. `reason` is the reason, if known.
    #[cold]
    fn refuse_without_key<C>(&self, reason: Option<&'static str>) -> Response<C>
    where
        R: OnDenied<C>,
    {
        let Some(reason) = reason else {
            return self.refuse(&Denial::NoKey, Fields::default());
        };

        let earlier_refusals = self.counts.refused(&Denial::NoKey);
        #[cfg(feature = "tracing")]
        if earlier_refusals == 0 {
            tracing::warn!("a request without a key is refused: {reason}");
        }

        #[cfg(not(feature = "tracing"))]
        let _ = earlier_refusals;
        self.on_denied.respond_without_key(reason)
    }

    fn refuse<C>(&self, denial: &Denial<'_>, fields: Fields) -> Response<C>
    where
        R: OnDenied<C>,
    {
        self.counts.refused(denial);
        let mut response = self.on_denied.respond(denial);
        fields.add_to(&mut response);
        response
    }
}

backends::impl_debug!(<S: fmt::Debug, L: fmt::Debug, F, R> RateLimit { inner, shared });
