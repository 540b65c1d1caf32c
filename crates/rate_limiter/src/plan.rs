//! Limits that are chosen for each request at run time.

use std::sync::Arc;
#[cfg(feature = "tower")]
use std::sync::OnceLock;

use backends::{Error, ErrorKind, Result};

use crate::Limit;
#[cfg(feature = "tower")]
use crate::tower::{QuotaUnit, fields::Policies};

pub(crate) const MAX_NAME_LEN: usize = 64;

/// A limit with a name, which you choose for each request at run time.
///
/// Pass it to [`try_acquire_under`](crate::RateLimiter::try_acquire_under) of a `KeyedLimiter`, or to
/// [`acquire_under`](crate::RateLimiter::acquire_under), which needs a server or byte keys (`Vec<u8>`). You can
/// also return it from `plan_by` of the tower layer. Cloning is cheap, so create a plan when you load it, and
/// keep it with the customer's record.
///
/// **If you bill by a plan, [name](Limit::named) its limit.** Otherwise its old and its edited quota count
/// separately while both are in use, for example during a deployment. An edit from 100 to 150 a month can then
/// admit almost 250.
///
/// ```
/// use rate_limiter::{Limit, Plan, RateLimiter};
///
/// let limiter = RateLimiter::keyed("5/min")?;
/// let limit: Limit = "100/s and 20k/month".parse()?; // from your database
/// let pro = Plan::new("pro", limit.named("calls"))?;
/// assert!(limiter.try_acquire_under("ann", &pro, 1)?.is_allowed());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// The state of a key belongs to the name of the plan, or to that of its limit if it [has one](Limit::named).
/// So you can edit a plan while it is in use:
///
/// | a quota of the limit | a customer |
/// |---|---|
/// | stays the same | keeps what is left of it, whatever happens to the others |
/// | is lowered | keeps the same share of a bucket, and the tokens that were taken in a window |
/// | is raised | gets a full bucket at once, unless it had that size within the time to refill it; a window has room at once |
/// | becomes a shorter fixed window | starts with an empty window |
///
/// # Several limits in one plan
///
/// A plan may have one limit for searches and another for exports. If you name these limits, they are always
/// separate, and every change of one is an edit. Without names, each quota still has its own state, but
/// nothing tells a second limit from an edit while a customer has no usage under it:
///
/// - The quota then starts with the customer's usage under the other one, as after an edit, unless one is more
///   than about ten times the other. An edit by such a factor therefore starts with a full quota.
/// - A quota that is equal in both limits is shared.
/// - If you undo an edit, the former quota continues with its own count.
///
/// On a server, a request under a limit without a name makes two concurrent calls. The second counts where
/// versions 0.1.1 and 0.1.2 do, so that a customer has one quota while they run next to this one. A limit with
/// a name needs one call. The name `plan:pro` takes over the state of the plan `pro`.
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
    /// A plan whose policy has this name in the fields of responses.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) unless the name has 1 to 64 printable ASCII characters.
    pub fn new(name: impl Into<String>, limit: Limit) -> Result<Self> {
        let name = name.into();
        check_name(&name)?;

        let limit = limit.for_plan(&name);
        Ok(Self(Arc::new(Inner {
            name,
            limit,
            #[cfg(feature = "tower")]
            in_requests: OnceLock::new(),
            #[cfg(feature = "tower")]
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
        format!("{name:?} cannot name a policy: 1 to {MAX_NAME_LEN} printable ASCII characters can");
    Err(Error::new(ErrorKind::Config, "any", "build", message))
}
