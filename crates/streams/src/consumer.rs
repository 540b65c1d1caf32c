//! [`Consumer`]: what an application calls to take and acknowledge entries.
//!
//! Its methods never call the backend. They work on a queue in memory, and wake the *driver*: a background
//! task that fetches entries into that queue, stores the acknowledgements and renews the lease.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use backends::{Error, ErrorKind, Result, Retry};
use hashbrown::HashSet;
use tokio::{
    task::AbortHandle,
    time::{Instant, timeout_at},
};

use crate::{
    Delivery, Options, Stream,
    algorithm::{
        attempts::Outcome,
        delivery_queue::{Ownership, TakeMode},
    },
    consumer_state::{ConsumerState, Lifecycle},
    dead::shorten,
    driver::Driver,
    telemetry::EntryOutcome,
};

/// A member of a consumer group: takes entries and acknowledges them.
///
/// A service calls [`process`](Self::process) with a function that handles an entry. [`take`](Self::take),
/// [`ack`](Self::ack) and [`fail`](Self::fail), with [`reject`](Self::reject) and
/// [`retry_after`](Self::retry_after), are for loops that differ from it.
///
/// One entry of each key is delivered at a time, in order. To handle many at once, set [`Options::parallel`],
/// call `take` from several tasks, or handle the entries that it returns concurrently. Dropping the consumer
/// leaves the group at once; other members receive the entries that are not acknowledged. Unlike
/// [`close`](Self::close), that counts as a crash for the entries that you have taken.
///
/// Each entry may be handled for as long as [`Options::ack_timeout`] says. The entries that one call returns
/// share one timer, which restarts whenever one of them is acknowledged or fails.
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
    #[doc(alias = "redelivered")]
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
    /// topic. On Redis, only entries that a consumer of the group had fetched are counted.
    pub lost: u64,
    /// Entries that were discarded by [`drop_key`](crate::drop_key).
    pub dropped: u64,
    /// Calls of the backend that failed, including those that were to delete handled records.
    #[doc(alias = "errors")]
    pub troubles: u64,
}

/// The driver is woken at least once per this many acknowledgements.
const ACKS_PER_WAKEUP: usize = 256;

impl Consumer {
    /// Joins a group of `stream`. Needs a Tokio runtime with time, on which a background task keeps the
    /// membership.
    ///
    /// # Errors
    ///
    /// The errors of [`Stream::join`]; [`Invalid`](backends::ErrorKind::Invalid) if the name has characters
    /// other than letters, digits, dots, dashes, colons and underscores.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn join(stream: &impl Stream, group: &str, options: Options) -> Result<Self> {
        let backend = stream.capability().backend;
        crate::dead::check_name(backend, "group", group)?;
        if options.starts_at_end {
            stream.create_group_at_end(group).await?;
        }
        let mut member = stream.join(group, options.lease).await?;
        member.set_ack_timeout(options.rules.ack_timeout);
        if let Some(interval) = options.idle_poll_interval {
            member.set_idle_poll_interval(interval);
        }

        let can_reread = member.rereader().is_some();
        let shared = Arc::new(ConsumerState::new(stream, group, &options, can_reread));
        if let Some(watchlist) = member.watchlist() {
            watchlist.add(&shared);
        }

        let driver = Driver::new(Arc::clone(&shared), member, options);
        let driver = tokio::spawn(driver.run()).abort_handle();
        Ok(Self { shared, driver })
    }

    /// Waits for entries, and takes up to `max` of them. None are delivered while the consumer cannot renew its
    /// [lease](Options::lease). If you handle them one after the other, call [`may_handle`](Self::may_handle)
    /// before each.
    ///
    /// # Errors
    ///
    /// [`Closed`](backends::ErrorKind::Closed) when the consumer or its stream was closed.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: a dropped call has taken nothing.
    pub async fn take(&self, max: usize) -> Result<Vec<Delivery>> {
        self.take_with_timeout(max, self.shared.ack_timeout).await
    }

    /// Takes entries with their own ack timeout. Cancel safe.
    pub(crate) async fn take_with_timeout(&self, max: usize, ack_timeout: Duration) -> Result<Vec<Delivery>> {
        self.take_with(max, TakeMode::in_order(ack_timeout)).await
    }

    /// Waits for entries, and takes them in this mode. Cancel safe.
    pub(crate) async fn take_with(&self, max: usize, mode: TakeMode) -> Result<Vec<Delivery>> {
        loop {
            let taken = self.try_take_with(max, mode);
            if !taken.is_empty() {
                return Ok(taken);
            }

            // Registered before the checks, so that no notification is missed in between.
            let mut entries_ready = pin!(self.shared.entries_ready.notified());
            entries_ready.as_mut().enable();

            if self.shared.is_closing_or_closed() {
                return Err(self.closed_error("take"));
            }

            if !self.shared.queue.lock().is_ready() {
                entries_ready.await;
            }
        }
    }

    /// Takes up to `max` entries, without waiting.
    pub fn try_take(&self, max: usize) -> Vec<Delivery> {
        self.try_take_with(max, TakeMode::in_order(self.shared.ack_timeout))
    }

    fn try_take_with(&self, max: usize, mode: TakeMode) -> Vec<Delivery> {
        let mut queue = self.shared.queue.lock();
        if !queue.is_ready() {
            return Vec::new();
        }

        let taken = queue.take(self.shared.now(), max, mode);
        // Taking entries may leave room for another fetch, or free a handler for a retry. Both are
        // work for the driver.
        let has_work = queue.fetch_capacity() > 0 || queue.needs_driver();
        drop(queue);

        if has_work {
            self.shared.driver_wakeup.notify_one();
        }

        let counts = &self.shared.counts;
        counts.delivered.fetch_add(taken.len() as u64, Ordering::Relaxed);
        let redelivered = taken.iter().filter(|delivery| delivery.attempt > 1).count() as u64;
        counts.redelivered.fetch_add(redelivered, Ordering::Relaxed);
        self.shared
            .telemetry
            .count(EntryOutcome::Delivered, taken.len() as u64);
        taken
    }

    /// Returns whether the work on an entry that was taken earlier may still begin. `false` means that the
    /// entry is delivered again, here or to another consumer, or was finished.
    ///
    /// Returns at once while the [lease](Options::lease) is valid by the clock of this process. Otherwise it
    /// waits until the backend responds, or the consumer has closed. Cancel safe.
    pub async fn may_handle(&self, delivery: &Delivery) -> bool {
        loop {
            // Created before the check, so that no notification is missed in between.
            let interrupted = self.shared.interrupted.notified();

            match self.shared.ownership(delivery) {
                Ownership::Held => return true,
                Ownership::Lost => return false,
                Ownership::InDoubt => interrupted.await,
            }
        }
    }

    /// Acknowledges an entry: it is not delivered to this group again. Returns at once;
    /// [`flush`](Self::flush) waits until acknowledgements are stored.
    ///
    /// Returns `false` if the acknowledgement is too late: the entry was handled for longer than
    /// [`Options::ack_timeout`] says, or its partition moved to another consumer. The entry is then handled
    /// again, here or there. [`Stats::late`] counts these, and [`try_ack`](Self::try_ack) returns an error
    /// for them.
    pub fn ack(&self, delivery: &Delivery) -> bool {
        self.ack_all([delivery]) == 1
    }

    /// Acknowledges an entry as [`ack`](Self::ack) does, for callers that must not overlook a late
    /// acknowledgement.
    ///
    /// # Errors
    ///
    /// [`Conflict`](backends::ErrorKind::Conflict) if the acknowledgement is too late and the entry is
    /// handled again.
    pub fn try_ack(&self, delivery: &Delivery) -> Result<()> {
        if self.ack(delivery) {
            return Ok(());
        }

        let text = format!(
            "the entry {} of the group {} is handled again: it took longer than {:?}, or its partition has another consumer",
            delivery.id, self.shared.group, self.shared.ack_timeout
        );
        Err(Error::new(ErrorKind::Conflict, self.shared.backend, "ack", text).with_retry(Retry::Never))
    }

    /// Acknowledges many entries, and returns how many of them were in time.
    pub fn ack_all<'a>(&self, deliveries: impl IntoIterator<Item = &'a Delivery>) -> usize {
        let mut queue = self.shared.queue.lock();
        let had_acks = queue.has_acks();
        let unstored_before = queue.unstored_acks();

        let mut acked = 0;
        let mut late = 0;
        for delivery in deliveries {
            if queue.ack(delivery.ticket) {
                acked += 1;
            } else {
                late += 1;
            }
        }

        let is_ready = queue.is_ready();
        let unstored = queue.unstored_acks();
        let needs_driver = queue.needs_driver();
        drop(queue);

        // The driver stores all acknowledgements that have come by the time it wakes up, so it is not woken
        // for each: only for the first, for a full batch, and when other entries wait for it.
        let has_filled_batch = unstored / ACKS_PER_WAKEUP > unstored_before / ACKS_PER_WAKEUP;
        if !had_acks || needs_driver || has_filled_batch {
            self.shared.driver_wakeup.notify_one();
        }

        // An acknowledgement releases the next entry of its key, for which a `take` may be waiting.
        if is_ready {
            self.shared.entries_ready.notify_waiters();
        }

        self.shared
            .counts
            .acked
            .fetch_add(acked as u64, Ordering::Relaxed);
        self.shared.telemetry.count(EntryOutcome::Acked, acked as u64);

        if late > 0 {
            self.shared.counts.late.fetch_add(late, Ordering::Relaxed);
            self.shared.telemetry.late(late);
        }
        acked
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
    /// of its key wait. This suits `Retry-After` and open circuits. To give up at some point, look at
    /// [`Delivery::postponements`].
    ///
    /// Returns `false` if this consumer no longer holds the entry.
    pub fn retry_after(&self, delivery: &Delivery, delay: Duration) -> bool {
        self.postpone(delivery, delay, "the handler has asked for a delay")
    }

    pub(crate) fn postpone(&self, delivery: &Delivery, delay: Duration, reason: &str) -> bool {
        // Without any delay, a handler that always postpones would keep a CPU busy.
        let delay = delay.max(Duration::from_millis(1));
        self.end_attempt(delivery, Outcome::Postponed(delay), reason)
    }

    /// Ends an attempt that did not succeed. Returns `false` if this consumer no longer holds the entry.
    fn end_attempt(&self, delivery: &Delivery, outcome: Outcome, reason: &str) -> bool {
        let reason = shorten(reason);
        let is_held = self
            .shared
            .queue
            .lock()
            .fail(delivery.ticket, self.shared.now(), outcome, reason)
            .is_some();

        self.shared.driver_wakeup.notify_one();

        if is_held && !matches!(outcome, Outcome::Postponed(_)) {
            self.shared.counts.failed.fetch_add(1, Ordering::Relaxed);
            self.shared
                .telemetry
                .failed(delivery.id, delivery.attempt, reason);
        }

        is_held
    }

    /// Restarts the time limit of an entry, as a heartbeat of its handler: it may be handled for another
    /// [`Options::ack_timeout`]. The entries that were taken with it wait meanwhile.
    ///
    /// Returns `false` if this consumer no longer holds the entry.
    pub fn extend(&self, delivery: &Delivery) -> bool {
        self.shared
            .queue
            .lock()
            .extend(delivery.ticket, self.shared.now())
    }

    /// Starts the time limit of these entries.
    pub(crate) fn start_timeouts(&self, deliveries: &[Delivery]) {
        let tickets: Vec<_> = deliveries.iter().map(|delivery| delivery.ticket).collect();
        self.shared
            .queue
            .lock()
            .start_timeouts(&tickets, self.shared.now());
    }

    /// Notes that the caller keeps this entry for a retry of its own, so that the backlog of its key does not
    /// fill the buffer.
    pub(crate) fn block_key(&self, delivery: &Delivery) {
        self.shared.queue.lock().block_lane(delivery.key_hash());
    }

    /// The number of entries that the consumer has fetched and not finished, and the hashes of their keys.
    pub(crate) fn held_keys(&self) -> (u64, HashSet<u64>) {
        let queue = self.shared.queue.lock();
        (queue.len() as u64, queue.keys().collect())
    }

    /// Waits until all earlier acknowledgements and failures are stored. While the backend fails, it keeps
    /// waiting. It does not wait for entries of partitions that the consumer has lost, which their new owner
    /// handles again.
    ///
    /// # Errors
    ///
    /// [`Closed`](backends::ErrorKind::Closed) when the consumer ended before that.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the acknowledgements are stored nevertheless.
    pub async fn flush(&self) -> Result<()> {
        // Each call gets a number. The driver publishes the highest one that it has completed.
        let flush_number = self.shared.flushes_requested.fetch_add(1, Ordering::AcqRel) + 1;
        self.shared.driver_wakeup.notify_one();

        loop {
            // Registered before the checks, so that no notification is missed in between.
            let mut acks_stored = pin!(self.shared.acks_stored.notified());
            acks_stored.as_mut().enable();

            if self.shared.flushes_done.load(Ordering::Acquire) >= flush_number {
                return Ok(());
            }

            if matches!(*self.shared.lifecycle.lock(), Lifecycle::Closed(_)) {
                return Err(self.closed_error("flush"));
            }
            acks_stored.await;
        }
    }

    /// The counters so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let counts = &self.shared.counts;

        Stats {
            delivered: counts.delivered.load(Ordering::Relaxed),
            again: counts.redelivered.load(Ordering::Relaxed),
            acked: counts.acked.load(Ordering::Relaxed),
            failed: counts.failed.load(Ordering::Relaxed),
            late: counts.late.load(Ordering::Relaxed),
            dead: counts.dead.load(Ordering::Relaxed),
            lost: counts.lost.load(Ordering::Relaxed),
            dropped: counts.dropped.load(Ordering::Relaxed),
            troubles: counts.backend_errors.load(Ordering::Relaxed),
        }
    }

    /// The size of the records that the consumer holds now. See [`Options::max_buffered_bytes`].
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.shared.queue.lock().buffered_bytes()
    }

    /// Checks that the consumer makes progress, without calling the backend.
    ///
    /// The check fails if records are ready and none has succeeded for 30 s, whether your handlers fail, hang or
    /// are never called. It passes during a long call with no other record ready, while records are postponed or
    /// wait for a [`Shaper`](crate::Shaper), and if some keys fail while others succeed.
    ///
    /// # Errors
    ///
    /// The message names the cause. [`Stream::health`] also reports the first three, for the consumers that
    /// joined through its handle.
    ///
    /// | when | kind |
    /// |---|---|
    /// | the latest request to the backend, the dead letters or the permits of its shaper has failed | [`Unavailable`](ErrorKind::Unavailable) |
    /// | the lease expired 30 s ago, and the backend does not respond | `Unavailable` |
    /// | blocked keys fill the buffer | [`Overloaded`](ErrorKind::Overloaded) |
    /// | records have been ready, or attempts have kept failing, for 30 s without a success | `Unavailable` |
    /// | the consumer is closing or closed | [`Closed`](ErrorKind::Closed) |
    pub fn health(&self) -> Result<()> {
        if self.shared.is_closing_or_closed() {
            return Err(self.closed_error("health"));
        }

        let shared = &self.shared;
        shared.check_backend()?;
        shared
            .queue
            .lock()
            .check_progress(shared.now(), shared.backend, &shared.group)
    }

    /// Stops taking entries, waits for those that are being handled, for up to [`Options::drain`], and leaves
    /// the group. Entries that were only fetched go back to it without using an attempt. For entries that are still
    /// being handled then, the stop counts neither as a failure nor as a crash.
    ///
    /// # Errors
    ///
    /// [`Timeout`](backends::ErrorKind::Timeout) if entries were still being handled, or acknowledgements
    /// could not be stored. Other members receive these entries again.
    /// [`Closed`](backends::ErrorKind::Closed) if the consumer had ended before, because its stream was
    /// closed or its group removed.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the consumer closes nevertheless.
    pub async fn close(&self) -> Result<()> {
        self.shared.request_close();

        loop {
            // `acks_stored` is also notified when the consumer has closed.
            let mut acks_stored = pin!(self.shared.acks_stored.notified());
            acks_stored.as_mut().enable();

            if let Lifecycle::Closed(result) = &*self.shared.lifecycle.lock() {
                return result.as_ref().copied().map_err(Error::clone_without_source);
            }

            // The driver's task may have been aborted, for example with its runtime, and would then never
            // report the end. So this checks it once a second, and records the end in its place.
            let next_check = Instant::now() + Duration::from_secs(1);
            if timeout_at(next_check, acks_stored).await.is_err() && self.driver.is_finished() {
                self.shared.mark_closed(Err(self.shared.unclean_close_error()));
            }
        }
    }

    /// Ends as after a crash: does not leave the group, and forgets all entries. For tests of recovery.
    pub fn abandon(self) {
        self.crash();
    }

    /// Stops the driver at once, so that it stores nothing more and does not leave the group.
    pub(crate) fn crash(&self) {
        self.driver.abort();
        self.shared.mark_closed(Err(self.shared.unclean_close_error()));
    }

    fn closed_error(&self, op: &'static str) -> Error {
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
        // The driver outlives the consumer. It leaves the group without waiting for the handlers.
        self.shared.request_close_on_drop();
    }
}

backends::impl_debug!(Consumer {
    group: shared.group,
    queue: shared.queue.lock()
});
