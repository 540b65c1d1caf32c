//! Handles the misses of a [`SimpleCache`](super::SimpleCache).
//!
//! Concurrent misses of a key share a *flight*. Its leader takes the key's *lease* (the right to fill the
//! entry, which an invalidation revokes) and runs its own load; its followers wait. The leader begins a
//! numbered *step* before each read, by which followers know whether a value was read after they joined.

use std::{
    future::poll_fn,
    hash::Hash,
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
};

use tokio::time::{Instant, timeout, timeout_at};

use super::{
    Inner, blocking,
    entries::{BoxLease, Entries, Lease, Lookup},
    watches::Watch,
};
use crate::{
    deadlock::{self, WaitGuard},
    flights::{AnyError, Arrival, FlightResult, Leader, Role, Step},
    load::LeaseOutcome,
    stats::Counters,
};

/// The number of failed loads that a caller waits for if it cannot share their errors. Without a limit, the
/// callers of a database that is down would fail only one at a time.
const MAX_FAILURES: u32 = 2;

/// The value of `BLOCKS` for a caller that waits in a task.
pub(super) const ASYNC: bool = false;
/// The value of `BLOCKS` for a caller that waits by blocking its thread. Such a caller must await nothing that
/// needs a runtime. There may be none, or its only thread may be the blocked one.
pub(super) const BLOCKING: bool = true;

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
}

impl<E: Send + Sync + 'static> ErrorSharing<Arc<E>> {
    pub(super) const BY_ARC: Self = Self {
        publish: |error| Some(Arc::clone(error) as AnyError),
        adopt: |error| error.downcast().ok(),
    };
}

/// The value that a read may return if its load fails.
struct Stale<'a, K: Eq + Hash, V> {
    value: V,
    watch: Watch<'a, K>,
}

/// Returns the value of a key that is not in the memory of this process.
///
/// No `E` lives across an `await` here. The future is therefore `Send` even if `E` is not.
pub(super) async fn get_or_load<const BLOCKS: bool, K, V, E>(
    cache: &Inner<K, V>,
    key: K,
    load: impl Future<Output = Result<V, E>>,
    sharing: ErrorSharing<E>,
) -> Result<V, E>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    let entries = cache.entries();
    let watch = entries.watches().map(|watches| watches.watch(&key));
    let (stale, lease) = match entries.get(&key, true).await {
        Lookup::Hit(value) => return Ok(value),
        Lookup::Miss(stale) => (stale, None),
        Lookup::Leased(lease) => (None, Some(lease)),
    };
    let stale = stale.zip(watch).map(|(value, watch)| Stale { value, watch });

    // This future runs only if the caller becomes the leader, or gives up waiting.
    let load = pin!(run_and_count(entries.counters(), load));

    let failure =
        match follow_or_lead::<BLOCKS, _, _, _>(cache, &key, load, &sharing, stale.as_ref(), lease).await {
            Ok(value) => return Ok(value),
            Err(failure) => failure,
        };
    serve_stale(entries.counters(), stale.as_ref()).ok_or(failure)
}

/// Waits for the loads of other callers, until one has a result for this caller, or it has to run `load`.
/// `lease` is the one that its read has taken.
async fn follow_or_lead<const BLOCKS: bool, K, V, E>(
    cache: &Inner<K, V>,
    key: &K,
    load: impl Future<Output = Result<V, E>> + Unpin,
    sharing: &ErrorSharing<E>,
    stale: Option<&Stale<'_, K, V>>,
    mut lease: Option<BoxLease<'_, V>>,
) -> Result<V, E>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    let entries = cache.entries();
    let mut arrival = Arrival::default();
    // An overdue flight stays in this list beside its successor, because it may still be the first to end.
    let mut waits: Vec<Wait<_>> = Vec::new();
    let mut failures = 0;
    let mut _offered = None;

    while failures < MAX_FAILURES {
        let now = if BLOCKS { blocking::now() } else { Instant::now() };
        let period = now..now + cache.load_timeout;
        let has_waited = arrival.has_waited();

        let follower = match entries.flights().join_during(key, &mut arrival, Some(&period)) {
            Role::Follower(follower) => follower,
            Role::Leader(leader) => {
                drop(waits);
                return lead(entries, leader, lease, load, sharing).await;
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
            return load.await;
        };

        if !has_waited {
            entries.counters().coalesced.increment();
        }

        let deadline = follower.deadline().unwrap_or(period.end);
        if waits.iter().all(|wait| wait.flight_id != flight_id) {
            waits.push(Wait {
                flight_id,
                result: Box::pin(follower.wait_with_yield(!BLOCKS)),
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
        if let Some(error) = error.and_then(sharing.adopt) {
            return Err(error);
        }
        failures += 1;
    }

    drop(waits);
    if BLOCKS {
        // The number of threads already limits these loads.
        let leader = entries.flights().begin_detached(key);
        return blocking::run(lead(entries, leader, None, load, sharing));
    }

    // The box keeps the future of the usual miss small.
    Box::pin(load_in_turn(cache, key, load, sharing)).await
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

/// Runs `load` beside a limited number of others, unless the entry is filled before its turn.
async fn load_in_turn<K, V, E>(
    cache: &Inner<K, V>,
    key: &K,
    load: impl Future<Output = Result<V, E>> + Unpin,
    sharing: &ErrorSharing<E>,
) -> Result<V, E>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    let entries = cache.entries();
    // If callers arrive faster than their loads fail, the queue would otherwise grow without end.
    let turn = timeout(cache.load_timeout, cache.turns.wait(key)).await;

    let mut loading = pin!(lead(
        entries,
        entries.flights().begin_detached(key),
        None,
        load,
        sharing
    ));
    if let Ok(loaded) = timeout(cache.load_timeout, &mut loading).await {
        return loaded;
    }

    // Loads that hang must not block the key for ever.
    drop(turn);
    loading.await
}

/// Takes the lease unless it has one, runs `load`, fills the entry, and passes the result to the followers.
async fn lead<K: Eq + Hash, V: Clone, E>(
    entries: &dyn Entries<K, V>,
    leader: Leader<K, V>,
    lease: Option<BoxLease<'_, V>>,
    load: impl Future<Output = Result<V, E>> + Unpin,
    sharing: &ErrorSharing<E>,
) -> Result<V, E> {
    // If the caller is itself a load, it now waits for this flight. The flight is new and waits for nothing,
    // so this cannot fail for a cycle.
    let _wait_guard = begin_wait(leader.flight_id());

    let loaded = load_and_fill(entries, &leader, lease, load).await;

    // Without followers, the clone of the value is saved. A caller may still join after this check. Dropping
    // `leader` without `finish` then tells it to try again.
    if leader.has_followers() {
        leader.finish(match &loaded {
            Ok((value, step)) => FlightResult::Value(Some(value.clone()), *step),
            Err(error) => FlightResult::CallerFailed((sharing.publish)(error)),
        });
    }

    loaded.map(|(value, _)| value)
}

/// Returns the value, and the last step at which it was known to be current.
async fn load_and_fill<K: Eq + Hash, V: Clone, E>(
    entries: &dyn Entries<K, V>,
    leader: &Leader<K, V>,
    lease: Option<BoxLease<'_, V>>,
    load: impl Future<Output = Result<V, E>> + Unpin,
) -> Result<(V, Step), E> {
    let outcome = match lease {
        Some(lease) => LeaseOutcome::Granted(lease),
        None => entries.lease(leader).await,
    };

    let lease = match outcome {
        LeaseOutcome::Filled(Some(value), step) => return Ok((value, step)),
        LeaseOutcome::Granted(lease) => Some(lease),
        LeaseOutcome::Filled(None, _) | LeaseOutcome::NotGranted => None,
    };

    let before_load = leader.begin_step();
    let load = deadlock::run_as_load(leader.flight_id(), load);

    // Without a lease, the value is returned but not cached.
    let Some(mut lease) = lease else {
        return Ok((load.await?, before_load));
    };

    let value = renew_during(&*lease, load).await?;

    // If the lease is still valid at the fill, there was no invalidation since the load began. The value then
    // belongs to this later step, so followers that joined during the load may use it too.
    let before_fill = leader.begin_step();
    let was_lease_valid = lease.fill(value.clone()).await;

    Ok((value, if was_lease_valid { before_fill } else { before_load }))
}

/// Runs `load`, and renews the lease while it waits.
async fn renew_during<V, L: Future>(lease: &(dyn Lease<V> + '_), load: L) -> L::Output {
    let mut load = pin!(load);
    let mut renewals = None;

    poll_fn(|context| {
        if let Poll::Ready(loaded) = load.as_mut().poll(context) {
            return Poll::Ready(loaded);
        }

        // Renewals start only once the load has to wait, and never complete.
        let renewals = renewals.get_or_insert_with(|| lease.keep_valid());
        renewals.as_mut().poll(context).map(|never| match never {})
    })
    .await
}

async fn run_and_count<V, E>(counters: &Counters, load: impl Future<Output = Result<V, E>>) -> Result<V, E> {
    let loaded = load.await;
    match loaded {
        Ok(_) => counters.loads.increment(),
        Err(_) => counters.failed_loads.increment(),
    }
    loaded
}

/// Returns the stale value for a read whose load has failed, unless its key has changed meanwhile.
fn serve_stale<K: Eq + Hash, V: Clone>(counters: &Counters, stale: Option<&Stale<'_, K, V>>) -> Option<V> {
    let stale = stale.filter(|stale| stale.watch.is_unchanged())?;
    counters.stale_hits.increment();
    Some(stale.value.clone())
}

/// Detects deadlocks between loads that read the cache themselves. If the caller is such a load, records that
/// it waits for `flight` until the guard is dropped. Fails if `flight` already waits for the caller.
fn begin_wait(flight: u64) -> Result<Option<WaitGuard>, String> {
    deadlock::begin_wait(flight, &format_args!("a key of a SimpleCache"))
}
