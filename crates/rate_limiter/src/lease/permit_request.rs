//! A request for a batch of permits (tokens of a quota) to the remote store, the *source*. It runs in a task
//! of its own, so that a caller that is dropped loses no permits.

use std::sync::Arc;

use clock::Clock;

use super::{
    Inner, PermitSource,
    leases::{Outcome, RequestNotifier},
    with_lease_key,
};
use crate::Limit;

/// A request in progress. Dropping it ends the request, so that no caller waits for it any longer.
pub(super) struct PermitRequest<S: PermitSource, C: Clock> {
    shared: Arc<Inner<S, C>>,
    key: Box<[u8]>,
    /// The key of the lease: `key`, followed by the id of the limit.
    lease: Box<[u8]>,
    /// Wakes the callers that wait for the batch. `None` once the source has responded.
    notifier: Option<RequestNotifier>,
}

impl<S: PermitSource, C: Clock> PermitRequest<S, C> {
    /// Starts a request for at least `cost` permits, in a task of its own.
    pub(super) fn start(
        shared: &Arc<Inner<S, C>>,
        key: &[u8],
        limit: &Limit,
        cost: u32,
        notifier: RequestNotifier,
    ) {
        let lease = with_lease_key(key, limit, |lease| Box::from(lease));
        let request = Self {
            shared: Arc::clone(shared),
            key: key.into(),
            lease,
            notifier: Some(notifier),
        };

        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(request.run(limit.clone(), cost))),
            // Without a runtime, the next request tries again.
            Err(_) => drop(request),
        }
    }

    async fn run(mut self, limit: Limit, cost: u32) {
        let shared = Arc::clone(&self.shared);
        let max_batch = shared.batch_limit(&limit);
        let now = || shared.clock.now().as_micros();
        let (ended, requested) =
            shared
                .leases
                .begin_request(&self.lease, now(), cost.min(max_batch), max_batch);

        if let Some(unused) = ended {
            shared
                .give_back(&self.key, &unused.limit, unused.permits, unused.at)
                .await;
        }

        let result = shared.source.lease(&self.key, &limit, requested).await;

        // From here on, `finish_request` notifies the waiting callers, not `drop`.
        self.notifier = None;

        let duration = shared.options.lease_duration;
        let is_stored =
            shared
                .leases
                .finish_request(&self.lease, &limit, now(), duration, &result, requested);

        if !is_stored
            && let Ok(response) = result
            && response.taken > 0
        {
            // The lease was closed meanwhile.
            shared
                .give_back(&self.key, &limit, response.taken, response.at)
                .await;
        }
    }
}

impl<S: PermitSource, C: Clock> Drop for PermitRequest<S, C> {
    fn drop(&mut self) {
        if let Some(notifier) = self.notifier.take() {
            self.shared.leases.abandon_request(&self.lease);
            notifier.notify(Outcome::Failed(backends::ErrorKind::Unavailable));
        }
        self.shared.leases.end_request();
    }
}
