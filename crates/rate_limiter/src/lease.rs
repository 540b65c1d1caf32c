//! Takes tokens from a remote store in batches, so that most requests are decided without I/O.
//!
//! A *permit* is one token of a quota. A process takes a whole batch from the key's quota before it grants
//! any of it, so all processes together never exceed the quota. The size of a batch adapts to demand.
//!
//! A process holds each batch for a limited time, called a *lease*. It holds at most one batch per key, and
//! other processes cannot use those permits. Once a lease has expired, its unused permits are returned with the
//! next batch request for that key, or when you close the store. If the key table is full, the lease may be
//! evicted before that.
//!
//! Raghavan et al., "Cloud control with distributed rate limiting" (SIGCOMM 2007), also divide a limit by
//! demand, but approximately and by gossip. Here the store always decides.

use std::{fmt, future::Future, sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, PreciseClock};

use self::{
    fetch::Fetch,
    leases::{Leases, Lookup, MAX_BATCH_WAITS},
};
use crate::{
    Algorithm, Capability, Decision, Limit, Request, Response, Store,
    store::{Remaining, no_cost},
};

mod fetch;
mod leases;

const BACKEND: &str = "lease";
/// The length of the id of a limit, with which the key of a lease ends.
const LIMIT_ID_LEN: usize = size_of::<u64>();

/// A backend from which a [`Leased`] store takes batches of permits (tokens). Every [`Store`] implements this
/// trait.
pub trait PermitSource: fmt::Debug + Send + Sync + 'static {
    /// Takes as many permits (tokens) from the quota of `key` as are available, up to `max`. Reports in `parts`
    /// what each quota has left, as [`Store::decide`] does.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be reached, or if it responds with an error.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, it may have taken permits that nobody can use. The key regains them as its quota
    /// refills.
    fn lease(
        &self,
        key: &[u8],
        limit: &Limit,
        max: u32,
        parts: &mut Vec<Remaining>,
    ) -> impl Future<Output = Result<Response>> + Send;

    /// Refunds unused permits (tokens) to the quota of `key`. For `taken_at`, pass the [`Response::at`] that
    /// you got when you leased them.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be reached, or if it responds with an error.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, it has refunded either everything or nothing.
    fn give_back(
        &self,
        key: &[u8],
        limit: &Limit,
        permits: u32,
        taken_at: u64,
    ) -> impl Future<Output = Result<()>> + Send;
}

impl<S: Store> PermitSource for S {
    async fn lease(
        &self,
        key: &[u8],
        limit: &Limit,
        max: u32,
        parts: &mut Vec<Remaining>,
    ) -> Result<Response> {
        self.decide(key, limit, Request::TakeUpTo(max), Some(parts)).await
    }

    async fn give_back(&self, key: &[u8], limit: &Limit, permits: u32, taken_at: u64) -> Result<()> {
        self.refund(key, limit, permits, taken_at).await
    }
}

/// A store that takes tokens in batches from another store, the *source*, and grants them locally. The tokens
/// in a batch are called *permits*.
///
/// It needs a Tokio runtime. Calls to the source run in background tasks, so that no permits are lost when you
/// drop a request's future.
///
/// A request that costs more than a batch goes directly to the source. [`Decision::Allowed`] reports the
/// permits left in the local batch, not in the whole quota. Likewise, `acquire_up_to` takes at most the permits
/// left in the local batch.
///
/// With `leaky-bucket-queue`, every request goes to the source, because each needs its own delay. The exception
/// is [`try_acquire`](Self::try_acquire), which grants from a batch and reports no delay.
///
/// **Staleness.** A process's view of a key can be out of date for up to one
/// [lease duration](LeaseBuilder::lease_duration). During that time, the process may keep denying a key,
/// granting permits from its batch, and sending that batch's `RateLimit` headers. This holds even if a new
/// period has started, you have changed the limit, or another process has reset the key or refunded tokens.
///
/// ```
/// use rate_limiter::{Limit, RateLimiter, Store, lease::Leased};
///
/// fn limiter<S: Store>(remote: S, limit: Limit) -> rate_limiter::Result<RateLimiter<Leased<S>>> {
///     let store = Leased::builder().max_batch(500).build(remote)?;
///     Ok(RateLimiter::new(store, limit))
/// }
/// ```
///
/// To combine leasing with a fallback, wrap the store in `Fallback`, and wrap the result in `Leased`.
///
/// # Limits
///
/// A batch is at most 1 % of what the quota grants per second, so leasing saves no round trips if the quota
/// is below 200 a second.
///
/// One round trip therefore fetches at most 10 ms of the quota. If the source is far away and a key needs
/// more than that, its calls can be slower than without leases.
pub struct Leased<S, C = PreciseClock> {
    shared: Arc<Inner<S, C>>,
}

/// Clones share their leases.
impl<S, C> Clone for Leased<S, C> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

struct Inner<S, C> {
    source: S,
    clock: C,
    options: Options,
    leases: Leases,
}

#[derive(Clone, Copy)]
struct Options {
    max_batch: u32,
    lease_duration: Duration,
}

/// A builder for a [`Leased`] store.
#[derive(Clone, Debug)]
pub struct LeaseBuilder<C = PreciseClock> {
    max_batch: u32,
    lease_duration: Duration,
    max_keys: usize,
    clock: C,
}

/// Counters of a [`Leased`] store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseStats {
    /// The number of token batches that were requested from the underlying store.
    pub trips: u64,
    /// The number of tokens that the underlying store granted in batches.
    pub leased: u64,
    /// The number of tokens that requests took directly from the underlying store, not from a batch. This
    /// happens if a request costs more than a batch, or if other requests have used up the batch.
    pub direct: u64,
    /// The number of unused tokens that were returned to the underlying store.
    pub given_back: u64,
    /// The number of unused tokens that could not be returned to the underlying store when their lease expired.
    /// The key regains them as its quota refills.
    pub lost: u64,
    /// The number of requests to the underlying store that failed.
    pub failed: u64,
}

impl Leased<()> {
    /// Returns a builder. By default, a batch holds at most 1 % of the tokens that the quota grants per second,
    /// a batch can be used for one second, and up to 65,536 keys can hold a batch.
    #[must_use]
    pub fn builder() -> LeaseBuilder {
        let lease_duration = Duration::from_secs(1);
        LeaseBuilder {
            max_batch: u32::MAX,
            lease_duration,
            max_keys: 1 << 16,
            clock: PreciseClock::new(),
        }
    }
}

impl<C: Clock> LeaseBuilder<C> {
    /// Sets the maximum number of permits (tokens) in a batch. Regardless of this setting, a batch is capped at
    /// 1 % of what the quota grants per second, and always has at least one permit.
    #[must_use]
    pub fn max_batch(self, permits: u32) -> Self {
        Self {
            max_batch: permits,
            ..self
        }
    }

    /// Sets how long this process may use a batch of tokens. After that time, the unused tokens are returned to
    /// the underlying store with the next request for the key.
    #[must_use]
    pub fn lease_duration(self, time: Duration) -> Self {
        Self {
            lease_duration: time,
            ..self
        }
    }

    /// Sets the maximum number of keys that can hold a batch of tokens. Once this maximum is reached, requests
    /// for further keys go directly to the underlying store. An expired batch can be evicted to make room for a
    /// new key, in which case its unused tokens count as [lost](LeaseStats::lost).
    #[must_use]
    pub fn max_keys(self, keys: usize) -> Self {
        Self {
            max_keys: keys,
            ..self
        }
    }

    /// Sets the clock.
    #[must_use]
    pub fn clock<D: Clock>(self, clock: D) -> LeaseBuilder<D> {
        LeaseBuilder {
            max_batch: self.max_batch,
            lease_duration: self.lease_duration,
            max_keys: self.max_keys,
            clock,
        }
    }

    /// Builds a store that leases from `source`.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if the batch size, the lease duration or the number of keys is
    /// zero.
    pub fn build<S: PermitSource>(self, source: S) -> Result<Leased<S, C>> {
        if self.max_batch == 0 || self.lease_duration.is_zero() || self.max_keys == 0 {
            let message = "max_batch, lease_duration and max_keys must not be zero";
            return Err(Error::new(ErrorKind::Config, BACKEND, "build", message));
        }

        let options = Options {
            max_batch: self.max_batch,
            lease_duration: self.lease_duration,
        };
        let leases = Leases::new(self.max_keys);

        Ok(Leased {
            shared: Arc::new(Inner {
                source,
                clock: self.clock,
                options,
                leases,
            }),
        })
    }
}

impl<S: PermitSource, C: Clock> Leased<S, C> {
    /// Tries to take `cost` tokens from the key's local batch, without I/O. Returns `None` if only the
    /// underlying store can decide the request. In that case, call [`decide`](Store::decide).
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if `cost` is zero, [`Closed`](crate::ErrorKind::Closed) after
    /// [`close`](Store::close).
    #[inline]
    pub fn try_acquire(&self, key: &[u8], limit: &Limit, cost: u32) -> Result<Option<Decision>> {
        match self.lookup(key, limit, Request::Take(cost))? {
            Lookup::Decided(response) => Ok(Some(response.decision)),
            Lookup::InProgress(_) | Lookup::Miss => Ok(None),
        }
    }

    /// Returns a snapshot of the counters.
    pub fn stats(&self) -> LeaseStats {
        self.shared.leases.stats()
    }

    /// Returns the underlying store, from which the batches of tokens are taken.
    pub fn source(&self) -> &S {
        &self.shared.source
    }

    /// Decides from the lease if possible, and starts to fetch the next batch if that is needed.
    fn lookup(&self, key: &[u8], limit: &Limit, request: Request) -> Result<Lookup> {
        if request.cost() == 0 {
            return Err(no_cost(BACKEND));
        }

        let shared = &self.shared;
        let now = shared.clock.now().as_micros();

        let (lookup, new_fetch) = with_lease_key(key, limit, |lease_key| {
            shared.leases.lookup(lease_key, now, request)
        })?;
        // The look-up has decided that this call fetches the next batch. The notifier wakes those who wait
        // for it.
        if let Some(notifier) = new_fetch {
            Fetch::start(shared, key, limit, request.cost(), notifier);
        }
        Ok(lookup)
    }
}

impl<S: Store, C: Clock> Store for Leased<S, C> {
    fn capability(&self) -> Capability {
        Capability {
            // Leases answer locally, and may deny while another process holds unused permits.
            linearizable: false,
            ..self.shared.source.capability()
        }
    }

    async fn decide(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        // A request that costs more than a batch goes to the source. A batch is at least one permit, so the
        // usual cost of 1 needs no check.
        let needs_source = match request {
            Request::Take(cost) => cost > 1 && cost > self.shared.batch_limit(limit),
            Request::TakeUpTo(_) | Request::Peek(_) => false,
            // A batch has equal amounts of all quotas, and may be less than the work has used.
            Request::Charge(_) => true,
        };
        // So does a request to a queue. A batch has only one delay, so its requests would all go ahead at once.
        // But if `try_acquire` has started a batch, going past it would take the tokens twice.
        let is_queue = limit
            .parts()
            .any(|part| part.algorithm() == Algorithm::LeakyBucketQueue)
            && !with_lease_key(key, limit, |lease_key| self.shared.leases.contains(lease_key));

        // Other requests may use up a new batch before this one sees it, so it waits several times. After
        // that, or after a miss, it goes to the source directly.
        let max_waits = if needs_source || is_queue || limit.is_direct() {
            0
        } else {
            MAX_BATCH_WAITS
        };
        for _ in 0..max_waits {
            match self.lookup(key, limit, request)? {
                Lookup::Decided(response) => {
                    if let Some(parts) = parts {
                        *parts =
                            with_lease_key(key, limit, |lease_key| self.shared.leases.remaining(lease_key));
                    }
                    return Ok(response);
                }
                Lookup::Miss => break,
                Lookup::InProgress(wait) => wait.finished().await?,
            }
        }

        self.shared.leases.check_open("acquire")?;
        let response = self.shared.source.decide(key, limit, request, parts).await?;
        self.shared.leases.count_direct(response.taken);
        Ok(response)
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        let now = self.shared.clock.now().as_micros();
        let leases = &self.shared.leases;

        // More than a batch has come from the source directly, where the next such request looks for it.
        let is_back_in_lease = cost <= self.shared.batch_limit(limit)
            && !limit.is_direct()
            && with_lease_key(key, limit, |lease_key| {
                leases.put_back(lease_key, now, cost, taken_at)
            })?;
        if !is_back_in_lease {
            leases.check_open("refund")?;
            self.shared.source.refund(key, limit, cost, taken_at).await?;
            with_lease_key(key, limit, |lease_key| leases.end_denial(lease_key));
        }
        Ok(())
    }

    async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<()> {
        self.shared.leases.check_open("reset")?;

        // A reset that fails may still have had an effect, such as on the local share of a fallback.
        let result = self.shared.source.reset_key(key, limit).await;
        with_lease_key(key, limit, |lease_key| self.shared.leases.end_denial(lease_key));
        result?;

        // The leases of other processes end by themselves.
        with_lease_key(key, limit, |lease_key| self.shared.leases.reset(lease_key));
        Ok(())
    }

    async fn health(&self) -> Result<()> {
        self.shared.leases.check_open("health")?;
        self.shared.source.health().await
    }

    async fn close(&self) -> Result<()> {
        // Give the unused permits of all leases back to the source.
        for unused in self.shared.leases.close() {
            let key = request_key(&unused.key);
            self.shared
                .give_back(key, &unused.limit, unused.permits, unused.taken_at)
                .await;
        }

        // Fetches in progress bring permits that have to be given back, which a closed source would refuse.
        self.shared.leases.wait_for_fetches().await;
        self.shared.source.close().await
    }
}

impl<S: PermitSource, C: Clock> Inner<S, C> {
    /// The largest batch: a hundredth of the permits that flow in per second, and at most the burst.
    fn batch_limit(&self, limit: &Limit) -> u32 {
        let of_part = |part: &crate::Part| {
            let quota = part.quota();
            let per_second = u128::from(quota.tokens()) * 1_000_000 / quota.period().as_micros().max(1);
            (per_second / 100).clamp(1, u128::from(quota.burst()))
        };

        let max_batch = limit.parts().map(of_part).min().unwrap_or(1);
        u32::try_from(max_batch)
            .unwrap_or(u32::MAX)
            .min(self.options.max_batch)
    }

    /// Gives permits back to the source. A failure is only counted: the quota replaces them as it refills.
    async fn give_back(&self, key: &[u8], limit: &Limit, permits: u32, at: u64) {
        let given = self.source.give_back(key, limit, permits, at).await;
        self.leases.count_given_back(permits, given.is_ok());
    }
}

/// Calls `f` with the key of a lease: `key`, followed by 8 bytes that identify the limit. Limits on one key
/// have separate leases, even without names.
fn with_lease_key<T>(key: &[u8], limit: &Limit, f: impl FnOnce(&[u8]) -> T) -> T {
    /// Longer keys need an allocation.
    const MAX_STACK_KEY_LEN: usize = 120;

    let limit_id = limit_id(limit).to_le_bytes();
    if key.len() > MAX_STACK_KEY_LEN {
        return f(&[key, &limit_id].concat());
    }

    let len = key.len() + LIMIT_ID_LEN;
    let mut buffer = [0; MAX_STACK_KEY_LEN + LIMIT_ID_LEN];
    buffer[..key.len()].copy_from_slice(key);
    buffer[key.len()..len].copy_from_slice(&limit_id);
    f(&buffer[..len])
}

/// The name of a limit, or a hash of its quotas if it has none.
#[inline]
fn limit_id(limit: &Limit) -> u64 {
    // `name` is the hash of the name, or 0 if there is none.
    if limit.name() != 0 {
        return limit.name();
    }

    let mut limit_id = 0;
    for part in limit.parts() {
        let quota = part.quota();
        let algorithm = part.algorithm() as u64;

        for word in [
            algorithm,
            quota.tokens(),
            quota.burst(),
            quota.period().as_nanos() as u64,
        ] {
            // A multiplicative hash, by 2^64 divided by the golden ratio.
            limit_id = (limit_id ^ word)
                .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                .rotate_left(29);
        }
    }

    limit_id
}

/// The key of the request: `lease_key` without the 8 bytes that identify the limit.
fn request_key(lease_key: &[u8]) -> &[u8] {
    &lease_key[..lease_key.len().saturating_sub(LIMIT_ID_LEN)]
}

backends::impl_debug!(<S: fmt::Debug, C> Leased { source: shared.source });
