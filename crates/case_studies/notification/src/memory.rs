//! A queue of notifications in memory. Most methods only forward to `SharedQueue`, whose `with` calls a
//! closure under its lock, with the queue and the current time. This file adds the idempotency keys and the named values.

use std::sync::Arc;

use backends::Result;
use clock::{Clock, WallClock};
use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::{
    idempotency::{Claim, IdempotencyKeys},
    notification::{Channel, Channels, Notification, RecipientId},
    provider::{BoxFuture, MAX_WORKER_WAIT, OutgoingMessage},
    queue::{
        Counts, DeadLetter, ProviderKind, Queue, Receipt, Recurring, Settings, Settled, Status, Throttle,
    },
    shared_queue::SharedQueue,
    zone::Zone,
};

const BACKEND: &str = "memory";

/// A queue in memory, which is lost with its process.
///
/// ```
/// use std::sync::Arc;
/// use notification::{Memory, Settings};
///
/// let settings = Settings { capacity: 10_000, ..Settings::default() };
/// let queue = Memory::with(settings, Arc::new(clock::WallClock));
/// ```
pub struct Memory {
    queue: SharedQueue,
    keys: Mutex<IdempotencyKeys>,
    values: Mutex<HashMap<Box<str>, Box<[u8]>>>,
}

// Omits the values, since they are secrets.
backends::impl_debug!(Memory { queue, keys });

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
            queue: SharedQueue::in_memory(settings, clock, BACKEND),
            keys: Mutex::default(),
            values: Mutex::default(),
        }
    }

    /// Queues the notifications, and returns a receipt for each. One whose idempotency key is known is not
    /// queued again, and gets the id of the earlier one.
    fn accept(&self, notifications: &[Notification], fingerprints: &[u64]) -> Result<Vec<Receipt>> {
        self.queue.check_open("put")?;

        // Held until the notifications are in the queue, so that two callers with one key get the same id.
        let has_keys = notifications
            .iter()
            .any(|notification| notification.key.is_some());
        let mut keys = has_keys.then(|| self.keys.lock());

        self.queue.with(|queue, now| {
            queue.check_capacity(BACKEND, notifications.len())?;

            // Each notification gets an id here. That of a repetition stays unused.
            let first_id = queue.reserve_ids(notifications.len());
            let mut receipts = Vec::with_capacity(notifications.len());

            for (index, notification) in notifications.iter().enumerate() {
                let id = first_id + index as u64;
                let claim = Claim {
                    id,
                    at: now,
                    fingerprint: fingerprints.get(index).copied(),
                };

                // `claim` also reports the keys that have expired, which only a durable queue has to delete.
                if let (Some(keys), Some(key)) = (&mut keys, &notification.key)
                    && let Some(earlier_id) = keys.claim(key, claim, &queue.settings, |_expired| {})
                {
                    receipts.push(Receipt {
                        id: earlier_id,
                        known: true,
                    });
                    continue;
                }

                let entry = queue.prepare(now, id, notification);
                queue.admit(now, entry);
                receipts.push(Receipt { id, known: false });
            }

            Ok(receipts)
        })
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self::new()
    }
}

impl Queue for Memory {
    fn put<'a>(
        &'a self,
        notifications: &'a [Notification],
        fingerprints: &'a [u64],
    ) -> BoxFuture<'a, Result<Vec<Receipt>>> {
        Box::pin(async { self.accept(notifications, fingerprints) })
    }

    fn fingerprints<'a>(&'a self, keys: &'a [Box<str>]) -> BoxFuture<'a, Result<Vec<Option<u64>>>> {
        Box::pin(async {
            let (now, settings) = self.queue.with(|queue, now| (now, queue.settings));
            Ok(self.keys.lock().fingerprints(keys, now, &settings))
        })
    }

    fn wait_for_capacity(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.queue.wait_for_capacity())
    }

    fn take<'a>(
        &'a self,
        channel: Channel,
        reserved: bool,
        max: usize,
        throttle: Option<&'a dyn Throttle>,
    ) -> BoxFuture<'a, Result<Vec<OutgoingMessage>>> {
        Box::pin(async move {
            self.queue.check_open("take")?;
            // Nothing is stored, so the changes are dropped.
            let error = match self.queue.take(channel, reserved, max, throttle, drop).await {
                Ok((batch, ())) => return Ok(batch),
                Err(error) => error,
            };

            // What is left after `close` is lost, so a worker that has only waited for a permit sends one more batch.
            let mut batch = Vec::new();
            self.queue.with(|queue, now| {
                if throttle.is_some_and(|throttle| throttle.delay(1) <= MAX_WORKER_WAIT) {
                    queue.take(now, channel, reserved, max, &mut batch);
                }
            });
            if batch.is_empty() { Err(error) } else { Ok(batch) }
        })
    }

    fn set_waiting(&self, message: &OutgoingMessage, is_waiting: bool) -> bool {
        self.queue.with(|queue, _| queue.set_waiting(message, is_waiting))
    }

    /// Always true, since no other process can take over this queue.
    fn may_send(&self) -> bool {
        true
    }

    fn settle(&self, settled: Vec<Settled>, provider: ProviderKind) -> BoxFuture<'_, Result<()>> {
        self.queue.with(|queue, now| queue.settle(now, settled, provider));
        Box::pin(async { Ok(()) })
    }

    fn change_zone(&self, recipient: RecipientId, old: Zone, new: Zone) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.queue.with(|queue, _| queue.change_zone(recipient, old, new));
            Ok(())
        })
    }

    fn content_bytes(&self) -> usize {
        self.queue.with(|queue, _| queue.content_bytes())
    }

    fn cancel(&self, id: u64) -> BoxFuture<'_, Result<Channels>> {
        Box::pin(async move { Ok(self.queue.with(|queue, _| queue.cancel(id))) })
    }

    fn replace<'a>(&'a self, id: u64, notification: &'a Notification) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let entry = self.queue.with(|queue, now| queue.replace(now, id, notification));
            Ok(entry.is_some())
        })
    }

    fn status(&self, id: u64) -> BoxFuture<'_, Result<Option<Status>>> {
        Box::pin(async move { Ok(self.queue.with(|queue, _| queue.status(id))) })
    }

    fn dead_letters(
        &self,
        after: Option<(u64, Channel)>,
        max: usize,
    ) -> BoxFuture<'_, Result<Vec<DeadLetter>>> {
        Box::pin(async move { Ok(self.queue.with(|queue, _| queue.dead_letters(after, max))) })
    }

    fn recurring(&self, after: Option<u64>, max: usize) -> BoxFuture<'_, Result<Vec<Recurring>>> {
        Box::pin(async move { Ok(self.queue.with(|queue, _| queue.recurring(after, max))) })
    }

    fn send_again<'a>(&'a self, letters: &'a [(u64, Channel)]) -> BoxFuture<'a, Result<usize>> {
        Box::pin(async move { Ok(self.queue.with(|queue, now| queue.send_again(now, letters))) })
    }

    fn counts(&self) -> BoxFuture<'_, Result<Counts>> {
        Box::pin(async { Ok(self.queue.with(|queue, _| queue.counts())) })
    }

    fn is_durable(&self) -> bool {
        false
    }

    fn get_or_insert<'a>(&'a self, name: &'a str, new: &'a [u8]) -> BoxFuture<'a, Result<Box<[u8]>>> {
        Box::pin(async move {
            Ok(self
                .values
                .lock()
                .entry(name.into())
                .or_insert_with(|| new.into())
                .clone())
        })
    }

    fn set<'a>(&'a self, name: &'a str, value: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.values.lock().insert(name.into(), value.into());
            Ok(())
        })
    }

    fn run_timers(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.queue.run_timers())
    }

    fn close(&self) {
        self.queue.close();
    }
}
