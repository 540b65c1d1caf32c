use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{Error, ErrorKind, Result, Retry};
use clock::Time;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Instant, timeout_at},
};

use crate::{
    Delivery, Options, Stream,
    algorithm::{
        attempts::Outcome,
        delivery_queue::{DeliveryQueue, TakeMode},
    },
    dead::shorten,
    driver::Driver,
    telemetry::{EntryOutcome, Telemetry},
};

/// A member of a consumer group: takes entries and acknowledges them.
///
/// A service calls [`run`](Self::run) with a function that handles an entry. [`take`](Self::take),
/// [`ack`](Self::ack) and [`fail`](Self::fail), with [`reject`](Self::reject) and
/// [`retry_after`](Self::retry_after), are for loops that differ from it.
///
/// One entry of each key is delivered at a time, in order. To handle many at once, set [`Options::parallel`],
/// call `take` from several tasks, or handle the entries that it returns concurrently. Dropping the consumer
/// leaves the group at once; other members receive the entries that are not acknowledged.
///
/// Each entry may be handled for as long as [`Options::handling`] says. Of the entries that one call
/// returned, only the current one uses up time: the limit restarts with each answer.
///
/// ```
/// use streams::{Consumer, Memory, Options, Record, Stream};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> streams::Result<()> {
/// let orders = Memory::new("orders");
/// orders.append(vec![Record::new("paid").with_key("order-7")]).await;
///
/// let billing = Consumer::join(&orders, "billing", Options::new()).await?;
/// for delivery in billing.take(100).await? {
///     assert_eq!(delivery.payload(), "paid");
///     billing.ack(&delivery);
/// }
/// billing.close().await?;
/// # Ok(())
/// # }
/// ```
pub struct Consumer {
    pub(crate) shared: Arc<ConsumerState>,
    driver: AbortHandle,
}

/// Counters of a [`Consumer`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Entries that were delivered.
    pub delivered: u64,
    /// Redelivered entries among them.
    pub again: u64,
    /// Entries that were acknowledged.
    pub acked: u64,
    /// Attempts that failed, by a call of [`Consumer::fail`] or by exceeding the time limit.
    pub failed: u64,
    /// Acknowledgements that came too late. These entries are handled again.
    pub late: u64,
    /// Entries that went to the dead letters.
    pub dead: u64,
    /// Entries that were deleted before they were handled, by another program or by the retention of a Kafka
    /// topic.
    pub lost: u64,
    /// Calls of the backend that failed.
    pub troubles: u64,
}

/// The state that a consumer shares with its driver.
pub(crate) struct ConsumerState {
    pub(crate) backend: &'static str,
    /// Members get their partitions by renewing a lease. Otherwise the servers assign them, at any time.
    pub(crate) has_leases: bool,
    pub(crate) group: Box<str>,
    pub(crate) handling: Duration,
    /// How many entries [`Consumer::run`] handles at the same time.
    pub(crate) parallel: usize,
    pub(crate) queue: Mutex<DeliveryQueue>,
    /// Notified when there may be entries to take.
    pub(crate) ready: Notify,
    /// Notified when the driver has something to do.
    pub(crate) work: Notify,
    /// Notified when acknowledgements were stored.
    pub(crate) settled: Notify,
    /// Notified when entries were taken away from their handlers.
    pub(crate) interrupted: Notify,
    /// Number of calls of [`Consumer::flush`], and of those that are done.
    pub(crate) flushes_requested: AtomicU64,
    pub(crate) flushes_done: AtomicU64,
    pub(crate) lifecycle: Mutex<Lifecycle>,
    pub(crate) counts: Counts,
    pub(crate) telemetry: Telemetry,
    origin: Instant,
}

/// How far a consumer is in closing.
#[derive(Debug)]
pub(crate) enum Lifecycle {
    Running,
    /// It was asked to end. A consumer that is dropped does not wait for its handlers.
    Closing {
        is_dropped: bool,
    },
    /// It has ended, with this result for [`Consumer::close`].
    Closed(Result<()>),
}

#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) delivered: AtomicU64,
    pub(crate) again: AtomicU64,
    pub(crate) acked: AtomicU64,
    pub(crate) failed: AtomicU64,
    pub(crate) late: AtomicU64,
    pub(crate) dead: AtomicU64,
    pub(crate) lost: AtomicU64,
    pub(crate) troubles: AtomicU64,
}

/// The driver is woken at least once per this many acknowledgements.
const ACKS: usize = 256;

impl Consumer {
    /// Joins a group of `stream`. Needs a Tokio runtime with time, on which a background task keeps the
    /// membership.
    ///
    /// # Errors
    ///
    /// The errors of [`Stream::join`]; `Invalid` if the name has characters other than letters, digits, dots,
    /// dashes, colons and underscores.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn join(stream: &impl Stream, group: &str, options: Options) -> Result<Self> {
        let backend = stream.capability().backend;
        crate::dead::check_name(backend, "group", group)?;
        let member = stream.join(group, options.lease).await?;

        let shared = Arc::new(ConsumerState {
            backend,
            has_leases: stream.capability().leases,
            group: group.into(),
            handling: options.rules().handling,
            parallel: options.parallel,
            queue: Mutex::new(DeliveryQueue::new(options.rules())),
            ready: Notify::new(),
            work: Notify::new(),
            settled: Notify::new(),
            interrupted: Notify::new(),
            flushes_requested: AtomicU64::new(0),
            flushes_done: AtomicU64::new(0),
            lifecycle: Mutex::new(Lifecycle::Running),
            counts: Counts::default(),
            telemetry: Telemetry::new(backend, stream.name(), group),
            origin: Instant::now(),
        });

        let driver = Driver::new(Arc::clone(&shared), member, stream.name(), options);
        let driver = tokio::spawn(driver.run()).abort_handle();
        Ok(Self { shared, driver })
    }

    /// Waits for entries, and takes up to `most` of them.
    ///
    /// # Errors
    ///
    /// `Closed` when the consumer or its stream was closed.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: a dropped call has taken nothing.
    pub async fn take(&self, most: usize) -> Result<Vec<Delivery>> {
        self.take_for(most, self.shared.handling).await
    }

    /// The same with another time limit. Cancel safe.
    pub(crate) async fn take_for(&self, most: usize, handling: Duration) -> Result<Vec<Delivery>> {
        self.take_with(
            most,
            TakeMode {
                handling,
                is_in_order: true,
            },
        )
        .await
    }

    /// The same for any way of handling the entries. Cancel safe.
    pub(crate) async fn take_with(&self, most: usize, mode: TakeMode) -> Result<Vec<Delivery>> {
        loop {
            let taken = self.try_take_with(most, mode);
            if !taken.is_empty() {
                return Ok(taken);
            }

            let mut ready = pin!(self.shared.ready.notified());
            ready.as_mut().enable();

            if self.shared.is_over() {
                return Err(self.closed("take"));
            }

            if !self.shared.queue.lock().is_ready() {
                ready.await;
            }
        }
    }

    /// Takes up to `most` entries, without waiting.
    pub fn try_take(&self, most: usize) -> Vec<Delivery> {
        self.try_take_with(
            most,
            TakeMode {
                handling: self.shared.handling,
                is_in_order: true,
            },
        )
    }

    fn try_take_with(&self, most: usize, mode: TakeMode) -> Vec<Delivery> {
        let mut queue = self.shared.queue.lock();
        if !queue.is_ready() {
            return Vec::new();
        }

        let taken = queue.take(self.shared.now(), most, mode);
        let has_work = queue.room() > 0 || queue.can_start_retries();
        drop(queue);

        if has_work {
            self.shared.work.notify_one();
        }

        let counts = &self.shared.counts;
        counts.delivered.fetch_add(taken.len() as u64, Ordering::Relaxed);
        let again = taken.iter().filter(|delivery| delivery.attempt > 1).count() as u64;
        counts.again.fetch_add(again, Ordering::Relaxed);
        self.shared
            .telemetry
            .count(EntryOutcome::Delivered, taken.len() as u64);
        taken
    }

    /// Acknowledges an entry: it is not delivered to this group again. Returns at once;
    /// [`flush`](Self::flush) waits until acknowledgements are stored.
    ///
    /// Returns `false` if the acknowledgement is too late: the entry was handled for longer than
    /// [`Options::handling`] says, or its partition moved to another consumer. The entry is then handled
    /// again, here or there. [`Stats::late`] counts these, and [`try_ack`](Self::try_ack) returns an error
    /// for them.
    pub fn ack(&self, delivery: &Delivery) -> bool {
        self.ack_all([delivery]) == 1
    }

    /// The same as [`ack`](Self::ack), for callers that must not overlook a late acknowledgement.
    ///
    /// # Errors
    ///
    /// `Conflict` if the acknowledgement is too late and the entry is handled again.
    pub fn try_ack(&self, delivery: &Delivery) -> Result<()> {
        if self.ack(delivery) {
            return Ok(());
        }

        let text = format!(
            "the entry {} of the group {} is handled again: it took longer than {:?}, or its partition has another consumer",
            delivery.place, self.shared.group, self.shared.handling
        );
        Err(Error::new(ErrorKind::Conflict, self.shared.backend, "ack", text).with_retry(Retry::Never))
    }

    /// Acknowledges many entries, and returns how many of them were in time.
    pub fn ack_all<'a>(&self, deliveries: impl IntoIterator<Item = &'a Delivery>) -> usize {
        let mut queue = self.shared.queue.lock();
        let had_done = queue.has_done();
        let before = queue.unsettled();
        let mut count = 0;

        let mut late = 0;
        for delivery in deliveries {
            if queue.ack(delivery.ticket) {
                count += 1;
            } else {
                late += 1;
            }
        }

        let is_ready = queue.is_ready();
        let unsettled = queue.unsettled();
        let has_retries = queue.can_start_retries();
        drop(queue);

        // The driver stores all acknowledgements that have come by the time it wakes up, so it is not woken
        // for each.
        if !had_done || has_retries || unsettled / ACKS > before / ACKS {
            self.shared.work.notify_one();
        }

        if is_ready {
            self.shared.ready.notify_waiters();
        }

        self.shared
            .counts
            .acked
            .fetch_add(count as u64, Ordering::Relaxed);
        self.shared.telemetry.count(EntryOutcome::Acked, count as u64);

        if late > 0 {
            self.shared.counts.late.fetch_add(late, Ordering::Relaxed);
            self.shared.telemetry.late(late);
        }
        count
    }

    /// Reports that an entry could not be handled. It is delivered again after a pause, while others of its
    /// key wait, or goes to the dead letters with the first 1,000 bytes of `reason`.
    ///
    /// Returns `false` if this consumer no longer holds the entry.
    pub fn fail(&self, delivery: &Delivery, reason: &str) -> bool {
        self.end_attempt(delivery, Outcome::Failed, reason)
    }

    /// Reports that no attempt can succeed: the entry goes to the dead letters at once. Without a stream for
    /// them, this is the same as [`fail`](Self::fail), so that the entry is not lost.
    ///
    /// Returns `false` if this consumer no longer holds the entry.
    pub fn reject(&self, delivery: &Delivery, reason: &str) -> bool {
        self.end_attempt(delivery, Outcome::Rejected, reason)
    }

    /// Delivers an entry again after `delay`, also across restarts, without using one of its attempts. Others
    /// of its key wait. This suits `Retry-After` and open circuits.
    ///
    /// Returns `false` if this consumer no longer holds the entry.
    pub fn retry_after(&self, delivery: &Delivery, delay: Duration) -> bool {
        // Without any delay, a handler that always postpones would keep a processor busy.
        self.end_attempt(
            delivery,
            Outcome::Postponed(delay.max(Duration::from_millis(1))),
            "",
        )
    }

    fn end_attempt(&self, delivery: &Delivery, outcome: Outcome, reason: &str) -> bool {
        let reason = shorten(reason);
        let is_held = self
            .shared
            .queue
            .lock()
            .fail(delivery.ticket, self.shared.now(), outcome, reason)
            .is_some();

        self.shared.work.notify_one();

        if is_held && !matches!(outcome, Outcome::Postponed(_)) {
            self.shared.counts.failed.fetch_add(1, Ordering::Relaxed);
            self.shared
                .telemetry
                .failed(delivery.place, delivery.attempt, reason);
        }

        is_held
    }

    /// Restarts the time limit of an entry, as a heartbeat of its handler: it may be handled for another
    /// [`Options::handling`]. The entries that were taken with it wait meanwhile.
    ///
    /// Returns `false` if this consumer no longer holds the entry.
    pub fn extend(&self, delivery: &Delivery) -> bool {
        self.shared
            .queue
            .lock()
            .extend(delivery.ticket, self.shared.now())
    }

    /// Starts the time limit of these entries.
    pub(crate) fn pass_on(&self, deliveries: &[Delivery]) {
        let tickets: Vec<_> = deliveries.iter().map(|delivery| delivery.ticket).collect();
        self.shared.queue.lock().pass_on(&tickets, self.shared.now());
    }

    /// Waits until all earlier acknowledgements and failures are stored.
    ///
    /// # Errors
    ///
    /// `Closed` when the consumer ended before that.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the acknowledgements are stored nevertheless.
    pub async fn flush(&self) -> Result<()> {
        let wanted = self.shared.flushes_requested.fetch_add(1, Ordering::AcqRel) + 1;
        self.shared.work.notify_one();

        loop {
            let mut settled = pin!(self.shared.settled.notified());
            settled.as_mut().enable();

            if self.shared.flushes_done.load(Ordering::Acquire) >= wanted {
                return Ok(());
            }

            if matches!(*self.shared.lifecycle.lock(), Lifecycle::Closed(_)) {
                return Err(self.closed("flush"));
            }
            settled.await;
        }
    }

    /// The counters so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let get = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let Counts {
            delivered,
            again,
            acked,
            failed,
            late,
            dead,
            lost,
            troubles,
        } = &self.shared.counts;

        Stats {
            delivered: get(delivered),
            again: get(again),
            acked: get(acked),
            failed: get(failed),
            late: get(late),
            dead: get(dead),
            lost: get(lost),
            troubles: get(troubles),
        }
    }

    /// Stops taking entries, waits for those that are being handled, for up to [`Options::drain`], and leaves
    /// the group. Entries that were only fetched go back to it without using an attempt.
    ///
    /// # Errors
    ///
    /// `Timeout` if entries were still being handled, or acknowledgements could not be stored. Other members
    /// receive these entries again. `Closed` if the consumer had ended before, because its stream was closed
    /// or its group removed.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the consumer closes nevertheless.
    pub async fn close(&self) -> Result<()> {
        self.shared.stop(false);

        loop {
            let mut settled = pin!(self.shared.settled.notified());
            settled.as_mut().enable();

            if let Lifecycle::Closed(result) = &*self.shared.lifecycle.lock() {
                return result.as_ref().copied().map_err(Error::for_another);
            }

            // The driver's task may have been aborted, for example with its runtime.
            let look = Instant::now() + Duration::from_secs(1);
            if timeout_at(look, settled).await.is_err() && self.driver.is_finished() {
                self.shared.ended(Err(self.shared.unclean_end()));
            }
        }
    }

    /// Ends as after a crash: does not leave the group, and forgets all entries. For tests of recovery.
    pub fn abandon(self) {
        self.crash();
    }

    pub(crate) fn crash(&self) {
        self.driver.abort();
        self.shared.ended(Err(self.shared.unclean_end()));
    }

    fn closed(&self, op: &'static str) -> Error {
        Error::new(
            ErrorKind::Closed,
            self.shared.backend,
            op,
            "the consumer was closed",
        )
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.shared.stop(true);
    }
}

impl ConsumerState {
    /// The current time, as the queue counts it.
    pub(crate) fn now(&self) -> Time {
        self.time(Instant::now())
    }

    pub(crate) fn time(&self, at: Instant) -> Time {
        Time::ZERO + at.duration_since(self.origin)
    }

    pub(crate) fn instant(&self, at: Time) -> Instant {
        self.origin + at.since(Time::ZERO)
    }

    /// Asks the driver to end.
    fn stop(&self, is_dropped: bool) {
        let mut lifecycle = self.lifecycle.lock();
        match &mut *lifecycle {
            Lifecycle::Running => *lifecycle = Lifecycle::Closing { is_dropped },
            Lifecycle::Closing {
                is_dropped: was_dropped,
            } => *was_dropped |= is_dropped,
            Lifecycle::Closed(_) => return,
        }

        drop(lifecycle);

        self.work.notify_one();
        self.ready.notify_waiters();
    }

    /// Notes that the driver has ended.
    pub(crate) fn ended(&self, result: Result<()>) {
        let mut lifecycle = self.lifecycle.lock();
        if !matches!(*lifecycle, Lifecycle::Closed(_)) {
            *lifecycle = Lifecycle::Closed(result);
        }

        drop(lifecycle);

        self.queue.lock().end();
        self.ready.notify_waiters();
        self.settled.notify_waiters();
        self.interrupted.notify_waiters();
    }

    /// The error of a consumer whose entries are delivered again.
    pub(crate) fn unclean_end(&self) -> Error {
        let text = "entries were still being handled, or acknowledgements could not be stored";
        Error::new(ErrorKind::Timeout, self.backend, "close", text)
    }

    /// Counts and reports a failed call of the backend.
    pub(crate) fn report_trouble(&self, error: &Error) {
        self.counts.troubles.fetch_add(1, Ordering::Relaxed);
        self.telemetry.trouble(error);
    }

    fn is_over(&self) -> bool {
        !matches!(*self.lifecycle.lock(), Lifecycle::Running)
    }
}

backends::impl_debug!(Consumer {
    group: shared.group,
    queue: shared.queue.lock()
});
