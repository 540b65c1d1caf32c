//! Counters of the HTTP layer, and its warning when the store fails.

use std::sync::atomic::{AtomicU64, Ordering};

use backends::{__private::outage::Throttle, Error};
use clock::{Clock as _, Time, WallClock};

use super::{OnStoreError, denial::Denial};
use crate::telemetry;

/// Counts the requests that the layer rejected or could not check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Requests that were rejected with 429 because they exceeded the quota.
    pub denied: u64,
    /// Requests that were rejected with 413 because they cost more than the burst.
    pub never_fits: u64,
    /// Requests that were rejected with 403 because they had no key.
    pub no_key: u64,
    /// Requests for which the store failed. They were either decided in this process or rejected with 503.
    pub store_failed: u64,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    denied: AtomicU64,
    never_fits: AtomicU64,
    no_key: AtomicU64,
    store_failed: AtomicU64,
    warnings: Throttle,
}

impl Counters {
    /// Counts a refusal, and returns how many of its kind there were before.
    pub(super) fn count_refusal(&self, denial: &Denial<'_>) -> u64 {
        let counter = match denial {
            Denial::Denied { .. } => &self.denied,
            Denial::NeverFits { .. } => &self.never_fits,
            Denial::NoKey => &self.no_key,
            Denial::StoreFailed(_) => &self.store_failed,
        };

        counter.fetch_add(1, Ordering::Relaxed)
    }

    /// Counts a request that was decided locally. `count_refusal` counts one that gets 503.
    pub(super) fn count_store_failure(&self) {
        self.store_failed.fetch_add(1, Ordering::Relaxed);
    }

    /// Logs a failure of the store, unless one was logged recently, and adds it to the metric.
    pub(super) fn report_store_error(&self, backend: &'static str, error: &Error, on_error: OnStoreError) {
        let effect = match on_error {
            OnStoreError::Local => "are decided locally",
            OnStoreError::Deny => "are refused",
        };

        telemetry::count_local_decisions(backend, on_error.label(), 1);

        if !self.warnings.is_due(WallClock.now().since(Time::ZERO)) {
            return;
        }

        // The caller counts the current request only after this call.
        let requests = self.read().store_failed + 1;
        tracing::warn!(%error, requests, "the rate limit store is failing: requests {effect}");
    }

    pub(super) fn read(&self) -> Counts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
            denied: read(&self.denied),
            never_fits: read(&self.never_fits),
            no_key: read(&self.no_key),
            store_failed: read(&self.store_failed),
        }
    }
}
