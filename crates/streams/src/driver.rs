//! The background task of a consumer. Each turn renews the lease if that is due, writes dead letters, stores
//! acknowledgements and attempts, fetches entries, and hands over partitions that other members should have.

use std::{
    collections::HashSet,
    mem,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use backends::{Backoff, ErrorKind, Result};
use tokio::{
    select,
    task::yield_now,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    Ask, Attempts, Entry, Member, Options, Place,
    algorithm::delivery_queue::LATE,
    consumer::{ConsumerState, Lifecycle},
    dead::{self, DeadLetterWriter},
};

const MAX_BACKOFF: Duration = Duration::from_millis(500);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), MAX_BACKOFF);
/// How often a member without partitions asks for them, if the servers assign them.
const ASSIGNMENT_POLL: Duration = Duration::from_millis(50);
/// This many acknowledgements are stored without waiting for more.
const MAX_UNSTORED_ACKS: usize = 4_096;
/// The number of entries that are added to the queue before its lock is released.
const PUSH_BATCH: usize = 1_024;

pub(crate) struct Driver {
    shared: Arc<ConsumerState>,
    member: Box<dyn Member>,
    /// The name of the stream.
    stream: Box<str>,
    options: Options,
    dead_letters: Option<DeadLetterWriter>,
    /// The next request. Acknowledgements stay in it until they are stored.
    request: Ask,
    /// The member has attempts that no exchange has stored yet.
    has_unstored_attempts: bool,
    /// Partitions that other members should have, each with the deadline for its handlers.
    revoked: Vec<(u32, Instant)>,
    /// Revoked partitions without handlers, which the next heartbeat gives up.
    released: Vec<u32>,
    /// The number of answers when the deadlines in `revoked` were set.
    answers: u64,
    /// Until this time, the lease is valid even if the backend does not answer.
    lease_end: Instant,
    next_heartbeat: Instant,
    /// When the lingering acknowledgements have to be stored.
    linger_deadline: Option<Instant>,
    /// Until when a closing consumer waits for its handlers; `None` while it runs.
    close_deadline: Option<Instant>,
    /// The pauses after failed calls; `None` if the last exchange has succeeded.
    backoff: Option<Backoff>,
}

impl Driver {
    pub(crate) fn new(
        shared: Arc<ConsumerState>,
        member: Box<dyn Member>,
        stream: &str,
        options: Options,
    ) -> Self {
        let now = Instant::now();
        Self {
            shared,
            member,
            stream: stream.into(),
            dead_letters: options.dead_letters.clone().map(DeadLetterWriter::new),
            options,
            request: Ask::default(),
            has_unstored_attempts: false,
            revoked: Vec::new(),
            released: Vec::new(),
            answers: 0,
            lease_end: now,
            next_heartbeat: now,
            linger_deadline: None,
            close_deadline: None,
            backoff: None,
        }
    }

    pub(crate) async fn run(mut self) {
        let mut closed = None;
        while closed.is_none() && !self.is_time_to_leave() {
            match self.turn().await {
                Ok(true) => yield_now().await,
                Ok(false) => self.wait_for_work().await,
                Err(error) if error.kind() == ErrorKind::Closed => closed = Some(error),
                Err(error) => {
                    self.shared.report_trouble(&error);
                    sleep(self.backoff.get_or_insert(BACKOFF).pause()).await;
                }
            }
        }

        let was_running = self.close_deadline.is_none();
        let is_clean = self.leave().await;

        self.shared.ended(match closed {
            Some(error) if was_running || !is_clean => Err(error),
            _ if is_clean => Ok(()),
            _ => Err(self.shared.unclean_end()),
        });
    }

    /// Returns whether there is more to do at once.
    async fn turn(&mut self) -> Result<bool> {
        self.heartbeat().await?;
        self.advance_time();
        self.write_dead_letters().await;

        let has_more = self.exchange().await?;
        let has_released = self.release_partitions();
        Ok(has_more || has_released)
    }

    /// Whether the consumer was asked to close, and has nothing more to wait for.
    fn is_time_to_leave(&mut self) -> bool {
        let Lifecycle::Closing { is_dropped } = *self.shared.lifecycle.lock() else {
            return false;
        };

        let now = Instant::now();
        let mut queue = self.shared.queue.lock();

        if self.close_deadline.is_none() {
            queue.keep(&[]);
        }

        let deadline = *self.close_deadline.get_or_insert(now + self.options.drain);

        // Dead letters that their stream refuses are left to the next consumer.
        let has_letters =
            queue.has_dead() && self.dead_letters.as_ref().is_some_and(DeadLetterWriter::is_ready);
        let is_stored = queue.unsettled() == 0 && !has_letters;
        now >= deadline || is_stored && (is_dropped || queue.is_idle())
    }

    /// Stores what is known about each entry that reached a handler, and leaves the group. Returns whether
    /// all of them were answered, and all is stored.
    async fn leave(&mut self) -> bool {
        let (was_interrupted, changes) = {
            let mut queue = self.shared.queue.lock();
            queue.keep(&[]);
            let was_interrupted = queue.interrupt(|_| true);
            let changes = queue.take_changes();
            self.request.done.append(&mut queue.take_done());

            // Later acknowledgements can no longer be stored.
            queue.end();
            (was_interrupted, changes)
        };

        self.shared.interrupted.notify_waiters();
        self.save_attempts(changes);

        let mut last = Ask {
            done: mem::take(&mut self.request.done),
            flush: true,
            ..Ask::default()
        };

        if !last.done.is_empty()
            && self.backoff.is_none()
            && let Ok(fetched) = self.member.exchange(&last).await
        {
            last.done = fetched.unsettled;
        }

        // These entries come again, and must not look as if no handler had seen them.
        self.save_attempts(
            last.done
                .iter()
                .map(|place| (*place, Attempts::from_deliveries(1))),
        );

        let left = self.member.leave().await;
        left.is_ok() && !was_interrupted && last.done.is_empty()
    }

    /// Renews the lease when it is time to, and applies the assignment of partitions.
    async fn heartbeat(&mut self) -> Result<()> {
        let now = Instant::now();
        if now < self.next_heartbeat {
            return Ok(());
        }

        let assignment = self.member.beat(&self.released).await.inspect_err(|_| {
            if now >= self.lease_end {
                self.shared.queue.lock().pause(true);
            }
        })?;

        self.released.clear();
        self.lease_end = now + self.options.lease;
        self.next_heartbeat = now + self.options.lease / 4;

        if assignment.partitions.is_empty() && !self.shared.has_leases {
            self.next_heartbeat = self.next_heartbeat.min(now + ASSIGNMENT_POLL);
        }

        // A revoked partition is given up even if the backend no longer asks for it: its fetched entries were
        // dropped, and only a new owner fetches them again.
        self.revoked
            .retain(|(partition, _)| assignment.partitions.contains(partition));

        for partition in assignment.leaving {
            if !self.revoked.iter().any(|(revoked, _)| *revoked == partition) {
                self.revoked.push((partition, now + self.options.drain));
            }
        }

        self.request.leaving = self.revoked.iter().map(|(partition, _)| *partition).collect();

        let mut queue = self.shared.queue.lock();
        if self.close_deadline.is_none() {
            let mut kept = assignment.partitions.clone();
            kept.retain(|partition| !self.request.leaving.contains(partition));
            queue.keep(&kept);
        }

        if queue.lose_others(&assignment.partitions) {
            self.shared.interrupted.notify_waiters();
        }

        if queue.pause(false) && queue.is_ready() {
            self.shared.ready.notify_waiters();
        }
        Ok(())
    }

    /// Ends the pauses that are over, and fails the entries that have exceeded their time limit.
    fn advance_time(&self) {
        let mut queue = self.shared.queue.lock();
        let count = queue.tick(self.shared.now());
        let timed_out = queue.take_late();
        let is_ready = queue.is_ready();
        drop(queue);

        // A last chance may have come to need a taker, or one that had reserved the takers may be gone.
        if is_ready {
            self.shared.ready.notify_waiters();
        }

        self.shared.counts.failed.fetch_add(count, Ordering::Relaxed);
        for (place, attempt) in timed_out {
            self.shared.telemetry.failed(place, attempt, LATE);
        }
    }

    /// Moves entries to the dead letters. If that fails, the entries stay, and block only their own keys.
    async fn write_dead_letters(&mut self) {
        let Some(writer) = &mut self.dead_letters else {
            return;
        };

        let entries = self.shared.queue.lock().dead();
        if entries.is_empty() || !writer.is_ready() {
            return;
        }

        if let Err(error) = writer.create_group().await {
            self.shared.report_trouble(&error);
        }

        let results = writer.write(&entries, &self.stream, &self.shared.group).await;
        let are_written: Vec<bool> = results.iter().map(Result::is_ok).collect();

        let mut queue = self.shared.queue.lock();
        queue.settle_dead(&are_written);
        self.request.done.append(&mut queue.take_done());
        drop(queue);
        self.shared.ready.notify_waiters();

        for (entry, _) in entries
            .iter()
            .zip(&are_written)
            .filter(|(_, is_written)| **is_written)
        {
            self.shared
                .telemetry
                .dead_lettered(entry.place(), entry.attempts(), &entry.reason);
            self.shared.counts.dead.fetch_add(1, Ordering::Relaxed);
        }

        if let Some(error) = results.into_iter().find_map(Result::err) {
            self.shared.report_trouble(&error);
        }
    }

    /// Stores acknowledgements and attempts, and fetches entries. Returns whether there is more to do at
    /// once.
    async fn exchange(&mut self) -> Result<bool> {
        let flushes = self.shared.flushes_requested.load(Ordering::Acquire);
        let is_flush = flushes > self.shared.flushes_done.load(Ordering::Acquire);
        self.prepare_request(is_flush);

        let Ask {
            done, again, room, ..
        } = &self.request;

        if done.is_empty() && again.is_empty() && *room == 0 && !is_flush && !self.has_unstored_attempts {
            return Ok(false);
        }

        let fetched = self.member.exchange(&self.request).await?;
        self.backoff = None;
        self.has_unstored_attempts = false;

        let acks = mem::replace(&mut self.request.done, fetched.unsettled);
        let has_more = !fetched.entries.is_empty() || !self.request.again.is_empty();

        let mut queue = self.shared.queue.lock();
        queue.settled(acks.len() - self.request.done.len());
        queue.retries_stored();
        drop(queue);

        self.shared.counts.lost.fetch_add(fetched.lost, Ordering::Relaxed);
        self.shared.telemetry.lost(fetched.lost);
        self.enqueue(fetched.entries, &acks);

        if is_flush && self.request.done.is_empty() {
            self.shared.flushes_done.store(flushes, Ordering::Release);
            self.shared.settled.notify_waiters();
        }
        Ok(has_more)
    }

    fn prepare_request(&mut self, is_flush: bool) {
        let is_closing = self.close_deadline.is_some();
        let may_linger =
            !self.options.linger.is_zero() && !is_flush && !is_closing && self.revoked.is_empty();
        let mut queue = self.shared.queue.lock();

        let lingers = may_linger && queue.unsettled() < MAX_UNSTORED_ACKS && {
            let now = Instant::now();
            !queue.has_done() || now < *self.linger_deadline.get_or_insert(now + self.options.linger)
        };

        if !lingers {
            self.linger_deadline = None;
            self.request.done.append(&mut queue.take_done());
        }

        self.request.again = queue.start_retries();
        self.request.room = if is_closing { 0 } else { queue.room() };
        let changes = queue.take_changes();
        drop(queue);

        self.save_attempts(changes);
        self.request.flush = is_flush || is_closing || self.has_unstored_attempts;
    }

    /// Passes attempts to the member, with their due times by the clock of the group.
    fn save_attempts(&mut self, changes: impl IntoIterator<Item = (Place, Attempts)>) {
        let mut changes: Vec<_> = changes.into_iter().collect();
        if changes.is_empty() {
            return;
        }

        // In this order, a delay between the two readings makes an attempt later, and never earlier.
        let local_now = self.shared.now();
        let group_now = self.member.now();

        for (_, attempts) in &mut changes {
            *attempts = attempts.on_other_clock(local_now, group_now);
        }

        self.member.save_attempts(&changes);
        self.has_unstored_attempts = true;
    }

    /// The attempts of a fetched entry, with the due time by the clock of the queue.
    fn load_attempts(&self, entry: &Entry) -> Attempts {
        if entry.tries == 0 {
            return Attempts::default();
        }

        match self.member.attempts(entry.place) {
            Some(saved) => saved.on_other_clock(self.member.now(), self.shared.now()),
            None => Attempts::from_deliveries(entry.tries),
        }
    }

    /// Adds entries to the queue, except those that were acknowledged while they were fetched again.
    fn enqueue(&self, mut entries: Vec<Entry>, acks: &[Place]) {
        if !acks.is_empty() && entries.iter().any(|entry| entry.tries > 0) {
            let acks: HashSet<&Place> = acks.iter().collect();
            entries.retain(|entry| !acks.contains(&entry.place));
        }

        let mut entries = entries.into_iter();
        loop {
            let mut queue = self.shared.queue.lock();
            for entry in entries.by_ref().take(PUSH_BATCH) {
                let attempts = self.load_attempts(&entry);
                match dead::for_group(entry.record, &self.stream, &self.shared.group) {
                    Some(record) => queue.push(entry.place, record, attempts),
                    None => queue.skip(entry.place),
                }
            }

            let is_ready = queue.is_ready();
            drop(queue);

            if is_ready {
                self.shared.ready.notify_waiters();
            }

            if entries.as_slice().is_empty() {
                break;
            }
        }
    }

    /// Releases the revoked partitions whose handlers have ended, or have exceeded their deadline. Returns
    /// whether there were any.
    fn release_partitions(&mut self) -> bool {
        if self.revoked.is_empty() || !self.request.done.is_empty() {
            return false;
        }

        let now = Instant::now();
        let mut queue = self.shared.queue.lock();

        if mem::replace(&mut self.answers, queue.answers()) != self.answers {
            // Entries that were taken together are handled one after the other, and each has its own time.
            self.revoked
                .iter_mut()
                .for_each(|(_, deadline)| *deadline = now + self.options.drain);
        }

        for &(partition, deadline) in &self.revoked {
            if now >= deadline && queue.interrupt(|other| other == partition) {
                self.shared.interrupted.notify_waiters();
            }
        }

        let free = self
            .revoked
            .extract_if(.., |(partition, _)| queue.is_free(*partition));
        self.released.extend(free.map(|(partition, _)| partition));

        if self.released.is_empty() {
            return false;
        }

        let changes = queue.take_changes();
        drop(queue);
        self.save_attempts(changes);
        self.next_heartbeat = now;
        true
    }

    /// Waits until there is something to do.
    async fn wait_for_work(&mut self) {
        // The turn that stored the last acknowledgement of a closing consumer was its last one.
        if self.close_deadline.is_some() && self.is_time_to_leave() {
            return;
        }

        let next_tick = self.shared.instant(self.shared.queue.lock().next_tick());
        let deadlines = [self.close_deadline, self.linger_deadline].into_iter().flatten();
        let until = deadlines.fold(next_tick.min(self.next_heartbeat), Instant::min);

        select! {
            () = self.shared.work.notified() => {}
            () = self.member.wait(), if self.request.room > 0 => {}
            () = sleep_until(until) => {}
        }
    }
}
