//! The state machine of a queue behind a lock, and the waiting around it: of workers for messages, of callers
//! for capacity, and of one task for timers. All queues are built on it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, Time};
use parking_lot::Mutex;
use tokio::{sync::Notify, task::yield_now, time::timeout};

use crate::{
    delivery_queue::{Change, DeliveryQueue},
    notification::Channel,
    provider::OutgoingMessage,
    queue::{Settings, Throttle},
    telemetry,
};

pub(crate) struct SharedQueue {
    backend: &'static str,
    clock: Arc<dyn Clock>,
    queue: Mutex<DeliveryQueue>,
    /// Wakes a worker that takes any priority, by channel.
    general_workers: [Notify; 3],
    /// Wakes a worker that takes only critical messages, by channel.
    reserved_workers: [Notify; 3],
    /// Wakes `run_timers`.
    timer_task: Notify,
    /// Wakes the callers of `wait_for_capacity`.
    capacity_waiters: Notify,
    is_closed: AtomicBool,
}

impl SharedQueue {
    pub(crate) fn in_memory(settings: Settings, clock: Arc<dyn Clock>, backend: &'static str) -> Self {
        let queue = DeliveryQueue::new(settings, first_id(&*clock, 0));
        Self::new(queue, clock, backend)
    }

    /// Creates a queue that collects its changes, for the caller to store. `last_id` is the last id that an
    /// earlier process has assigned.
    pub(crate) fn durable(
        settings: Settings,
        clock: Arc<dyn Clock>,
        backend: &'static str,
        last_id: u64,
    ) -> Self {
        let queue = DeliveryQueue::new(settings, first_id(&*clock, last_id)).with_journal();
        Self::new(queue, clock, backend)
    }

    fn new(queue: DeliveryQueue, clock: Arc<dyn Clock>, backend: &'static str) -> Self {
        Self {
            backend,
            clock,
            queue: Mutex::new(queue),
            general_workers: Default::default(),
            reserved_workers: Default::default(),
            timer_task: Notify::new(),
            capacity_waiters: Notify::new(),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Calls `work` under the lock with the current time, and then wakes the tasks that its changes concern.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut DeliveryQueue, Time) -> T) -> T {
        let mut queue = self.queue.lock();
        // The clock is read under the lock, so that the queue sees times in their order.
        let result = work(&mut queue, self.clock.now());
        // The state machine only notes whom to wake, so that this happens without the lock.
        let wakeups = queue.take_wakeups();
        drop(queue);

        for channel in wakeups.general.iter() {
            self.general_workers[channel as usize].notify_one();
        }
        for channel in wakeups.reserved.iter() {
            self.reserved_workers[channel as usize].notify_one();
        }
        if wakeups.timer {
            self.timer_task.notify_one();
        }
        if wakeups.capacity {
            self.capacity_waiters.notify_waiters();
        }
        if wakeups.dead_letters_full {
            telemetry::dead_letters_full();
        }

        result
    }

    pub(crate) fn check_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed() {
            Err(closed(self.backend, op))
        } else {
            Ok(())
        }
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Waits for messages, and takes up to `max` of them. `store` is called under the lock with the changes
    /// that have to be stored before they are sent; its result is returned with them.
    /// A reserved worker takes only critical messages.
    pub(crate) async fn take<T>(
        &self,
        channel: Channel,
        is_reserved: bool,
        max: usize,
        throttle: Option<&dyn Throttle>,
        store: impl Fn(Vec<Change>) -> T,
    ) -> Result<(Vec<OutgoingMessage>, T)> {
        /// Under load more messages come soon, and yielding is cheaper than being woken for a few.
        const YIELDS_BEFORE_SLEEP: u32 = 3;
        /// A delay may end early, as when a circuit is reset, and messages expire meanwhile.
        const MAX_SLEEP: Duration = Duration::from_secs(1);

        let workers = if is_reserved {
            &self.reserved_workers
        } else {
            &self.general_workers
        };
        let workers = &workers[channel as usize];

        let mut yields = 0;
        loop {
            if self.is_closed() {
                // `close` wakes only one worker of each kind, so each wakes the next one.
                workers.notify_one();
                return Err(closed(self.backend, "take"));
            }

            let mut batch = Vec::new();
            let mut has_more = false;
            let mut delay = Duration::ZERO;
            let stored = self.with(|queue, now| {
                match throttle {
                    Some(throttle) => {
                        delay = queue.take_throttled(now, channel, is_reserved, max, throttle, &mut batch);
                    }
                    None => queue.take(now, channel, is_reserved, max, &mut batch),
                }
                has_more = queue.available(channel, is_reserved) > 0;
                if batch.is_empty() {
                    return None;
                }
                Some(store(queue.take_changes()))
            });

            if let Some(stored) = stored {
                // Another worker can take the rest.
                if has_more {
                    workers.notify_one();
                }
                return Ok((batch, stored));
            }

            if !delay.is_zero() {
                let _ = timeout(delay.min(MAX_SLEEP), workers.notified()).await;
            } else if yields < YIELDS_BEFORE_SLEEP {
                yields += 1;
                yield_now().await;
            } else {
                yields = 0;
                workers.notified().await;
            }
        }
    }

    /// Waits until the queue has room again, or is closed.
    pub(crate) async fn wait_for_capacity(&self) {
        // A batch may need more than a quarter. Its caller then retries at once, and would starve the
        // workers.
        yield_now().await;

        loop {
            // Registered before the check, so that no wakeup is missed.
            let mut notified = std::pin::pin!(self.capacity_waiters.notified());
            notified.as_mut().enable();

            if self.is_closed() || self.with(|queue, _| queue.poll_capacity()) {
                return;
            }
            notified.await;
        }
    }

    /// Handles timers as they expire, until the queue is closed.
    pub(crate) async fn run_timers(&self) {
        const TIMERS_PER_LOCK: usize = 1_024;
        /// The task wakes up this often, since it would not notice otherwise that the system's clock was set.
        const MAX_SLEEP: Duration = Duration::from_secs(1);

        while !self.is_closed() {
            // `advance` handles expired timers, and returns when the next one expires.
            let (next_timer, now) = self.with(|queue, now| (queue.advance(now, TIMERS_PER_LOCK), now));
            match next_timer {
                // More timers have expired than one turn of the lock handles.
                Some(expiry) if expiry <= now => yield_now().await,
                Some(expiry) => {
                    // The timeout and a wakeup for an earlier timer both lead to the next turn.
                    let _ = timeout(expiry.since(now).min(MAX_SLEEP), self.timer_task.notified()).await;
                }
                None => self.timer_task.notified().await,
            }
        }
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);

        for workers in self.general_workers.iter().chain(&self.reserved_workers) {
            workers.notify_one();
        }
        self.timer_task.notify_one();
        self.capacity_waiters.notify_waiters();
    }
}

/// Ids begin after `last_id`, and after the current time in microseconds. So they differ from those of
/// earlier processes even if nothing was stored, and receivers do not take a new message for a duplicate.
fn first_id(clock: &dyn Clock, last_id: u64) -> u64 {
    clock.now().as_micros().max(last_id) + 1
}

fn closed(backend: &'static str, op: &'static str) -> Error {
    Error::new(ErrorKind::Closed, backend, op, "the queue was closed")
}

backends::impl_debug!(SharedQueue { backend });
