//! Keeps rate limiting working while the store is down.
//!
//! A store that is down or frozen should not take your service down with it. When a request exceeds its
//! deadline, it is decided locally. Later requests are decided locally without waiting, except for an
//! occasional one that probes the store.
//!
//! You choose whether local decisions allow everything, deny everything, or enforce a fraction of the limit in
//! each process. That fraction is called the process's *local share*.

use std::{
    fmt,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use backends::{__private::outage::Throttle, Error, ErrorKind, Result};
use clock::{Clock, PreciseClock};
use tokio::time::{Instant, timeout};

use self::{deadline::Deadline, grants::LocalGrants};
use crate::{
    Capability, Decision, Limit, Memory, Part, Request, Response, Store, limit::Usage, rule::capped_micros,
    store::Remaining, telemetry,
};

mod deadline;
mod grants;

const BACKEND: &str = "fallback";
/// Pause between two attempts to reach an unavailable store, at first and at most.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// For how long a local decision fails `health`, in microseconds. Only a request can end an outage, and a
/// service that is not healthy may get none.
const UNHEALTHY_FOR: u64 = 5_000_000;

/// How requests are decided while the store does not respond.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum OnOutage {
    /// Allow every request. This suits limits that control costs rather than protect a service.
    Allow,
    /// Deny every request.
    Deny,
    /// Enforce a fraction of the quota in this process. For example, use 0.1 if you run ten processes.
    Local {
        /// The fraction of the quota that this process may grant. It must be above 0 and at most 1. The
        /// resulting quota is rounded down to whole tokens, with a minimum of one token.
        fraction: f64,
    },
}

impl OnOutage {
    /// The label `policy` in metrics.
    const fn label(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
            Self::Local { .. } => "local",
        }
    }
}

/// A store that wraps another one, and decides requests locally while that store is down.
///
/// With [`OnOutage::Local`], this process grants only a fraction of the quota during an outage. This
/// fraction is called the *local share*.
///
/// The process remembers how many tokens it granted to each key during the outage. After the store recovers,
/// the process *withholds* those tokens: it subtracts them from what the store would allow the key, even if the
/// store has lost its state. This applies to each quota of the limit, and lasts until the key's local share has
/// refilled. Keys that were granted nothing during the outage keep their whole quota.
///
/// If the store does not [report each quota separately](Store::decide), the tokens are withheld only from
/// the quota with the smallest burst.
///
/// **Accuracy.** While the store responds and no tokens are withheld, you get exactly the store's decisions.
/// An outage can give a key up to one extra local share per process, because neither the store nor other
/// processes learn what was granted. During an outage, a reset refills only the local share and returns an
/// error.
///
/// **Refunds** go to where the tokens were taken. The process remembers its latest 250,000 local grants, and
/// refunds those locally. Any other refund goes to the store, and fails during an outage.
///
/// A request that times out but still reaches the store counts both there and locally. If it was a reservation, the
/// store keeps the whole reserved amount, however little you commit.
///
/// Once a request has detected an outage, later ones do not wait for the store. Only one at a time does, as a
/// probe.
///
/// Only timeouts and an unavailable or overloaded store count as an outage. Other errors are returned to you,
/// for example [`Config`](crate::ErrorKind::Config) for a missing permission, or for a quota of a day or more that the
/// server [would lose](crate::RateLimiter::open).
///
/// Local decisions are counted in [`stats`](Self::stats), and logged as a warning at most every 10 s. After a
/// local decision, [`health`](Store::health) fails for 5 s, or until the store answers a request again.
///
/// ```
/// use rate_limiter::{Limit, RateLimiter, Store, fallback::{Fallback, OnOutage}};
///
/// fn limiter<S: Store>(remote: S, limit: Limit) -> rate_limiter::Result<RateLimiter<Fallback<S>>> {
///     // During an outage, each of ten processes enforces a tenth of the quota.
///     let store = Fallback::builder(OnOutage::Local { fraction: 0.1 }).build(remote)?;
///     Ok(RateLimiter::new(store, limit))
/// }
/// ```
pub struct Fallback<S, C = PreciseClock> {
    store: S,
    clock: C,
    on_error: OnOutage,
    deadline: Deadline,
    /// The tokens that each key has taken from its share during outages.
    local: Memory<Vec<u8>, Limit, C>,
    local_grants: LocalGrants,
    /// When the store is tried again, in microseconds; 0 while the store responds.
    next_attempt: AtomicU64,
    /// Pause between attempts, in microseconds.
    pause: AtomicU64,
    /// When the store was last known to be down, in microseconds; 0 for never.
    last_down: AtomicU64,
    failures: AtomicU64,
    decided_here: AtomicU64,
    warnings: Throttle,
    /// Whether a warning was logged since the store last responded.
    has_warned: AtomicBool,
}

/// The permission to call the store.
#[derive(Clone, Copy)]
struct Attempt {
    deadline: Duration,
    /// Whether the store was already down.
    is_probe: bool,
}

/// The tokens that a key was granted locally under one part of its limit.
struct Held {
    part: Part,
    used: Usage,
}

impl Held {
    /// When to retry a request of this `cost`, for which the store is `missing` tokens.
    fn retry_after(&self, missing: u64, cost: u32) -> Option<Duration> {
        let quota = self.part.quota();
        if self.part.algorithm().is_windowed() || self.used.tokens + u64::from(cost) > quota.burst() {
            return self.used.falls_after;
        }

        // The bucket in the store refills faster than the local share.
        let micros = (quota.period().as_micros() * u128::from(missing)).div_ceil(quota.tokens().into());
        Some(Duration::from_micros(capped_micros(micros)))
    }
}

/// A builder for a [`Fallback`].
#[derive(Clone, Debug)]
pub struct FallbackBuilder<C = PreciseClock> {
    on_error: OnOutage,
    deadline: Option<Duration>,
    max_keys: usize,
    clock: C,
}

/// Counters of a [`Fallback`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FallbackStats {
    /// The number of requests to the store that timed out or failed.
    pub failures: u64,
    /// The number of requests that were decided locally, without the store.
    pub decided_here: u64,
    /// Whether the store is currently considered down.
    pub is_down: bool,
    /// The current timeout for a request to the store.
    pub deadline: Duration,
}

impl Fallback<()> {
    /// Returns a builder. By default, the [deadline](FallbackBuilder::deadline) adapts to the store's
    /// latency, and up to 1,048,576 keys are tracked during an outage.
    #[must_use]
    pub fn builder(on_error: OnOutage) -> FallbackBuilder {
        FallbackBuilder {
            on_error,
            deadline: None,
            max_keys: 1 << 20,
            clock: PreciseClock::new(),
        }
    }
}

impl<C: Clock + Clone> FallbackBuilder<C> {
    /// Sets how long to wait for the store before deciding locally. If the store always takes longer, its
    /// decisions are never used.
    ///
    /// By default, the deadline is four times the store's mean latency, but at least 40 ms and at most 500 ms.
    /// During an outage, this default lets one request every 5 s wait for the full 500 ms, to detect a store
    /// that is slow rather than down. If the store has not responded even once, the first four retries may also
    /// wait for 500 ms.
    ///
    /// Raise the deadline if PostgreSQL is more than 250 ms away, because many requests for a busy key are
    /// otherwise decided locally.
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        Self {
            deadline: Some(deadline),
            ..self
        }
    }

    /// Sets the maximum number of keys that are tracked while the store is down.
    #[must_use]
    pub fn max_keys(self, keys: usize) -> Self {
        Self {
            max_keys: keys,
            ..self
        }
    }

    /// Sets the clock.
    #[must_use]
    pub fn clock<D: Clock + Clone>(self, clock: D) -> FallbackBuilder<D> {
        FallbackBuilder {
            on_error: self.on_error,
            deadline: self.deadline,
            max_keys: self.max_keys,
            clock,
        }
    }

    /// Builds a fallback for `store`.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if a setting is out of range. The fraction of
    /// [`OnOutage::Local`] must be above 0 and at most 1, and `max_keys` must be from 1 to 2^30.
    pub fn build<S: Store>(self, store: S) -> Result<Fallback<S, C>> {
        if let OnOutage::Local { fraction } = self.on_error
            && !(fraction > 0.0 && fraction <= 1.0)
        {
            let message = format!("the local fraction must be above 0 and at most 1, but is {fraction}");
            return Err(Error::new(ErrorKind::Config, BACKEND, "build", message));
        }

        let backend = store.capability().backend;
        telemetry::count_store_errors(backend, 0);
        telemetry::count_local_decisions(backend, self.on_error.label(), 0);

        Ok(Fallback {
            store,
            on_error: self.on_error,
            deadline: Deadline::new(self.deadline),
            local: Memory::builder()
                .clock(self.clock.clone())
                .max_keys(self.max_keys)
                .build()?,
            local_grants: LocalGrants::default(),
            clock: self.clock,
            next_attempt: AtomicU64::new(0),
            pause: AtomicU64::new(capped_micros(FIRST_PAUSE.as_micros())),
            last_down: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            decided_here: AtomicU64::new(0),
            warnings: Throttle::default(),
            has_warned: AtomicBool::new(false),
        })
    }
}

impl<S: Store, C: Clock> Fallback<S, C> {
    /// Returns a snapshot of the counters.
    pub fn stats(&self) -> FallbackStats {
        FallbackStats {
            failures: self.failures.load(Ordering::Relaxed),
            decided_here: self.decided_here.load(Ordering::Relaxed),
            is_down: self.next_attempt.load(Ordering::Relaxed) != 0,
            deadline: self.deadline.current(),
        }
    }

    /// Returns the wrapped store.
    pub const fn store(&self) -> &S {
        &self.store
    }

    /// The time in microseconds, plus 1, because the fields that store it use 0 for "never".
    fn now(&self) -> u64 {
        self.clock.now().as_micros() + 1
    }

    /// Returns `None` if a request is decided locally. While the store is down, only the first request after
    /// each pause probes it.
    fn claim_attempt(&self) -> Option<Attempt> {
        let next_attempt = self.next_attempt.load(Ordering::Relaxed);
        if next_attempt == 0 {
            return Some(Attempt {
                deadline: self.deadline.current(),
                is_probe: false,
            });
        }

        let now = self.now();
        if now < next_attempt {
            return None;
        }

        // The next probe is postponed by the deadline as well, so that it does not overlap with this one.
        let deadline = self.deadline.of_probe(now);
        let pause = self.pause.load(Ordering::Relaxed) + capped_micros(deadline.as_micros());
        self.next_attempt
            .compare_exchange(next_attempt, now + pause, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
            .then_some(Attempt {
                deadline,
                is_probe: true,
            })
    }

    /// The tokens that `key` must leave in the store for each part of `limit`, because of what it was granted
    /// during an outage. Empty if there are none.
    fn tokens_to_hold_back(&self, key: &[u8], limit: &Limit) -> Result<Vec<Held>> {
        // Only `Local` counts what it grants during an outage, so only then is there anything to correct.
        let OnOutage::Local { fraction } = self.on_error else {
            return Ok(Vec::new());
        };

        // Tokens that were granted locally matter only until they have flowed in again.
        let last_down = self.last_down.load(Ordering::Relaxed);
        if last_down == 0 || self.now() > last_down.saturating_add(refill_micros(limit)) {
            return Ok(Vec::new());
        }

        let share = share(limit, fraction)?;
        let usage = self.local.inspect(key, &share, Limit::usage);
        if usage.iter().all(|used| used.tokens == 0) {
            return Ok(Vec::new());
        }

        let held = limit
            .parts()
            .zip(usage)
            .map(|(part, used)| Held { part: *part, used });
        Ok(held.collect())
    }

    /// Sends the request to the store. `None` if the store is down or too slow.
    async fn try_store(
        &self,
        Attempt { deadline, is_probe }: Attempt,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Option<Result<Response>> {
        let started = Instant::now();

        match timeout(deadline, self.store.decide(key, limit, request, parts)).await {
            Ok(Ok(response)) => {
                self.deadline.record_response(started.elapsed());
                self.end_outage();
                return Some(Ok(response));
            }
            Ok(Err(error)) if !is_outage(&error) => {
                // If the outage went on, only probes would get this error, and local decisions would hide it.
                if error.kind() == ErrorKind::Config {
                    self.end_outage();
                }
                return Some(Err(error));
            }
            Ok(Err(error)) => self.record_failure(&error, is_probe),
            Err(_) => {
                self.deadline.record_timeout(deadline, self.now());
                self.record_failure(&format_args!("no response within {deadline:?}"), is_probe);
            }
        }
        None
    }

    fn end_outage(&self) {
        self.next_attempt.store(0, Ordering::Relaxed);
        self.pause
            .store(capped_micros(FIRST_PAUSE.as_micros()), Ordering::Relaxed);

        if self.has_warned.swap(false, Ordering::Relaxed) {
            let deadline = self.deadline.current();
            tracing::info!(
                ?deadline,
                "the rate limit store has recovered and decides again whether to allow requests, so the local fallback is no longer used"
            );
        }
    }

    /// Makes a call that is no decision, within the deadline. It does not probe a store that is down.
    async fn unless_down(&self, op: &'static str, call: impl Future<Output = Result<()>>) -> Result<()> {
        if self.next_attempt.load(Ordering::Relaxed) != 0 {
            let message =
                "the store is down, so the tokens were not restored; they will refill at the normal rate";
            return Err(Error::new(ErrorKind::Unavailable, BACKEND, op, message));
        }

        timeout(self.deadline.current(), call).await.unwrap_or_else(|_| {
            Err(Error::new(
                ErrorKind::Timeout,
                BACKEND,
                op,
                "the store did not respond within the deadline",
            ))
        })
    }

    /// Marks the store as down. Only a failed probe doubles the pause, because all requests that are in flight
    /// during one stall fail together.
    fn record_failure(&self, cause: &dyn fmt::Display, is_probe: bool) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        telemetry::count_store_errors(self.store.capability().backend, 1);

        let now = self.now();
        self.last_down.fetch_max(now, Ordering::Relaxed);

        let mut pause = self.pause.load(Ordering::Relaxed);
        if is_probe {
            pause = (2 * pause).min(capped_micros(MAX_PAUSE.as_micros()));
            self.pause.store(pause, Ordering::Relaxed);
        }
        if self.next_attempt.swap(now + pause, Ordering::Relaxed) == 0 {
            self.deadline.record_outage(now);
        }

        if self.warnings.is_due(Duration::from_micros(now)) {
            self.has_warned.store(true, Ordering::Relaxed);
            tracing::warn!(
                backend = self.store.capability().backend,
                error = %cause,
                requests = self.decided_here.load(Ordering::Relaxed),
                "the rate limit store is failing: requests are decided locally"
            );
        }
    }

    /// Decides without the store, as `on_error` says.
    fn decide_locally(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        let now = self.now();
        self.decided_here.fetch_add(1, Ordering::Relaxed);
        telemetry::count_local_decisions(self.store.capability().backend, self.on_error.label(), 1);
        self.last_down.fetch_max(now, Ordering::Relaxed);

        // A peek only asks, and takes no tokens.
        let taken = if matches!(request, Request::Peek(_)) {
            0
        } else {
            request.cost()
        };

        let response = match self.on_error {
            OnOutage::Allow => Response {
                decision: Decision::allowed(0, Duration::ZERO),
                taken,
                at: now,
            },
            OnOutage::Deny => self.denial_until_probe(now),
            OnOutage::Local { fraction } => {
                let share = share(limit, fraction)?;
                let mut response = self.local.try_decide(key, &share, request)?;
                if let Some(parts) = parts {
                    *parts = self.local.remaining(key, &share);
                }

                // A cost that exceeds only the share fits again when the store is back.
                if let Decision::NeverFits { burst: max_cost } = &mut response.decision {
                    *max_cost = burst(limit);
                    if u64::from(request.cost()) <= *max_cost {
                        return Ok(self.denial_until_probe(now));
                    }
                }
                response
            }
        };

        if response.taken > 0 {
            self.local_grants.insert(key, response.at);
        }
        Ok(response)
    }

    /// Tells the caller to try again when the store is probed next.
    fn denial_until_probe(&self, now: u64) -> Response {
        let next_attempt = self.next_attempt.load(Ordering::Relaxed);
        Response::denied(
            Duration::from_micros(next_attempt.saturating_sub(now).max(1)),
            now,
        )
    }

    /// Corrects a response of the store and its `parts`, so that the key leaves the `held` tokens in the store.
    async fn hold_back(
        &self,
        key: &[u8],
        limit: &Limit,
        mut held: Vec<Held>,
        request: Request,
        response: Response,
        parts: &mut [Remaining],
    ) -> Response {
        // A denial stays a denial.
        let Decision::Allowed {
            delay,
            remaining,
            reset_after,
        } = response.decision
        else {
            if parts.len() == held.len() {
                subtract_held(parts, &held, 0);
            }
            return response;
        };

        // The parts come first, because `remaining` may be that of a lease. They still include the cost of a peek.
        let peeked = if let Request::Peek(cost) = request {
            cost
        } else {
            0
        };
        let mut left: Vec<u64> = parts
            .iter()
            .map(|part| part.tokens.saturating_sub(peeked.into()))
            .collect();
        if left.is_empty() {
            left.push(remaining);
        }

        // One figure for all parts says nothing about the larger ones: a month would be compared with a second.
        if left.len() < held.len() {
            let smallest = held.into_iter().min_by_key(|held| held.part.quota().burst());
            held = smallest.into_iter().collect();
        }

        // `excess` is the tokens that the store has granted out of those held back.
        let (mut excess, mut remaining, mut retry_after) = (0, remaining, None);
        for (left, held) in left.into_iter().zip(&held) {
            remaining = remaining.min(left.saturating_sub(held.used.tokens));
            if left < held.used.tokens {
                let missing = held.used.tokens - left;
                excess = excess.max(u32::try_from(missing).unwrap_or(u32::MAX));
                retry_after = retry_after.max(held.retry_after(missing, request.cost()));
            }
        }

        // A request for "up to" some tokens may keep those that are not held back.
        let is_partly_allowed = matches!(request, Request::TakeUpTo(_)) && excess < response.taken;
        let is_allowed = excess == 0 || is_partly_allowed;

        // The store has already taken the tokens. Those that the caller does not get are refunded.
        let taken = if is_allowed { response.taken - excess } else { 0 };
        let refund = response.taken - taken;
        if refund > 0 {
            // If this fails, the key has fewer tokens than it should, never more.
            let _ = self
                .unless_down("refund", self.store.refund(key, limit, refund, response.at))
                .await;
        }

        subtract_held(parts, &held, refund);

        if !is_allowed {
            return Response::denied(retry_after.unwrap_or(FIRST_PAUSE), response.at);
        }
        Response {
            decision: Decision::Allowed {
                delay,
                remaining,
                reset_after,
            },
            taken,
            at: response.at,
        }
    }
}

impl<S: Store, C: Clock> Store for Fallback<S, C> {
    fn capability(&self) -> Capability {
        self.store.capability()
    }

    async fn decide(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        if limit.is_direct() {
            return self.store.decide(key, limit, request, parts).await;
        }

        let Some(attempt) = self.claim_attempt() else {
            return self.decide_locally(key, limit, request, parts);
        };

        let held = match request {
            // The work is done, so there is nothing to withhold.
            Request::Charge(_) => Vec::new(),
            _ => self.tokens_to_hold_back(key, limit)?,
        };

        // A correction needs the parts, even if the caller does not.
        let mut own_parts = Vec::new();
        let mut parts = parts.or((!held.is_empty()).then_some(&mut own_parts));

        let Some(result) = self
            .try_store(attempt, key, limit, request, parts.as_deref_mut())
            .await
        else {
            return self.decide_locally(key, limit, request, parts);
        };

        match parts {
            Some(parts) if !held.is_empty() => {
                Ok(self.hold_back(key, limit, held, request, result?, parts).await)
            }
            _ => result,
        }
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        if !self.local_grants.contains(key, taken_at) {
            let refund = self.store.refund(key, limit, cost, taken_at);
            return self.unless_down("refund", refund).await;
        }

        match self.on_error {
            OnOutage::Local { fraction } => {
                self.local
                    .try_refund(key, &share(limit, fraction)?, cost, taken_at)
            }
            // Nothing was counted, so this only rejects a cost of zero or a closed store.
            OnOutage::Allow | OnOutage::Deny => self.local.try_refund(key, limit, cost, taken_at),
        }
    }

    async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<()> {
        // The share has the name of its limit, and so the same place in memory.
        self.local.try_reset(key, limit)?;
        self.unless_down("reset", self.store.reset_key(key, limit)).await
    }

    async fn health(&self) -> Result<()> {
        self.store.health().await?;

        // A store that passes its own check may still be too slow for decisions.
        let stats = self.stats();
        if stats.is_down && self.now() < self.last_down.load(Ordering::Relaxed) + UNHEALTHY_FOR {
            let message = format!(
                "requests are decided locally: the store is failing or takes more than {:?}",
                stats.deadline
            );
            return Err(Error::new(ErrorKind::Unavailable, BACKEND, "health", message));
        }
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        self.local.close().await?;
        self.store.close().await
    }
}

/// The *share* of `limit`: a fraction of the tokens and of the burst of each part, and at least one. It has the
/// name of `limit`.
fn share(limit: &Limit, fraction: f64) -> Result<Limit> {
    let share = limit.scaled(|tokens| ((tokens as f64 * fraction) as u64).max(1));
    share.map_err(|error| {
        let message = format!("cannot compute the local share of the limit: {error}");
        Error::new(ErrorKind::Config, BACKEND, "acquire", message)
    })
}

/// Reduces what remains of each part by the tokens that are held back, after `refunded` tokens went back.
fn subtract_held(parts: &mut [Remaining], held: &[Held], refunded: u32) {
    for (part, held) in parts.iter_mut().zip(held) {
        part.tokens = part
            .tokens
            .saturating_add(refunded.into())
            .saturating_sub(held.used.tokens);
    }
}

/// Whether the error is caused by the store rather than the request.
fn is_outage(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Overloaded
    )
}

/// The maximum number of tokens that `limit` grants at once.
fn burst(limit: &Limit) -> u64 {
    limit.parts().map(|part| part.quota().burst()).min().unwrap_or(1)
}

/// Microseconds after which tokens taken under `limit` no longer count: the time to refill a burst, and at
/// least the two periods for which a sliding window counter remembers them.
fn refill_micros(limit: &Limit) -> u64 {
    let of_part = |part: &Part| {
        let quota = part.quota();
        let period = quota.period().as_micros();
        (period * u128::from(quota.burst()) / u128::from(quota.tokens())).max(2 * period)
    };
    capped_micros(limit.parts().map(of_part).max().unwrap_or(0))
}

backends::impl_debug!(<S: fmt::Debug, C> Fallback { store, on_error });
