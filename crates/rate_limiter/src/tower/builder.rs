//! The settings of the HTTP layer.
//!
//! A *tier* is a class of requests with a limiter of its own, such as the free or the paid ones. A *policy*
//! is a quota as responses announce it. The *fields* are the headers `RateLimit-Policy` and `RateLimit`.

use std::{fmt, sync::Arc};

use backends::{Error, ErrorKind, Result};
use http::Request;

use super::{
    Counters, Inner, OnNoKey, OnStoreError, Plan, RateLimitLayer, SendFields, Tier,
    decide::Limited,
    denial::ProblemJson,
    fields::{Policies, QuotaUnit},
    key::{WithCost, WithPlan, WithTier},
};
use crate::{plan::check_name, telemetry};

/// A builder for a [`RateLimitLayer`].
///
/// `L` is the limiter, `F` extracts the key from a request, and `R` builds the response to a rejected
/// request.
#[must_use]
pub struct RateLimitBuilder<L, F, R = ProblemJson> {
    /// Limiters by the name of their policy. The first one is for requests without a tier.
    tiers: Vec<(String, Arc<L>)>,
    key: F,
    on_denied: R,
    unit: QuotaUnit,
    on_no_key: OnNoKey,
    on_store_error: OnStoreError,
    send_fields: SendFields,
}

impl<L: Limited, F> RateLimitBuilder<L, F> {
    pub(super) fn new(limiter: Arc<L>, key: F) -> Self {
        Self {
            tiers: vec![("default".to_owned(), limiter)],
            key,
            on_denied: ProblemJson,
            unit: QuotaUnit::Requests,
            on_no_key: OnNoKey::default(),
            on_store_error: OnStoreError::default(),
            send_fields: SendFields::default(),
        }
    }
}

impl<L: Limited, F, R> RateLimitBuilder<L, F, R> {
    /// Sets the policy name that the `RateLimit` headers show for the default limiter. It must be 1 to 64
    /// printable ASCII characters, and defaults to `default`. If the limit combines several quotas, each one is
    /// listed under this name with its rate appended, as in `default-10/s`.
    pub fn policy(mut self, name: impl Into<String>) -> Self {
        if let Some((first, _)) = self.tiers.first_mut() {
            *first = name.into();
        }
        self
    }

    /// Adds a limiter for a tier of requests, such as those of paying customers. `name` is also its policy
    /// name in the headers.
    ///
    /// Each tier has its own quota, algorithm and [shadow mode](crate::RateLimiter::shadow). A key that moves
    /// to another tier starts with a full quota, unless the tiers share a store and their limits have the same
    /// [name](crate::Limit::named).
    pub fn tier(mut self, name: impl Into<String>, limiter: impl Into<Arc<L>>) -> Self {
        self.tiers.push((name.into(), limiter.into()));
        self
    }

    /// Sets the function that returns the name of a request's tier. If it returns `None` or an unknown name,
    /// the default limiter (the one that you created the builder with) is used.
    pub fn tier_by<B, G>(self, tier: G) -> RateLimitBuilder<L, WithTier<F, G>, R>
    where
        G: Fn(&Request<B>) -> Option<&'static str>,
    {
        self.with_key(|inner| WithTier { inner, tier })
    }

    /// Sets the function that returns the [`Plan`] for a request. Use it for limits that are known only at run
    /// time, such as one per customer. The plan replaces the limiter's limit and policy name, but the limiter's
    /// store and [shadow mode](crate::RateLimiter::shadow) still apply. If the function returns `None`, the
    /// limiter's own limit is used.
    ///
    /// If the plan is in a database, load it in an earlier layer, and pass it on as an extension of the
    /// request.
    pub fn plan_by<B, G>(self, plan: G) -> RateLimitBuilder<L, WithPlan<F, G>, R>
    where
        G: Fn(&Request<B>) -> Option<Plan>,
    {
        self.with_key(|inner| WithPlan { inner, plan })
    }

    /// Sets the function that returns the cost of a request. The default cost is 1. Requests that cost 0
    /// bypass the limiter, even if they have no key.
    pub fn cost<B, G>(self, cost: G) -> RateLimitBuilder<L, WithCost<F, G>, R>
    where
        G: Fn(&Request<B>) -> u32,
    {
        self.with_key(|inner| WithCost { inner, cost })
    }

    /// Sets the unit of the quota, such as requests or bytes, which is sent in the `RateLimit-Policy` header.
    pub fn unit(self, unit: QuotaUnit) -> Self {
        Self { unit, ..self }
    }

    /// Sets what happens to requests without a key.
    pub fn on_no_key(self, on_no_key: OnNoKey) -> Self {
        Self { on_no_key, ..self }
    }

    /// Sets what happens to requests if the store fails.
    pub fn on_store_error(self, on_store_error: OnStoreError) -> Self {
        Self {
            on_store_error,
            ..self
        }
    }

    /// Sets which responses get the `RateLimit` headers.
    pub fn send_fields(self, send_fields: SendFields) -> Self {
        Self { send_fields, ..self }
    }

    /// Sets how the response to a rejected request is built. The default is a JSON body with problem details.
    pub fn on_denied<N>(self, on_denied: N) -> RateLimitBuilder<L, F, N> {
        let Self {
            tiers,
            key,
            on_denied: _,
            unit,
            on_no_key,
            on_store_error,
            send_fields,
        } = self;

        RateLimitBuilder {
            tiers,
            key,
            on_denied,
            unit,
            on_no_key,
            on_store_error,
            send_fields,
        }
    }

    /// Builds the layer.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if the name of a policy is not valid, or two tiers have the same
    /// name.
    pub fn build(self) -> Result<RateLimitLayer<L, F, R>> {
        for (index, (name, _)) in self.tiers.iter().enumerate() {
            check_name(name)?;
            if self.tiers[..index].iter().any(|(other, _)| other == name) {
                let message = format!("two tiers are named {name:?}");
                return Err(Error::new(ErrorKind::Config, "any", "build", message));
            }
        }

        for (_, limiter) in &self.tiers {
            if let Some(backend) = limiter.backend() {
                telemetry::register_failures(backend, limiter.limit());
                telemetry::count_local_decisions(backend, self.on_store_error.label(), 0);
            }
        }

        let unit = self.unit;
        let new_tier = |(name, limiter): (String, Arc<L>)| Tier {
            policies: Policies::new(&name, unit, limiter.limit()),
            name: name.into(),
            limiter,
        };

        Ok(RateLimitLayer {
            shared: Arc::new(Inner {
                tiers: self.tiers.into_iter().map(new_tier).collect(),
                key_fn: self.key,
                on_denied: self.on_denied,
                unit,
                on_no_key: self.on_no_key,
                on_store_error: self.on_store_error,
                send_fields: self.send_fields,
                counts: Counters::default(),
            }),
        })
    }

    /// Replaces the key function by one that wraps it. The wrappers add the tier, the plan or the cost of a
    /// request to its key.
    fn with_key<N>(self, wrap: impl FnOnce(F) -> N) -> RateLimitBuilder<L, N, R> {
        let Self {
            tiers,
            key,
            on_denied,
            unit,
            on_no_key,
            on_store_error,
            send_fields,
        } = self;

        RateLimitBuilder {
            tiers,
            key: wrap(key),
            on_denied,
            unit,
            on_no_key,
            on_store_error,
            send_fields,
        }
    }
}

backends::impl_debug!(<L: fmt::Debug, F, R> RateLimitBuilder { tiers });
