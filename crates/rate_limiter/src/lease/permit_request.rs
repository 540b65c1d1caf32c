//! A request to the source of permits, in a task of its own.

use std::sync::Arc;

use clock::Clock;

use super::{
    Inner, PermitSource,
    leases::{Outcome, RequestNotifier},
    with_name,
};
use crate::Limit;

/// A request in progress. Dropping it ends the request, so that no caller waits for it any longer.
pub(super) struct PermitRequest<S: PermitSource, C: Clock> {
    shared: Arc<Inner<S, C>>,
    key: Box<[u8]>,
    /// The key of the lease.
    lease: Box<[u8]>,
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
        let lease = with_name(key, limit, |lease| Box::from(lease));
        let request = Self {
            shared: Arc::clone(shared),
            key: key.into(),
            lease,
            notifier: Some(notifier),
        };

        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(request.make(limit.clone(), cost))),
            // Without a runtime, the next request tries again.
            Err(_) => drop(request),
        }
    }

    async fn make(mut self, limit: Limit, cost: u32) {
        let shared = Arc::clone(&self.shared);
        let largest = shared.largest_batch(&limit);
        let now = || shared.clock.now().as_micros();
        let (ended, asked) = shared
            .leases
            .begin_request(&self.lease, now(), cost.min(largest), largest);

        if let Some(unused) = ended {
            shared
                .give_back(&self.key, &unused.limit, unused.permits, unused.at)
                .await;
        }

        let result = shared.source.lease(&self.key, &limit, asked).await;
        self.notifier = None;

        if !shared
            .leases
            .finish_request(&self.lease, &limit, now(), shared.options.lasts, &result, asked)
            && let Ok(answer) = result
            && answer.taken > 0
        {
            // The lease was closed meanwhile.
            shared.give_back(&self.key, &limit, answer.taken, answer.at).await;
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
