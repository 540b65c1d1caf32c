//! Handles misses: takes the lease, loads the row and fills the entry.

use std::{fmt, future::poll_fn, pin::Pin, sync::Arc, task::Poll, time::Duration};

use backends::{Backoff, BoxFuture, Error, ErrorKind, Result};
use tokio::{runtime::Handle, time::Instant};

use crate::{
    Fill, Filled, Key, Leased, Protocol, Refusal, Row, Source, Store, Token, Wish,
    cache::{ENDED, Inner},
    deadlock::{self, WaitGuard},
    flights::{FlightResult, Leader, Role, Step},
    freshness::jittered,
    rng::fraction,
};

/// The pauses between attempts to get a lease that another process holds.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

/// The result of a load, and the step in which it was read.
struct Loaded<V> {
    value: Option<V>,
    step: Step,
}

/// The result of a request for a lease.
pub(crate) enum LeaseAnswer<L, V> {
    /// The lease was granted. Load the row and fill the entry.
    Lease(L),
    /// There is no lease. Load the row, but do not fill the entry.
    None,
    /// Another process has filled the entry.
    Filled(Option<V>, Step),
}

impl<K: Key, V: Clone + Send + Sync + 'static, S: Source<K, V>, T: Store<K, V>> Inner<K, V, S, T> {
    /// Returns the value of a key that is not in the store.
    pub(crate) async fn load(self: &Arc<Self>, key: &K) -> Result<Option<V>> {
        let mut waited = false;
        loop {
            match self.flights.join(key) {
                Role::Leader(leader) => {
                    let _waits = self.waits(leader.number(), key)?;
                    return self.fly(leader, waited).await;
                }
                Role::Follower(follower) => {
                    let _waits = self.waits(follower.number(), key)?;
                    if !std::mem::replace(&mut waited, true) {
                        self.counters.coalesced.one();
                    }

                    match follower.wait().await {
                        FlightResult::Value(value, _) => return Ok(value),
                        FlightResult::Failed(error) => return Err(shared(&error)),
                        FlightResult::Panicked => return Err(self.panicked()),
                        FlightResult::Nothing => {}
                    }
                }
            }
        }
    }

    /// Records what a load waits for, if it reads the cache itself.
    fn waits(&self, flight: u64, key: &K) -> Result<Option<WaitGuard>> {
        deadlock::waits(flight, key)
            .map_err(|cycle| Error::new(ErrorKind::Invalid, self.backend(), "get", cycle))
    }

    /// Loads the row of a flight, even if the caller is dropped.
    async fn fly(self: &Arc<Self>, leader: Leader<K, V>, waited: bool) -> Result<Option<V>> {
        let inner = Arc::clone(self);
        let load = Box::pin(deadlock::loading(leader.number(), async move {
            if waited {
                // Let the other callers that look again join before the load begins.
                tokio::task::yield_now().await;
            }

            let (value, flight_result) = inner.lead(&leader).await;
            leader.land(flight_result);
            value
        }));

        to_its_end(load)
            .await
            .unwrap_or_else(|| Err(self.closed("get", ENDED)))
    }

    /// Loads the row. Returns the result for the leader, and that for its followers.
    async fn lead(self: &Arc<Self>, leader: &Leader<K, V>) -> (Result<Option<V>>, FlightResult<V>) {
        let right = match self.settings.protocol {
            Protocol::Lease => self.right_to_fill(leader).await,
            Protocol::DeleteAfter | Protocol::DeleteFirst => LeaseAnswer::None,
        };

        let lease = match right {
            LeaseAnswer::Filled(value, step) => return (Ok(value.clone()), FlightResult::Value(value, step)),
            LeaseAnswer::Lease(lease) => Some(lease),
            LeaseAnswer::None => None,
        };

        match self.load_and_fill(lease, leader).await {
            Ok(loaded) => (
                Ok(loaded.value.clone()),
                FlightResult::Value(loaded.value, loaded.step),
            ),
            Err(error) => {
                let error = Arc::new(error);
                (Err(shared(&error)), FlightResult::Failed(error))
            }
        }
    }

    /// Requests the lease until it is granted, another process has filled the entry, or the wait was too
    /// long.
    pub(crate) async fn right_to_fill<'a>(
        self: &'a Arc<Self>,
        leader: &'a Leader<K, V>,
    ) -> LeaseAnswer<Lease<'a, K, V, S, T>, V> {
        let key = leader.key();
        // An invalidation has not reached the server yet, so its entry cannot be trusted.
        if self.pending.holds(key) {
            return LeaseAnswer::None;
        }

        let mut patience = None;
        let mut backoff = BACKOFF;
        loop {
            // Create the guard first: if this call is dropped during the request, the lease may already be
            // granted.
            let mut lease = Lease {
                inner: self,
                key,
                token: self.rng.token(),
                ends: true,
            };

            let token = lease.token;
            let step = leader.step();

            match self
                .store
                .lease(
                    key,
                    Wish {
                        token,
                        ttl: self.settings.lease,
                        seen: None,
                    },
                )
                .await
            {
                Ok(Leased::Granted) => return LeaseAnswer::Lease(lease),
                Ok(Leased::Filled(entry)) => {
                    lease.ends = false;
                    return LeaseAnswer::Filled(entry.value, step);
                }
                Ok(Leased::Held { for_ms }) => {
                    lease.ends = false;
                    if Instant::now() >= *patience.get_or_insert_with(|| Instant::now() + self.settings.lease)
                    {
                        return LeaseAnswer::None;
                    }

                    tokio::time::sleep(
                        backoff
                            .pause_by(self.rng.next())
                            .min(Duration::from_millis(for_ms)),
                    )
                    .await;
                }
                Err(_) => {
                    self.counters.store_errors.one();
                    return LeaseAnswer::None;
                }
            }
        }
    }

    /// Loads the row, and fills the entry if there is a lease.
    async fn load_and_fill(
        self: &Arc<Self>,
        lease: Option<Lease<'_, K, V, S, T>>,
        leader: &Leader<K, V>,
    ) -> Result<Loaded<V>> {
        let key = leader.key();
        let step = leader.step();
        let began = Instant::now();
        let load = self.source.load(key);

        #[cfg(feature = "tracing")]
        let load = {
            use tracing::Instrument as _;
            load.instrument(tracing::debug_span!(
                "patterns.cache.load",
                backend = self.backend()
            ))
        };

        let mut load = std::pin::pin!(load);
        let loaded = match at_once(load.as_mut()).await {
            Poll::Ready(loaded) => loaded,
            Poll::Pending => self.finish_load(load, lease.as_ref(), began).await,
        };

        let row = match loaded {
            Ok(row) => row,
            Err(error) => {
                self.counters.failed_loads.one();
                return Err(error);
            }
        };

        self.counters.loads.one();
        let mut loaded = Loaded {
            value: row.value.clone(),
            step,
        };

        // The token is a random number, too. Drawing another one would cost a write that all threads share.
        let random = lease
            .as_ref()
            .map_or_else(|| self.rng.next(), |lease| lease.token.0.get());

        match (lease, self.fill_of(row, began.elapsed(), random)) {
            (Some(mut lease), Some(fill)) => {
                let step = leader.step();
                // The lease was still valid, so there was no invalidation since the load began.
                if lease.fill(fill).await {
                    loaded.step = step;
                }
            }
            (None, Some(fill)) if self.settings.protocol != Protocol::Lease => {
                let put = self.store.put(key, fill).await;
                put.unwrap_or_else(|error| self.not_filled(&error));
            }
            // The absence of this row is not to be cached.
            _ => {}
        }

        Ok(loaded)
    }

    /// Waits for a load until its timeout, and keeps its lease valid in the meantime.
    async fn finish_load(
        &self,
        load: Pin<&mut impl Future<Output = Result<Row<V>>>>,
        lease: Option<&Lease<'_, K, V, S, T>>,
        began: Instant,
    ) -> Result<Row<V>> {
        let timeout = self.settings.load_timeout();
        let deadline = began + timeout;

        let loaded = match lease {
            Some(lease) => tokio::time::timeout_at(deadline, lease.held_during(load, deadline)).await,
            None => tokio::time::timeout_at(deadline, load).await,
        };

        loaded.unwrap_or_else(|_| {
            let message = format!("the source did not answer within {timeout:?}; see Builder::load_timeout");
            Err(Error::new(ErrorKind::Timeout, self.backend(), "load", message).of_read())
        })
    }

    /// Records why a value was not cached.
    pub(crate) fn not_filled(&self, error: &Error) {
        if error.kind() != ErrorKind::Invalid {
            self.counters.store_errors.one();
            return;
        }

        self.counters.not_kept.one();
        let message = error.to_string();
        #[cfg(feature = "tracing")]
        tracing::warn!(cache = &*self.name, error = %message, "a row cannot be cached, so each read loads it");
        *self.not_kept.lock() = Some(message);
    }

    /// Returns the entry for `row`, or `None` if it is not to be cached.
    fn fill_of(&self, row: Row<V>, load_time: Duration, random: u64) -> Option<Fill<V>> {
        let settings = &self.settings;
        let ttl = if row.value.is_some() {
            Some(settings.ttl)
        } else {
            settings.negative_ttl
        };

        let fresh = jittered(ttl?, settings.jitter, fraction(random));
        let stale_for = if row.value.is_some() {
            settings.stale_for
        } else {
            Duration::ZERO
        };

        let keep = fresh.saturating_add(stale_for);
        Some(Fill {
            value: row.value,
            version: row.version,
            fresh,
            keep,
            load_time,
        })
    }

    /// Refreshes the entry of `key` in the background, unless a load is in progress. `seen` identifies the
    /// entry to replace.
    pub(crate) fn refresh(self: &Arc<Self>, key: &K, seen: u64) {
        if self.settings.protocol != Protocol::Lease || self.flights.has(key) || self.cooldowns.holds(key) {
            return;
        }

        let Ok(permit) = Arc::clone(&self.refreshes).try_acquire_owned() else {
            self.counters.refreshes_skipped.one();
            return;
        };

        let Ok(runtime) = Handle::try_current() else {
            return;
        };

        let inner = Arc::clone(self);
        let key = key.clone();
        detach(&runtime, async move {
            inner.refresh_now(&key, seen).await;
            drop(permit);
        });
    }

    async fn refresh_now(self: &Arc<Self>, key: &K, seen: u64) {
        let Role::Leader(leader) = self.flights.join(key) else {
            return;
        };

        let number = leader.number();
        let mut lease = Lease {
            inner: self,
            key,
            token: self.rng.token(),
            ends: true,
        };

        let wish = Wish {
            token: lease.token,
            ttl: self.settings.lease,
            seen: Some(seen),
        };

        let Ok(Leased::Granted) = self.store.lease(key, wish).await else {
            lease.ends = false;
            return;
        };

        self.counters.refreshes.one();

        let flight_result = match deadlock::loading(number, self.load_and_fill(Some(lease), &leader)).await {
            Ok(loaded) => {
                self.cooldowns.worked(key);
                FlightResult::Value(loaded.value, loaded.step)
            }
            Err(error) => {
                self.cooldowns.failed(key, self.rng.next());
                FlightResult::Failed(Arc::new(error))
            }
        };

        leader.land(flight_result);
    }

    fn panicked(&self) -> Error {
        Error::new(
            ErrorKind::Unavailable,
            self.backend(),
            "get",
            "the load that this one waited for panicked",
        )
    }
}

/// Runs `work` in a task. Its type is erased, so that a task is compiled once for all types of caches.
pub(crate) fn detach(runtime: &Handle, work: impl Future<Output = ()> + Send + 'static) {
    fn spawn(runtime: &Handle, work: BoxFuture<'static, ()>) {
        runtime.spawn(work);
    }
    spawn(runtime, Box::pin(work));
}

/// Polls `work` once in this task. If it is not ready by then, it moves to a separate task, so that it
/// continues if its caller is dropped or does not poll. Returns `None` if the runtime has ended.
///
/// The future is in a box from the beginning, since each function that takes it by value would copy all of
/// it.
pub(crate) async fn to_its_end<F>(mut work: Pin<Box<F>>) -> Option<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    // A task takes longer than a load or a write in memory. Loads that use the cache have tasks for that,
    // since a long chain of them would need a deep stack.
    if !deadlock::is_loading()
        && let Poll::Ready(done) = at_once(work.as_mut()).await
    {
        return Some(done);
    }

    let work: BoxFuture<'static, F::Output> = work;
    #[cfg(feature = "tracing")]
    let work = {
        use tracing::{Instrument as _, instrument::WithSubscriber as _};
        work.in_current_span().with_current_subscriber()
    };

    match tokio::spawn(work).await {
        Ok(done) => Some(done),
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The task is cancelled only when the runtime ends.
            Err(_) => None,
        },
    }
}

/// Polls a future once, and returns the result of the poll.
async fn at_once<F: Future>(mut future: Pin<&mut F>) -> Poll<F::Output> {
    poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await
}

/// A lease that is released unless its load completes.
pub(crate) struct Lease<'a, K: Key, V, S, T>
where
    V: Clone + Send + Sync + 'static,
    S: Source<K, V>,
    T: Store<K, V>,
{
    inner: &'a Arc<Inner<K, V, S, T>>,
    key: &'a K,
    token: Token,
    ends: bool,
}

impl<K: Key, V: Clone + Send + Sync + 'static, S: Source<K, V>, T: Store<K, V>> Lease<'_, K, V, S, T> {
    /// Fills the entry. Returns whether the lease was still valid.
    pub(crate) async fn fill(&mut self, fill: Fill<V>) -> bool {
        let filled = self.inner.store.fill(self.key, self.token, fill).await;
        self.ends = filled.is_err();

        match &filled {
            Ok(Filled::Stored) => {}
            Ok(Filled::Refused(refusal)) => self.inner.counters.refused(*refusal),
            Err(error) => self.inner.not_filled(error),
        }

        filled.is_ok_and(|filled| filled != Filled::Refused(Refusal::Revoked))
    }

    /// Renews the lease during `load`, but only until `deadline`, because other processes wait for its
    /// holder.
    pub(crate) async fn held_during<L: Future + Unpin>(&self, mut load: L, deadline: Instant) -> L::Output {
        let ttl = self.inner.settings.lease;
        while Instant::now() + ttl / 2 < deadline {
            if let Ok(loaded) = tokio::time::timeout(ttl / 2, &mut load).await {
                return loaded;
            }

            let inner = Arc::clone(self.inner);
            let key = self.key.clone();
            let token = self.token;

            // The load does not wait for the renewal. A revoked lease stays lost.
            detach(&Handle::current(), async move {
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
        if self.ends
            && let Ok(runtime) = Handle::try_current()
        {
            let inner = Arc::clone(self.inner);
            let key = self.key.clone();
            let token = self.token;

            // There is at most one such task for each load. If the release fails, the lease expires.
            detach(
                &runtime,
                async move { drop(inner.store.release(&key, token).await) },
            );
        }
    }
}

/// Creates an error for one more follower from the shared `error`.
fn shared(error: &Arc<Error>) -> Error {
    let message = format!("the load failed: {error}");
    Error::new(error.kind(), error.backend(), "load", message)
        .with_retry(error.retry())
        .with_source(SharedError(Arc::clone(error)))
}

#[derive(Debug)]
struct SharedError(Arc<Error>);

impl fmt::Display for SharedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for SharedError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        std::error::Error::source(&*self.0)
    }
}
