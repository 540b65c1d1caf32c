//! Leases: permits are taken from a remote store in batches, and granted locally in nanoseconds.
//!
//! A batch of permits is taken from the key's quota before any of it is granted, so all processes together
//! never admit more than the quota. Permits that a process holds and does not use are unavailable to the
//! others until the lease ends, when they are given back. This affects at most one batch for each process and
//! key. The size of a batch adapts to the demand.
//!
//! Raghavan et al., "Cloud control with distributed rate limiting" (SIGCOMM 2007), also divide a limit by
//! demand, but approximately and by gossip. Here the store always decides.

use std::{fmt, future::Future, sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, PreciseClock};

use self::{
    leases::{Leases, Lookup, PATIENCE, UnusedPermits},
    permit_request::PermitRequest,
};
use crate::{Answer, Ask, Capability, Decision, Limit, Store, store::no_cost};

mod leases;
mod permit_request;

const BACKEND: &str = "lease";

/// A source of permits. Every [`Store`] is one.
pub trait PermitSource: fmt::Debug + Send + Sync + 'static {
    /// Takes as many permits from the quota of `key` as are available, at most `most`.
    ///
    /// # Errors
    ///
    /// The errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have taken permits. They are replaced as the quota refills.
    fn lease(&self, key: &[u8], limit: &Limit, most: u32) -> impl Future<Output = Result<Answer>> + Send;

    /// Gives back `permits` that were taken at `taken_at`, which is [`Answer::at`].
    ///
    /// # Errors
    ///
    /// The errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// A dropped call has given back all or nothing.
    fn give_back(
        &self,
        key: &[u8],
        limit: &Limit,
        permits: u32,
        taken_at: u64,
    ) -> impl Future<Output = Result<()>> + Send;
}

impl<S: Store> PermitSource for S {
    async fn lease(&self, key: &[u8], limit: &Limit, most: u32) -> Result<Answer> {
        self.ask(key, limit, Ask::TakeUpTo(most)).await
    }

    async fn give_back(&self, key: &[u8], limit: &Limit, permits: u32, taken_at: u64) -> Result<()> {
        self.refund(key, limit, permits, taken_at).await
    }
}

/// A store that leases permits from another store and grants them itself.
///
/// Needs a Tokio runtime: requests to the source run in background tasks, so that a dropped request loses no
/// permits.
///
/// A request that costs more than a batch goes to the source directly. Once the source has no permits left,
/// requests are denied locally for the time in which a batch refills, so a token may wait for that long
/// before it is granted. [`Decision::Allowed`] reports what remains of the lease, not of the quota.
pub struct Leased<S, C = PreciseClock> {
    shared: Arc<Inner<S, C>>,
}

struct Inner<S, C> {
    source: S,
    clock: C,
    options: Options,
    leases: Leases,
}

#[derive(Clone, Copy)]
struct Options {
    most: u32,
    lasts: Duration,
}

/// Settings of a [`Leased`] store.
#[derive(Clone, Debug)]
pub struct LeaseBuilder<C = PreciseClock> {
    most: u32,
    lasts: Duration,
    max_keys: usize,
    clock: C,
}

/// Counters of a [`Leased`] store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseStats {
    /// Requests to the source for a batch.
    pub trips: u64,
    /// Permits that the source granted.
    pub leased: u64,
    /// Permits that requests took from the source directly, because they cost more than a batch or other
    /// requests had used up the batch.
    pub direct: u64,
    /// Permits that were given back to the source.
    pub given_back: u64,
    /// Permits that could not be given back when their lease ended. They are replaced as the quota refills.
    pub lost: u64,
    /// Requests to the source that failed.
    pub failed: u64,
}

impl Leased<()> {
    /// A builder with the defaults: batches of at most a hundredth of what the quota grants in a second,
    /// leases of one second, and room for 65,536 keys.
    #[must_use]
    pub fn builder() -> LeaseBuilder {
        let lasts = Duration::from_secs(1);
        LeaseBuilder {
            most: u32::MAX,
            lasts,
            max_keys: 1 << 16,
            clock: PreciseClock::new(),
        }
    }
}

impl<C: Clock> LeaseBuilder<C> {
    /// Sets the maximum size of a batch. A batch is also at most a hundredth of what the quota grants in a
    /// second, and at least one permit.
    #[must_use]
    pub fn most(self, permits: u32) -> Self {
        Self {
            most: permits,
            ..self
        }
    }

    /// Sets how long a lease lasts. The rest of a batch is then given back.
    #[must_use]
    pub fn lasts(self, time: Duration) -> Self {
        Self { lasts: time, ..self }
    }

    /// Sets the maximum number of keys with leases. Requests for further keys go to the source.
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
            most: self.most,
            lasts: self.lasts,
            max_keys: self.max_keys,
            clock,
        }
    }

    /// Builds a store that leases from `source`.
    ///
    /// # Errors
    ///
    /// `Config` if the size of batches, the time of leases or the number of keys is zero.
    pub fn build<S: PermitSource>(self, source: S) -> Result<Leased<S, C>> {
        if self.most == 0 || self.lasts.is_zero() || self.max_keys == 0 {
            let message =
                "the permits of a batch, the time of a lease and the number of keys must not be zero";
            return Err(Error::new(ErrorKind::Config, BACKEND, "build", message));
        }

        let options = Options {
            most: self.most,
            lasts: self.lasts,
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
    /// Decides from the lease alone, in nanoseconds. Returns `None` if the source has to be asked, which
    /// [`ask`](Store::ask) does.
    ///
    /// # Errors
    ///
    /// `Invalid` if `cost` is zero, `Closed` after [`close`](Store::close).
    #[inline]
    pub fn try_acquire(&self, key: &[u8], limit: &Limit, cost: u32) -> Result<Option<Decision>> {
        match self.look(key, limit, Ask::Take(cost))? {
            Lookup::Here(answer) => Ok(Some(answer.decision)),
            Lookup::InProgress(_) | Lookup::Nothing => Ok(None),
        }
    }

    /// The counters so far.
    pub fn stats(&self) -> LeaseStats {
        self.shared.leases.stats()
    }

    /// The source of the permits.
    pub fn source(&self) -> &S {
        &self.shared.source
    }

    fn look(&self, key: &[u8], limit: &Limit, ask: Ask) -> Result<Lookup> {
        if ask.cost() == 0 {
            return Err(no_cost(BACKEND));
        }

        let shared = &self.shared;
        let now = shared.clock.now().as_micros();

        let (found, trip) = with_name(key, limit, |lease| shared.leases.look(lease, now, ask))?;
        if let Some(notifier) = trip {
            PermitRequest::start(shared, key, limit, ask.cost(), notifier);
        }
        Ok(found)
    }
}

impl<S: Store, C: Clock> Store for Leased<S, C> {
    fn capability(&self) -> Capability {
        Capability {
            linearizable: false,
            ..self.shared.source.capability()
        }
    }

    async fn ask(&self, key: &[u8], limit: &Limit, ask: Ask) -> Result<Answer> {
        // A batch is at least one permit.
        let is_too_large = matches!(ask, Ask::Take(cost @ 2..) if cost > self.shared.largest_batch(limit));
        // Other requests may use up a new batch before this one sees it.
        let patience = if is_too_large { 0 } else { PATIENCE };
        for _ in 0..patience {
            match self.look(key, limit, ask)? {
                Lookup::Here(answer) => return Ok(answer),
                Lookup::Nothing => break,
                Lookup::InProgress(wait) => wait.over().await?,
            }
        }

        let answer = self.shared.source.ask(key, limit, ask).await?;
        self.shared.leases.count_direct(answer.taken);
        Ok(answer)
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        let now = self.shared.clock.now().as_micros();
        if with_name(key, limit, |lease| self.shared.leases.put_back(lease, now, cost))? {
            return Ok(());
        }
        self.shared.source.refund(key, limit, cost, taken_at).await
    }

    async fn health(&self) -> Result<()> {
        self.shared.leases.check_open("health")?;
        self.shared.source.health().await
    }

    async fn close(&self) -> Result<()> {
        for UnusedPermits {
            key,
            limit,
            permits,
            at,
        } in self.shared.leases.close()
        {
            self.shared
                .give_back(without_name(&key), &limit, permits, at)
                .await;
        }

        // Requests in progress bring permits that have to be given back, which a closed source would refuse.
        self.shared.leases.requests_ended().await;
        self.shared.source.close().await
    }
}

impl<S: PermitSource, C: Clock> Inner<S, C> {
    /// A hundredth of the permits that flow in per second, but no more than the quota can hold.
    fn largest_batch(&self, limit: &Limit) -> u32 {
        let of_part = |part: &crate::Part| {
            let quota = part.quota();
            let a_second = u128::from(quota.tokens()) * 1_000_000 / quota.period().as_micros().max(1);
            (a_second / 100).clamp(1, u128::from(quota.burst()))
        };

        let most = limit.parts().map(of_part).min().unwrap_or(1);
        u32::try_from(most).unwrap_or(u32::MAX).min(self.options.most)
    }

    async fn give_back(&self, key: &[u8], limit: &Limit, permits: u32, at: u64) {
        let given = self.source.give_back(key, limit, permits, at).await;
        self.leases.count_given_back(permits, given.is_ok());
    }
}

/// Calls `f` with the key of a lease. Limits on one key have separate leases, even without names.
fn with_name<T>(key: &[u8], limit: &Limit, f: impl FnOnce(&[u8]) -> T) -> T {
    /// Longer keys need an allocation.
    const SHORT: usize = 120;

    let mark = mark(limit).to_le_bytes();
    let end = key.len();
    if end > SHORT {
        return f(&[key, &mark].concat());
    }

    let mut both = [0; SHORT + 8];
    both[..end].copy_from_slice(key);
    both[end..end + 8].copy_from_slice(&mark);
    f(&both[..end + 8])
}

/// The name of a limit, or a hash of its quotas.
#[inline]
fn mark(limit: &Limit) -> u64 {
    if limit.name() != 0 {
        return limit.name();
    }

    let mut mark = 0_u64;
    for part in limit.parts() {
        let quota = part.quota();
        let algorithm = part.algorithm() as u64;

        for word in [
            algorithm,
            quota.tokens(),
            quota.burst(),
            quota.period().as_nanos() as u64,
        ] {
            mark = (mark ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        }
    }

    mark
}

fn without_name(lease_key: &[u8]) -> &[u8] {
    &lease_key[..lease_key.len().saturating_sub(8)]
}

backends::impl_debug!(<S: fmt::Debug, C> Leased { source: shared.source });
