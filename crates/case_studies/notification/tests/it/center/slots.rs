//! Slow providers keep the workers busy, as Little's law says they can. These tests run on a paused clock.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use backends::Result;
use notification::{
    BoxFuture, Center, Channel,
    Channel::Email,
    Channels, Counts, DeadLetter, Memory, Notification, Outcome, OutgoingMessage, Provider, Queue, Receipt,
    RecipientId, Recurring, Settings, Status, WorkerConfig, Zone,
    backend::{ProviderKind, Settled, Throttle},
};
use tokio::{
    sync::Semaphore,
    time::{Instant, advance, timeout},
};

use super::only;
use crate::world::{noon, recipients};

const MILLISECOND: Duration = Duration::from_millis(1);

#[tokio::test(start_paused = true)]
async fn a_backlog_keeps_nine_in_ten_workers_busy() {
    // With writes of 8 ms, a worker that waits for two of them per message is busy 86 % of the time.
    for write_time in [Duration::ZERO, 8 * MILLISECOND] {
        let (center, provider) = start(write_time);
        center.send_all(&vec![only(Email); 1_000]).await.unwrap();
        let calls = provider.first_calls(1_000).await;

        let (first, _) = calls[0];
        let (last, _) = calls[calls.len() - 1];
        let busy: Duration = calls.iter().map(|(start, time)| (last - *start).min(*time)).sum();
        let share = busy.div_duration_f64(last - first) / WorkerConfig::default().general as f64;
        assert!(share >= 0.9, "{share} with writes of {write_time:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn at_half_load_no_message_waits_for_a_worker() {
    let (center, provider) = start(Duration::ZERO);

    for _ in 0..200 {
        let sent_at = Instant::now();
        center.send(only(Email)).await.unwrap();
        let calls = provider.first_calls(1).await;
        assert_eq!(calls[0].0, sent_at);

        advance(12 * MILLISECOND).await;
    }
}

fn start(write_time: Duration) -> (Center, Arc<SlowProvider>) {
    let clock = Arc::new(noon());
    let queue = SlowQueue {
        memory: Memory::with(Settings::default(), clock.clone()),
        write_time,
    };
    let provider = Arc::new(SlowProvider {
        calls: Mutex::default(),
        started: Semaphore::new(0),
    });

    let builder = Center::builder(recipients()).queue(Arc::new(queue)).clock(clock);
    let center = builder.provider(Email, provider.clone(), vec![]).start().unwrap();
    (center, provider)
}

/// Lets `time` pass on the paused clock, as a server does that takes this long to reply.
pub(super) async fn latency(time: Duration) {
    if !time.is_zero() {
        timeout(time, std::future::pending::<()>()).await.unwrap_err();
    }
}

/// Takes 100 ms per call on average, and every tenth call takes eleven times as long as the others.
#[derive(Debug)]
struct SlowProvider {
    /// The start and the duration of each call.
    calls: Mutex<Vec<(Instant, Duration)>>,
    /// Gets a permit for each call.
    started: Semaphore,
}

impl SlowProvider {
    /// Waits until `count` calls have started, and removes them from the list.
    async fn first_calls(&self, count: u32) -> Vec<(Instant, Duration)> {
        let started = timeout(Duration::from_hours(1), self.started.acquire_many(count)).await;
        started.unwrap().unwrap().forget();
        self.calls.lock().unwrap().drain(..count as usize).collect()
    }
}

impl Provider for SlowProvider {
    fn name(&self) -> &str {
        "slow"
    }

    fn send<'a>(&'a self, message: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
        let time = MILLISECOND * if message.id.is_multiple_of(10) { 550 } else { 50 };
        self.calls.lock().unwrap().push((Instant::now(), time));
        self.started.add_permits(1);

        Box::pin(async move {
            latency(time).await;
            Outcome::Sent
        })
    }
}

/// Like a durable queue, it changes its state in memory and then waits for a write. Real I/O cannot run on a paused
/// clock.
#[derive(Debug)]
pub(super) struct SlowQueue {
    pub(super) memory: Memory,
    pub(super) write_time: Duration,
}

impl SlowQueue {
    fn written<'a, T: Send + 'a>(&'a self, change: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        Box::pin(async move {
            let result = change.await;
            latency(self.write_time).await;
            result
        })
    }
}

impl Queue for SlowQueue {
    fn take<'a>(
        &'a self,
        channel: Channel,
        reserved: bool,
        max: usize,
        throttle: Option<&'a dyn Throttle>,
    ) -> BoxFuture<'a, Result<Vec<OutgoingMessage>>> {
        self.written(self.memory.take(channel, reserved, max, throttle))
    }

    fn settle(&self, settled: Vec<Settled>, provider: ProviderKind) -> BoxFuture<'_, Result<()>> {
        self.written(self.memory.settle(settled, provider))
    }

    fn put<'a>(
        &'a self,
        notifications: &'a [Notification],
        fingerprints: &'a [u64],
    ) -> BoxFuture<'a, Result<Vec<Receipt>>> {
        self.memory.put(notifications, fingerprints)
    }

    fn fingerprints<'a>(&'a self, keys: &'a [Box<str>]) -> BoxFuture<'a, Result<Vec<Option<u64>>>> {
        self.memory.fingerprints(keys)
    }

    fn set_waiting(&self, message: &OutgoingMessage, is_waiting: bool) -> bool {
        self.memory.set_waiting(message, is_waiting)
    }

    fn change_zone(&self, recipient: RecipientId, old: Zone, new: Zone) -> BoxFuture<'_, Result<()>> {
        self.memory.change_zone(recipient, old, new)
    }

    fn content_bytes(&self) -> usize {
        self.memory.content_bytes()
    }

    fn recurring(&self, after: Option<u64>, max: usize) -> BoxFuture<'_, Result<Vec<Recurring>>> {
        self.memory.recurring(after, max)
    }

    fn wait_for_capacity(&self) -> BoxFuture<'_, ()> {
        self.memory.wait_for_capacity()
    }

    fn may_send(&self) -> bool {
        self.memory.may_send()
    }

    fn cancel(&self, id: u64) -> BoxFuture<'_, Result<Channels>> {
        self.memory.cancel(id)
    }

    fn replace<'a>(&'a self, id: u64, notification: &'a Notification) -> BoxFuture<'a, Result<bool>> {
        self.memory.replace(id, notification)
    }

    fn status(&self, id: u64) -> BoxFuture<'_, Result<Option<Status>>> {
        self.memory.status(id)
    }

    fn dead_letters(
        &self,
        after: Option<(u64, Channel)>,
        max: usize,
    ) -> BoxFuture<'_, Result<Vec<DeadLetter>>> {
        self.memory.dead_letters(after, max)
    }

    fn send_again<'a>(&'a self, letters: &'a [(u64, Channel)]) -> BoxFuture<'a, Result<usize>> {
        self.memory.send_again(letters)
    }

    fn counts(&self) -> BoxFuture<'_, Result<Counts>> {
        self.memory.counts()
    }

    fn is_durable(&self) -> bool {
        self.memory.is_durable()
    }

    fn get_or_insert<'a>(&'a self, name: &'a str, new: &'a [u8]) -> BoxFuture<'a, Result<Box<[u8]>>> {
        self.memory.get_or_insert(name, new)
    }

    fn set<'a>(&'a self, name: &'a str, value: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        self.memory.set(name, value)
    }

    fn run_timers(&self) -> BoxFuture<'_, ()> {
        self.memory.run_timers()
    }

    fn close(&self) {
        self.memory.close();
    }
}
