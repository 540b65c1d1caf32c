//! A queue in memory.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use backends::Result;
use clock::{Clock, Time, WallClock};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::{sync::Notify, task::yield_now, time::timeout};

use super::{
    delivery_queue::{Change, DeliveryQueue},
    notice::{Channel, Channels, Notice},
    provider::{BoxFuture, Letter},
    queue::{Counts, DeadLetter, Queue, Receipt, Recurring, Settings, Settled, Status, closed, full},
    telemetry,
};

const BACKEND: &str = "memory";

/// A queue in memory, which is lost with its process.
#[derive(Debug)]
pub struct Memory {
    queue: SharedQueue,
    keys: Mutex<Keys>,
}

/// The keys of accepted notices, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Keys {
    ids: HashMap<Arc<str>, u64>,
    ages: VecDeque<(Time, Arc<str>)>,
}

impl Memory {
    /// A queue with the default [`Settings`] and the clock of this machine.
    #[must_use]
    pub fn new() -> Self {
        Self::with(Settings::default(), Arc::new(WallClock))
    }

    /// A queue with another clock, which has to count from 1970 as [`WallClock`] does.
    #[must_use]
    pub fn with(settings: Settings, clock: Arc<dyn Clock>) -> Self {
        Self {
            queue: SharedQueue::new(settings, clock, BACKEND, 0, false),
            keys: Mutex::default(),
        }
    }

    fn accept(&self, notices: &[Notice]) -> Result<Vec<Receipt>> {
        self.queue.check_open("put")?;
        // Held until the notices are in the queue, so that two callers with one key get the same id.
        let mut keys = notices
            .iter()
            .any(|notice| notice.key.is_some())
            .then(|| self.keys.lock());

        self.queue.with(|queue, now| {
            if !queue.has_room(notices.len()) {
                return Err(full(BACKEND, queue.settings.capacity));
            }

            let settings = queue.settings;
            let first = queue.reserve_ids(notices.len());

            let mut accept = |(id, notice): (u64, &Notice)| {
                if let (Some(keys), Some(key)) = (&mut keys, &notice.key)
                    && let Some(id) = keys.claim(now, key, id, &settings, drop)
                {
                    return Receipt { id, known: true };
                }

                let entry = queue.prepare(now, id, notice);
                queue.admit(now, entry);
                Receipt { id, known: false }
            };

            Ok((first..).zip(notices).map(&mut accept).collect())
        })
    }
}

impl Keys {
    /// Restores keys, each with its id and the time since which it is known.
    #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
    pub(super) fn restore(known: HashMap<Arc<str>, (u64, Time)>) -> Self {
        let ids = known
            .iter()
            .map(|(key, (id, _))| (Arc::clone(key), *id))
            .collect();
        let mut ages: Vec<_> = known.into_iter().map(|(key, (_, since))| (since, key)).collect();
        ages.sort_unstable();
        Self {
            ids,
            ages: ages.into(),
        }
    }

    /// Returns the id that has `key`. If there is none, `id` has it from now on. Keys that are too old are
    /// passed to `forget`.
    pub(super) fn claim(
        &mut self,
        now: Time,
        key: &str,
        id: u64,
        settings: &Settings,
        mut forget: impl FnMut(Arc<str>),
    ) -> Option<u64> {
        while let Some((since, _)) = self.ages.front()
            && (now.since(*since) >= settings.keys_for || self.ages.len() > settings.keys)
        {
            if let Some((_, old)) = self.ages.pop_front() {
                self.ids.remove(&old);
                forget(old);
            }
        }

        if let Some(known) = self.ids.get(key) {
            return Some(*known);
        }

        let key: Arc<str> = key.into();
        self.ids.insert(Arc::clone(&key), id);
        self.ages.push_back((now, key));
        None
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self::new()
    }
}

impl Queue for Memory {
    fn put<'a>(&'a self, notices: &'a [Notice]) -> BoxFuture<'a, Result<Vec<Receipt>>> {
        Box::pin(async { self.accept(notices) })
    }

    fn room(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.queue.room())
    }

    fn take(&self, channel: Channel, reserved: bool, most: usize) -> BoxFuture<'_, Result<Vec<Letter>>> {
        Box::pin(async move { Ok(self.queue.take(channel, reserved, most, drop).await?.0) })
    }

    fn may_send(&self) -> bool {
        true
    }

    fn settle(&self, settled: Vec<Settled>) -> BoxFuture<'_, Result<()>> {
        self.queue.with(|queue, now| queue.settle(now, settled));
        Box::pin(async { Ok(()) })
    }

    fn cancel(&self, id: u64) -> BoxFuture<'_, Result<Channels>> {
        Box::pin(async move { Ok(self.queue.with(|queue, _| queue.cancel(id))) })
    }

    fn replace<'a>(&'a self, id: u64, notice: &'a Notice) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            Ok(self
                .queue
                .with(|queue, now| queue.replace(now, id, notice))
                .is_some())
        })
    }

    fn status(&self, id: u64) -> BoxFuture<'_, Result<Option<Status>>> {
        Box::pin(async move { Ok(self.queue.with(|queue, _| queue.status(id))) })
    }

    fn dead_letters(&self, most: usize) -> BoxFuture<'_, Result<Vec<DeadLetter>>> {
        Box::pin(async move { Ok(self.queue.with(|queue, _| queue.dead_letters(most))) })
    }

    fn recurring(&self, most: usize) -> BoxFuture<'_, Result<Vec<Recurring>>> {
        Box::pin(async move { Ok(self.queue.with(|queue, _| queue.recurring(most))) })
    }

    fn send_again(&self, id: u64, channel: Channel) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move { Ok(self.queue.with(|queue, now| queue.send_again(now, id, channel))) })
    }

    fn counts(&self) -> BoxFuture<'_, Result<Counts>> {
        Box::pin(async { Ok(self.queue.with(|queue, _| queue.counts())) })
    }

    fn tend(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.queue.tend())
    }

    fn close(&self) {
        self.queue.close();
    }
}

/// A [`DeliveryQueue`] behind a lock. A change wakes the tasks that wait for it.
pub(super) struct SharedQueue {
    backend: &'static str,
    clock: Arc<dyn Clock>,
    queue: Mutex<DeliveryQueue>,
    general: [Notify; 3],
    reserved: [Notify; 3],
    alarm: Notify,
    room: Notify,
    is_closed: AtomicBool,
}

impl SharedQueue {
    /// Ids are greater than `last`, and than those of earlier processes, so that no two messages have the
    /// same name.
    pub(super) fn new(
        settings: Settings,
        clock: Arc<dyn Clock>,
        backend: &'static str,
        last: u64,
        journaled: bool,
    ) -> Self {
        let first = clock.now().as_micros().max(last) + 1;
        Self {
            backend,
            clock,
            queue: Mutex::new(DeliveryQueue::new(settings, first, journaled)),
            general: Default::default(),
            reserved: Default::default(),
            alarm: Notify::new(),
            room: Notify::new(),
            is_closed: AtomicBool::new(false),
        }
    }

    pub(super) fn with<T>(&self, work: impl FnOnce(&mut DeliveryQueue, Time) -> T) -> T {
        let (result, wakeups, lost) = {
            let mut queue = self.queue.lock();
            // The clock is read under the lock, so that the queue sees times in their order.
            let result = work(&mut queue, self.clock.now());
            (result, queue.wakeups(), queue.lost())
        };

        lost.into_iter()
            .for_each(|(id, channel, attempts)| telemetry::forgotten(id, channel, attempts));
        wakeups
            .general
            .iter()
            .for_each(|channel| self.general[channel as usize].notify_one());
        wakeups
            .reserved
            .iter()
            .for_each(|channel| self.reserved[channel as usize].notify_one());

        if wakeups.alarm {
            self.alarm.notify_one();
        }

        if wakeups.room {
            self.room.notify_waiters();
        }
        result
    }

    pub(super) fn check_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed() {
            Err(closed(self.backend, op))
        } else {
            Ok(())
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Takes a batch. `record` gets the changes to store before the batch is sent; its result is returned,
    /// too.
    pub(super) async fn take<T>(
        &self,
        channel: Channel,
        reserved: bool,
        most: usize,
        record: impl Fn(Vec<Change>) -> T,
    ) -> Result<(Vec<Letter>, T)> {
        /// Under load more messages come soon, and yielding is cheaper than being woken for a few.
        const LOOKS: u32 = 3;

        let wakeups = if reserved { &self.reserved } else { &self.general };
        let notify = &wakeups[channel as usize];

        let mut looks = 0;
        loop {
            if self.is_closed() {
                // Wakes the next worker that waits here.
                notify.notify_one();
                return Err(closed(self.backend, "take"));
            }

            let mut letters = Vec::new();
            let (is_more, recorded) = self.with(|queue, now| {
                let is_more = queue.take(now, channel, reserved, most, &mut letters);
                (is_more, (!letters.is_empty()).then(|| record(queue.changes())))
            });

            if let Some(recorded) = recorded {
                if is_more {
                    notify.notify_one();
                }
                return Ok((letters, recorded));
            }

            if looks < LOOKS {
                looks += 1;
                yield_now().await;
            } else {
                looks = 0;
                notify.notified().await;
            }
        }
    }

    pub(super) async fn room(&self) {
        loop {
            let mut notified = std::pin::pin!(self.room.notified());
            notified.as_mut().enable();
            if self.is_closed() || self.with(|queue, _| queue.is_roomy()) {
                return;
            }
            notified.await;
        }
    }

    pub(super) async fn tend(&self) {
        /// The most timers that are handled under one lock.
        const BATCH: usize = 1_024;

        /// The longest sleep, since no timer notices that the clock of the machine was set.
        const LONGEST: Duration = Duration::from_secs(1);

        while !self.is_closed() {
            let (next, now) = self.with(|queue, now| (queue.advance(now, BATCH), now));
            match next {
                Some(next) if next <= now => yield_now().await,
                Some(next) => {
                    let _ = timeout(next.since(now).min(LONGEST), self.alarm.notified()).await;
                }
                None => self.alarm.notified().await,
            }
        }
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.general
            .iter()
            .chain(&self.reserved)
            .for_each(Notify::notify_one);
        self.alarm.notify_one();
        self.room.notify_waiters();
    }
}

/// Waits after an error of the backend.
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
pub(super) async fn pause() {
    tokio::time::sleep(Duration::from_millis(100)).await;
}

backends::impl_debug!(SharedQueue { backend });
