//! Tests that slow writes and slow providers keep the workers busy, as Little's law says they can, and that slow
//! writes keep the order of messages that wait for a guard. Real I/O cannot run on a paused clock, so the journal
//! here only lets time pass.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use backends::Result;
use circuit_breaker::CircuitBreaker;
use clock::{Time, TokioClock};
use rate_limiter::{Direct, Limit};
use tokio::{
    sync::Semaphore,
    time::{Instant, advance, timeout},
};

use crate::{
    BoxFuture, Category, Center,
    Channel::Email,
    Guard, Notification, Outcome, OutgoingMessage, Priority, Provider, Queue, Receipt, RecipientId,
    Recipients, Route, Settings, State, WorkerConfig,
    delivery_queue::{Change, Entry},
    journal::{Inserted, Journal, NewEntry, PendingWrite, StoredQueue},
};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const SLOW_WRITE: Duration = Duration::from_millis(30);

#[tokio::test(start_paused = true)]
async fn a_backlog_keeps_nine_in_ten_workers_busy() {
    // With writes of 8 ms, a worker that waits for two of them per message is busy 86 % of the time.
    for write_time in [Duration::ZERO, 8 * MILLISECOND] {
        let provider = SlowProvider::new(uneven);
        let center = start(write_time, &provider, vec![]);
        center.send_all(&vec![mail(); 1_000]).await.unwrap();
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
    let provider = SlowProvider::new(uneven);
    let center = start(Duration::ZERO, &provider, vec![]);

    for _ in 0..200 {
        let sent_at = Instant::now();
        center.send(mail()).await.unwrap();
        let calls = provider.first_calls(1).await;
        assert_eq!(calls[0].0, sent_at);

        advance(12 * MILLISECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_is_reached_despite_slow_writes_and_holds_when_shared_or_after_a_pause() {
    for center_count in [1, 2] {
        let provider = SlowProvider::new(|_| Duration::ZERO);
        let shared = limit("100/s burst 1");
        let centers: Vec<_> = (0..center_count)
            .map(|_| start(SLOW_WRITE, &provider, vec![shared.clone()]))
            .collect();
        latency(10 * SECOND).await;

        for center in &centers {
            send_newsletter(center, 300).await;
        }
        latency(2 * SECOND).await;
        let count = provider.calls.lock().unwrap().len();
        assert!((190..=201).contains(&count), "{count}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_permit_goes_to_the_most_urgent_message() {
    for (quota, seconds) in [("30/min burst 1", 2), ("30/min burst 1", 60), ("1/s", 2)] {
        let provider = SlowProvider::new(|_| Duration::ZERO);
        let center = start(SLOW_WRITE, &provider, vec![limit(quota)]);
        send_newsletter(&center, 100).await;
        latency(seconds * SECOND + SECOND / 2).await;

        // No message was taken in vain, which would have cost a write.
        let counts = center.queue().counts().await.unwrap();
        assert_eq!((counts.sending[0], counts.waiting[0]), (0, 0), "{quota}");

        let before = provider.ids().len();
        let high = center.send(mail().priority(Priority::High)).await.unwrap();
        let critical = center.send(mail().priority(Priority::Critical)).await.unwrap();
        latency(4 * SECOND).await;
        assert_eq!(provider.ids()[before..][..2], [critical, high], "{quota}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_circuit_uses_no_permits_and_probes_with_the_most_urgent_message() {
    let breaker = CircuitBreaker::builder()
        .consecutive_failures(1)
        .open_for(10 * SECOND);
    let breaker = breaker.clock(clock()).build().unwrap();
    breaker.call(|| Err::<(), _>("down")).unwrap_err();

    let provider = SlowProvider::new(|_| Duration::ZERO);
    let center = start(SLOW_WRITE, &provider, vec![limit("51/day"), Arc::new(breaker)]);
    send_newsletter(&center, 50).await;
    latency(5 * SECOND).await;
    let critical = center.send(mail().priority(Priority::Critical)).await.unwrap();

    latency(7 * SECOND).await;
    let ids = provider.ids();
    assert_eq!((ids[0], ids.len()), (critical, 51));
}

#[tokio::test(start_paused = true)]
async fn messages_behind_a_limit_end_without_waiting_for_their_turn() {
    let provider = SlowProvider::new(|_| Duration::ZERO);
    let center = start(SLOW_WRITE, &provider, vec![limit("1/s")]);
    send_newsletter(&center, 100).await;

    let low = mail().priority(Priority::Low);
    let cancelled = center.send(low.clone()).await.unwrap();
    let expired = center.send(low.within(SECOND)).await.unwrap();
    latency(5 * SECOND / 2).await;
    assert!(center.queue().cancel(cancelled).await.unwrap().contains(Email));

    latency(2 * SECOND).await;
    let status = center.queue().status(expired).await.unwrap().unwrap();
    assert_eq!(status.states[Email as usize], State::Expired);
    assert_eq!(provider.ids().len(), 5);
}

/// A center whose queue takes `write_time` to store a change. If that is zero, the queue is in memory.
fn start(write_time: Duration, provider: &Arc<SlowProvider>, guards: Vec<Arc<dyn Guard>>) -> Center {
    let clock = Arc::new(clock());
    let queue = if write_time.is_zero() {
        Queue::in_memory(Settings::default(), clock.clone())
    } else {
        let journal = Arc::new(SlowJournal { write_time });
        Queue::durable(
            journal,
            Settings::default(),
            clock.clone(),
            StoredQueue::default(),
        )
    };

    let recipients = Arc::new(Recipients::new([Category::new("news")]).unwrap());
    let builder = Center::builder(recipients).queue(queue).clock(clock);
    builder.provider(Email, provider.clone(), guards).start().unwrap()
}

/// Starts at noon of 1 July 2026, in UTC.
fn clock() -> TokioClock {
    TokioClock::starting_at(Time::ZERO + Duration::from_secs(1_782_907_200))
}

fn mail() -> Notification {
    Notification::new(RecipientId(0)).route(Route::all(Email.into()))
}

async fn send_newsletter(center: &Center, count: usize) {
    let mails = vec![mail().priority(Priority::Low); count];
    center.send_all(&mails).await.unwrap();
}

fn limit(quota: &str) -> Arc<dyn Guard> {
    let limit = Limit::token_bucket(quota.parse().unwrap()).unwrap();
    Arc::new(Direct::with_clock(limit, clock()))
}

/// 100 ms on average. Every tenth message takes eleven times as long as the others.
fn uneven(id: u64) -> Duration {
    MILLISECOND * if id.is_multiple_of(10) { 550 } else { 50 }
}

/// Lets `time` pass on the paused clock, as a server does that takes this long to reply.
async fn latency(time: Duration) {
    if !time.is_zero() {
        timeout(time, std::future::pending::<()>()).await.unwrap_err();
    }
}

#[derive(Debug)]
struct SlowProvider {
    /// How long it takes to send the notification with this id.
    send_time: fn(u64) -> Duration,
    /// The start and the duration of each call.
    calls: Mutex<Vec<(Instant, Duration)>>,
    /// The notification of each call.
    ids: Mutex<Vec<u64>>,
    /// Gets a permit for each call.
    started: Semaphore,
}

impl SlowProvider {
    fn new(send_time: fn(u64) -> Duration) -> Arc<Self> {
        Arc::new(Self {
            send_time,
            calls: Mutex::default(),
            ids: Mutex::default(),
            started: Semaphore::new(0),
        })
    }

    fn ids(&self) -> Vec<u64> {
        self.ids.lock().unwrap().clone()
    }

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
        let time = (self.send_time)(message.id);
        self.calls.lock().unwrap().push((Instant::now(), time));
        self.ids.lock().unwrap().push(message.id);
        self.started.add_permits(1);

        Box::pin(async move {
            latency(time).await;
            Outcome::Sent
        })
    }
}

/// Stores nothing. It accepts new notifications at once, and takes `write_time` for each change.
struct SlowJournal {
    write_time: Duration,
}

impl Journal for SlowJournal {
    fn backend(&self) -> &'static str {
        "slow"
    }

    fn insert(&self, entries: Vec<NewEntry>, _: Time, _: &Settings) -> PendingWrite<Inserted> {
        let ids = entries.iter().map(|new| new.entry.id);
        let receipts = ids.map(|id| Receipt { id, known: false }).collect();
        Box::pin(async { Ok(Inserted { entries, receipts }) })
    }

    fn store(&self, _: &'static str, _: Vec<Change>) -> PendingWrite<()> {
        let write_time = self.write_time;
        Box::pin(async move {
            latency(write_time).await;
            Ok(())
        })
    }

    fn fingerprints(&self, _: &[Box<str>], _: Time, _: Settings) -> BoxFuture<'_, Result<Vec<Option<u64>>>> {
        unreachable!("no notification has a key")
    }

    fn replace(&self, _: Vec<Change>, _: Entry) -> PendingWrite<()> {
        unreachable!("no notification is replaced")
    }

    fn get_or_insert(&self, _: &str, _: &[u8]) -> BoxFuture<'_, Result<Box<[u8]>>> {
        unreachable!("no value is read")
    }

    fn set(&self, _: &str, _: &[u8]) -> BoxFuture<'_, Result<()>> {
        unreachable!("no value is stored")
    }
}
