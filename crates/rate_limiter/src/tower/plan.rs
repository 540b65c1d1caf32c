//! Limits that are chosen for each request at run time.

use std::sync::{Arc, OnceLock};

use backends::Result;

use super::fields::{Policies, QuotaUnit, check_name};
use crate::Limit;

/// A limit with the name of its policy, which [`plan_by`](super::RateLimitBuilder::plan_by) chooses for a
/// request at run time.
///
/// Cloning is cheap. Create a plan when it is loaded, and keep it with the customer's record.
///
/// A key has a separate state for each limit, so a customer who changes to another limit starts with a full
/// quota. To keep the state, or to separate equal limits on one store, give the limit a [name](Limit::named).
///
/// ```
/// use http::Request;
/// use rate_limiter::{KeyedLimiter, tower::{Plan, RateLimitLayer}};
///
/// /// What the service's authentication adds to a request.
/// #[derive(Clone)]
/// struct Customer {
///     id: u64,
///     plan: Plan,
/// }
///
/// let id = |request: &Request<()>| Some(request.extensions().get::<Customer>()?.id);
/// let layer = RateLimitLayer::builder(KeyedLimiter::<u64>::keyed("5/min")?, id)
///     .plan_by(|request: &Request<()>| Some(request.extensions().get::<Customer>()?.plan.clone()))
///     .build()?;
///
/// // Both come from a database.
/// let name = String::from("pro");
/// let limit = String::from("100/s");
/// let customer = Customer { id: 7, plan: Plan::parse(name, &limit)? };
/// # Ok::<(), rate_limiter::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Plan(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    name: String,
    limit: Limit,
    /// The header fields for each `QuotaUnit`. They are built on first use, because only the layer knows the
    /// unit.
    in_requests: OnceLock<Policies>,
    in_bytes: OnceLock<Policies>,
}

impl Plan {
    /// A plan whose policy has this name in the fields of responses.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) unless the name has 1 to 64 printable ASCII characters.
    pub fn new(name: impl Into<String>, limit: Limit) -> Result<Self> {
        let name = name.into();
        check_name(&name)?;

        // An unnamed limit gets a name from its quotas, which separates its state from that of other plans.
        let limit = limit.or_named_as(None);
        Ok(Self(Arc::new(Inner {
            name,
            limit,
            in_requests: OnceLock::new(),
            in_bytes: OnceLock::new(),
        })))
    }

    /// A plan with a limit as text, such as `100/s` or `10/s and 1000/h`.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if the name or the limit is not valid.
    pub fn parse(name: impl Into<String>, limit: &str) -> Result<Self> {
        Self::new(name, crate::keyed::parse(limit)?)
    }

    /// The name of the policy.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The limit on each key.
    #[must_use]
    pub fn limit(&self) -> &Limit {
        &self.0.limit
    }

    pub(super) fn policies(&self, unit: QuotaUnit) -> &Policies {
        let policies = match unit {
            QuotaUnit::Requests => &self.0.in_requests,
            QuotaUnit::ContentBytes => &self.0.in_bytes,
        };
        policies.get_or_init(|| Policies::new(self.name(), unit, self.limit()))
    }
}
