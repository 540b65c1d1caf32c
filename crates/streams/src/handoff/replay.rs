//! Replays *hints*, the messages that were stored in a stream while their target was down.
//!
//! Untried hints are delivered in batches. Between batches, the replay pauses if *live* messages, which go to the
//! target directly, have become slower. Without live messages or failures, the batches grow to their maximum size,
//! and from then on each free slot takes the next hint. Hints from an earlier run of the process are *inherited*.
//!
//! A `ReplayThrottle` chooses the size of each batch and the pause after it, and a `Schedule` keeps the hints
//! that have failed.

use std::{
    future::pending,
    mem,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use backends::Result;
use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use tokio::{
    select,
    task::yield_now,
    time::{Instant, sleep_until, timeout},
};

use super::{
    CREATED_HEADER, Inner, PREFIX, RUN_HEADER, TTL_HEADER, Target, hint_bytes,
    ledger::{Hint, Ledger},
    millis, monotonic_nanos, rejects_message,
    schedule::{Attempt, Purpose, Schedule},
};
use crate::{
    Consumer, Delivery, Record,
    algorithm::{delivery_queue::progress_key, replay::ReplayThrottle},
    telemetry,
};

/// Resolution of timers.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// Longest pause for the benefit of live messages.
const MAX_PAUSE: Duration = Duration::from_millis(20);
/// If nothing comes for this long, there are no hints.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);
/// The next batch waits for no longer than this. Slower deliveries go on beside it.
const MAX_BATCH_TIME: Duration = Duration::from_millis(500);

struct Replay<'a, T> {
    shared: &'a Inner<T>,
    consumer: &'a Consumer,
    schedule: Schedule,
    throttle: ReplayThrottle,
    trend: BacklogTrend,
    batch: Option<Batch>,
    /// Whether the first attempt of a hint has failed since the throttle was last adjusted.
    has_failed: bool,
    next_batch: Instant,
    /// Pauses that are too short for a timer add up.
    owed_pause: Duration,
    next_audit: Instant,
    /// Whether no hint has come since the last audit.
    is_idle: bool,
    /// The version of the ledger at the last audit.
    audited_version: Option<u64>,
}

/// The untried hints that were started together.
struct Batch {
    started: Instant,
    started_nanos: u64,
    size: usize,
    running: usize,
}

/// An attempt that has ended.
struct Ended {
    attempt: Attempt,
    started: Instant,
    /// How many deliveries the target had answered at the start.
    answered: u64,
    outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Delivered,
    /// The hint is on its way to the dead letters, as is one that has expired.
    Refused,
    Expired,
    Failed,
    /// The consumer has lost its partition, and fetches the hint again.
    Revoked,
}

/// Runs until the consumer ends.
pub(super) async fn replay<T: Target>(shared: Arc<Inner<T>>, consumer: Consumer) {
    let mut replay = Replay::new(&shared, &consumer);
    let mut running = FuturesUnordered::new();

    loop {
        // Read once for each turn, because live messages change it at any time.
        let is_down = shared.state.is_target_down.load(Ordering::Acquire);
        let now = Instant::now();
        for attempt in replay.start_attempts(is_down, now) {
            running.push(shared.run_attempt(&consumer, attempt, now));
        }
        replay.track_waiting(is_down, now);

        select! {
            biased;
            Some(first) = running.next() => {
                let mut ended = vec![first];
                while let Some(Some(next)) = running.next().now_or_never() {
                    ended.push(next);
                }
                replay.settle(ended).await;
            }
            letters = shared.written_letters.take() => replay.release(&letters).await,
            taken = take(&consumer, replay.capacity(is_down, now)) => match taken {
                Ok(hints) => replay.hold(hints),
                // The consumer was closed.
                Err(_) => return,
            },
            () = sleep_until(replay.next_wakeup(is_down, now)) => {}
        }

        replay.end_batch();
        replay.audit().await;
        yield_now().await;
    }
}

/// Takes up to `max` hints, without a time limit: they are held for as long as they fail.
async fn take(consumer: &Consumer, max: usize) -> Result<Vec<Delivery>> {
    if max == 0 {
        return pending().await;
    }
    consumer.take_with_timeout(max, Duration::MAX).await
}

impl<'a, T: Target> Replay<'a, T> {
    fn new(shared: &'a Inner<T>, consumer: &'a Consumer) -> Self {
        let now = Instant::now();
        Self {
            shared,
            consumer,
            schedule: Schedule::new(now),
            throttle: ReplayThrottle::new(),
            trend: BacklogTrend::default(),
            batch: None,
            has_failed: false,
            next_batch: now,
            owed_pause: Duration::ZERO,
            next_audit: now + IDLE_TIMEOUT,
            is_idle: true,
            audited_version: Some(0),
        }
    }

    /// How many hints to take from the consumer. In an outage that is all, so that the newest one can probe.
    fn capacity(&self, is_down: bool, now: Instant) -> usize {
        if is_down {
            self.schedule.capacity()
        } else if self.may_start_batch(now) && !self.schedule.has_untried() {
            self.schedule.capacity().min(self.throttle.batch())
        } else {
            0
        }
    }

    fn may_start_batch(&self, now: Instant) -> bool {
        self.batch.is_none() && now >= self.next_batch
    }

    fn hold(&mut self, hints: Vec<Delivery>) {
        // Live messages are now timed separately, so that the throttle sees how much the replay slows them.
        self.shared.latencies.set_replaying(true);
        self.is_idle = false;

        let is_down = self.shared.state.is_target_down.load(Ordering::Acquire);
        // 0 stands for a missing header.
        let created = hints.iter().map(|hint| numeric_header(hint, CREATED_HEADER));
        if let Some(oldest) = created.filter(|millis| *millis > 0).min() {
            self.shared.ledger.lock().note_age(oldest);
        }

        for hint in hints {
            self.schedule.add(hint, is_down);
        }
    }

    /// The attempts that are due.
    fn start_attempts(&mut self, is_down: bool, now: Instant) -> Vec<Attempt> {
        let mut attempts = Vec::new();
        if !is_down && self.may_start_batch(now) {
            attempts
                .extend((0..self.throttle.batch()).map_while(|_| self.schedule.start(Purpose::Batch, now)));
            self.batch = (!attempts.is_empty()).then(|| Batch {
                started: now,
                started_nanos: monotonic_nanos(),
                size: attempts.len(),
                running: attempts.len(),
            });

            if self.throttle.is_wide_open() {
                self.end_batch();
            }
        }

        for &purpose in timed_purposes(is_down) {
            while let Some(attempt) = self.schedule.start(purpose, now) {
                attempts.push(attempt);
            }
        }
        attempts
    }

    /// Tells the health check since when hints have been waiting to be started.
    fn track_waiting(&self, is_down: bool, now: Instant) {
        let fails_alone = |since| self.shared.progress.fails_alone(since);
        let next = self.schedule.next_waiting(is_down, now);
        let is_waiting = next.is_some_and(|attempt| !attempt.failing_since.is_some_and(fails_alone));

        let mut since = self.shared.waiting_since.lock();
        *since = is_waiting.then(|| since.unwrap_or_else(|| self.consumer.shared.uptime()));
    }

    fn next_wakeup(&self, is_down: bool, now: Instant) -> Instant {
        let purposes = timed_purposes(is_down).iter();
        let batch_end = self.batch.as_ref().map(|batch| batch.started + MAX_BATCH_TIME);
        let pause_end = Some(self.next_batch).filter(|end| *end > now);

        purposes
            .filter_map(|purpose| self.schedule.due(*purpose, now))
            .chain([batch_end, pause_end].into_iter().flatten())
            .fold(self.next_audit, Instant::min)
    }

    /// Releases the hints that are done, schedules those that have failed, and judges the target.
    async fn settle(&mut self, ended: Vec<Ended>) {
        let now = Instant::now();
        self.classify_target(&ended, now);

        let mut done = Vec::with_capacity(ended.len());
        for Ended {
            attempt,
            started,
            outcome,
            ..
        } in ended
        {
            if let Some(batch) = &mut self.batch
                && attempt.purpose == Purpose::Batch
                && batch.started == started
            {
                batch.running = batch.running.saturating_sub(1);
            }

            if outcome == Outcome::Failed {
                self.has_failed |= attempt.purpose == Purpose::Batch;
                self.consumer.block_key(&attempt.hint);
                self.schedule.fail(attempt, now);
            } else {
                self.schedule.end(attempt.purpose, now);
                done.extend((outcome == Outcome::Delivered).then_some(attempt.hint));
            }
        }

        // After a late acknowledgement, a hint comes again. One that is inherited must be counted only then.
        done.retain(|hint| self.consumer.ack(hint) || self.shared.number_in_this_run(hint).is_some());
        self.release(done.iter().map(Delivery::record)).await;
    }

    /// Stops counting hints that are acknowledged, so that live messages of their keys need not wait.
    async fn release<'h>(&self, hints: impl IntoIterator<Item = &'h Record>) {
        if self.shared.release(hints) {
            // These were the last hints. The callers of `Handoff::drained` may rely on stored acknowledgements,
            // so store those before waking them. If that fails, a hint may at worst be delivered again.
            let _ = timeout(IDLE_TIMEOUT, self.consumer.flush()).await;
            self.shared.latencies.set_replaying(false);
            self.shared.update(Ledger::flushed);
        }
    }

    /// Any answer shows that the target is up. It is down if a witness has failed, and nothing else has been
    /// answered since that attempt began.
    fn classify_target(&mut self, ended: &[Ended], now: Instant) {
        let answered = self.shared.answered();
        let shows_outage = |ended: &Ended| {
            ended.outcome == Outcome::Failed && ended.attempt.is_witness && ended.answered == answered
        };

        if ended
            .iter()
            .any(|ended| matches!(ended.outcome, Outcome::Delivered | Outcome::Refused))
        {
            self.shared.mark_target_up();
            self.schedule.reset_probes(now);
        } else if ended.iter().any(shows_outage) {
            self.shared.state.is_target_down.store(true, Ordering::Release);
        }
    }

    /// Ends the batch unless the next one has to wait for it, and decides when the next one starts.
    fn end_batch(&mut self) {
        let now = Instant::now();
        let is_wide_open = self.throttle.is_wide_open();
        let is_over =
            |batch: &mut Batch| is_wide_open || batch.running == 0 || now >= batch.started + MAX_BATCH_TIME;
        let Some(batch) = self.batch.take_if(is_over) else {
            return;
        };

        if mem::take(&mut self.has_failed) {
            // This halves the size of later batches.
            return self.throttle.fail();
        }

        // The throttle makes no pause if the backlog is growing, or shrinks only slowly. Live messages then
        // queue behind the hints of their keys, so only the end of the replay helps them.
        let written = self.shared.counts.hinted.load(Ordering::Relaxed);
        let is_growing = self.trend.add_batch(written, batch.size as u64);
        let elapsed = monotonic_nanos().saturating_sub(batch.started_nanos);
        let live = self.shared.latencies.live();
        self.owed_pause += Duration::from_nanos(self.throttle.pause_after(elapsed, live, is_growing));

        if self.shared.state.pending.load(Ordering::Acquire) == 0 {
            self.owed_pause = Duration::ZERO;
        } else if self.owed_pause >= TIMER_RESOLUTION {
            self.next_batch = now + self.owed_pause.min(MAX_PAUSE);
            self.owed_pause = Duration::ZERO;
        }
    }

    /// From time to time, notices that the replay is over, and corrects the counts.
    async fn audit(&mut self) {
        if Instant::now() < self.next_audit {
            return;
        }

        let has_hints = self.shared.state.pending.load(Ordering::Acquire) > 0;
        let has_inherited = self.shared.ledger.lock().has_inherited();
        let is_caught_up = self.batch.is_none() && !self.schedule.has_untried();
        if self.is_idle && is_caught_up && !self.schedule.is_running(Purpose::Batch) {
            // The next replay starts slowly again.
            self.shared.latencies.set_replaying(false);
            self.throttle = ReplayThrottle::new();
        }

        // A hint whose letter is refused can wait for as long as one that keeps failing.
        let has_letters = self.consumer.shared.queue.lock().has_dead();
        if self.schedule.is_empty() && !has_letters {
            if let Some(version) = self.audited_version.filter(|_| self.is_idle && has_hints) {
                self.shared.forget_missing_hints(self.consumer, version).await;
            }
        } else if is_caught_up && has_inherited {
            // The stream counts a hint until its acknowledgement is stored.
            let _ = timeout(IDLE_TIMEOUT, self.consumer.flush()).await;
            self.shared.find_inherited_keys(self.consumer).await;
        }

        self.is_idle = true;
        self.audited_version = self.shared.ledger.lock().version();
        self.next_audit = Instant::now() + IDLE_TIMEOUT;
    }
}

/// The attempts that start when their time has come.
const fn timed_purposes(is_down: bool) -> &'static [Purpose] {
    if is_down {
        &[Purpose::FirstProbe, Purpose::RetryProbe]
    } else {
        &[Purpose::Retry]
    }
}

/// The number in a header; 0 if there is none.
fn numeric_header(hint: &Record, name: &str) -> u64 {
    let text = hint.header(name).and_then(|bytes| str::from_utf8(bytes).ok());
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Compares the numbers of recently written and delivered hints.
#[derive(Debug, Default)]
struct BacklogTrend {
    /// Total number of hints written when the current sample began.
    written_before: u64,
    /// The number of hints delivered since then.
    delivered: u64,
    is_growing: bool,
}

impl BacklogTrend {
    /// Adds a delivered batch; `written` is the total so far. Returns whether, in the last full sample, hints
    /// were written more than half as fast as they were delivered.
    fn add_batch(&mut self, written: u64, delivered: u64) -> bool {
        const SAMPLE_SIZE: u64 = 64;

        self.delivered += delivered;

        if self.delivered >= SAMPLE_SIZE {
            self.is_growing = 2 * (written - self.written_before) > self.delivered;
            self.written_before = written;
            self.delivered = 0;
        }

        self.is_growing
    }
}

impl<T: Target> Inner<T> {
    async fn run_attempt(&self, consumer: &Consumer, mut attempt: Attempt, started: Instant) -> Ended {
        let answered = self.answered();
        // A hint that the consumer has fetched again may have been delivered, and later ones of its key too.
        let outcome = if consumer.may_handle(&attempt.hint).await && consumer.extend(&attempt.hint) {
            self.deliver_hint(consumer, &mut attempt).await
        } else {
            Outcome::Revoked
        };

        Ended {
            attempt,
            started,
            answered,
            outcome,
        }
    }

    /// Delivers a hint unless it has expired.
    async fn deliver_hint(&self, consumer: &Consumer, attempt: &mut Attempt) -> Outcome {
        let hint = &attempt.hint;
        let created_millis = numeric_header(hint, CREATED_HEADER);
        // The setting may have changed since the hint was written. The shorter time applies.
        let ttl = numeric_header(hint, TTL_HEADER).min(millis(self.settings.expiry));

        let is_too_old = hint.time_to_live().is_some_and(|left| left.is_zero());
        if is_too_old || self.now().saturating_sub(created_millis) > ttl {
            self.counts.expired.fetch_add(1, Ordering::Relaxed);
            telemetry::hint(self.hints.name(), "expired");
            consumer.reject(hint, "it has expired before it could be delivered");
            return Outcome::Expired;
        }

        // The target gets the original message, without the headers that the handoff has added.
        let message = hint.record().clone().without_headers(PREFIX);
        let call = self.call_target(&message);
        let delivered = consumer.shared.instrument(hint, call).await;
        let key = progress_key(hint.key_hash(), hint.id());
        let now = consumer.shared.uptime();
        let counts = &self.counts;

        let outcome = match delivered {
            Ok(()) => {
                counts.replayed.fetch_add(1, Ordering::Relaxed);
                telemetry::hint(self.hints.name(), "replayed");
                Outcome::Delivered
            }
            Err(error) if rejects_message(&error) => {
                counts.refused.fetch_add(1, Ordering::Relaxed);
                telemetry::hint(self.hints.name(), "refused");
                consumer.reject(hint, &error.to_string());
                Outcome::Refused
            }
            Err(error) => {
                let failing_since = *attempt.failing_since.get_or_insert(now);
                self.progress.failed(now, failing_since, &key, error);
                return Outcome::Failed;
            }
        };

        self.progress.succeeded(now, &key);
        outcome
    }

    /// Removes hints from the ledger. Returns whether they were the last.
    fn release<'h>(&self, hints: impl IntoIterator<Item = &'h Record>) -> bool {
        let mut own = Vec::new();
        let mut inherited = 0;
        for hint in hints {
            match self.number_in_this_run(hint) {
                Some(number) => own.push(Hint {
                    number,
                    key_hash: hint.key_hash(),
                    bytes: hint_bytes(hint),
                }),
                None => inherited += u64::from(!self.is_redriven_in_this_run(hint)),
            }
        }

        self.update(|ledger| ledger.release(&own, inherited))
    }

    /// Whether the hint has come back from the dead letters since this run counted its inherited hints. If it stood in
    /// for one of those, a live message could overtake the last of them.
    fn is_redriven_in_this_run(&self, hint: &Record) -> bool {
        hint.header(RUN_HEADER).is_none() && numeric_header(hint, CREATED_HEADER) >= self.started_millis
    }

    /// The number of a hint; `None` if it is from an earlier run.
    fn number_in_this_run(&self, hint: &Record) -> Option<u64> {
        // The header has the id of the run that wrote the hint, followed by the number.
        let number = hint.header(RUN_HEADER)?.strip_prefix(self.run.as_bytes())?;
        str::from_utf8(number).ok()?.parse().ok()
    }
}
