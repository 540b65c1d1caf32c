//! What holds entries of a consumer for long begins no work on them after its lease.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::{
    sync::{Semaphore, mpsc},
    time::sleep,
};

use super::*;
use crate::{Handoff, Memory, Retry, Shaper, handoff::Target, relay, shaper::Permits};

const MINUTE: Duration = Duration::from_mins(1);

/// A link to a stream with this many records, each with a key of its own.
async fn link_with(count: usize) -> Link {
    let link = Link::to(Arc::new(Memory::new("orders")));
    for key in keys(count, count) {
        expect_ok(link.append_one(Record::new("paid").with_key(key)).await);
    }
    link
}

#[tokio::test(start_paused = true)]
async fn health_names_the_lease_and_delivery_resumes_with_it() {
    let link = link_with(2).await;
    let consumer = expect_ok(Consumer::join(&link, "g", options().ack_timeout(10 * MINUTE)).await);
    drop(take_one(&consumer).await);

    link.cut();
    sleep(MINUTE).await;
    assert!(consumer.try_take(1).is_empty());
    let error = consumer.health().await.unwrap_err();
    assert!(error.to_string().contains("its lease has ended"), "{error}");

    link.heal();
    drop(take_one(&consumer).await);
    expect_ok(consumer.health().await);
}

#[tokio::test(start_paused = true)]
async fn the_time_without_a_lease_does_not_count_as_waiting() {
    let link = link_with(3).await;
    let consumer = expect_ok(Consumer::join(&link, "g", options().ack_timeout(10 * MINUTE)).await);
    let _held = take_one(&consumer).await;

    link.cut();
    sleep(MINUTE).await;
    assert!(consumer.try_take(1).is_empty());

    link.heal();
    let _next = take_one(&consumer).await;
    expect_ok(consumer.health().await);
}

/// A target, and a stream, whose every delivery or append ends without a response.
#[derive(Clone, Debug)]
struct Mute {
    calls: Arc<AtomicU64>,
    stream: Memory,
}

impl Mute {
    fn new() -> Self {
        Self {
            calls: Arc::default(),
            stream: Memory::new("mute"),
        }
    }

    fn call(&self) -> Error {
        self.calls.fetch_add(1, Ordering::Relaxed);
        Error::transient("no response").with_retry(Retry::Ambiguous)
    }

    /// Checks that it is called while `link` works, and not between the end of the lease and its renewal.
    async fn is_called_only_under_the_lease(&self, link: &Link) {
        let calls = || self.calls.load(Ordering::Relaxed);
        sleep(LEASE).await;
        link.cut();
        sleep(5 * LEASE).await;

        let before = calls();
        sleep(MINUTE).await;
        assert!(before > 0);
        assert_eq!(calls(), before);

        link.heal();
        sleep(MINUTE).await;
        assert!(calls() > before);
    }
}

impl Target for Mute {
    async fn deliver(&self, _: &Record) -> Result<()> {
        Err(self.call())
    }
}

impl Stream for Mute {
    forward! {
        [stream] capability, name, join, create_group_at_end, waiting, waiting_records, oldest_records,
        wait_for_transactions, groups, remove_group, blocked_keys, health, close, dead_letters,
    }

    async fn append(&self, records: Vec<Record>) -> crate::Outcomes<EntryId> {
        records.iter().map(|_| Err(self.call())).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_handoff_repeats_no_hint() {
    let link = link_with(0).await;
    let target = Mute::new();
    let handoff = expect_ok(Handoff::builder().build(target.clone(), link.clone()).await);
    expect_ok(handoff.send(Record::new("paid")).await);

    target.is_called_only_under_the_lease(&link).await;
}

#[tokio::test(start_paused = true)]
async fn a_relay_repeats_no_append() {
    let link = link_with(1).await;
    let target = Mute::new();

    let stop = target.is_called_only_under_the_lease(&link);
    expect_ok(relay(&link, "g", &target, stop).await);
}

/// Permits that respond when the test allows it. Each request is announced.
#[derive(Debug)]
struct GatedPermits {
    requests: mpsc::Sender<()>,
    gate: Arc<Semaphore>,
    permits: crate::shaper::LocalPermits,
}

impl Permits for GatedPermits {
    async fn lease(&self, length: Duration) -> Result<(Time, Time)> {
        let _ = self.requests.try_send(());
        drop(self.gate.acquire().await);
        self.permits.lease(length).await
    }
}

#[tokio::test]
async fn no_entry_departs_from_a_shaper_that_a_successor_has_handled() {
    let link = link_with(1).await;
    let short = || options().lease(Duration::from_millis(300));
    let (requests, mut requested) = mpsc::channel(1);
    let gate = Arc::new(Semaphore::new(0));
    let permits = GatedPermits {
        requests,
        gate: Arc::clone(&gate),
        permits: crate::shaper::LocalPermits::default(),
    };

    let (departures, mut departed) = mpsc::channel(4);
    let sink = move |entry: &Delivery, _| departures.try_send(entry.payload().clone()).is_ok();
    let consumer = expect_ok(Consumer::join(&link, "g", short()).await);
    let shaper = expect_ok(Shaper::start(consumer, permits, Duration::from_millis(1), sink));

    // The shaper has the entry when it asks for a permit.
    requested.recv().await;
    link.cut();
    let successor = expect_ok(Consumer::join(&link.stream, "g", options()).await);
    handle(&successor, 1).await;
    expect_ok(successor.close().await);

    gate.add_permits(1);
    assert!(
        timeout(Duration::from_millis(100), departed.recv())
            .await
            .is_err()
    );

    link.heal();
    expect_ok(link.append_one(Record::new("later")).await);
    assert_eq!(departed.recv().await.unwrap(), "later");
    drop(shaper);
}
