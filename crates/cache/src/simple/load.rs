//! Handles the misses of a [`SimpleCache`](super::SimpleCache).
//!
//! Concurrent misses of a key share a *flight*. Its leader takes the key's *lease* (the right to fill the
//! entry, which an invalidation revokes) and runs its own load; its followers wait. The leader begins a
//! numbered *step* before each read, by which followers know whether a value was read after they joined.
//!
//! In memory, the usual miss has already become a leader, and only has to run its load. A [`Miss`] is any other.

use std::{
    future::poll_fn,
    hash::Hash,
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
};

use tokio::{
    sync::Semaphore,
    time::{Instant, timeout, timeout_at},
};

use super::{
    Inner, blocking,
    entries::{BoxLease, Leading, Lookup},
    memory::Loading,
    watches::Watch,
};
use crate::{
    deadlock::{self, WaitGuard},
    flights::{AnyError, Arrival, FlightResult, Role, Step},
    stats::Counters,
};

/// The number of failed loads that a caller waits for if it cannot share their errors. Without a limit, the
/// callers of a database that is down would fail only one at a time.
const MAX_FAILURES: u32 = 2;
/// The number of such callers of a key that then run their own loads at the same time.
const CONCURRENT_TURNS: usize = 8;

/// The value of `BLOCKS` for a caller that waits in a task.
const ASYNC: bool = false;
/// The value of `BLOCKS` for a caller that waits by blocking its thread. Such a caller must await nothing that
/// needs a runtime. There may be none, or its only thread may be the blocked one.
const BLOCKING: bool = true;

/// How the error of a load reaches the callers that wait for it.
pub(super) struct ErrorSharing<E> {
    publish: fn(&E) -> Option<AnyError>,
    /// Returns `None` for the error of a caller with another type of errors.
    adopt: fn(AnyError) -> Option<E>,
}

impl<E> ErrorSharing<E> {
    /// Each caller needs an error of its own.
    pub(super) const NONE: Self = Self {
        publish: |_| None,
        adopt: |_| None,
    };

    /// Returns what the followers get from a load. The step is the last at which the value was known to be current.
    pub(super) fn to_result<V: Clone>(&self, loaded: Result<(&V, Step), &E>) -> FlightResult<V> {
        match loaded {
            Ok((value, step)) => FlightResult::Value(Some(value.clone()), step),
            Err(error) => FlightResult::CallerFailed((self.publish)(error)),
        }
    }
}

impl<E: Send + Sync + 'static> ErrorSharing<Arc<E>> {
    pub(super) const BY_ARC: Self = Self {
        publish: |error| Some(Arc::clone(error) as AnyError),
        adopt: |error| error.downcast().ok(),
    };
}

/// The value that a read may return if its load fails, and the watch that tells whether its key has changed.
type Stale<'a, K, V> = (V, Watch<'a, K>);

/// A read that has not found its key in the memory of this process.
///
/// No `E` lives across an `await` here. The futures are therefore `Send` even if `E` is not.
struct Miss<'a, K, V, E, const BLOCKS: bool> {
    cache: &'a Inner<K, V>,
    key: K,
    sharing: ErrorSharing<E>,
}

impl<K: Clone + Eq + Hash + Send + Sync + 'static, V: Clone + Send + Sync + 'static> Inner<K, V> {
    /// Completes a read that has missed. `loading` is the load that the read has begun, if any.
    pub(super) async fn complete<Q: ToOwned<Owned = K> + ?Sized, E>(
        &self,
        key: &Q,
        loading: &mut Option<Loading<'_, K, V>>,
        load: impl Future<Output = Result<V, E>>,
        sharing: ErrorSharing<E>,
    ) -> Result<V, E> {
        if let Some(loading) = loading {
            let (id, _wait_guard) = loading.begin();
            let loaded = deadlock::run_as_load(id, load).await;
            return loading.finish(key, loaded, &sharing);
        }

        // The box keeps the future of the usual read small.
        let (cache, key) = (self, key.to_owned());
        Box::pin(Miss::<_, _, _, ASYNC> { cache, key, sharing }.get_or_load(load)).await
    }

    /// Like [`complete`](Self::complete), for a caller that blocks its thread.
    #[inline(never)]
    pub(super) fn complete_blocking<Q: ToOwned<Owned = K> + ?Sized, E: Send + Sync + 'static>(
        &self,
        key: &Q,
        loading: &mut Option<Loading<'_, K, V>>,
        load: impl FnOnce() -> Result<V, Arc<E>>,
    ) -> Result<V, Arc<E>> {
        let sharing = ErrorSharing::BY_ARC;
        if let Some(loading) = loading {
            let (id, _wait_guard) = loading.begin();
            return loading.finish(key, deadlock::call_as_load(id, load), &sharing);
        }

        let (cache, key) = (self, key.to_owned());
        blocking::run(Miss::<_, _, _, BLOCKING> { cache, key, sharing }.get_or_load(async { load() }))
    }
}

impl<K, V, E, const BLOCKS: bool> Miss<'_, K, V, E, BLOCKS>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    async fn get_or_load(self, load: impl Future<Output = Result<V, E>>) -> Result<V, E> {
        let entries = self.cache.entries();
        let watch = entries.watches().map(|watches| watches.watch(&self.key));
        let (stale, lease) = match entries.get(&self.key, true).await {
            Lookup::Hit(value) => return Ok(value),
            Lookup::Miss(stale) => (stale, None),
            Lookup::Leased(lease) => (None, Some(lease)),
        };
        let stale = stale.zip(watch);

        // This future runs only if the caller becomes the leader, or gives up waiting.
        let load = pin!(load);

        let failure = match self.follow_or_lead(load, stale.as_ref(), lease).await {
            Ok(value) => return Ok(value),
            Err(failure) => failure,
        };
        serve_stale(entries.counters(), stale.as_ref()).ok_or(failure)
    }

    /// Waits for the loads of other callers, until one has a result for this caller, or it has to run `load`.
    /// `lease` is the one that its read has taken.
    async fn follow_or_lead(
        &self,
        load: impl Future<Output = Result<V, E>> + Unpin,
        stale: Option<&Stale<'_, K, V>>,
        mut lease: Option<BoxLease<'_, V>>,
    ) -> Result<V, E> {
        let entries = self.cache.entries();
        let mut arrival = Arrival::default();
        // An overdue flight stays in this list beside its successor, because it may still be the first to end.
        let mut waits: Vec<Wait<_>> = Vec::new();
        let mut failures = 0;
        let mut _offered = None;

        while failures < MAX_FAILURES {
            let now = if BLOCKS { blocking::now() } else { Instant::now() };
            let period = now..now + self.cache.load_timeout;
            let has_waited = arrival.has_waited();

            let follower = match entries.join(&self.key, &mut arrival, &period) {
                Role::Follower(follower) => follower,
                Role::Leader(leader) => {
                    drop(waits);
                    return self.lead(leader, lease, load).await;
                }
            };

            // The leader waits for this lease. Releasing it would let the next read take it first.
            if let Some(mut lease) = lease.take() {
                lease.offer();
                _offered = Some(lease);
            }

            // This caller may itself be a load that the flight waits for. Waiting would then deadlock, so it loads
            // without the cache.
            let flight_id = follower.flight_id();
            let Ok(guard) = begin_wait(flight_id) else {
                drop(waits);
                return run_and_count(entries.counters(), load).await;
            };

            if !has_waited {
                entries.counters().coalesced.increment();
            }

            let deadline = follower.deadline().unwrap_or(period.end);
            if waits.iter().all(|wait| wait.flight_id != flight_id) {
                waits.push(Wait {
                    flight_id,
                    result: Box::pin(follower.wait(!BLOCKS)),
                    _guard: guard,
                });
            }

            let result = if BLOCKS {
                blocking::timeout_at(deadline, first_result(&mut waits))
            } else {
                timeout_at(deadline, first_result(&mut waits)).await.ok()
            };

            let error = match result {
                Some(FlightResult::Value(Some(value), _)) => return Ok(value),
                // There is no value that this caller may use, or the flight is overdue.
                Some(FlightResult::Value(None, _) | FlightResult::Retry) | None => continue,
                Some(FlightResult::CallerFailed(error)) => error,
                Some(FlightResult::Failed(_) | FlightResult::Panicked) => None,
            };

            if let Some(value) = serve_stale(entries.counters(), stale) {
                return Ok(value);
            }
            if let Some(error) = error.and_then(self.sharing.adopt) {
                return Err(error);
            }
            failures += 1;
        }

        drop(waits);
        if BLOCKS {
            // The number of threads already limits these loads.
            return blocking::run(self.lead(entries.begin_detached(&self.key), None, load));
        }

        // The box keeps the future of the usual miss small.
        Box::pin(self.load_in_turn(load)).await
    }

    /// Runs `load` beside a limited number of others, unless the entry is filled before its turn.
    async fn load_in_turn(&self, load: impl Future<Output = Result<V, E>> + Unpin) -> Result<V, E> {
        let Self { cache, key, .. } = self;
        let queue = cache
            .turns
            .share(key, || Arc::new(Semaphore::new(CONCURRENT_TURNS)));
        // If callers arrive faster than their loads fail, the queue would otherwise grow without end.
        let turn = timeout(cache.load_timeout, queue.value().acquire()).await;

        let mut loading = pin!(self.lead(cache.entries().begin_detached(key), None, load));
        if let Ok(loaded) = timeout(cache.load_timeout, &mut loading).await {
            return loaded;
        }

        // Loads that hang must not block the key for ever.
        drop(turn);
        loading.await
    }

    /// Runs `load`, fills the entry, and passes the result to the followers. `lease` is the one that the read has taken.
    #[allow(unused_variables, reason = "only Redis grants a `lease` to a read")]
    async fn lead(
        &self,
        leader: Leading<'_, K, V>,
        lease: Option<BoxLease<'_, V>>,
        load: impl Future<Output = Result<V, E>> + Unpin,
    ) -> Result<V, E> {
        match leader {
            Leading::Filled(value) => Ok(value),
            Leading::Memory(mut loading) => {
                let (id, _wait_guard) = loading.begin();
                let loaded = deadlock::run_as_load(id, load).await;
                loading.finish(&self.key, loaded, &self.sharing)
            }
            #[cfg(feature = "redis")]
            Leading::Redis(server, leader) => {
                super::redis::lead(server, leader, lease, load, &self.sharing).await
            }
        }
    }
}

/// The wait of a caller for one flight.
struct Wait<F> {
    flight_id: u64,
    result: Pin<Box<F>>,
    _guard: Option<WaitGuard>,
}

/// Waits for the first flight that ends, and removes it from `waits`.
async fn first_result<F: Future>(waits: &mut Vec<Wait<F>>) -> F::Output {
    poll_fn(|context| {
        for index in 0..waits.len() {
            if let Poll::Ready(result) = waits[index].result.as_mut().poll(context) {
                waits.remove(index);
                return Poll::Ready(result);
            }
        }
        Poll::Pending
    })
    .await
}

pub(super) async fn run_and_count<V, E>(
    counters: &Counters,
    load: impl Future<Output = Result<V, E>>,
) -> Result<V, E> {
    let loaded = load.await;
    counters.count_load(loaded.is_ok());
    loaded
}

/// Returns the stale value for a read whose load has failed, unless its key has changed meanwhile.
fn serve_stale<K: Eq + Hash, V: Clone>(counters: &Counters, stale: Option<&Stale<'_, K, V>>) -> Option<V> {
    let (value, _) = stale.filter(|(_, watch)| watch.is_current())?;
    counters.stale_hits.increment();
    Some(value.clone())
}

/// Detects deadlocks between loads that read the cache themselves. If the caller is such a load, records that
/// it waits for `flight` until the guard is dropped. Fails if `flight` already waits for the caller.
#[inline]
pub(super) fn begin_wait(flight: u64) -> Result<Option<WaitGuard>, String> {
    if !deadlock::is_loading() {
        return Ok(None);
    }
    deadlock::begin_wait(flight, &format_args!("a key of a SimpleCache"))
}
