//! Handles the writes of a [`Cache`](crate::Cache): changes the database, then invalidates the entry.
//!
//! An invalidation carries a *floor*, the highest version of the row that is now stale. If it fails, it is
//! queued and retried by a task. It also *detaches* the key's flight (its load in progress), so that later
//! reads start a new load.

use std::{slice, sync::Arc, time::Duration};

use backends::{
    __private::{
        Pauses,
        outage::{Outage, Report, Throttle},
    },
    Error, HandlerError, Retry,
};
use tokio::runtime::Handle;

use crate::{
    Ack, Acks, Floor, Key, Protocol, Source, Store, WriteError, cache::Inner, invalidation_queue::PushResult,
    load::spawn_boxed,
};

/// The pauses between attempts to deliver queued invalidations.
const BACKOFF: Pauses = Pauses::new(Duration::from_millis(10), Duration::from_secs(1));

impl<K: Key, V: Clone + Send + Sync + 'static, S: Source<K, V>, T: Store<K, V>> Inner<K, V, S, T> {
    /// Writes the row, or deletes it if `value` is `None`, and invalidates its entry.
    ///
    /// The protocol decides how. `Lease` invalidates with a floor after the write. `DeleteAfter` and
    /// `DeleteFirst` only delete the entry, after or before the write; they exist for comparison.
    pub(crate) async fn write(self: &Arc<Self>, key: &K, value: Option<&V>) -> Result<Acks, WriteError> {
        // After `close`, no task would deliver a queued invalidation.
        self.check_open("write").map_err(WriteError::Closed)?;

        // *Announce* the key: add it to the membership filter. That filter answers reads of unknown keys as
        // absent, and would hide the new row. Deletes need no announcement; a rebuild of the filter drops
        // their keys.
        let announced = match value {
            Some(_) if !self.filter.is_disabled() => Some(
                self.filter
                    .announce(slice::from_ref(key))
                    .await
                    .map_err(WriteError::NotAnnounced)?,
            ),
            _ => None,
        };

        // The database gets the key as the caller has spelled it, and the cache uses its canonical spelling.
        let given_key = key;
        let canonical = self.source.canonical_key(key);
        let key = canonical.as_ref().unwrap_or(key);

        if self.settings.protocol == Protocol::DeleteFirst {
            // If this fails, nothing has been written, and the error must say so.
            self.remove(key).await.map_err(|failed| match failed {
                WriteError::NotInvalidated { error, .. } => WriteError::Source(error),
                failed => failed,
            })?;
        }

        // If the source panics or the runtime ends, the guard queues an invalidation.
        let guard = WriteGuard {
            inner: self,
            key,
            is_armed: true,
        };

        let stored = self.source.store(given_key, value).await;

        // *Settle* the announcement: tell the filter that the write has ended. A write that may still take
        // effect stays unsettled, so that rebuilds of the filter keep its key.
        let may_still_apply = stored
            .as_ref()
            .is_err_and(|failed| failed.error.retry() == Retry::Ambiguous);
        if !may_still_apply && let Some(announced) = announced {
            announced.settle();
        }

        let floor = match &stored {
            Ok(floor) => *floor,
            // The write may have taken effect despite the error, so the entry is invalidated anyway.
            Err(failed) => failed.floor,
        };

        let invalidated = match self.settings.protocol {
            Protocol::Lease => self.invalidate_now(key, floor).await,
            Protocol::DeleteAfter => self.remove(key).await,
            Protocol::DeleteFirst => Ok(Acks::default()),
        };

        // The invalidation was delivered, or its failure was handled, so the guard need not queue one.
        guard.disarm();

        match stored {
            Ok(_) => {
                self.counters.writes.increment();
                invalidated
            }
            Err(failed) => Err(WriteError::Source(failed.error)),
        }
    }

    /// Handles a row that another program has written: invalidates its entry, and announces its key, since the row may
    /// be new. Each step is taken even if the other fails.
    pub(crate) async fn invalidate_row(self: &Arc<Self>, key: &K, floor: Floor) -> Result<Acks, WriteError> {
        let invalidated = self.invalidate(key, floor).await;
        if self.filter.is_disabled() || matches!(invalidated, Err(WriteError::Closed(_))) {
            return invalidated;
        }

        let error = match self.filter.announce(slice::from_ref(key)).await {
            Ok(announced) => {
                announced.settle();
                return invalidated;
            }
            Err(error) => error,
        };

        match invalidated {
            // This error already tells the caller that nothing will be retried.
            Err(lost @ WriteError::NotInvalidated { queued: false, .. }) => Err(lost),
            // The row has changed. A saga that took this error for a refusal would not undo the write.
            _ => Err(WriteError::NotInFilter(
                HandlerError::from(error).after_effect().into(),
            )),
        }
    }

    /// Invalidates the entry of `key`, without telling the filter.
    pub(crate) async fn invalidate(self: &Arc<Self>, key: &K, floor: Floor) -> Result<Acks, WriteError> {
        self.check_open("invalidate").map_err(WriteError::Closed)?;
        let canonical = self.source.canonical_key(key);
        self.invalidate_now(canonical.as_ref().unwrap_or(key), floor)
            .await
    }

    /// Invalidates the entry of a canonical key, and checks that this is as durable as configured.
    async fn invalidate_now(self: &Arc<Self>, key: &K, floor: Floor) -> Result<Acks, WriteError> {
        // From now on, reads must not join a load that began earlier.
        self.flights.detach(key);
        let want = self.settings.ack;
        match self.store.invalidate(key, floor, self.settings.floor, want).await {
            Ok(got) if got.satisfy(want) => {
                self.counters.invalidations.increment();
                Ok(got)
            }
            Ok(got) => {
                // The entry is invalidated, but on fewer replicas or disks than requested.
                self.counters.under_replicated.increment();
                Err(WriteError::UnderReplicated { got, want })
            }
            Err(error) => Err(self.handle_failed_invalidation(key, floor, error)),
        }
    }

    /// Deletes the entry without a floor, for the protocols without leases.
    async fn remove(self: &Arc<Self>, key: &K) -> Result<Acks, WriteError> {
        self.flights.detach(key);

        match self.store.remove(key).await {
            Ok(()) => {
                self.counters.invalidations.increment();
                Ok(Acks::default())
            }
            Err(error) => Err(self.handle_failed_invalidation(key, Floor::UNKNOWN, error)),
        }
    }

    /// Queues the invalidation for a retry, and returns the error for the caller. If the store is closed,
    /// this closes the cache too, and nothing is queued.
    fn handle_failed_invalidation(self: &Arc<Self>, key: &K, floor: Floor, error: Error) -> WriteError {
        // A closed store does not count as an error of the store.
        if !self.close_if_store_closed(&error) {
            self.counters.store_errors.increment();
        }
        let queued = self.queue_invalidation(key, floor, &error);

        // The row has changed. A saga that took this error for a refusal would not undo the write.
        let error = HandlerError::from(error).after_effect().into();
        WriteError::NotInvalidated { error, queued }
    }

    /// Queues an invalidation for a retry. Returns `false` if the queue is full or the cache is closed.
    fn queue_invalidation(self: &Arc<Self>, key: &K, floor: Floor, reason: &dyn std::fmt::Display) -> bool {
        if self.is_closed() {
            self.record_dropped(reason);
            return false;
        }

        let pushed = self.retry_queue.push(key, floor);

        // New reads see the queued invalidation, and must not join a load that began earlier.
        self.flights.detach(key);

        if pushed == PushResult::Full {
            self.record_dropped(reason);
            return false;
        }

        self.record_queued(reason);

        // No task delivers the queue yet.
        if pushed == PushResult::StartDelivery {
            match Handle::try_current() {
                Ok(runtime) => spawn_boxed(&runtime, deliver_queued(Arc::clone(self))),
                // There is no runtime. The next failed invalidation tries again to start the task.
                Err(_) => self.retry_queue.abandon_delivery(),
            }
        }

        true
    }
}

impl<K: Key, V, S, T> Inner<K, V, S, T> {
    /// Counts and logs an invalidation that waits for a retry.
    fn record_queued(&self, reason: &dyn std::fmt::Display) {
        self.counters.invalidations_queued.increment();
        if let Some(Report { seconds, failures }) = self.log.retries.failed(self.log.now(), reason) {
            tracing::warn!(cache = &*self.name, %reason, seconds, failures, "an invalidation failed and will be retried");
        }
    }

    /// Counts and logs an invalidation that is given up.
    fn record_dropped(&self, reason: &dyn std::fmt::Display) {
        self.counters.invalidations_dropped.increment();
        if self.log.losses.is_due(self.log.now()) {
            tracing::error!(
                cache = &*self.name, %reason, "an invalidation is lost and will not be retried: other processes may read the old entry until it expires"
            );
        }
    }
}

/// Delivers queued invalidations one after the other, until the queue is empty or the store is closed.
async fn deliver_queued<K, V, S, T>(inner: Arc<Inner<K, V, S, T>>)
where
    K: Key,
    V: Clone + Send + Sync + 'static,
    S: Source<K, V>,
    T: Store<K, V>,
{
    let mut guard = DeliveryGuard {
        inner,
        has_finished: false,
    };
    let inner = Arc::clone(&guard.inner);
    let mut backoff = BACKOFF;

    let mut failures = 0;
    while let Some((key, queued)) = inner.retry_queue.next_to_deliver() {
        // A retry does not wait for replicas or disks, because no caller is left to receive the result.
        match inner
            .store
            .invalidate(&key, queued.floor, inner.settings.floor, Ack::None)
            .await
        {
            Ok(_) => {
                // Once the key leaves the queue, reads must not join a load that began before this
                // invalidation.
                inner.flights.detach(&key);
                inner.retry_queue.remove_delivered(&key, queued);
                inner.counters.invalidations.increment();
                backoff = BACKOFF;
                failures = 0;
            }
            // The queue is not empty, so the guard marks the delivery as abandoned.
            Err(error) if inner.close_if_store_closed(&error) => return,
            Err(_) => {
                // Try the next key, which may be on a server that works.
                inner.retry_queue.move_to_back();
                failures += 1;

                // Pause once every queued key has failed.
                if failures >= inner.retry_queue.len() {
                    tokio::time::sleep(backoff.pause_with_random(inner.rng.next())).await;
                    failures = 0;
                }
            }
        }
    }

    guard.has_finished = true;

    if let Some(Report { seconds, failures }) = inner.log.retries.succeeded(inner.log.now()) {
        tracing::info!(
            cache = &*inner.name,
            seconds,
            failures,
            "all queued invalidations were delivered"
        );
    }
}

/// Decides which failed invalidations are logged, because every write has one during an outage.
#[derive(Default)]
pub(crate) struct InvalidationLog {
    first_failure: std::sync::OnceLock<tokio::time::Instant>,
    retries: Outage,
    losses: Throttle,
}

impl InvalidationLog {
    fn now(&self) -> Duration {
        self.first_failure
            .get_or_init(tokio::time::Instant::now)
            .elapsed()
    }
}

/// Marks a running delivery. After a panic or cancellation, the next failed invalidation starts a new one.
struct DeliveryGuard<K: Key, V, S, T> {
    inner: Arc<Inner<K, V, S, T>>,
    /// Whether the delivery ended normally, which the queue has recorded.
    has_finished: bool,
}

impl<K: Key, V, S, T> Drop for DeliveryGuard<K, V, S, T> {
    fn drop(&mut self) {
        if !self.has_finished {
            self.inner.retry_queue.abandon_delivery();
        }
    }
}

/// Guards a write. If it ends without a result, the entry is invalidated, because the write may have taken
/// effect.
struct WriteGuard<'a, K: Key, V, S, T>
where
    V: Clone + Send + Sync + 'static,
    S: Source<K, V>,
    T: Store<K, V>,
{
    inner: &'a Arc<Inner<K, V, S, T>>,
    key: &'a K,
    is_armed: bool,
}

impl<K: Key, V: Clone + Send + Sync + 'static, S: Source<K, V>, T: Store<K, V>> WriteGuard<'_, K, V, S, T> {
    fn disarm(mut self) {
        self.is_armed = false;
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, S: Source<K, V>, T: Store<K, V>> Drop
    for WriteGuard<'_, K, V, S, T>
{
    fn drop(&mut self) {
        if self.is_armed {
            self.inner.queue_invalidation(
                self.key,
                Floor::UNKNOWN,
                &"the write was interrupted, so its outcome is unknown",
            );
        }
    }
}
