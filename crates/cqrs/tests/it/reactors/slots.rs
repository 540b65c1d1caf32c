//! A free slot takes the next due event, within the bounds of the concurrency and of memory.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use cqrs::{
    Checkpoint, CommandIds, ErrorKind, EventHandler, EventStore, HandlerError, HandlerResult, Memory,
    NewEvents, Position, Reactor, Recorded, StreamId,
};
use parking_lot::Mutex;
use testkit::SplitMix64;
use tokio::time::{Instant, sleep};

use crate::{
    bank::{Happened, SOON},
    link::{Link, MINUTE, SECOND},
};

const MILLISECOND: Duration = Duration::from_millis(1);
const HANGS: u64 = u64::MAX;
/// A call that fails during the first minute.
const IS_DOWN: u64 = 101;
/// A call that postpones its event by an hour.
const IS_NOT_DUE: u64 = 1_001;

/// Takes as many milliseconds as the amount of the event says.
#[derive(Clone)]
struct Service {
    started_at: Instant,
    calls: Arc<Mutex<Calls>>,
}

#[derive(Default)]
struct Calls {
    /// For each stream, the version and the start time of each call that did not fail.
    starts: HashMap<String, Vec<(u64, Instant)>>,
    running: usize,
    max_running: usize,
}

impl EventHandler for Service {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        let (Happened::Deposited(millis) | Happened::Withdrawn(millis)) = event.decode()?;
        if millis == IS_DOWN && self.started_at.elapsed() < MINUTE {
            return Err(HandlerError::transient("down"));
        }

        {
            let calls = &mut *self.calls.lock();
            let starts = calls.starts.entry(event.key().to_owned()).or_default();
            starts.push((event.version(), Instant::now()));
            calls.running += 1;
            calls.max_running = calls.max_running.max(calls.running);
        }
        if millis > 0 {
            sleep(Duration::from_millis(millis)).await;
        }
        self.calls.lock().running -= 1;

        if millis == IS_NOT_DUE {
            return Err(HandlerError::transient("not due").with_retry_after(60 * MINUTE));
        }
        Ok(())
    }
}

impl Service {
    fn new() -> Self {
        Self {
            started_at: Instant::now(),
            calls: Arc::default(),
        }
    }

    async fn start(&self, link: &Link, concurrency: usize) -> Reactor {
        let builder = Reactor::builder("calls")
            .start_at_beginning()
            .concurrency(concurrency);
        builder.start(link, link, self.clone()).await.unwrap()
    }

    async fn start_limited(&self, link: &Link, max_calls: usize) -> cqrs::Result<Reactor> {
        let builder = Reactor::builder("calls")
            .start_at_beginning()
            .max_calls(max_calls);
        builder.start(link, link, self.clone()).await
    }

    fn first_call(&self, key: &str) -> Instant {
        self.calls.lock().starts[key][0].1
    }

    fn assert_handled_once(&self, key: &str, events: u64) {
        let starts = &self.calls.lock().starts[key];
        assert!(starts.iter().map(|start| start.0).eq(1..=events), "{key}");
    }
}

/// Starts a stream with `count` events.
pub(super) async fn append(link: &Link, key: &str, count: usize, millis: u64) -> Position {
    append_at(link, key, 0, count, millis).await
}

async fn append_at(link: &Link, key: &str, version: u64, count: usize, millis: u64) -> Position {
    let mut events = NewEvents::new();
    events
        .add(&vec![Happened::Deposited(millis); count], None)
        .unwrap();
    let stream = StreamId::new("account", key).unwrap();
    link.store()
        .append(&stream, version, &events)
        .await
        .unwrap()
        .position
}

/// The mean is 100 ms, and one call in a hundred takes 2 s.
fn long_tail(job: u64) -> u64 {
    match job % 100 {
        0 => 2_000,
        1..10 => 300,
        _ => 59,
    }
}

#[tokio::test(start_paused = true)]
async fn at_half_load_events_hardly_wait() {
    let (link, service) = (Link::default(), Service::new());
    link.is_slow.store(true, Ordering::Relaxed);
    let _reactor = service.start(&link, 32).await;

    // By Little's law, 32 slots can take 320 calls a second.
    let mut random = SplitMix64(1);
    let mut appended_at = Vec::new();
    for job in 0..1_000 {
        append(&link, &job.to_string(), 1, long_tail(job)).await;
        appended_at.push(Instant::now());
        sleep(Duration::from_millis(random.below(13))).await;
    }

    sleep(SECOND).await;
    for (job, appended_at) in appended_at.into_iter().enumerate() {
        let wait = service.first_call(&job.to_string()) - appended_at;
        assert!(wait < 50 * MILLISECOND, "job {job} waited for {wait:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_backlog_keeps_all_slots_busy_while_writes_are_slow() {
    let (link, service) = (Link::default(), Service::new());
    for job in 0..6_000 {
        append(&link, &job.to_string(), 1, long_tail(job)).await;
    }
    link.is_slow.store(true, Ordering::Relaxed);
    let _reactor = service.start(&link, 32).await;

    for _ in 0..100 {
        sleep(150 * MILLISECOND).await;
        assert!(service.calls.lock().running >= 31);
    }
    assert_eq!(service.calls.lock().max_running, 32);
}

#[tokio::test(start_paused = true)]
async fn the_next_instance_keeps_to_the_concurrency_after_a_deployment() {
    let (link, service) = (Link::default(), Service::new());
    let mut written = Checkpoint::default();
    for job in 0..200 {
        written.advance(append(&link, &job.to_string(), 3, 200).await);
    }

    // The streams that the first instance leaves unfinished are more than the second has slots.
    let old = service.start(&link, 16).await;
    sleep(700 * MILLISECOND).await;
    old.close().await.unwrap();
    assert!(old.status().waiting > 4 && old.status().last_error.is_none());

    service.calls.lock().max_running = 0;
    service.start(&link, 4).await.wait(written, MINUTE).await.unwrap();
    assert_eq!(service.calls.lock().max_running, 4);
    (0..200).for_each(|job| service.assert_handled_once(&job.to_string(), 3));
}

#[tokio::test(start_paused = true)]
async fn a_stream_with_more_events_than_fit_in_memory_delays_no_other() {
    let (link, service) = (Link::default(), Service::new());
    *link.store.lock() = Memory::with_shards(1);
    let busy = append(&link, "busy", 6_000, 10).await;
    let other = append(&link, "other", 1, 10).await;

    let reactor = service.start(&link, 2).await;
    reactor.wait(other, SECOND / 2).await.unwrap();
    reactor.wait(busy, 62 * SECOND).await.unwrap();
    service.assert_handled_once("busy", 6_000);
}

#[tokio::test(start_paused = true)]
async fn a_backlog_that_waits_for_slots_is_read_only_once() {
    let (link, service) = (Link::default(), Service::new());
    *link.store.lock() = Memory::with_shards(1);
    let mut written = Checkpoint::default();
    for job in 0..100 {
        written.advance(append(&link, &job.to_string(), 100, 10).await);
    }

    let reactor = service.start(&link, 2).await;
    reactor.wait(written, MINUTE).await.unwrap();

    // The periodic checks for lost events read about 180 more.
    let read = link.events_read.load(Ordering::Relaxed);
    assert!((10_000..10_250).contains(&read), "{read} reads of 10,000 events");
}

#[tokio::test(start_paused = true)]
async fn a_single_result_is_saved_immediately_and_those_of_a_backlog_share_writes() {
    let (link, service) = (Link::default(), Service::new());
    let reactor = service.start(&link, 16).await;
    sleep(SECOND).await;
    let single = append(&link, "single", 1, 1).await;
    reactor.wait(single, 5 * MILLISECOND).await.unwrap();

    let mut written = Checkpoint::default();
    for job in 0..16 {
        written.advance(append(&link, &job.to_string(), 200, 1).await);
    }
    reactor.wait(written, SECOND).await.unwrap();

    let saves = link.saves.load(Ordering::Relaxed);
    assert!((10..30).contains(&saves), "{saves} writes in 200 ms");
}

#[tokio::test(start_paused = true)]
async fn a_backlog_is_not_read_faster_than_it_is_handled() {
    let (link, service) = (Link::default(), Service::new());
    *link.store.lock() = Memory::with_shards(1);
    for job in 0..100 {
        append(&link, &job.to_string(), 200, 1_000).await;
    }

    let _reactor = service.start(&link, 1).await;
    sleep(10 * SECOND).await;
    let read = link.events_read.load(Ordering::Relaxed);
    assert!((1..7_000).contains(&read), "{read} of 20,000 events were read");
}

#[tokio::test(start_paused = true)]
async fn streams_that_catch_up_share_the_slots_with_new_events() {
    let (link, service) = (Link::default(), Service::new());
    let reactor = service.start(&link, 2).await;
    let mut written = Checkpoint::default();
    for job in 0..8 {
        written.advance(append(&link, &job.to_string(), 300, IS_DOWN).await);
    }

    sleep(MINUTE + 10 * SECOND).await;
    reactor
        .wait(append(&link, "new", 1, 0).await, SECOND / 2)
        .await
        .unwrap();

    reactor.wait(written, 3 * MINUTE).await.unwrap();
    (0..8).for_each(|job| service.assert_handled_once(&job.to_string(), 300));
}

#[tokio::test(start_paused = true)]
async fn ready_waits_for_quick_calls_and_counts_slow_ones() {
    let (link, service) = (Link::default(), Service::new());
    for (key, millis) in [("instant", 0), ("quick", 500), ("slow", 4_000)] {
        append(&link, key, 1, millis).await;
    }

    let reactor = service.start(&link, 16).await;
    reactor.ready(2 * SECOND).await.unwrap();
    assert_eq!((reactor.status().waiting, service.calls.lock().running), (1, 1));
    assert_eq!(reactor.waiting(), []);

    // A call that is running has not failed.
    assert_eq!(
        (reactor.replay().await.unwrap(), reactor.status().last_error),
        (0, None)
    );
    assert_eq!(service.calls.lock().running, 0);
}

#[tokio::test(start_paused = true)]
async fn health_fails_if_events_wait_and_no_call_returns() {
    // With 17 events, all calls have started after 5 s. With 1,000, most events are still queued.
    for (events, is_healthy) in [(1, true), (16, true), (17, false), (1_000, false)] {
        let (link, service) = (Link::default(), Service::new());
        for job in 0..events {
            append(&link, &job.to_string(), 1, HANGS).await;
        }

        let reactor = service.start(&link, 16).await;
        sleep(29 * SECOND).await;
        reactor.health().await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!(reactor.health().await.is_ok(), events < 1_000);
        sleep(MINUTE).await;
        assert_eq!(reactor.health().await.is_ok(), is_healthy, "{events} events");

        // The old calls are no outage once another one has succeeded.
        reactor
            .wait(append(&link, "new", 1, 0).await, 20 * SOON)
            .await
            .unwrap();
        if events < 1_000 {
            sleep(MINUTE).await;
            reactor.health().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn busy_streams_take_turns_with_the_others() {
    // With appends of one event, the busy streams alternate in the log.
    for (concurrency, busy, per_append) in [(1, 1, 200), (4, 4, 200), (1, 3, 1), (4, 12, 1)] {
        let (link, service) = (Link::default(), Service::new());
        *link.store.lock() = Memory::with_shards(1);
        let mut written = Checkpoint::default();
        for version in (0..200).step_by(per_append) {
            for key in 0..busy {
                written.advance(append_at(&link, &key.to_string(), version, per_append, 200).await);
            }
        }

        let reactor = service.start(&link, concurrency).await;
        sleep(3 * SECOND).await;
        let quiet = append(&link, "quiet", 1, 0).await;
        reactor.wait(quiet, 2 * SECOND).await.unwrap();
        assert_eq!(reactor.waiting(), []);

        reactor.ready(3 * MINUTE).await.unwrap();
        assert!(reactor.status().waiting < concurrency);
        reactor.wait(written, MINUTE).await.unwrap();
        (0..busy).for_each(|key| service.assert_handled_once(&key.to_string(), 200));
        assert_eq!(service.calls.lock().max_running, concurrency);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backlog_that_takes_turns_is_neither_ready_nor_trouble() {
    let (link, service) = (Link::default(), Service::new());
    *link.store.lock() = Memory::with_shards(1);
    append(&link, "first", 300, 200).await;
    append(&link, "second", 300, 200).await;

    let reactor = service.start(&link, 1).await;
    let error = reactor.ready(20 * SECOND).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
    assert_eq!(reactor.status().last_error, None);
}

#[tokio::test(start_paused = true)]
async fn streams_that_catch_up_after_a_deployment_do_not_delay_ready() {
    let (link, service) = (Link::default(), Service::new());
    *link.store.lock() = Memory::with_shards(1);
    append(&link, "first", 200, 500).await;
    append(&link, "second", 200, 500).await;
    let old = service.start(&link, 2).await;
    sleep(4 * SECOND).await;
    old.close().await.unwrap();

    let start = Instant::now();
    service.start(&link, 2).await.ready(MINUTE).await.unwrap();
    assert!(start.elapsed() < 5 * SECOND, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn calls_start_in_the_order_of_the_log_if_no_stream_starves() {
    // A short burst, a backlog of quiet streams, and busy streams that alternate anyway.
    for (streams, appends, per_append, millis) in [(2, 1, 90, 10), (20, 1, 10, 100), (3, 50, 2, 100)] {
        let (link, service) = (Link::default(), Service::new());
        *link.store.lock() = Memory::with_shards(1);
        let mut log = Vec::new();
        for first in (0..appends * per_append).step_by(per_append) {
            for key in (0..streams).map(|key| key.to_string()) {
                append_at(&link, &key, first as u64, per_append, millis).await;
                log.extend((first..first + per_append).map(|index| (key.clone(), index)));
            }
        }

        service.start(&link, 1).await.ready(MINUTE).await.unwrap();
        let starts = &service.calls.lock().starts;
        assert!(
            log.iter().is_sorted_by_key(|(key, index)| starts[key][*index].1),
            "{streams} streams"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_import_that_fills_all_slots_and_the_queue_starves_nobody_and_survives_a_deployment() {
    let (link, service) = (Link::default(), Service::new());
    *link.store.lock() = Memory::with_shards(1);
    let busy = append(&link, "busy", 6_000, 10).await;
    let other = append(&link, "other", 1, 10).await;

    let old = service.start(&link, 1).await;
    old.wait(other, 3 * SECOND).await.unwrap();
    old.close().await.unwrap();
    assert_eq!(old.wait(busy, SOON).await.unwrap_err().kind(), ErrorKind::Closed);

    let new = service.start(&link, 1).await;
    new.wait(busy, 2 * MINUTE).await.unwrap();
    service.assert_handled_once("busy", 6_000);
}

#[tokio::test(start_paused = true)]
async fn an_event_is_not_seen_before_its_call_returns() {
    let (link, service) = (Link::default(), Service::new());
    let written = append(&link, "slow", 3, 4_000).await.into();
    let owner = service.start(&link, 16).await;
    let standby = service.start(&link, 16).await;

    // A replay does not wait for all the work of other streams.
    sleep(SECOND).await;
    assert_eq!(owner.replay().await.unwrap(), 0);
    for (time, is_done) in [(5 * SECOND, false), (3 * SECOND, true)] {
        sleep(time).await;
        for reactor in [&owner, &standby] {
            let status = reactor.status();
            assert_eq!(
                (status.seen.covers(&written), status.waiting == 0),
                (is_done, is_done)
            );
            assert_eq!(reactor.waiting(), []);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_catches_up_stays_seen_and_cannot_be_skipped() {
    let (link, service) = (Link::default(), Service::new());
    append(&link, "late", 1, IS_DOWN).await;
    let last = append_at(&link, "late", 1, 10, 4_000).await;
    let reactor = service.start(&link, 16).await;
    sleep(SECOND).await;
    assert!(reactor.status().seen.covers(&last.into()));

    sleep(MINUTE + 10 * SECOND).await;
    assert!(reactor.status().seen.covers(&last.into()));
    let (stream, event) = reactor.waiting().remove(0);
    assert!(!reactor.skip(&stream, event.position()).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn many_postponed_streams_are_healthy_and_are_saved_less_often_unless_a_caller_waits() {
    let (link, service) = (Link::default(), Service::new());
    for job in 0..1_000 {
        append(&link, &job.to_string(), 1, IS_NOT_DUE).await;
    }
    let reactor = service.start(&link, 16).await;
    for _ in 0..70 {
        sleep(SECOND).await;
        reactor.health().await.unwrap();
    }

    append(&link, "busy", 1_000, 5).await;
    link.saves.store(0, Ordering::Relaxed);
    sleep(SECOND).await;
    let saves = link.saves.load(Ordering::Relaxed);
    assert!((10..20).contains(&saves), "{saves} writes in a second");

    for key in ["first", "second"] {
        let written = append(&link, key, 1, 0).await;
        reactor.wait(written, 25 * MILLISECOND).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn light_traffic_shares_writes_only_if_many_streams_wait_and_a_deployment_repeats_nothing() {
    for (postponed, expected_saves) in [(100, 50..60), (1_000, 10..25)] {
        let (link, service) = (Link::default(), Service::new());
        for job in 0..postponed {
            append(&link, &job.to_string(), 1, IS_NOT_DUE).await;
        }
        let reactor = service.start(&link, 1_000).await;
        sleep(5 * SECOND).await;

        link.saves.store(0, Ordering::Relaxed);
        for version in 0..50 {
            append_at(&link, "light", version, 1, 1).await;
            sleep(20 * MILLISECOND).await;
        }
        let saves = link.saves.load(Ordering::Relaxed);
        assert!(expected_saves.contains(&saves), "{saves} writes in a second");

        reactor.close().await.unwrap();
        let successor = service.start(&link, 16).await;
        sleep(5 * SECOND).await;
        let written = append_at(&link, "light", 50, 1, 1).await;
        successor.wait(written, 5 * MILLISECOND).await.unwrap();

        // This caller arrives when the write is already being delayed.
        let written = append_at(&link, "light", 51, 1, 1).await;
        sleep(23 * MILLISECOND).await;
        successor.wait(written, MILLISECOND).await.unwrap();
        service.assert_handled_once("light", 52);

        let (start, (stream, waiting)) = (Instant::now(), successor.waiting().into_iter().next().unwrap());
        assert!(successor.skip(&stream, waiting.position()).await.unwrap());
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn max_calls_includes_retries_and_slow_calls() {
    for millis in [IS_DOWN, 8_000] {
        let (link, service) = (Link::default(), Service::new());
        let mut written = Checkpoint::default();
        for job in 0..100 {
            written.advance(append(&link, &job.to_string(), 2, millis).await);
        }

        let reactor = service.start_limited(&link, 3).await.unwrap();
        reactor.wait(written, 10 * MINUTE).await.unwrap();
        assert_eq!(service.calls.lock().max_running, 3);
        (0..100).for_each(|job| service.assert_handled_once(&job.to_string(), 2));
    }

    let error = Service::new()
        .start_limited(&Link::default(), 0)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_for_max_calls_has_not_started() {
    for (millis, is_healthy, started) in [(4_000, true, 9), (HANGS, false, 1)] {
        let (link, service) = (Link::default(), Service::new());
        for job in 0..12 {
            append(&link, &job.to_string(), 1, millis).await;
        }

        let reactor = service.start_limited(&link, 1).await.unwrap();
        sleep(33 * SECOND).await;
        assert_eq!(reactor.waiting().len(), usize::from(!is_healthy));
        assert_eq!(reactor.health().await.is_ok(), is_healthy);
        assert_eq!(reactor.close().await.is_ok(), is_healthy);
        assert_eq!(service.calls.lock().starts.len(), started);
    }
}

#[tokio::test(start_paused = true)]
async fn retries_leave_half_of_max_calls_to_new_events() {
    let (link, service) = (Link::default(), Service::new());
    for job in 0..300 {
        append(&link, &job.to_string(), 1, IS_DOWN).await;
    }

    let reactor = service.start_limited(&link, 2).await.unwrap();
    sleep(MINUTE + 6 * SECOND).await;
    let new = append(&link, "new", 1, 0).await;
    reactor.wait(new, 50 * MILLISECOND).await.unwrap();
    assert!(reactor.waiting().len() > 100);
}
