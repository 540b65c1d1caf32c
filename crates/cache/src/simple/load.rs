//! Handles the misses of a [`SimpleCache`](super::SimpleCache).
//!
//! Concurrent misses of a key share a *flight*. Its leader takes the key's *lease* (the right to fill the
//! entry, which an invalidation revokes) and runs its own load; its followers wait. The leader begins a
//! numbered *step* before each read, by which followers know whether a value was read after they joined.

use std::{future::poll_fn, hash::Hash, pin::pin, sync::Arc, task::Poll, time::Duration};

use backends::Error;
use tokio::time::{Instant, timeout_at};

use super::entries::{Entries, Lease};
use crate::{
    deadlock::{self, WaitGuard},
    flights::{FlightResult, Leader, Role, Step},
    load::LeaseOutcome,
    stats::Counters,
};

/// The number of failed or overdue loads that a caller waits for. Without a limit, all callers of a database
/// that is down would fail one after the other.
const MAX_FAILURES: u32 = 2;

/// Returns the value of a key that is not in the memory of this process.
pub(super) async fn get_or_load<K: Clone + Eq + Hash, V: Clone, E>(
    entries: &dyn Entries<K, V>,
    key: K,
    load: impl Future<Output = Result<V, E>>,
    timeout: Duration,
) -> Result<V, E> {
    if let Some(value) = entries.get(&key).await {
        return Ok(value);
    }

    // This future runs only if the caller becomes the leader, or gives up waiting.
    let load = pin!(run_and_count(entries.counters(), load));
    let mut has_waited = false;
    let mut failures = 0;

    while failures < MAX_FAILURES {
        let now = Instant::now();
        let period = now..now + timeout;

        let follower = match entries.flights().join_during(&key, Some(&period)) {
            Role::Follower(follower) => follower,
            Role::Leader(leader) => {
                if has_waited {
                    // Let the other callers that try again join before the load begins.
                    tokio::task::yield_now().await;
                }
                return lead(entries, leader, load, period.end).await;
            }
        };

        // This caller may itself be a load that the flight waits for. Waiting would then deadlock, so it
        // loads by itself below.
        let Ok(_wait_guard) = begin_wait(follower.flight_id()) else {
            break;
        };

        if !has_waited {
            has_waited = true;
            entries.counters().coalesced.increment();
        }

        let deadline = follower.deadline().unwrap_or(period.end);
        match timeout_at(deadline, follower.wait()).await {
            Ok(FlightResult::Value(Some(value), _)) => return Ok(value),
            // There is no value that this caller may use. Try again, without counting a failure.
            Ok(FlightResult::Value(None, _) | FlightResult::Retry) => {}
            // `Err` means that the deadline of the flight has passed.
            Ok(FlightResult::Failed(_) | FlightResult::Panicked) | Err(_) => failures += 1,
        }
    }

    // Waiting has failed, so load without the cache.
    load.await
}

/// Takes the lease, runs `load`, fills the entry, and passes the value to the followers.
async fn lead<K: Eq + Hash, V: Clone, E>(
    entries: &dyn Entries<K, V>,
    leader: Leader<K, V>,
    load: impl Future<Output = Result<V, E>> + Unpin,
    deadline: Instant,
) -> Result<V, E> {
    // If the caller is itself a load, it now waits for this flight. The flight is new and waits for nothing,
    // so this cannot fail for a cycle.
    let _wait_guard = begin_wait(leader.flight_id());

    let loaded = load_and_fill(entries, &leader, load, deadline).await;

    // Without followers, the clone of the value is saved. A caller may still join after this check. Dropping
    // `leader` without `finish` then tells it to try again.
    if leader.has_followers() {
        leader.finish(match &loaded {
            Ok((value, step)) => FlightResult::Value(Some(value.clone()), *step),
            // The error `E` belongs to this caller. Followers only count the failure.
            Err(_) => FlightResult::Failed(Arc::new(Error::transient("the load failed"))),
        });
    }

    loaded.map(|(value, _)| value)
}

/// Returns the value, and the last step at which it was known to be current.
async fn load_and_fill<K: Eq + Hash, V: Clone, E>(
    entries: &dyn Entries<K, V>,
    leader: &Leader<K, V>,
    load: impl Future<Output = Result<V, E>> + Unpin,
    deadline: Instant,
) -> Result<(V, Step), E> {
    let lease = match entries.lease(leader).await {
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

    let value = renew_during(&*lease, deadline, load).await?;

    // If the lease is still valid at the fill, there was no invalidation since the load began. The value then
    // belongs to this later step, so followers that joined during the load may use it too.
    let before_fill = leader.begin_step();
    let was_lease_valid = lease.fill(value.clone()).await;

    Ok((value, if was_lease_valid { before_fill } else { before_load }))
}

/// Runs `load`, and renews the lease while it waits.
async fn renew_during<V, L: Future>(lease: &(dyn Lease<V> + '_), deadline: Instant, load: L) -> L::Output {
    let mut load = pin!(load);
    let mut renewals = None;

    poll_fn(|context| {
        if let Poll::Ready(loaded) = load.as_mut().poll(context) {
            return Poll::Ready(loaded);
        }

        // Renewals start only once the load has to wait, and never complete.
        let renewals = renewals.get_or_insert_with(|| lease.renew_until(deadline));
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

/// Detects deadlocks between loads that read the cache themselves. If the caller is such a load, records that
/// it waits for `flight` until the guard is dropped. Fails if `flight` already waits for the caller.
fn begin_wait(flight: u64) -> Result<Option<WaitGuard>, String> {
    deadlock::begin_wait(flight, &format_args!("a key of a SimpleCache"))
}
