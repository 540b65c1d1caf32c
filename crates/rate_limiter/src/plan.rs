//! Limits that are chosen for each request at run time.

use std::sync::Arc;
#[cfg(feature = "tower")]
use std::sync::OnceLock;

use backends::{__private::quote, Error, ErrorKind, Result};

use crate::Limit;
#[cfg(feature = "tower")]
use crate::tower::{QuotaUnit, fields::Policies};

pub(crate) const MAX_NAME_LEN: usize = 64;

/// A limit that you choose for each request, such as the quota of a free or a paid tier.
///
/// Usage is tracked per customer and per resource, such as API calls. The plan only sets how much is allowed.
/// You can therefore move a customer to another plan, edit a plan, or roll an edit back without resetting the
/// usage, even while two versions of your service are running.
///
/// Pass a plan to [`RateLimiter::under`](crate::RateLimiter::under), or return it from the function that you
/// give to the tower layer's `plan_by`. Cloning is cheap, so create a plan when you load it, and keep it with
/// the customer's record.
///
/// In memory, a decision under a plan takes a lock, and adding or removing a quota does not reset the key. On a
/// server, but not in memory, a plan shares its usage with a limit that is [named](crate::Limit::named) after what
/// the plan counts.
///
/// ```
/// use rate_limiter::{Plan, RateLimiter};
///
/// let free = Plan::counting("calls", "free", "100/month".parse()?)?;
/// let pro = Plan::counting("calls", "pro", "20k/month".parse()?)?;
///
/// let limiter = RateLimiter::keyed("5/min")?;
/// assert!(limiter.under(&free).try_acquire("ann", 100)?.is_allowed());
/// assert!(!limiter.under(&free).try_allow("ann")?);
/// assert_eq!(limiter.under(&pro).try_remaining("ann")?.tokens, 19_900);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # When a customer's quota changes
///
/// | if the new quota | then the usage |
/// |---|---|
/// | is a window with the same period, such as `20k/month` | stays the same number of tokens |
/// | is a larger bucket with the same period | stays the same number of tokens (to within 0.2 % if a quota exceeds 1,024 tokens) |
/// | is a smaller bucket with the same period | stays the same fraction of the bucket |
/// | is a larger bucket that the customer has used before, and that has not yet refilled | stays the same fraction of the bucket |
/// | has another period or algorithm | is counted separately. However, a longer window starts with the count of the shorter one, and a sliding window log keeps its entries |
#[derive(Clone, Debug)]
pub struct Plan(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    name: String,
    limit: Limit,
    /// The header fields for each `QuotaUnit`. They are built on first use, because only the layer knows the
    /// unit.
    #[cfg(feature = "tower")]
    in_requests: OnceLock<Policies>,
    #[cfg(feature = "tower")]
    in_bytes: OnceLock<Policies>,
}

impl Plan {
    /// Creates a plan called `name` that gives each customer the quota `limit`.
    ///
    /// `counted` names the resource whose usage is counted, for example `"calls"` or `"exports"`. Plans with
    /// the same `counted` share a customer's usage, and plans with different ones count separately. `counted`
    /// replaces any [name](Limit::named) that `limit` has. `name` is only used to label the plan in the
    /// `RateLimit` headers.
    ///
    /// To keep the usage that `Plan::new` of version 0.1 has stored, call
    /// [`migrate_usage`](crate::Under::migrate_usage).
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if `counted` is empty, or if `name` is not 1 to 64 printable
    /// ASCII characters.
    pub fn counting(counted: &str, name: impl Into<String>, limit: Limit) -> Result<Self> {
        if counted.is_empty() {
            let message = r#"a plan must name the resource that it counts, such as "calls""#;
            return Err(Error::new(ErrorKind::Config, "any", "build", message));
        }

        let name = name.into();
        check_name(&name)?;

        Ok(Self(Arc::new(Inner {
            name,
            limit: limit.counting(counted),
            #[cfg(feature = "tower")]
            in_requests: OnceLock::new(),
            #[cfg(feature = "tower")]
            in_bytes: OnceLock::new(),
        })))
    }

    /// Returns the name of the plan.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns the limit that the plan enforces on each key.
    #[must_use]
    pub fn limit(&self) -> &Limit {
        &self.0.limit
    }

    #[cfg(feature = "tower")]
    pub(crate) fn policies(&self, unit: QuotaUnit) -> &Policies {
        let policies = match unit {
            QuotaUnit::Requests => &self.0.in_requests,
            QuotaUnit::ContentBytes => &self.0.in_bytes,
        };
        policies.get_or_init(|| Policies::new(self.name(), unit, self.limit()))
    }
}

/// Rejects a name that is not valid in an HTTP header.
pub(crate) fn check_name(name: &str) -> Result<()> {
    let is_printable = |byte| (b' '..=b'~').contains(&byte);
    if (1..=MAX_NAME_LEN).contains(&name.len()) && name.bytes().all(is_printable) {
        return Ok(());
    }

    let name = quote(name);
    let message =
        format!("{name} is not a valid policy name: use 1 to {MAX_NAME_LEN} printable ASCII characters");
    Err(Error::new(ErrorKind::Config, "any", "build", message))
}
