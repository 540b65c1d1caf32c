//! The part of the caller that runs a load for a cache on Redis.
//!
//! This *leader* takes the key's *lease*, the right to fill the entry. It begins a numbered *step* before each read,
//! by which its followers know whether a value was read after they joined.

use std::hash::Hash;

use super::ServerEntries;
use crate::{
    deadlock,
    flights::{Leader, Step},
    load::LeaseOutcome,
    simple::{
        entries::BoxLease,
        load::{ErrorSharing, begin_wait, run_and_count},
    },
};

/// Takes the lease unless it has one, runs `load`, fills the entry, and passes the result to the followers.
pub(in crate::simple) async fn lead<K: Clone + Eq + Hash, V: Clone, E>(
    entries: &dyn ServerEntries<K, V>,
    mut leader: Leader<K, V>,
    lease: Option<BoxLease<'_, V>>,
    load: impl Future<Output = Result<V, E>> + Unpin,
    sharing: &ErrorSharing<E>,
) -> Result<V, E> {
    // If the caller is itself a load, it now waits for this flight. The flight is new and waits for nothing,
    // so this cannot fail for a cycle.
    let _wait_guard = begin_wait(leader.flight_id());

    let loaded = load_and_fill(entries, &leader, lease, load).await;
    leader.finish(|| sharing.to_result(loaded.as_ref().map(|(value, step)| (value, *step))));
    loaded.map(|(value, _)| value)
}

/// Returns the value, and the last step at which it was known to be current.
async fn load_and_fill<K: Clone + Eq + Hash, V: Clone, E>(
    entries: &dyn ServerEntries<K, V>,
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
    let load = deadlock::run_as_load(leader.flight_id(), run_and_count(entries.counters(), load));

    // Without a lease, the value is returned but not cached.
    let Some(mut lease) = lease else {
        return Ok((load.await?, before_load));
    };

    // Renewals start only once the load has to wait, and never complete.
    let value = tokio::select! {
        biased;
        loaded = load => loaded?,
        never = async { lease.keep_valid().await } => match never {},
    };

    // If the lease is still valid at the fill, there was no invalidation since the load began. The value then
    // belongs to this later step, so followers that joined during the load may use it too.
    let before_fill = leader.begin_step();
    let was_lease_valid = lease.fill(value.clone()).await;

    Ok((value, if was_lease_valid { before_fill } else { before_load }))
}
