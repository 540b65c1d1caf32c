//! The leases of all keys.
//!
//! A lease is a batch of permits that this process has taken from a remote store, the source, and grants
//! locally. At most one request for the next batch of a key is in progress; callers that find too few permits
//! wait for it.
//!
//! A `Request` is what a caller asks for. Every other "request" here is one to the source, for a batch. It
//! runs in a task (`permit_request.rs`), and passes through these calls:
//!
//! 1. `lookup` marks it as in progress, and returns its notifier.
//! 2. `begin_request` chooses the size of the batch.
//! 3. `finish_request` stores the permits, and wakes the callers. A dropped task calls `abandon_request`.
//! 4. `end_request` tells `requests_ended` that nothing is left to give back.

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
use crate::{Decision, Limit, Request, Response, rule::capped_micros, store::closed};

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
    /// Number of requests in progress. It is changed under the lock of a shard.
    in_progress: watch::Sender<usize>,
    trips: AtomicU64,
    leased: AtomicU64,
    direct: AtomicU64,
    given_back: AtomicU64,
    lost: AtomicU64,
    failed: AtomicU64,
}

type Shard = Mutex<HashMap<Box<[u8]>, Lease>>;

/// The lease of a key. Times are microseconds on the clock of this process, except for `at`.
struct Lease {
    /// The permits that are left to grant.
    permits: u32,
    /// When the permits were taken, on the clock of the source.
    at: u64,
    /// The limit that they were taken under; `None` before the first request.
    limit: Option<Limit>,
    ends_at: u64,
    /// The source has no permits before this time.
    denied_until: u64,
    /// The number of permits in a batch, which adapts to the demand.
    size: u32,
    /// When the last batch arrived.
    leased_at: u64,
    /// Set while a request is in progress.
    request: Option<RequestNotifier>,
}

/// Announces the end of a request, and whether it failed.
#[derive(Clone)]
pub(super) struct RequestNotifier(watch::Sender<Outcome>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    InProgress,
    Finished,
    Failed(ErrorKind),
}

/// Waits for a request in progress.
pub(super) struct RequestWaiter(watch::Receiver<Outcome>);

/// The result of a look-up.
pub(super) enum Lookup {
    Decided(Response),
    /// Look again after this request.
    InProgress(RequestWaiter),
    /// The source has to be called.
    Miss,
}

/// The remaining permits of a key when its lease ends.
pub(super) struct UnusedPermits {
    pub(super) key: Box<[u8]>,
    pub(super) limit: Limit,
    pub(super) permits: u32,
    pub(super) at: u64,
}

impl RequestWaiter {
    pub(super) async fn finished(mut self) -> Result<()> {
        let outcome = self.0.wait_for(|outcome| *outcome != Outcome::InProgress).await;
        match outcome.map(|outcome| *outcome) {
            Ok(Outcome::Finished | Outcome::InProgress) => Ok(()),
            Ok(Outcome::Failed(kind)) => Err(no_lease(kind)),
            // The runtime was shut down.
            Err(_) => Err(no_lease(ErrorKind::Unavailable)),
        }
    }
}

fn no_lease(kind: ErrorKind) -> Error {
    Error::new(
        kind,
        BACKEND,
        "acquire",
        "the source of permits could not be reached",
    )
    .with_retry(backends::Retry::Safe)
}

impl RequestNotifier {
    pub(super) fn notify(&self, outcome: Outcome) {
        self.0.send_replace(outcome);
    }
}

impl Lease {
    const fn new() -> Self {
        Self {
            permits: 0,
            at: 0,
            limit: None,
            ends_at: 0,
            denied_until: 0,
            size: 1,
            leased_at: 0,
            request: None,
        }
    }

    /// Grants `request` from the permits of this lease, if there are enough.
    fn try_grant(&self, request: Request) -> Option<Response> {
        let available = self.permits;
        let taken = match request {
            Request::Take(cost) | Request::Peek(cost) => (cost <= available).then_some(cost)?,
            Request::TakeUpTo(max) => (available > 0).then_some(max.min(available))?,
        };

        let decision = Decision::allowed((available - taken).into(), Duration::ZERO);
        let taken = if matches!(request, Request::Peek(_)) {
            0
        } else {
            taken
        };

        Some(Response {
            decision,
            taken,
            at: self.at,
        })
    }
}

impl Leases {
    pub(super) fn new(max_keys: usize) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            hasher: hashbrown::DefaultHashBuilder::default(),
            shard_capacity: max_keys.div_ceil(SHARDS),
            closed: AtomicBool::new(false),
            in_progress: watch::Sender::new(0),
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

    /// Decides from the lease of `key`. Returns a [`RequestNotifier`] if a request has to start.
    pub(super) fn lookup(
        &self,
        key: &[u8],
        now: u64,
        request: Request,
    ) -> Result<(Lookup, Option<RequestNotifier>)> {
        let is_peek = matches!(request, Request::Peek(_));
        let mut shard = self.shard(key).lock();

        // Checked under the lock: `close` sees everything that is put into a shard after this.
        self.check_open("acquire")?;

        let lease = match shard.get_mut(key) {
            Some(lease) => lease,
            None if is_peek => return Ok((Lookup::Miss, None)),
            None => {
                if shard.len() >= self.shard_capacity {
                    // Remove the leases that hold nothing.
                    shard.retain(|_, lease| {
                        lease.request.is_some() || lease.permits > 0 || lease.denied_until > now
                    });
                }

                if shard.len() >= self.shard_capacity {
                    return Ok((Lookup::Miss, None));
                }
                shard.entry(key.into()).or_insert_with(Lease::new)
            }
        };

        if now < lease.ends_at
            && let Some(response) = lease.try_grant(request)
        {
            lease.permits -= response.taken;
            // Fetch the next batch before this one is used up.
            let is_low =
                lease.permits < lease.size / 2 && lease.request.is_none() && lease.denied_until <= now;
            return Ok((
                Lookup::Decided(response),
                is_low.then(|| lease.start_request(&self.in_progress)),
            ));
        }

        if is_peek {
            return Ok((Lookup::Miss, None));
        }

        if now < lease.denied_until {
            let retry_after = Duration::from_micros(lease.denied_until - now);
            return Ok((Lookup::Decided(Response::denied(retry_after, lease.at)), None));
        }

        let (notifier, is_new) = match &lease.request {
            Some(notifier) => (notifier.clone(), false),
            None => (lease.start_request(&self.in_progress), true),
        };

        let wait = RequestWaiter(notifier.0.subscribe());
        Ok((Lookup::InProgress(wait), is_new.then_some(notifier)))
    }

    /// Begins a request. Returns the rest of a lease that has ended, which has to be given back, and how many
    /// permits to take.
    pub(super) fn begin_request(
        &self,
        key: &[u8],
        now: u64,
        cost: u32,
        max_batch: u32,
    ) -> (Option<UnusedPermits>, u32) {
        self.trips.fetch_add(1, Ordering::Relaxed);
        let mut shard = self.shard(key).lock();
        let Some(lease) = shard.get_mut(key) else {
            return (None, cost);
        };

        // Adapt the size to how long the last batch has lasted.
        let age = now.saturating_sub(lease.leased_at);
        lease.size = match age {
            age if age < TARGET_BATCH_MICROS => lease.size.saturating_mul(2),
            age if age > 4 * TARGET_BATCH_MICROS => lease.size / 2,
            _ => lease.size,
        }
        .clamp(1, max_batch);

        let has_ended = now >= lease.ends_at && lease.permits > 0;
        let unused = match &lease.limit {
            Some(limit) if has_ended => Some(UnusedPermits {
                key: key.into(),
                limit: limit.clone(),
                permits: lease.permits,
                at: lease.at,
            }),
            _ => None,
        };

        if has_ended {
            lease.permits = 0;
        }
        (unused, lease.size.max(cost))
    }

    /// Stores the result of a request, and wakes its waiters. Returns `false` if the store was closed in the
    /// meantime; the caller must then give the permits back.
    pub(super) fn finish_request(
        &self,
        key: &[u8],
        limit: &Limit,
        now: u64,
        lease_duration: Duration,
        result: &Result<Response>,
        requested: u32,
    ) -> bool {
        if let Ok(response) = result {
            self.leased.fetch_add(response.taken.into(), Ordering::Relaxed);
        }

        let mut shard = self.shard(key).lock();
        let is_closed = self.closed.load(Ordering::Relaxed);
        let Some(lease) = shard.get_mut(key).filter(|_| !is_closed) else {
            return false;
        };

        let notifier = lease.request.take();
        let outcome = match result {
            Ok(response) => {
                lease.permits = lease.permits.saturating_add(response.taken);
                lease.at = response.at;
                lease.limit = Some(limit.clone());
                lease.leased_at = now;
                lease.ends_at = now + capped_micros(lease_duration.as_micros());

                if response.taken < requested {
                    // The quota is used up. Do not call the source again for each token that flows in.
                    let wait = response.decision.retry_after().unwrap_or_default();
                    lease.denied_until =
                        now + capped_micros(wait.as_micros()).max(time_for(limit, lease.size));
                }

                Outcome::Finished
            }
            Err(error) => {
                self.failed.fetch_add(1, Ordering::Relaxed);
                Outcome::Failed(error.kind())
            }
        };

        drop(shard);
        if let Some(notifier) = notifier {
            notifier.notify(outcome);
        }
        true
    }

    /// Ends a request without a response, because its task was dropped.
    pub(super) fn abandon_request(&self, key: &[u8]) {
        if let Some(lease) = self.shard(key).lock().get_mut(key) {
            lease.request = None;
        }
    }

    /// Notes that a request is over, including everything that it had to give back.
    pub(super) fn end_request(&self) {
        self.in_progress.send_modify(|count| *count -= 1);
    }

    /// Waits until no request is in progress.
    pub(super) async fn requests_ended(&self) {
        // The sender lives as long as `self`.
        let _ = self.in_progress.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Adds `cost` permits back to the lease of `key`. Returns `false` if it has no lease that is still
    /// valid.
    pub(super) fn put_back(&self, key: &[u8], now: u64, cost: u32) -> Result<bool> {
        if cost == 0 {
            return Err(Error::new(
                ErrorKind::Invalid,
                BACKEND,
                "refund",
                "a refund of nothing",
            ));
        }

        self.check_open("refund")?;
        let mut shard = self.shard(key).lock();
        let Some(lease) = shard.get_mut(key).filter(|lease| now < lease.ends_at) else {
            return Ok(false);
        };

        lease.permits = lease.permits.saturating_add(cost);
        Ok(true)
    }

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
        let mut all = Vec::new();
        for shard in &self.shards {
            for (key, lease) in shard.lock().drain() {
                if let Some(notifier) = &lease.request {
                    notifier.notify(Outcome::Failed(ErrorKind::Closed));
                }

                if let Some(limit) = lease.limit.filter(|_| lease.permits > 0) {
                    all.push(UnusedPermits {
                        key,
                        limit,
                        permits: lease.permits,
                        at: lease.at,
                    });
                }
            }
        }

        all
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
    fn start_request(&mut self, in_flight: &watch::Sender<usize>) -> RequestNotifier {
        in_flight.send_modify(|count| *count += 1);
        let notifier = RequestNotifier(watch::Sender::new(Outcome::InProgress));
        self.request = Some(notifier.clone());
        notifier
    }
}

/// Microseconds in which `permits` refill under the slowest quota of `limit`.
fn time_for(limit: &Limit, permits: u32) -> u64 {
    let of_part = |part: &crate::Part| {
        part.quota().period().as_micros() * u128::from(permits) / u128::from(part.quota().tokens())
    };
    capped_micros(limit.parts().map(of_part).max().unwrap_or(0))
}
