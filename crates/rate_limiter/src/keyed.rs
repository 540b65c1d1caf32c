//! Limiters from a text, in one call.

use std::sync::Arc;

use backends::{Backend, Error, ErrorKind, Result};
use clock::{Clock, PreciseClock};

use crate::{DynStore, Limit, Memory, ParseQuotaError, RateLimiter, telemetry};

/// A limiter in the memory of this process, as [`RateLimiter::keyed`] returns it.
pub type KeyedLimiter<K = String, C = PreciseClock> = RateLimiter<Memory<K, Limit, C>>;

/// A limiter on a backend that is chosen at run time, as [`RateLimiter::open`] returns it.
pub type SharedLimiter = RateLimiter<Arc<dyn DynStore>>;

impl<K> KeyedLimiter<K> {
    /// Enforces `limit` on each key, in the memory of this process. It is
    /// [written](Limit#impl-FromStr-for-Limit) like `100/s`, `5/min burst 20`, `10/s and 1000/month` or
    /// `1000/day fixed-window`.
    ///
    /// ```
    /// let limiter = rate_limiter::RateLimiter::keyed("1/h")?;
    /// assert!(limiter.try_allow("ann")?);
    /// assert!(!limiter.try_allow("ann")?);
    /// assert!(limiter.try_allow("bob")?);
    /// # Ok::<(), rate_limiter::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if the text is not a valid limit.
    pub fn keyed(limit: &str) -> Result<Self> {
        Ok(Self::in_memory(parse(limit)?))
    }
}

impl<K, C: Clock> KeyedLimiter<K, C> {
    /// Enforces `limit` as [`keyed`](RateLimiter::keyed) does, on another clock, such as a
    /// [`ManualClock`](crate::ManualClock) in a test.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if the text is not a valid limit.
    pub fn keyed_with_clock(limit: &str, clock: C) -> Result<Self> {
        Ok(Self::new(Memory::builder().clock(clock).build()?, parse(limit)?))
    }
}

impl SharedLimiter {
    /// Enforces `limit` on each key, together with all processes that open `name` on the same server. The
    /// limit is [named](Limit::named), so keys keep their state when a release changes it.
    ///
    /// ```
    /// use rate_limiter::{Backend, RateLimiter};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> rate_limiter::Result<()> {
    /// let backend = Backend::open("memory:").await?; // or "redis://10.0.0.1", ..
    /// let limiter = RateLimiter::open(&backend, "logins", "1/h").await?;
    /// assert!(limiter.allow("ann").await?);
    /// assert!(!limiter.allow("ann").await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if the text is not a valid limit, and the errors of
    /// [`open`](crate::open()).
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have created the table.
    pub async fn open(backend: &Backend, name: &str, limit: &str) -> Result<Self> {
        let limit = parse(limit)?.named(name);
        let limiter = Self::new(crate::open(backend, name).await?, limit);

        telemetry::register_failures(limiter.capability().backend, limiter.limit());
        Ok(limiter)
    }
}

pub(crate) fn parse(limit: &str) -> Result<Limit> {
    limit.parse().map_err(|error: ParseQuotaError| {
        Error::new(ErrorKind::Config, "any", "quota", error.to_string()).with_source(error)
    })
}
