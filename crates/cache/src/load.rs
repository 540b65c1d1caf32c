//! Handles the misses and refreshes of a [`Cache`](crate::Cache).
//!
//! Concurrent misses of a key share one load, called a *flight* (as in "singleflight"). The first caller is the
//! leader and loads the row, while the followers wait. The leader first takes the key's *lease* from the store.
//! Only the lease holder may fill the entry, and an invalidation revokes the lease, so a load that races a write
//! caches nothing.
//!
//! The leader starts a new numbered *step* before each read. Followers use that number to tell whether a value was
//! read after they joined, and so is recent enough for them. See [`crate::flights`].

use std::{future::poll_fn, pin::Pin, sync::Arc, task::Poll, time::Duration};

use backends::{__private::Pauses, BoxFuture, Error, ErrorKind, Result};
use tokio::{runtime::Handle, time::Instant};

use crate::{
    Key, Protocol, Row, Source, Store,
    backend::{Fill, FillResponse, LeaseRequest, LeaseResponse, LeaseToken, Refusal},
    cache::{Inner, RUNTIME_ENDED},
    deadlock::{self, WaitGuard},
    flights::{Arrival, FlightResult, Leader, Role, Step},
    freshness::jittered,
    lease_wait::LeaseWait,
    rng::fraction,
};

/// The backoff between the first attempts to get a lease that another process holds.
const BACKOFF: Pauses = Pauses::new(Duration::from_millis(1), Duration::from_millis(50));

/// The result of a load, and the step in which it was read.
struct Loaded<V> {
    value: Option<V>,
    step: Step,
}

impl<V: Clone> Loaded<V> {
    fn for_followers(loaded: &Result<Self>) -> FlightResult<V> {
        match loaded {
            Ok(loaded) => FlightResult::Value(loaded.value.clone(), loaded.step),
            Err(error) => FlightResult::Failed(error.clone()),
        }
    }
}

/// The result of a request for a lease. `L` is the guard that represents a granted one.
pub(crate) enum LeaseOutcome<L, V> {
    /// The lease was granted. Load the row and fill the entry.
    Granted(L),
    /// There is no lease. Load the row, but do not fill the entry.
    NotGranted,
    /// Another process has filled the entry.
    Filled(Option<V>, Step),
}

impl<K: Key, V: Clone + Send + Sync + 'static, S: Source<K, V>, T: Store<K, V>> Inner<K, V, S, T> {
    /// Returns the value of a key that is not in the store.
    pub(crate) async fn load(self: &Arc<Self>, key: &K) -> Result<Option<V>> {
        let mut arrival = Arrival::default();
        loop {
            let has_waited = arrival.has_waited();
            match self.flights.join(key, &mut arrival, None) {
                Role::Leader(leader) => {
                    let _wait_guard = self.begin_wait(leader.flight_id(), key)?;
                    return self.run_flight(leader).await;
                }
                Role::Follower(follower) => {
                    let _wait_guard = self.begin_wait(follower.flight_id(), key)?;
                    if !has_waited {
                        self.counters.coalesced.increment();
                    }

                    match follower.wait(true).await {
                        FlightResult::Value(value, _) => return Ok(value),
                        FlightResult::Failed(error) => return Err(error),
                        FlightResult::Panicked => return Err(self.leader_panic_error()),
                        // The value was read before this caller arrived, or nothing was loaded.
                        FlightResult::Retry | FlightResult::CallerFailed(_) => {}
                    }
                }
            }
        }
    }

    /// Detects deadlocks between loads that read the cache themselves. If the caller is such a load, records
    /// that it waits for `flight` until the guard is dropped. Fails if `flight` already waits for the caller.
    fn begin_wait(&self, flight: u64, key: &K) -> Result<Option<WaitGuard>> {
        deadlock::begin_wait(flight, key)
            .map_err(|cycle| Error::new(ErrorKind::Invalid, self.backend(), "get", cycle))
    }

    /// Loads the row of a flight, even if the caller is dropped.
    async fn run_flight(self: &Arc<Self>, mut leader: Leader<K, V>) -> Result<Option<V>> {
        let inner = Arc::clone(self);
        let load = Box::pin(deadlock::run_as_load(leader.flight_id(), async move {
            let loaded = inner.lead(&leader).await;
            leader.finish(|| Loaded::for_followers(&loaded));
            loaded.map(|loaded| loaded.value)
        }));

        run_to_completion(load)
            .await
            .unwrap_or_else(|| Err(self.closed_error("get", RUNTIME_ENDED)))
    }

    /// Loads the row, unless another process does.
    async fn lead(self: &Arc<Self>, leader: &Leader<K, V>) -> Result<Loaded<V>> {
        let outcome = match self.settings.protocol {
            Protocol::Lease => self.acquire_lease(leader, i64::MIN).await,
            // These protocols have no leases. `load_and_fill` stores their rows without one.
            Protocol::DeleteAfter | Protocol::DeleteFirst => LeaseOutcome::NotGranted,
        };

        let lease = match outcome {
            LeaseOutcome::Filled(value, step) => return Ok(Loaded { value, step }),
            LeaseOutcome::Granted(lease) => Some(lease),
            LeaseOutcome::NotGranted => None,
        };

        self.load_and_fill(lease, leader).await
    }

    /// Requests the lease until it is granted, another process fills the entry, or the wait times out. An existing
    /// entry is ignored and replaced if its `fresh_ms` is at most `stale_ms`.
    pub(crate) async fn acquire_lease<'a>(
        self: &'a Arc<Self>,
        leader: &'a Leader<K, V>,
        stale_ms: i64,
    ) -> LeaseOutcome<Lease<'a, K, V, S, T>, V> {
        let key = leader.key();

        // An invalidation has not reached the server yet, so its entry cannot be trusted.
        if self.retry_queue.contains(key) {
            return LeaseOutcome::NotGranted;
        }

        let load_timeout = self.settings.load_timeout();
        let mut wait = LeaseWait::new(&self.foreign_leases, load_timeout);
        let mut backoff = BACKOFF;
        let mut stale_entry = None;
        loop {
            // Create the guard first: if this call is dropped during the request, the lease may already be
            // granted.
            let mut lease = self.new_lease_guard(key);
            let request = LeaseRequest {
                token: lease.token,
                ttl: self.settings.lease,
                seen: stale_entry,
            };
            let step = leader.begin_step();

            match self.store.lease(key, request).await {
                Ok(LeaseResponse::Granted) => {
                    wait.record_ended();
                    return LeaseOutcome::Granted(lease);
                }
                Ok(LeaseResponse::Filled(entry)) => {
                    wait.record_ended();
                    lease.needs_release = false;
                    if entry.fresh_ms > stale_ms {
                        return LeaseOutcome::Filled(entry.value, step);
                    }
                    stale_entry = Some(entry.fresh_until);
                }
                Ok(LeaseResponse::Held { for_ms }) => {
                    lease.needs_release = false;

                    // The leader's own load has not begun, so its followers must not take it for overdue.
                    leader.postpone_deadline(Instant::now() + load_timeout);

                    // The box keeps the future of the usual miss small.
                    let holder = match Box::pin(self.store.current_lease(key)).await {
                        Ok(holder) => holder,
                        Err(error) => {
                            self.record_fill_error(&error);
                            return LeaseOutcome::NotGranted;
                        }
                    };

                    if holder.is_some_and(|token| self.offered_leases.take(token)) {
                        wait.record_ended();
                        lease.needs_release = true;
                        return lease.share(holder);
                    }

                    if !wait.record_held(holder) || (leader.is_retry() && holder.is_some()) {
                        return lease.share(holder);
                    }

                    // The lease expires in `for_ms`, unless its holder renews it.
                    let pause = backoff.pause_with_random(self.rng.next()).max(wait.min_pause());
                    tokio::time::sleep(pause.min(Duration::from_millis(for_ms))).await;
                }
                Err(error) => {
                    // A store error must not fail the read, so load the row without a lease.
                    self.record_fill_error(&error);
                    return LeaseOutcome::NotGranted;
                }
            }
        }
    }

    /// Creates the guard for a lease that is about to be requested, with a new token.
    #[inline]
    fn new_lease_guard<'a>(self: &'a Arc<Self>, key: &'a K) -> Lease<'a, K, V, S, T> {
        Lease {
            inner: self,
            key,
            token: self.rng.token(),
            needs_release: true,
            is_offered: false,
        }
    }

    /// Creates the guard for a lease that a read may take.
    #[cfg(feature = "redis")]
    pub(crate) fn lease_for_read<'a>(self: &'a Arc<Self>, key: &'a K) -> Lease<'a, K, V, S, T> {
        let mut lease = self.new_lease_guard(key);
        lease.needs_release = false;
        lease
    }

    /// Loads the row, and fills the entry if there is a lease.
    async fn load_and_fill(
        self: &Arc<Self>,
        lease: Option<Lease<'_, K, V, S, T>>,
        leader: &Leader<K, V>,
    ) -> Result<Loaded<V>> {
        let key = leader.key();
        let load_step = leader.begin_step();
        let started = Instant::now();
        let load = self.source.load(key);

        #[cfg(feature = "tracing")]
        let load = {
            use tracing::Instrument as _;
            load.instrument(tracing::debug_span!(
                "patterns.cache.load",
                backend = self.backend()
            ))
        };

        // A load that is ready immediately needs neither a timer nor lease renewals.
        let mut load = std::pin::pin!(load);
        let result = match poll_once(load.as_mut()).await {
            Poll::Ready(result) => result,
            Poll::Pending => self.wait_for_load(load, lease.as_ref(), started).await,
        };

        self.counters.count_load(result.is_ok());
        let row = result?;
        let mut loaded = Loaded {
            value: row.value.clone(),
            step: load_step,
        };

        // Derive the lifetime's jitter from the random token. Generating another random number would cost a write
        // to memory that all threads share.
        let random = match &lease {
            Some(lease) => lease.token.0.get(),
            None => self.rng.next(),
        };

        match (lease, self.fill_for(row, started.elapsed(), random)) {
            (Some(mut lease), Some(fill)) => {
                let fill_step = leader.begin_step();
                let was_lease_valid = lease.fill(fill).await.unwrap_or(false);

                // If the lease was still valid, there was no invalidation since the load started. The value is then
                // also current for followers that joined during the load.
                if was_lease_valid {
                    loaded.step = fill_step;
                }
            }
            // The protocols without leases store the row unconditionally.
            (None, Some(fill)) if self.settings.protocol != Protocol::Lease => {
                if let Err(error) = self.store.put(key, fill).await {
                    self.record_fill_error(&error);
                }
            }
            // There is no lease, or the absence of rows is not cached.
            _ => {}
        }

        Ok(loaded)
    }

    /// Waits for a load until its timeout, and keeps its lease valid in the meantime.
    async fn wait_for_load(
        &self,
        load: Pin<&mut impl Future<Output = Result<Row<V>>>>,
        lease: Option<&Lease<'_, K, V, S, T>>,
        started: Instant,
    ) -> Result<Row<V>> {
        let timeout = self.settings.load_timeout();
        let deadline = started + timeout;

        let loaded = match lease {
            Some(lease) => tokio::time::timeout_at(deadline, lease.renew_during(load, deadline)).await,
            None => tokio::time::timeout_at(deadline, load).await,
        };

        loaded.unwrap_or_else(|_| {
            let message = format!("the source did not respond within {timeout:?}; see Builder::load_timeout");
            Err(Error::new(ErrorKind::Timeout, self.backend(), "load", message).mark_idempotent())
        })
    }

    /// Records why a value was not cached.
    pub(crate) fn record_fill_error(&self, error: &Error) {
        self.rejections.record(&self.counters, error);
    }

    /// Returns the entry for `row`. Returns `None` if the row is absent, and absence is not cached.
    fn fill_for(&self, row: Row<V>, load_time: Duration, random: u64) -> Option<Fill<V>> {
        let settings = &self.settings;
        let (ttl, stale_for) = match row.value {
            Some(_) => (settings.ttl, settings.stale_for),
            None => (settings.negative_ttl?, Duration::ZERO),
        };

        // The entry is fresh for about `ttl`, and is then kept for `stale_for` more as a stale value.
        let fresh = jittered(ttl, settings.jitter, fraction(random));
        let keep = fresh.saturating_add(stale_for);
        Some(Fill {
            value: row.value,
            version: row.version,
            fresh,
            keep,
            load_time,
        })
    }

    /// Refreshes the entry of `key` in the background, unless a load is in progress. `old_fresh_until`
    /// identifies the entry to replace.
    pub(crate) fn refresh(self: &Arc<Self>, key: &K, old_fresh_until: u64) {
        if self.settings.protocol != Protocol::Lease {
            return;
        }
        // After a failed refresh, back off before refreshing this key again.
        if self.flights.is_loading(key) || self.cooldowns.is_paused(key) {
            return;
        }

        // The permits limit the number of concurrent refreshes.
        let Ok(permit) = Arc::clone(&self.refresh_permits).try_acquire_owned() else {
            self.counters.refreshes_skipped.increment();
            return;
        };

        // Outside of a runtime, no task can be spawned, so the refresh is skipped.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };

        let inner = Arc::clone(self);
        let key = key.clone();
        spawn_boxed(&runtime, async move {
            inner.refresh_now(&key, old_fresh_until).await;
            // This moves the permit into the task, which holds it until the refresh is over.
            drop(permit);
        });
    }

    /// Reloads the row, unless another caller or process is loading it, or has already replaced the old entry.
    async fn refresh_now(self: &Arc<Self>, key: &K, old_fresh_until: u64) {
        let Role::Leader(mut leader) = self.flights.join(key, &mut Arrival::default(), None) else {
            return;
        };

        let flight_id = leader.flight_id();
        let mut lease = self.new_lease_guard(key);
        let request = LeaseRequest {
            token: lease.token,
            ttl: self.settings.lease,
            seen: Some(old_fresh_until),
        };

        // On this early return, dropping `leader` tells the callers that have joined to try again.
        let Ok(LeaseResponse::Granted) = self.store.lease(key, request).await else {
            lease.needs_release = false;
            return;
        };

        self.counters.refreshes.increment();

        let loaded = deadlock::run_as_load(flight_id, self.load_and_fill(Some(lease), &leader)).await;
        match loaded {
            Ok(_) => self.cooldowns.record_success(key),
            Err(_) => self.cooldowns.record_failure(key, self.rng.next()),
        }
        leader.finish(|| Loaded::for_followers(&loaded));
    }

    fn leader_panic_error(&self) -> Error {
        Error::new(
            ErrorKind::Unavailable,
            self.backend(),
            "get",
            "the shared load that this read was waiting for panicked",
        )
    }
}

/// Runs `work` in a task. Its type is erased, so that a task is compiled once for all types of caches.
pub(crate) fn spawn_boxed(runtime: &Handle, work: impl Future<Output = ()> + Send + 'static) {
    fn spawn(runtime: &Handle, work: BoxFuture<'static, ()>) {
        runtime.spawn(work);
    }
    spawn(runtime, Box::pin(work));
}

/// Polls `work` once in this task. If it is not ready by then, it moves to a separate task, so that it
/// continues even if the caller is dropped or stops polling. Returns `None` if the runtime has shut down.
///
/// The future is boxed from the start, because passing it by value would copy all of it at each call.
pub(crate) async fn run_to_completion<F>(mut work: Pin<Box<F>>) -> Option<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    // Spawning costs more than a load or a write in memory, so try without a task. A nested load always gets its
    // own task, because a long chain of nested loads would overflow the stack.
    if !deadlock::is_loading()
        && let Poll::Ready(output) = poll_once(work.as_mut()).await
    {
        return Some(output);
    }

    let work: BoxFuture<'static, F::Output> = work;
    #[cfg(feature = "tracing")]
    let work = {
        use tracing::{Instrument as _, instrument::WithSubscriber as _};
        work.in_current_span().with_current_subscriber()
    };

    match tokio::spawn(work).await {
        Ok(output) => Some(output),
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The task is cancelled only when the runtime shuts down.
            Err(_) => None,
        },
    }
}

/// Polls a future once, and returns the result of the poll.
async fn poll_once<F: Future>(mut future: Pin<&mut F>) -> Poll<F::Output> {
    poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await
}

/// A guard that releases a lease in the background when it is dropped, unless the lease is known to be gone.
pub(crate) struct Lease<'a, K: Key, V, S, T>
where
    V: Clone + Send + Sync + 'static,
    S: Source<K, V>,
    T: Store<K, V>,
{
    inner: &'a Arc<Inner<K, V, S, T>>,
    key: &'a K,
    token: LeaseToken,
    /// Whether the lease belongs to this caller and may still exist in the store.
    needs_release: bool,
    /// Whether another caller may have taken the lease over.
    is_offered: bool,
}

#[cfg(feature = "redis")]
impl<K: Key, V: Clone + Send + Sync + 'static, S: Source<K, V>, T: Store<K, V>> Lease<'_, K, V, S, T> {
    /// Returns the request that lets a read acquire this lease without a second command.
    pub(crate) fn for_read(&mut self) -> crate::redis::ReadLease<'_> {
        crate::redis::ReadLease {
            token: self.token,
            ttl: self.inner.settings.lease,
            may_be_held: &mut self.needs_release,
        }
    }

    /// Returns whether the read took the lease. Only meaningful if the read succeeded.
    pub(crate) const fn is_granted(&self) -> bool {
        self.needs_release
    }

    /// Lets the caller that loads the key take the lease over.
    pub(crate) fn offer(&mut self) {
        self.inner.offered_leases.offer(self.token);
        self.is_offered = true;
    }

    /// Invalidates the entry that this lease was meant to replace, unless a write has already replaced it.
    pub(crate) async fn discard_old_entry(&self) -> Result<()> {
        let Inner { store, settings, .. } = &**self.inner;
        if store.current_lease(self.key).await? == Some(self.token) {
            store
                .invalidate(self.key, crate::Floor::UNKNOWN, settings.floor, crate::Ack::None)
                .await?;
        }
        Ok(())
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, S: Source<K, V>, T: Store<K, V>> Lease<'_, K, V, S, T> {
    /// Makes this guard share the lease of `holder`, so that whichever load finishes first is cached. Stealing the
    /// lease instead would prevent a load that is always slow from ever being cached.
    fn share(mut self, holder: Option<LeaseToken>) -> LeaseOutcome<Self, V> {
        let Some(token) = holder else {
            return LeaseOutcome::NotGranted;
        };

        self.token = token;
        LeaseOutcome::Granted(self)
    }

    /// Fills the entry. Returns whether the lease was still valid.
    pub(crate) async fn fill(&mut self, fill: Fill<V>) -> Result<bool> {
        let filled = self.inner.store.fill(self.key, self.token, fill).await;
        // A fill consumes the lease, even if it is rejected. The lease can only survive if the call failed.
        self.needs_release &= filled.is_err();

        match &filled {
            Ok(FillResponse::Stored) => {
                let Inner {
                    store,
                    rejections,
                    counters,
                    ..
                } = &**self.inner;
                rejections.record_unreadable(counters, store.unreadable_entries());
            }
            Ok(FillResponse::Refused(refusal)) => self.inner.counters.count_refusal(*refusal),
            Err(error) => self.inner.record_fill_error(error),
        }

        // The other refusals are about the row's version, so the lease was valid.
        Ok(filled? != FillResponse::Refused(Refusal::Revoked))
    }

    /// Renews the lease during `load`, but only until `deadline`, because other processes wait for its
    /// holder.
    pub(crate) async fn renew_during<L: Future + Unpin>(&self, mut load: L, deadline: Instant) -> L::Output {
        let ttl = self.inner.settings.lease;
        // At this pace, the lease survives one renewal that is lost.
        let interval = ttl / 3;
        while Instant::now() + interval < deadline {
            if let Ok(loaded) = tokio::time::timeout(interval, &mut load).await {
                return loaded;
            }

            let inner = Arc::clone(self.inner);
            let key = self.key.clone();
            let token = self.token;

            // The load does not wait for the renewal. Its result is not needed, because the store rejects the fill
            // if the lease was lost.
            spawn_boxed(&Handle::current(), async move {
                drop(inner.store.renew(&key, token, ttl).await);
            });
        }

        load.await
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, S: Source<K, V>, T: Store<K, V>> Drop
    for Lease<'_, K, V, S, T>
{
    fn drop(&mut self) {
        if self.is_offered {
            self.needs_release = self.inner.offered_leases.take(self.token);
        }

        if self.needs_release
            && let Ok(runtime) = Handle::try_current()
        {
            let inner = Arc::clone(self.inner);
            let key = self.key.clone();
            let token = self.token;

            // There is at most one such task for each load. If the release fails, the lease expires.
            spawn_boxed(
                &runtime,
                async move { drop(inner.store.release(&key, token).await) },
            );
        }
    }
}
