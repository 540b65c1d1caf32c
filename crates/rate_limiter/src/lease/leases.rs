//! The leases of all keys.
//!
//! A lease is a batch of permits that this process has taken from a remote store, the *source*, and grants
//! locally. A *fetch* gets the next batch of a key from the source. At most one is in progress for a key;
//! callers that find too few permits wait for it. A *peek* asks whether permits are available, and takes
//! none.
//!
//! A fetch runs in a task (`fetch.rs`), and passes through these calls:
//!
//! 1. `lookup` marks it as in progress, and returns its notifier.
//! 2. `prepare_fetch` chooses the size of the batch.
//! 3. `store_batch` stores the permits, and wakes the callers. A dropped task calls `abandon_fetch` instead.
//! 4. `end_fetch` notes that the task is over, which `wait_for_fetches` waits for.

use std::{
    collections::HashMap,
    hash::BuildHasher,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use backends::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{BACKEND, LeaseStats};
use crate::{
    Decision, Limit, Request, Response,
    rule::capped_micros,
    store::{Remaining, closed},
};

/// How many batches a caller waits for before it calls the source itself.
pub(super) const MAX_BATCH_WAITS: usize = 3;
const SHARDS: usize = 64;
/// The intended duration of a batch in microseconds. One that is used up sooner is too small, one that lasts
/// four times as long is too large.
const TARGET_BATCH_MICROS: u64 = 10_000;

/// The leases of all keys.
pub(super) struct Leases {
    shards: Box<[Shard]>,
    hasher: hashbrown::DefaultHashBuilder,
    shard_capacity: usize,
    closed: AtomicBool,
    /// Number of fetches in progress. It is changed under the lock of a shard.
    fetches_in_progress: watch::Sender<usize>,
    // The counters of `LeaseStats`, which explains them.
    trips: AtomicU64,
    leased: AtomicU64,
    direct: AtomicU64,
    given_back: AtomicU64,
    lost: AtomicU64,
    failed: AtomicU64,
}

type Shard = Mutex<HashMap<Box<[u8]>, Lease>>;

/// The lease of a key. Times are microseconds on the clock of this process, except for `taken_at`.
struct Lease {
    /// The permits that are left to grant.
    permits: u32,
    /// When the permits were taken, on the clock of the source.
    taken_at: u64,
    /// The limit that they were taken under; `None` before the first fetch.
    limit: Option<Limit>,
    /// The permits are not granted from this time on.
    ends_at: u64,
    /// Before this time, the source is not asked for more permits. It is never later than `ends_at`.
    denied_until: u64,
    /// When the source expects to have permits again, which a denial tells its caller.
    retry_at: u64,
    /// What each part of the limit had left in the source after the last batch, as `Store::decide` reports it.
    in_source: Vec<Remaining>,
    /// The number of permits in a batch, which adapts to the demand.
    batch_size: u32,
    /// When the last batch arrived.
    leased_at: u64,
    /// Set while a fetch is in progress.
    fetch: Option<FetchNotifier>,
}

/// What a fetch has brought from the source.
pub(super) struct Batch<'a> {
    pub(super) requested: u32,
    pub(super) result: &'a Result<Response>,
    pub(super) parts: Vec<Remaining>,
}

/// Announces the end of a fetch, and whether it failed.
#[derive(Clone)]
pub(super) struct FetchNotifier(watch::Sender<Outcome>);

#[derive(Clone, Debug)]
pub(super) enum Outcome {
    InProgress,
    Finished,
    Failed(ErrorKind),
    /// The source has refused the request, with an error that names the setting to change.
    Misconfigured(Error),
}

/// Waits for a fetch in progress.
pub(super) struct FetchWaiter(watch::Receiver<Outcome>);

/// The result of a look-up.
pub(super) enum Lookup {
    Decided(Response),
    /// Look again after this fetch.
    InProgress(FetchWaiter),
    /// The caller has to ask the source itself: its shard is full, or the request is a peek that the lease
    /// cannot grant.
    Miss,
}

/// The remaining permits of a key when its lease ends.
pub(super) struct UnusedPermits {
    pub(super) key: Box<[u8]>,
    pub(super) limit: Limit,
    pub(super) permits: u32,
    pub(super) taken_at: u64,
}

impl Leases {
    pub(super) fn new(max_keys: usize) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            hasher: hashbrown::DefaultHashBuilder::default(),
            shard_capacity: max_keys.div_ceil(SHARDS),
            closed: AtomicBool::new(false),
            fetches_in_progress: watch::Sender::new(0),
            trips: AtomicU64::new(0),
            leased: AtomicU64::new(0),
            direct: AtomicU64::new(0),
            given_back: AtomicU64::new(0),
            lost: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }
    }

    pub(super) fn check_open(&self, op: &'static str) -> Result<()> {
        if self.closed.load(Ordering::Relaxed) {
            Err(closed(BACKEND, op))
        } else {
            Ok(())
        }
    }

    fn shard(&self, key: &[u8]) -> &Shard {
        &self.shards[self.hasher.hash_one(key) as usize % SHARDS]
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.shard(key).lock().contains_key(key)
    }

    /// Decides from the lease of `key`. If it also returns a notifier, the caller has to run a fetch.
    pub(super) fn lookup(
        &self,
        key: &[u8],
        now: u64,
        request: Request,
    ) -> Result<(Lookup, Option<FetchNotifier>)> {
        let is_peek = matches!(request, Request::Peek(_));
        let mut shard = self.shard(key).lock();

        // Checked under the lock: `close` sees everything that is put into a shard after this.
        self.check_open("acquire")?;

        let lease = match shard.get_mut(key) {
            Some(lease) => lease,
            // A peek takes nothing, so it creates no lease.
            None if is_peek => return Ok((Lookup::Miss, None)),
            None => {
                if shard.len() >= self.shard_capacity {
                    self.evict_idle(&mut shard, now);
                }
                if shard.len() >= self.shard_capacity {
                    return Ok((Lookup::Miss, None));
                }
                shard.entry(key.into()).or_insert_with(Lease::new)
            }
        };

        if now < lease.ends_at
            && let Some(response) = lease.response_to(request)
        {
            lease.permits -= response.taken;

            let mut new_fetch = None;
            if lease.needs_prefetch(now) {
                new_fetch = Some(lease.start_fetch(&self.fetches_in_progress));
            }
            return Ok((Lookup::Decided(response), new_fetch));
        }

        if is_peek {
            return Ok((Lookup::Miss, None));
        }

        if now < lease.denied_until {
            let retry_after = Duration::from_micros(lease.retry_at - now);
            return Ok((
                Lookup::Decided(Response::denied(retry_after, lease.taken_at)),
                None,
            ));
        }

        if let Some(running) = &lease.fetch {
            return Ok((Lookup::InProgress(running.waiter()), None));
        }

        let new_fetch = lease.start_fetch(&self.fetches_in_progress);
        Ok((Lookup::InProgress(new_fetch.waiter()), Some(new_fetch)))
    }

    /// Removes the leases that are no longer needed, and counts their permits as lost.
    #[cold]
    fn evict_idle(&self, shard: &mut HashMap<Box<[u8]>, Lease>, now: u64) {
        for (_, lease) in shard.extract_if(|_, lease| lease.is_idle(now)) {
            self.lost.fetch_add(lease.permits.into(), Ordering::Relaxed);
        }
    }

    /// Returns the unused permits of a lease that has ended, which have to be given back, and how many
    /// permits to fetch. That is at least `cost`, which the request needs.
    pub(super) fn prepare_fetch(
        &self,
        key: &[u8],
        now: u64,
        cost: u32,
        max_batch: u32,
    ) -> (Option<UnusedPermits>, u32) {
        self.trips.fetch_add(1, Ordering::Relaxed);
        let mut shard = self.shard(key).lock();
        let Some(lease) = shard.get_mut(key) else {
            // A lease with a fetch is not evicted, so `close` has removed it.
            return (None, cost);
        };

        lease.adapt_batch_size(now, max_batch);

        // Permits that have outlived their lease go back to the source. Those of a running lease stay, and
        // the new batch is added to them.
        let has_ended = now >= lease.ends_at && lease.permits > 0;
        let unused = match &lease.limit {
            Some(limit) if has_ended => Some(UnusedPermits {
                key: key.into(),
                limit: limit.clone(),
                permits: lease.permits,
                taken_at: lease.taken_at,
            }),
            _ => None,
        };

        if has_ended {
            lease.permits = 0;
        }
        (unused, lease.batch_size.max(cost))
    }

    /// Stores the result of a fetch, and wakes its waiters. Returns `false` if the store was closed in the
    /// meantime; the caller must then give the permits back.
    pub(super) fn store_batch(
        &self,
        key: &[u8],
        limit: &Limit,
        now: u64,
        lease_duration: Duration,
        batch: Batch<'_>,
    ) -> bool {
        let Batch {
            requested,
            result,
            parts,
        } = batch;
        if let Ok(response) = result {
            self.leased.fetch_add(response.taken.into(), Ordering::Relaxed);
        }

        let mut shard = self.shard(key).lock();
        if self.closed.load(Ordering::Relaxed) {
            return false;
        }
        let Some(lease) = shard.get_mut(key) else {
            return false;
        };

        let notifier = lease.fetch.take();
        let outcome = match result {
            Ok(response) => {
                lease.permits = lease.permits.saturating_add(response.taken);
                lease.taken_at = response.at;
                lease.limit = Some(limit.clone());
                lease.leased_at = now;
                lease.ends_at = now + capped_micros(lease_duration.as_micros());

                lease.in_source = match response.decision {
                    Decision::Allowed {
                        remaining: tokens,
                        reset_after,
                        ..
                    } if parts.is_empty() => {
                        vec![Remaining { tokens, reset_after }]
                    }
                    _ => parts,
                };

                if response.taken < requested {
                    lease.deny(limit, now, response.decision);
                }

                Outcome::Finished
            }
            Err(error) => {
                self.failed.fetch_add(1, Ordering::Relaxed);
                match error.kind() {
                    ErrorKind::Config => Outcome::Misconfigured(error.clone()),
                    kind => Outcome::Failed(kind),
                }
            }
        };

        drop(shard);
        if let Some(notifier) = notifier {
            notifier.notify(outcome);
        }
        true
    }

    /// Ends a fetch without a response, because its task was dropped. The caller wakes the waiters.
    pub(super) fn abandon_fetch(&self, key: &[u8]) {
        if let Some(lease) = self.shard(key).lock().get_mut(key) {
            lease.fetch = None;
        }
    }

    /// Drops the permits and the denial of `key`, whose quota the source has refilled.
    pub(super) fn reset(&self, key: &[u8]) {
        if let Some(lease) = self.shard(key).lock().get_mut(key) {
            lease.permits = 0;
            lease.ends_at = 0;
            lease.denied_until = 0;
        }
    }

    /// Lets the next request of `key` ask the source, which has got tokens back.
    pub(super) fn end_denial(&self, key: &[u8]) {
        if let Some(lease) = self.shard(key).lock().get_mut(key) {
            lease.denied_until = 0;
        }
    }

    /// What remains of each part for `key`, in the source and in the lease together.
    pub(super) fn remaining(&self, key: &[u8]) -> Vec<Remaining> {
        let shard = self.shard(key).lock();
        let Some(lease) = shard.get(key) else {
            return Vec::new();
        };

        let with_permits = |part: &Remaining| Remaining {
            tokens: part.tokens.saturating_add(lease.permits.into()),
            ..*part
        };
        lease.in_source.iter().map(with_permits).collect()
    }

    /// Notes that a fetch is over, including everything that it had to give back.
    pub(super) fn end_fetch(&self) {
        self.fetches_in_progress.send_modify(|count| *count -= 1);
    }

    /// Waits until no fetch is in progress.
    pub(super) async fn wait_for_fetches(&self) {
        // The wait fails only without a sender, and that lives as long as `self`.
        let _ = self
            .fetches_in_progress
            .subscribe()
            .wait_for(|count| *count == 0)
            .await;
    }

    /// Adds `cost` permits back to the lease of `key`. Returns `false` unless they are from its current
    /// batch, because only the source knows whether older ones still count.
    pub(super) fn put_back(&self, key: &[u8], now: u64, cost: u32, taken_at: u64) -> Result<bool> {
        if cost == 0 {
            return Err(Error::new(
                ErrorKind::Invalid,
                BACKEND,
                "refund",
                "cannot refund zero tokens",
            ));
        }

        self.check_open("refund")?;
        let mut shard = self.shard(key).lock();
        let Some(lease) = shard
            .get_mut(key)
            .filter(|lease| now < lease.ends_at && lease.taken_at == taken_at)
        else {
            return Ok(false);
        };

        lease.permits = lease.permits.saturating_add(cost);
        Ok(true)
    }

    /// Counts permits that a caller has taken from the source itself, without a lease.
    pub(super) fn count_direct(&self, permits: u32) {
        self.direct.fetch_add(permits.into(), Ordering::Relaxed);
    }

    pub(super) fn count_given_back(&self, permits: u32, is_accepted: bool) {
        let counter = if is_accepted { &self.given_back } else { &self.lost };
        counter.fetch_add(permits.into(), Ordering::Relaxed);
    }

    /// Ends all leases, and returns the permits that have to be given back.
    pub(super) fn close(&self) -> Vec<UnusedPermits> {
        self.closed.store(true, Ordering::Relaxed);
        let mut unused = Vec::new();
        for shard in &self.shards {
            for (key, lease) in shard.lock().drain() {
                if let Some(notifier) = &lease.fetch {
                    notifier.notify(Outcome::Failed(ErrorKind::Closed));
                }

                if lease.permits > 0
                    && let Some(limit) = lease.limit
                {
                    unused.push(UnusedPermits {
                        key,
                        limit,
                        permits: lease.permits,
                        taken_at: lease.taken_at,
                    });
                }
            }
        }

        unused
    }

    pub(super) fn stats(&self) -> LeaseStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LeaseStats {
            trips: read(&self.trips),
            leased: read(&self.leased),
            direct: read(&self.direct),
            given_back: read(&self.given_back),
            lost: read(&self.lost),
            failed: read(&self.failed),
        }
    }
}

impl Lease {
    const fn new() -> Self {
        Self {
            permits: 0,
            taken_at: 0,
            limit: None,
            ends_at: 0,
            denied_until: 0,
            retry_at: 0,
            in_source: Vec::new(),
            batch_size: 1,
            leased_at: 0,
            fetch: None,
        }
    }

    /// The response that grants `request`, if the permits suffice. The caller subtracts them.
    fn response_to(&self, request: Request) -> Option<Response> {
        let cost = match request {
            Request::Take(cost) | Request::Peek(cost) if cost <= self.permits => cost,
            Request::TakeUpTo(max) if self.permits > 0 => max.min(self.permits),
            _ => return None,
        };

        let is_peek = matches!(request, Request::Peek(_));
        Some(Response {
            decision: Decision::allowed((self.permits - cost).into(), Duration::ZERO),
            taken: if is_peek { 0 } else { cost },
            at: self.taken_at,
        })
    }

    /// Denies requests locally, after the source has granted less than a batch.
    fn deny(&mut self, limit: &Limit, now: u64, decision: Decision) {
        // Do not call the source again for each token that flows in. If a slower part is the one that is used
        // up, the source says so in its denial.
        let batch_refill = refill_micros(limit, self.batch_size).min().unwrap_or(0);
        let next_batch_at = now.saturating_add(batch_refill).min(self.ends_at);

        let retry_after = decision.retry_after().unwrap_or_default();
        self.retry_at = next_batch_at.max(now + capped_micros(retry_after.as_micros()));
        // The source may have permits sooner, after a reset or an edit of the limit.
        self.denied_until = self.retry_at.min(self.ends_at);
    }

    /// Whether the next batch should be fetched now, before this one is used up.
    #[inline]
    const fn needs_prefetch(&self, now: u64) -> bool {
        let is_low = self.permits < self.batch_size / 2;
        is_low && self.fetch.is_none() && self.denied_until <= now
    }

    /// Whether the lease may be evicted. One with permits left stays after its end, so that they can be given
    /// back, but only for the time in which the quota refills that many by itself.
    fn is_idle(&self, now: u64) -> bool {
        if self.fetch.is_some() || now < self.denied_until {
            return false;
        }

        match &self.limit {
            Some(limit) if self.permits > 0 => {
                let slowest_refill = refill_micros(limit, self.permits).max().unwrap_or(0);
                now >= self.ends_at.saturating_add(slowest_refill)
            }
            _ => true,
        }
    }

    /// Doubles the size of a batch if the last one was used up quickly, and halves it if that took long.
    fn adapt_batch_size(&mut self, now: u64, max_batch: u32) {
        let batch_age = now.saturating_sub(self.leased_at);
        if batch_age < TARGET_BATCH_MICROS {
            self.batch_size = self.batch_size.saturating_mul(2);
        } else if batch_age > 4 * TARGET_BATCH_MICROS {
            self.batch_size /= 2;
        }

        self.batch_size = self.batch_size.clamp(1, max_batch);
    }

    fn start_fetch(&mut self, fetches_in_progress: &watch::Sender<usize>) -> FetchNotifier {
        fetches_in_progress.send_modify(|count| *count += 1);
        let notifier = FetchNotifier(watch::Sender::new(Outcome::InProgress));
        self.fetch = Some(notifier.clone());
        notifier
    }
}

impl FetchWaiter {
    pub(super) async fn finished(mut self) -> Result<()> {
        let outcome = self
            .0
            .wait_for(|outcome| !matches!(outcome, Outcome::InProgress))
            .await;
        match outcome.map(|outcome| outcome.clone()) {
            // The wait never ends with `InProgress`.
            Ok(Outcome::Finished | Outcome::InProgress) => Ok(()),
            Ok(Outcome::Failed(kind)) => Err(source_failed(kind)),
            Ok(Outcome::Misconfigured(error)) => Err(error),
            // The notifier was dropped without an outcome, as when the runtime is shut down.
            Err(_) => Err(source_failed(ErrorKind::Unavailable)),
        }
    }
}

fn source_failed(kind: ErrorKind) -> Error {
    Error::new(
        kind,
        BACKEND,
        "acquire",
        "failed to lease a batch of tokens from the underlying store",
    )
    .with_retry(backends::Retry::Safe)
}

impl FetchNotifier {
    fn waiter(&self) -> FetchWaiter {
        FetchWaiter(self.0.subscribe())
    }

    pub(super) fn notify(&self, outcome: Outcome) {
        self.0.send_replace(outcome);
    }
}

/// Microseconds in which `permits` refill under each quota of `limit`.
fn refill_micros(limit: &Limit, permits: u32) -> impl Iterator<Item = u64> {
    limit.parts().map(move |part| {
        let quota = part.quota();
        capped_micros(quota.period().as_micros() * u128::from(permits) / u128::from(quota.tokens()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    /// Leases 10 permits for a second, at the time 0. Does nothing if the shard of `key` is full.
    fn lease(leases: &Leases, key: &[u8], limit: &Limit) {
        if let (_, Some(_)) = leases.lookup(key, 0, Request::Take(1)).unwrap() {
            let response = Response {
                decision: Decision::allowed(0, Duration::ZERO),
                taken: 10,
                at: 0,
            };
            let batch = Batch {
                requested: 10,
                result: &Ok(response),
                parts: Vec::new(),
            };
            assert!(leases.store_batch(key, limit, 0, Duration::from_secs(1), batch));
            leases.end_fetch();
        }
    }

    #[test]
    fn an_ended_lease_is_evicted_once_its_permits_have_refilled() {
        let limit: Limit = "10/s".parse().unwrap();
        // Each shard has room for one lease, and this many keys fill all of them.
        let leases = Leases::new(SHARDS);
        for key in 0..10_000_u32 {
            lease(&leases, &key.to_be_bytes(), &limit);
        }

        let lookup_new_key = |now| leases.lookup(b"new", now, Request::Take(1)).unwrap().0;
        // A lease ends after one second, and its 10 permits take another to refill. Until then, the shard
        // stays full.
        assert!(matches!(lookup_new_key(2 * SECOND - 1), Lookup::Miss));
        assert_eq!(leases.stats().lost, 0);

        assert!(matches!(lookup_new_key(2 * SECOND), Lookup::InProgress(_)));
        assert_eq!(leases.stats().lost, 10);
    }
}
