//! Limits that are chosen for each request at run time.

use std::sync::Arc;
#[cfg(feature = "tower")]
use std::sync::OnceLock;

use backends::{Error, ErrorKind, Result};

use crate::Limit;
#[cfg(feature = "tower")]
use crate::tower::{QuotaUnit, fields::Policies};

pub(crate) const MAX_NAME_LEN: usize = 64;

/// A limit that you choose for each request, such as the quota of a free or a paid tier.
///
/// Usage belongs to the customer and to what is counted, and the plan only sets how much is allowed. So you
/// can move a customer to another plan, edit a plan, or roll an edit back, even while two versions of your
/// service are running.
///
/// Pass a plan to [`RateLimiter::under`](crate::RateLimiter::under), or return it from `plan_by` of the tower
/// layer. Cloning is cheap, so create a plan when you load it, and keep it with the customer's record.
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
/// | the new quota | usage |
/// |---|---|
/// | is a window with the same period, such as `20k/month` | is the same number of tokens |
/// | is a larger bucket with the same period | is the same number of tokens, to within 0.2 % above 1,024 tokens |
/// | is a smaller bucket with the same period | is the same fraction of the bucket |
/// | is a larger bucket that is still refilling from the customer's earlier use | is the same fraction of the bucket |
/// | has another period or algorithm | is counted separately. A longer window starts with the count of the shorter one, and a sliding window log keeps its entries |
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
    /// `counted` identifies the usage, for example `"calls"` or `"exports"`. All plans that count the same
    /// thing share it, and different things never mix. It replaces any [name](Limit::named) that `limit` has.
    /// `name` only labels the plan in the `RateLimit` headers.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if `counted` is empty, or if `name` is not 1 to 64 printable
    /// ASCII characters.
    pub fn counting(counted: &str, name: impl Into<String>, limit: Limit) -> Result<Self> {
        if counted.is_empty() {
            let message = r#"a plan needs a name for what it counts, such as "calls""#;
            return Err(Error::new(ErrorKind::Config, "any", "build", message));
        }
        Self::with_limit(name.into(), limit.counting(counted))
    }

    /// `limit` must already be the limit of a plan.
    pub(crate) fn with_limit(name: String, limit: Limit) -> Result<Self> {
        check_name(&name)?;

        Ok(Self(Arc::new(Inner {
            name,
            limit,
            #[cfg(feature = "tower")]
            in_requests: OnceLock::new(),
            #[cfg(feature = "tower")]
            in_bytes: OnceLock::new(),
        })))
    }

    /// The name of the plan.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The limit on each key.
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

/// Refuses a name that cannot stand in a header field.
pub(crate) fn check_name(name: &str) -> Result<()> {
    let is_printable = name.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    if is_printable && (1..=MAX_NAME_LEN).contains(&name.len()) {
        return Ok(());
    }
    let message =
        format!("{name:?} cannot name a policy: use 1 to {MAX_NAME_LEN} printable ASCII characters");
    Err(Error::new(ErrorKind::Config, "any", "build", message))
}
