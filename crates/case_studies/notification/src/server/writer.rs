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

use backends::{Error, ErrorKind, Result, Retry};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{batch::WriteBatch, storage::QueueStorage};
use crate::journaled_queue::{RETRY_DELAY, Written};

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
    /// When the queue was claimed.
    start: Instant,
    /// No other process can own the queue until this many nanoseconds after `start`.
    held_until: AtomicU64,
    is_releasing: AtomicBool,
}

#[derive(Default)]
struct Backlog {
    batches: VecDeque<WriteBatch>,
    /// The number of the last batch. Batches are counted from one.
    last: u64,
}

#[derive(Debug, Default)]
struct WriterStatus {
    /// The number of the last batch that the server has.
    written: u64,
    /// Why nothing can be written at the moment.
    failure: Option<Arc<Error>>,
    end: Option<End>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Another process owns the queue.
    Lost,
    /// This process has released the queue.
    Released,
}

impl LeasedWriter {
    /// Begins to write, after a claim that was made at `claimed`.
    pub(super) fn new(storage: Arc<dyn QueueStorage>, lease: Duration, claimed: Instant) -> Self {
        let inner = Arc::new(Inner {
            storage,
            lease,
            backlog: Mutex::default(),
            notify: Notify::new(),
            status: watch::Sender::default(),
            start: claimed,
            held_until: AtomicU64::new(nanos(lease)),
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
    pub(super) fn write(&self, op: &'static str, fill: impl FnOnce(&mut WriteBatch)) -> Written<()> {
        let number = {
            let mut backlog = self.0.backlog.lock();
            if backlog.batches.back().is_none_or(WriteBatch::is_full) {
                backlog.batches.push_back(WriteBatch::default());
                backlog.last += 1;
            }

            if let Some(batch) = backlog.batches.back_mut() {
                fill(batch);
            }
            backlog.last
        };

        self.0.notify.notify_one();
        self.wait_for_batch(op, number)
    }

    /// Completes when the server has everything that was added before.
    pub(super) fn flush(&self, op: &'static str) -> Written<()> {
        let last = self.0.backlog.lock().last;
        self.wait_for_batch(op, last)
    }

    /// Completes when the server has the batch with this number.
    fn wait_for_batch(&self, op: &'static str, number: u64) -> Written<()> {
        let backend = self.0.storage.backend();
        let mut status = self.0.status.subscribe();
        Box::pin(async move {
            let status = status
                .wait_for(|status| status.written >= number || status.end.is_some())
                .await;
            match status {
                Ok(status) if status.written >= number => Ok(()),
                // The last write may have succeeded.
                Ok(status) => Err(closed_error(backend, op, status.end).with_retry(Retry::Ambiguous)),
                Err(_) => Err(closed_error(backend, op, None).with_retry(Retry::Ambiguous)),
            }
        })
    }

    pub(super) fn check_held(&self, op: &'static str) -> Result<()> {
        match self.0.status.borrow().end {
            Some(end) => Err(closed_error(self.0.storage.backend(), op, Some(end))),
            None => Ok(()),
        }
    }

    pub(super) fn check_ready(&self, op: &'static str) -> Result<()> {
        self.check_held(op)?;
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

    /// Whether no other process can own the queue.
    pub(super) fn is_held(&self) -> bool {
        nanos(self.0.start.elapsed()) < self.0.held_until.load(Ordering::Acquire)
    }

    /// Writes what is left, and releases the queue.
    pub(super) async fn release(&self) {
        self.0.release();
        self.end().await;
    }

    /// Completes when this process no longer owns the queue, and returns the reason.
    pub(super) fn end(&self) -> impl Future<Output = End> + Send + 'static {
        let mut status = self.0.status.subscribe();
        async move {
            let end = status.wait_for(|status| status.end.is_some()).await;
            end.ok().and_then(|status| status.end).unwrap_or(End::Released)
        }
    }
}

impl Drop for LeasedWriter {
    fn drop(&mut self) {
        self.0.release();
    }
}

impl Inner {
    async fn run(self: Arc<Self>) {
        let mut renewed_at = self.start;
        let end = loop {
            let (batch, number) = self.next_batch();

            // Renewing after a third of the lease leaves time to try again.
            let renew_at = renewed_at + self.lease / 3;
            let batch = match batch {
                Some(batch) => batch,
                None if self.is_releasing.load(Ordering::Acquire) => {
                    // If this fails, other processes wait for the end of the lease.
                    let _ = self.storage.release().await;
                    break End::Released;
                }
                None if Instant::now() >= renew_at => WriteBatch::default(),
                None => {
                    let _ = timeout_at(renew_at, self.notify.notified()).await;
                    continue;
                }
            };

            match self.write(batch, number).await {
                Ok(started) => renewed_at = started,
                Err(end) => break end,
            }
        };

        self.held_until.store(0, Ordering::Release);
        self.status.send_modify(|status| status.end = Some(end));
    }

    /// Takes the oldest batch of the backlog, and returns it with its number. Without a batch, the number is
    /// that of the last one, which is written already.
    fn next_batch(&self) -> (Option<WriteBatch>, u64) {
        let mut backlog = self.backlog.lock();
        let batch = backlog.batches.pop_front();
        (batch, backlog.last - backlog.batches.len() as u64)
    }

    /// Writes a batch, and tries again until that succeeds. Returns when the last attempt began.
    async fn write(&self, mut batch: WriteBatch, mut number: u64) -> Result<Instant, End> {
        let mut has_failed_before = false;
        loop {
            let started = Instant::now();
            match self.storage.write(&batch, self.lease).await {
                Ok(true) => {
                    self.held_until
                        .store(nanos(started + self.lease - self.start), Ordering::Release);
                    self.status.send_modify(|status| {
                        status.written = number;
                        status.failure = None;
                    });
                    return Ok(started);
                }
                // The server says that another process holds the lease.
                Ok(false) => return Err(End::Lost),
                Err(error) => {
                    // One failure may only be a broken connection, so callers learn of the second in a row.
                    if has_failed_before {
                        self.status
                            .send_modify(|status| status.failure = Some(Arc::new(error)));
                    }
                    has_failed_before = true;
                }
            }

            // A process that is ending stops trying once its lease has expired.
            if self.is_releasing.load(Ordering::Acquire)
                && nanos(started - self.start) > self.held_until.load(Ordering::Acquire)
            {
                return Err(End::Released);
            }

            sleep(RETRY_DELAY).await;

            // The next attempt includes the whole backlog. A server that is out of memory may accept that,
            // since later changes can remove what this batch adds.
            let mut backlog = self.backlog.lock();
            for later in backlog.batches.drain(..) {
                batch.add(later);
            }
            number = backlog.last;
        }
    }

    fn release(&self) {
        self.is_releasing.store(true, Ordering::Release);
        self.notify.notify_one();
    }

    fn unavailable(&self, op: &'static str, failure: &Arc<Error>) -> Error {
        let text = "the server accepts no writes at the moment";
        Error::new(ErrorKind::Unavailable, self.storage.backend(), op, text).with_source(Arc::clone(failure))
    }
}

backends::impl_debug!(Inner { storage, lease });

fn closed_error(backend: &'static str, op: &'static str, end: Option<End>) -> Error {
    let text = match end {
        Some(End::Lost) => "another process has taken over the queue",
        _ => "the queue was closed",
    };
    Error::new(ErrorKind::Closed, backend, op, text)
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
