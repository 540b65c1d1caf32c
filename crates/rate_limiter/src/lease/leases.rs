//! The leases of all keys.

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
use crate::{Answer, Ask, Decision, Limit, rule::span, store::closed};

/// How many trips a request waits for before it asks the source itself.
pub(super) const PATIENCE: usize = 3;
const SHARDS: usize = 64;
/// The intended duration of a batch in microseconds. One that is used up sooner is too small, one that lasts
/// four times as long is too large.
const AIM: u64 = 10_000;

/// The leases of all keys.
pub(super) struct Leases {
    shards: Box<[Shard]>,
    hasher: hashbrown::DefaultHashBuilder,
    most_per_shard: usize,
    closed: AtomicBool,
    /// Number of trips in progress. It is changed under the lock of a shard.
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
    permits: u32,
    /// When the permits were taken, on the clock of the source.
    at: u64,
    /// The limit that they were taken under; `None` before the first request.
    limit: Option<Limit>,
    ends_at: u64,
    /// The source has no permits before this time.
    denied_until: u64,
    size: u32,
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
    Over,
    Failed(ErrorKind),
}

/// Waits for a request in progress.
pub(super) struct RequestWaiter(watch::Receiver<Outcome>);

/// The result of a look-up.
pub(super) enum Lookup {
    Here(Answer),
    /// Look again after this request.
    InProgress(RequestWaiter),
    /// The source has to be asked.
    Nothing,
}

/// The remaining permits of a key when its lease ends.
pub(super) struct UnusedPermits {
    pub(super) key: Box<[u8]>,
    pub(super) limit: Limit,
    pub(super) permits: u32,
    pub(super) at: u64,
}

impl RequestWaiter {
    pub(super) async fn over(mut self) -> Result<()> {
        let outcome = self.0.wait_for(|outcome| *outcome != Outcome::InProgress).await;
        match outcome.map(|outcome| *outcome) {
            Ok(Outcome::Over | Outcome::InProgress) => Ok(()),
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
        "the source of permits could not be asked",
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

    fn answer(&self, ask: Ask) -> Option<Answer> {
        let there = self.permits;
        let taken = match ask {
            Ask::Take(cost) | Ask::Peek(cost) => (cost <= there).then_some(cost)?,
            Ask::TakeUpTo(most) => (there > 0).then_some(most.min(there))?,
        };

        let decision = Decision::allowed((there - taken).into(), Duration::ZERO);
        let taken = if matches!(ask, Ask::Peek(_)) { 0 } else { taken };

        Some(Answer {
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
            most_per_shard: max_keys.div_ceil(SHARDS),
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

    /// Answers from the lease of `key`. Returns a [`RequestNotifier`] if a request has to start.
    pub(super) fn look(&self, key: &[u8], now: u64, ask: Ask) -> Result<(Lookup, Option<RequestNotifier>)> {
        let is_peek = matches!(ask, Ask::Peek(_));
        let mut shard = self.shard(key).lock();

        // Checked under the lock: `close` sees everything that is put into a shard after this.
        self.check_open("acquire")?;

        let lease = match shard.get_mut(key) {
            Some(lease) => lease,
            None if is_peek => return Ok((Lookup::Nothing, None)),
            None => {
                if shard.len() >= self.most_per_shard {
                    shard.retain(|_, lease| {
                        lease.request.is_some() || lease.permits > 0 || lease.denied_until > now
                    });
                }

                if shard.len() >= self.most_per_shard {
                    return Ok((Lookup::Nothing, None));
                }
                shard.entry(key.into()).or_insert_with(Lease::new)
            }
        };

        if now < lease.ends_at
            && let Some(answer) = lease.answer(ask)
        {
            lease.permits -= answer.taken;
            // Fetch the next batch before this one is used up.
            let is_low =
                lease.permits < lease.size / 2 && lease.request.is_none() && lease.denied_until <= now;
            return Ok((
                Lookup::Here(answer),
                is_low.then(|| lease.start_request(&self.in_progress)),
            ));
        }

        if is_peek {
            return Ok((Lookup::Nothing, None));
        }

        if now < lease.denied_until {
            let retry_after = Duration::from_micros(lease.denied_until - now);
            let decision = Decision::Denied { retry_after };

            return Ok((
                Lookup::Here(Answer {
                    decision,
                    taken: 0,
                    at: lease.at,
                }),
                None,
            ));
        }

        let (notifier, is_new) = match &lease.request {
            Some(notifier) => (notifier.clone(), false),
            None => (lease.start_request(&self.in_progress), true),
        };

        let wait = RequestWaiter(notifier.0.subscribe());
        Ok((Lookup::InProgress(wait), is_new.then_some(notifier)))
    }

    /// Begins a request: returns the rest of the previous batch, which has to be given back, and how many
    /// permits to take.
    pub(super) fn begin_request(
        &self,
        key: &[u8],
        now: u64,
        cost: u32,
        largest: u32,
    ) -> (Option<UnusedPermits>, u32) {
        self.trips.fetch_add(1, Ordering::Relaxed);
        let mut shard = self.shard(key).lock();
        let Some(lease) = shard.get_mut(key) else {
            return (None, cost);
        };

        let age = now.saturating_sub(lease.leased_at);
        lease.size = match age {
            age if age < AIM => lease.size.saturating_mul(2),
            age if age > 4 * AIM => lease.size / 2,
            _ => lease.size,
        }
        .clamp(1, largest);

        let has_ended = now >= lease.ends_at && lease.permits > 0;
        let held = match &lease.limit {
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
        (held, lease.size.max(cost))
    }

    /// Ends a request with its result. Returns `false` if there is no lease for it any more, because all have
    /// ended.
    pub(super) fn finish_request(
        &self,
        key: &[u8],
        limit: &Limit,
        now: u64,
        lasts: Duration,
        result: &Result<Answer>,
        asked: u32,
    ) -> bool {
        if let Ok(answer) = result {
            self.leased.fetch_add(answer.taken.into(), Ordering::Relaxed);
        }

        let mut shard = self.shard(key).lock();
        let is_closed = self.closed.load(Ordering::Relaxed);
        let Some(lease) = shard.get_mut(key).filter(|_| !is_closed) else {
            return false;
        };

        let notifier = lease.request.take();
        let outcome = match result {
            Ok(answer) => {
                lease.permits = lease.permits.saturating_add(answer.taken);
                lease.at = answer.at;
                lease.limit = Some(limit.clone());
                lease.leased_at = now;
                lease.ends_at = now + span(lasts.as_micros());

                if answer.taken < asked {
                    // The quota is used up. Do not ask again for each token that flows in.
                    let wait = answer.decision.retry_after().unwrap_or_default();
                    lease.denied_until = now + span(wait.as_micros()).max(time_for(limit, lease.size));
                }

                Outcome::Over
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

    /// Ends a request without an answer, because its task was dropped.
    pub(super) fn abandon_request(&self, key: &[u8]) {
        if let Some(lease) = self.shard(key).lock().get_mut(key) {
            lease.request = None;
        }
    }

    /// Notes that a request is over, including everything that it had to give back.
    pub(super) fn end_request(&self) {
        self.in_progress.send_modify(|trips| *trips -= 1);
    }

    /// Waits until no request is in progress.
    pub(super) async fn requests_ended(&self) {
        // The sender lives as long as `self`.
        let _ = self.in_progress.subscribe().wait_for(|trips| *trips == 0).await;
    }

    /// Returns `cost` permits to a lease that is still valid.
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
        let lease = shard.get_mut(key).filter(|lease| now < lease.ends_at);
        Ok(lease.is_some_and(|lease| {
            lease.permits = lease.permits.saturating_add(cost);
            true
        }))
    }

    pub(super) fn count_direct(&self, permits: u32) {
        self.direct.fetch_add(permits.into(), Ordering::Relaxed);
    }

    pub(super) fn count_given_back(&self, permits: u32, was_taken: bool) {
        let counter = if was_taken { &self.given_back } else { &self.lost };
        counter.fetch_add(permits.into(), Ordering::Relaxed);
    }

    /// Ends all leases.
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
        in_flight.send_modify(|trips| *trips += 1);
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
    span(limit.parts().map(of_part).max().unwrap_or(0))
}
