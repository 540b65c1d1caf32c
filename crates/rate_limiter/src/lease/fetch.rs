//! Fetches a batch of permits (tokens of a quota) from the remote store, the *source*. A fetch runs in a task
//! of its own, so that a caller that is dropped loses no permits.

use std::sync::Arc;

use clock::Clock;

use super::{
    Inner, PermitSource,
    leases::{Batch, FetchNotifier, Outcome},
    with_lease_key,
};
use crate::Limit;

/// A fetch in progress. Dropping it ends the fetch, so that no caller waits for it any longer.
pub(super) struct Fetch<S: PermitSource, C: Clock> {
    /// The source, and the leases of all keys.
    shared: Arc<Inner<S, C>>,
    key: Box<[u8]>,
    /// The key of the lease: `key`, followed by the id of the limit.
    lease_key: Box<[u8]>,
    /// Wakes the callers that wait for the batch. `None` once the source has responded.
    notifier: Option<FetchNotifier>,
}

impl<S: PermitSource, C: Clock> Fetch<S, C> {
    /// Starts a fetch of at least `cost` permits, in a task of its own.
    pub(super) fn start(
        shared: &Arc<Inner<S, C>>,
        key: &[u8],
        limit: &Limit,
        cost: u32,
        notifier: FetchNotifier,
    ) {
        let lease_key = with_lease_key(key, limit, |lease_key| Box::from(lease_key));
        let fetch = Self {
            shared: Arc::clone(shared),
            key: key.into(),
            lease_key,
            notifier: Some(notifier),
        };

        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(fetch.run(limit.clone(), cost))),
            // Without a runtime, dropping the fetch fails its waiters. The next request tries again.
            Err(_) => drop(fetch),
        }
    }

    async fn run(mut self, limit: Limit, cost: u32) {
        let shared = Arc::clone(&self.shared);
        let max_batch = shared.batch_limit(&limit);
        let now = || shared.clock.now().as_micros();
        // `unused` has the permits that are left from an expired lease. They go back to the source first.
        let (unused, requested) =
            shared
                .leases
                .prepare_fetch(&self.lease_key, now(), cost.min(max_batch), max_batch);

        if let Some(unused) = unused {
            shared
                .give_back(&self.key, &unused.limit, unused.permits, unused.taken_at)
                .await;
        }

        let mut parts = Vec::new();
        let result = shared
            .source
            .lease(&self.key, &limit, requested, &mut parts)
            .await;

        // From here on, `store_batch` notifies the waiting callers, not `drop`.
        self.notifier = None;

        let duration = shared.options.lease_duration;
        // `store_batch` takes a failure, too, and passes it on to the waiting callers.
        let batch = Batch {
            requested,
            result: &result,
            parts,
        };
        let is_stored = shared
            .leases
            .store_batch(&self.lease_key, &limit, now(), duration, batch);

        if !is_stored
            && let Ok(response) = result
            && response.taken > 0
        {
            // The store was closed meanwhile, so nobody would use the new permits.
            shared
                .give_back(&self.key, &limit, response.taken, response.at)
                .await;
        }
    }
}

impl<S: PermitSource, C: Clock> Drop for Fetch<S, C> {
    fn drop(&mut self) {
        if let Some(notifier) = self.notifier.take() {
            self.shared.leases.abandon_fetch(&self.lease_key);
            notifier.notify(Outcome::Failed(backends::ErrorKind::Unavailable));
        }
        // Every fetch ends here, also one that has completed.
        self.shared.leases.end_fetch();
    }
}
