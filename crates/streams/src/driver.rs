//! The background task of a consumer: keeps the membership, fetches entries and stores acknowledgements.

use std::{
    collections::HashSet,
    mem,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use backends::{Backoff, Error, ErrorKind, Result};
use tokio::{
    select,
    task::yield_now,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    Ask, Entry, Member, Options, Place,
    algorithm::delivery_queue::{DeadEntry, DeliveryQueue, LATE},
    consumer::ConsumerState,
    dead::letter,
};

/// The shutdown state of a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The consumer runs.
    No,
    /// The consumer was asked to end: `at_once`, or when the delivered entries are acknowledged.
    Wanted { at_once: bool },
    /// The consumer has ended. `is_clean` tells whether all delivered entries were answered before.
    Done { is_clean: bool },
}

pub(crate) struct Driver {
    shared: Arc<ConsumerState>,
    member: Box<dyn Member>,
    /// The name of the stream.
    stream: Box<str>,
    options: Options,
    ask: Ask,
    given_up: Vec<u32>,
    /// Partitions that other members should have, and how long to wait for the handlers of their entries.
    revoked: Vec<(u32, Instant)>,
    /// The number of answers when `leaving` was last changed.
    answers: u64,
    /// Until this time, the lease is valid even if the backend does not answer.
    valid_until: Instant,
    next_beat: Instant,
    next_burial: Instant,
    /// When the waiting acknowledgements have to be stored.
    next_settling: Option<Instant>,
    /// How long a closing consumer waits for its handlers.
    ending: Option<Instant>,
    /// Pause after a failed call. It doubles with each.
    backoff: Backoff,
}

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), LONGEST_PAUSE);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// This many acknowledgements are stored without waiting for more.
const MOST_UNSETTLED: usize = 4_096;
/// The number of entries that are added to the queue before its lock is released.
const PUSHED_AT_ONCE: usize = 1_024;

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
            options,
            ask: Ask::default(),
            given_up: Vec::new(),
            revoked: Vec::new(),
            answers: 0,
            valid_until: now,
            next_beat: now,
            next_burial: now,
            next_settling: None,
            ending: None,
            backoff: BACKOFF,
        }
    }

    pub(crate) async fn run(mut self) {
        let is_clean = loop {
            if let Some(is_clean) = self.is_over() {
                break is_clean;
            }
            let turned = match self.beat().await {
                Ok(()) => self.exchange().await,
                Err(error) => Err(error),
            };
            match turned {
                // Let other tasks of this thread run.
                Ok(true) => yield_now().await,
                Ok(false) => self.wait_for_work().await,
                Err(error) if error.kind() == ErrorKind::Closed => {
                    self.shared.queue.lock().end();
                    break false;
                }
                Err(error) => self.record_failure(&error).await,
            }
        };
        let left = self.member.leave().await;
        self.shared.ended(is_clean && left.is_ok());
    }

    /// Whether the consumer ends now, and whether it ends cleanly.
    fn is_over(&mut self) -> Option<bool> {
        let End::Wanted { at_once } = *self.shared.end.lock() else { return None };
        let now = Instant::now();
        let mut queue = self.shared.queue.lock();
        let until = *self.ending.get_or_insert_with(|| {
            queue.keep(&[]);
            now + self.options.drain
        });
        let is_clean = queue.is_idle() && queue.unsettled() == 0;
        let is_over = now >= until || queue.unsettled() == 0 && (at_once || is_clean);
        is_over.then(|| {
            // Later acknowledgements can no longer be stored.
            queue.end();
            is_clean
        })
    }

    /// Renews the lease when it is time to.
    async fn beat(&mut self) -> Result<()> {
        let now = Instant::now();
        if now < self.next_beat {
            return Ok(());
        }
        let lease = self.options.lease;
        let hold = match self.member.beat(&self.given_up).await {
            Ok(hold) => hold,
            Err(error) => {
                if now >= self.valid_until {
                    self.shared.queue.lock().pause(true);
                }
                return Err(error);
            }
        };
        (self.valid_until, self.next_beat) = (now + lease, now + lease / 4);
        self.given_up.clear();
        {
            let mut queue = self.shared.queue.lock();
            if self.ending.is_none() {
                let is_kept = |partition: &u32| !hold.leaving.contains(partition);
                let kept: Vec<u32> = hold.partitions.iter().copied().filter(is_kept).collect();
                queue.keep(&kept);
            }
            queue.lose_others(&hold.partitions);
            if queue.pause(false) && queue.is_ready() {
                self.shared.ready.notify_waiters();
            }
        }
        self.revoked.retain(|(partition, _)| hold.leaving.contains(partition));
        for partition in &hold.leaving {
            if !self.revoked.iter().any(|(known, _)| known == partition) {
                self.revoked.push((*partition, now + self.options.drain));
            }
        }
        self.ask.leaving = hold.leaving;
        Ok(())
    }

    /// Stores acknowledgements and fetches entries. Returns whether there is more to do at once.
    async fn exchange(&mut self) -> Result<bool> {
        let flushes = self.shared.flushes.0.load(Ordering::Acquire);
        let is_flush = flushes > self.shared.flushes.1.load(Ordering::Acquire);
        let is_pressing = is_flush || self.ending.is_some() || !self.revoked.is_empty();
        let (dead, late) = {
            let mut queue = self.shared.queue.lock();
            let late = queue.tick(self.shared.now());
            self.shared.counts.failed.fetch_add(late, Ordering::Relaxed);
            if is_pressing || is_settling_due(&mut self.next_settling, self.options.linger, &queue) {
                self.next_settling = None;
                self.ask.done.append(&mut queue.take_done());
            }
            self.ask.again = queue.notes();
            self.ask.room = if self.ending.is_some() { 0 } else { queue.room() };
            (queue.dead(), queue.take_late())
        };
        for (place, attempt) in late {
            self.shared.telemetry.failed(place, attempt, LATE);
        }
        if !dead.is_empty() && Instant::now() >= self.next_burial {
            self.write_dead_letters(&dead).await;
        }
        self.ask.flush = is_flush || self.ending.is_some();
        let Ask { done, again, room, .. } = &self.ask;
        if done.is_empty() && again.is_empty() && *room == 0 && !is_flush {
            return Ok(self.give_up());
        }
        let fetched = self.member.exchange(&self.ask).await?;
        self.backoff = BACKOFF;
        let sent = mem::replace(&mut self.ask.done, fetched.unsettled);
        let settled = sent.len() - self.ask.done.len();
        let goes_on = !fetched.entries.is_empty() || !self.ask.again.is_empty();
        {
            let mut queue = self.shared.queue.lock();
            queue.settled(settled);
            queue.noted();
        }
        self.shared.counts.lost.fetch_add(fetched.lost, Ordering::Relaxed);
        self.shared.telemetry.lost(fetched.lost);
        self.take_in(fetched.entries, &sent);
        if is_flush && self.ask.done.is_empty() {
            self.shared.flushes.1.store(flushes, Ordering::Release);
            self.shared.settled.notify_waiters();
        }
        Ok(self.give_up() || goes_on)
    }

    /// Adds entries to the queue, except those that were acknowledged while they were fetched again.
    fn take_in(&self, mut entries: Vec<Entry>, handled: &[Place]) {
        if !handled.is_empty() && entries.iter().any(|entry| entry.tries > 0) {
            let handled: HashSet<&Place> = handled.iter().collect();
            entries.retain(|entry| !handled.contains(&entry.place));
        }
        let mut entries = entries.into_iter();
        loop {
            let mut queue = self.shared.queue.lock();
            entries.by_ref().take(PUSHED_AT_ONCE).for_each(|entry| queue.push(entry));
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

    /// Gives up partitions that other members should have, once no entries of them are held here. Returns whether there were any.
    fn give_up(&mut self) -> bool {
        if self.revoked.is_empty() || !self.ask.done.is_empty() {
            return false;
        }
        let (now, queue) = (Instant::now(), self.shared.queue.lock());
        let answers = mem::replace(&mut self.answers, queue.answers());
        if answers != self.answers {
            // Entries that were taken together are handled one after the other, and each has its own time.
            self.revoked.iter_mut().for_each(|(_, until)| *until = now + self.options.drain);
        }
        let mut is_any = false;
        self.revoked.retain(|(partition, until)| {
            let is_free = queue.is_free(*partition) || now >= *until;
            if is_free {
                self.given_up.push(*partition);
                is_any = true;
            }
            !is_free
        });
        if is_any {
            self.next_beat = now;
        }
        is_any
    }

    /// Moves entries to the dead letters. If that fails, the entries stay, and block only their own keys.
    async fn write_dead_letters(&mut self, dead: &[DeadEntry]) {
        let Some(dead_letters) = &self.options.dead_letters else { return };
        let group = &*self.shared.group;
        let letters = dead.iter().map(|dead| letter(dead, &self.stream, group)).collect();
        let results = dead_letters.append(letters).await;
        let are_appended: Vec<bool> = results.iter().map(Result::is_ok).collect();
        let is_ready = {
            let mut queue = self.shared.queue.lock();
            queue.settle_dead(&are_appended);
            self.ask.done.append(&mut queue.take_done());
            queue.is_ready()
        };
        if is_ready {
            self.shared.ready.notify_waiters();
        }
        let mut count = 0;
        for (dead, _) in dead.iter().zip(&are_appended).filter(|(_, is_appended)| **is_appended) {
            self.shared.telemetry.dead_lettered(dead.place(), dead.attempts(), &dead.reason);
            count += 1;
        }
        self.shared.counts.dead.fetch_add(count, Ordering::Relaxed);
        if let Some(error) = results.into_iter().find_map(Result::err) {
            self.shared.counts.troubles.fetch_add(1, Ordering::Relaxed);
            self.shared.telemetry.trouble(&error);
            self.next_burial = Instant::now() + LONGEST_PAUSE;
        }
    }

    /// Waits until there is something to do.
    async fn wait_for_work(&mut self) {
        let tick = self.shared.instant(self.shared.queue.lock().next_tick());
        let until = [self.ending, self.next_settling].into_iter().flatten();
        let until = until.fold(tick.min(self.next_beat), Instant::min);
        select! {
            () = self.shared.work.notified() => {}
            () = self.member.wait(), if self.ask.room > 0 => {}
            () = sleep_until(until) => {}
        }
    }

    /// Counts a failed call, and pauses before the next one.
    async fn record_failure(&mut self, error: &Error) {
        self.shared.counts.troubles.fetch_add(1, Ordering::Relaxed);
        self.shared.telemetry.trouble(error);
        sleep(self.backoff.pause()).await;
    }
}

/// Whether the waiting acknowledgements have to be stored now. `next` is set to the time when they have to be.
fn is_settling_due(next: &mut Option<Instant>, linger: Duration, queue: &DeliveryQueue) -> bool {
    if linger.is_zero() || queue.unsettled() >= MOST_UNSETTLED {
        return true;
    }
    let now = Instant::now();
    queue.has_done() && now >= *next.get_or_insert(now + linger)
}
