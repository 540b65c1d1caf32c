//! Writes the changes of a queue to its server, and keeps the lease by which this process owns the queue.
//!
//! Callers add changes to a backlog of numbered batches. One task writes them in their order, and tries each
//! again until it succeeds. Every write renews the lease, so an empty batch is written when there is nothing
//! else. The task ends when the server says that another process has taken over, or when the queue is
//! released.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{__private::lease::usable_until, Error, ErrorKind, Result, Retry};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{
    batch::WriteBatch,
    storage::{Ownership, QueueStorage},
};
use crate::journal::{PendingWrite, RETRY_DELAY};

/// Writes what is left when it is dropped, and then releases the queue.
#[derive(Debug)]
pub(super) struct LeasedWriter(Arc<Inner>);

struct Inner {
    storage: Arc<dyn QueueStorage>,
    lease: Duration,
    backlog: Mutex<Backlog>,
    /// Wakes the task that writes.
    notify: Notify,
    status: watch::Sender<WriterStatus>,
    claimed_at: Instant,
    /// This process may begin to send until this many nanoseconds after `claimed_at`.
    lease_end_nanos: AtomicU64,
    is_releasing: AtomicBool,
}

#[derive(Default)]
struct Backlog {
    batches: VecDeque<WriteBatch>,
    /// The number of the last batch. Batches are counted from one.
    last_number: u64,
}

#[derive(Debug, Default)]
struct WriterStatus {
    /// The number of the last batch that the server has.
    last_written: u64,
    /// Why nothing can be written at the moment.
    failure: Option<Error>,
    end: Option<OwnershipEnd>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnershipEnd {
    /// Another process owns the queue.
    Lost,
    /// This process has released the queue.
    Released,
}

impl LeasedWriter {
    /// Begins to write, after this process has claimed the queue.
    pub(super) fn new(storage: Arc<dyn QueueStorage>, lease: Duration, claimed_at: Instant) -> Self {
        let inner = Arc::new(Inner {
            storage,
            lease,
            backlog: Mutex::default(),
            notify: Notify::new(),
            status: watch::Sender::default(),
            claimed_at,
            lease_end_nanos: AtomicU64::new(nanos(usable_until(Duration::ZERO, lease))),
            is_releasing: AtomicBool::new(false),
        });

        tokio::spawn(Arc::clone(&inner).run());
        Self(inner)
    }

    pub(super) fn storage(&self) -> &dyn QueueStorage {
        &*self.0.storage
    }

    /// Adds changes to the next batch. The future completes when the server has them. They are written even
    /// if it is dropped.
    pub(super) fn write(&self, op: &'static str, fill: impl FnOnce(&mut WriteBatch)) -> PendingWrite<()> {
        let number = {
            let mut backlog = self.0.backlog.lock();
            if backlog.batches.back().is_none_or(WriteBatch::is_full) {
                backlog.batches.push_back(WriteBatch::default());
                backlog.last_number += 1;
            }

            if let Some(batch) = backlog.batches.back_mut() {
                fill(batch);
            }
            backlog.last_number
        };

        self.0.notify.notify_one();
        self.wait_for_batch(op, number)
    }

    /// Completes when the server has everything that was added before.
    pub(super) fn flush(&self, op: &'static str) -> PendingWrite<()> {
        let last = self.0.backlog.lock().last_number;
        self.wait_for_batch(op, last)
    }

    /// Completes when the server has the batch with this number.
    fn wait_for_batch(&self, op: &'static str, number: u64) -> PendingWrite<()> {
        let backend = self.0.storage.backend();
        let mut status = self.0.status.subscribe();
        Box::pin(async move {
            let status = status
                .wait_for(|status| status.last_written >= number || status.end.is_some())
                .await;
            match status {
                Ok(status) if status.last_written >= number => Ok(()),
                // The ownership has ended first. Its last write may have succeeded all the same.
                Ok(status) => Err(closed_error(backend, op, status.end).with_retry(Retry::Ambiguous)),
                // The writer is gone without having reported an end.
                Err(_) => Err(closed_error(backend, op, None).with_retry(Retry::Ambiguous)),
            }
        })
    }

    /// Fails if this process has lost or released the queue.
    pub(super) fn check_ownership(&self, op: &'static str) -> Result<()> {
        match self.0.status.borrow().end {
            Some(end) => Err(closed_error(self.0.storage.backend(), op, Some(end))),
            None => Ok(()),
        }
    }

    /// Fails also while the server accepts no writes.
    pub(super) fn check_writable(&self, op: &'static str) -> Result<()> {
        self.check_ownership(op)?;
        match &self.0.status.borrow().failure {
            Some(failure) => Err(self.0.unavailable(op, failure)),
            None => Ok(()),
        }
    }

    /// Completes when the server accepts no writes at the moment.
    pub(super) async fn failure(&self, op: &'static str) -> Error {
        let mut status = self.0.status.subscribe();
        let failing = status.wait_for(|status| status.failure.is_some()).await;
        match failing.as_ref().map(|status| status.failure.as_ref()) {
            Ok(Some(failure)) => self.0.unavailable(op, failure).with_retry(Retry::Ambiguous),
            _ => closed_error(self.0.storage.backend(), op, None),
        }
    }

    /// Whether the lease is certain to be valid now, so that no other process can own the queue.
    pub(super) fn has_valid_lease(&self) -> bool {
        nanos(self.0.claimed_at.elapsed()) < self.0.lease_end_nanos.load(Ordering::Acquire)
    }

    /// Writes what is left, and releases the queue.
    pub(super) async fn release(&self) {
        self.0.request_release();
        self.ownership_end().await;
    }

    /// Completes when this process no longer owns the queue, and returns the reason.
    pub(super) fn ownership_end(&self) -> impl Future<Output = OwnershipEnd> + Send + 'static {
        let mut status = self.0.status.subscribe();
        async move {
            let end = status.wait_for(|status| status.end.is_some()).await;
            end.ok()
                .and_then(|status| status.end)
                .unwrap_or(OwnershipEnd::Released)
        }
    }
}

impl Drop for LeasedWriter {
    fn drop(&mut self) {
        self.0.request_release();
    }
}

impl Inner {
    async fn run(self: Arc<Self>) {
        let mut renewed_at = self.claimed_at;
        let end = loop {
            let (batch, number) = self.next_batch();

            // Renewing after a third of the lease leaves time to try again.
            let renew_at = renewed_at + self.lease / 3;
            let batch = match batch {
                Some(batch) => batch,
                None if self.is_releasing.load(Ordering::Acquire) => {
                    // If this fails, other processes wait for the end of the lease.
                    let _ = self.storage.release().await;
                    break OwnershipEnd::Released;
                }
                None if Instant::now() >= renew_at => WriteBatch::default(),
                None => {
                    // Waits for a change or for the time to renew. The next pass finds out which it was.
                    let _ = timeout_at(renew_at, self.notify.notified()).await;
                    continue;
                }
            };

            match self.write_with_retries(batch, number).await {
                Ok(started) => renewed_at = started,
                Err(end) => break end,
            }
        };

        // From now on, `has_valid_lease` is false.
        self.lease_end_nanos.store(0, Ordering::Release);
        self.status.send_modify(|status| status.end = Some(end));
    }

    /// Takes the oldest batch of the backlog, and returns it with its number. Without a batch, the number is
    /// that of the last one, which is written already.
    fn next_batch(&self) -> (Option<WriteBatch>, u64) {
        let mut backlog = self.backlog.lock();
        let batch = backlog.batches.pop_front();
        (batch, backlog.last_number - backlog.batches.len() as u64)
    }

    /// Writes a batch, and tries again until that succeeds. Returns the time at which the successful attempt
    /// began, or why this process no longer owns the queue.
    async fn write_with_retries(
        &self,
        mut batch: WriteBatch,
        mut number: u64,
    ) -> Result<Instant, OwnershipEnd> {
        let mut has_failed_before = false;
        loop {
            let started = Instant::now();
            match self.storage.write(&batch, self.lease).await {
                Ok(Ownership::Kept) => {
                    let lease_end = usable_until(started, self.lease);
                    self.lease_end_nanos
                        .store(nanos(lease_end - self.claimed_at), Ordering::Release);
                    self.status.send_modify(|status| {
                        status.last_written = number;
                        status.failure = None;
                    });
                    return Ok(started);
                }
                Ok(Ownership::Lost) => return Err(OwnershipEnd::Lost),
                Err(error) => {
                    // One failure may only be a broken connection, so callers learn of the second in a row.
                    if has_failed_before {
                        self.status.send_modify(|status| status.failure = Some(error));
                    }
                    has_failed_before = true;
                }
            }

            // A process that is ending stops trying once its lease has expired.
            if self.is_releasing.load(Ordering::Acquire) && self.had_lease_expired(started) {
                return Err(OwnershipEnd::Released);
            }

            sleep(RETRY_DELAY).await;

            // The next attempt includes the whole backlog, whose changes may remove what this batch adds.
            let mut backlog = self.backlog.lock();
            for later in backlog.batches.drain(..) {
                batch.merge(later);
            }
            number = backlog.last_number;
        }
    }

    fn had_lease_expired(&self, at: Instant) -> bool {
        nanos(at - self.claimed_at) > self.lease_end_nanos.load(Ordering::Acquire)
    }

    fn request_release(&self) {
        self.is_releasing.store(true, Ordering::Release);
        self.notify.notify_one();
    }

    fn unavailable(&self, op: &'static str, failure: &Error) -> Error {
        let text = "the server accepts no writes at the moment";
        Error::new(ErrorKind::Unavailable, self.storage.backend(), op, text).with_source(failure.clone())
    }
}

backends::impl_debug!(Inner { storage, lease });

fn closed_error(backend: &'static str, op: &'static str, end: Option<OwnershipEnd>) -> Error {
    let text = match end {
        Some(OwnershipEnd::Lost) => "another process has taken over the queue",
        _ => "the queue was closed",
    };
    Error::new(ErrorKind::Closed, backend, op, text)
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
