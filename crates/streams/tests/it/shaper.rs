//! A constant rate, however entries arrive.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use clock::Time;
use streams::{
    Backoff, Consumer, Delivery, Memory, Options, Record, Shaper, Stream as _,
    shaper::{LocalPermits, Permits},
};

type Departures = Arc<Mutex<Vec<(Time, String, String)>>>;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

async fn start(stream: &Memory, permits: impl Permits, interval: Duration) -> (Shaper, Departures) {
    start_with(stream, permits, interval, Options::new(), true).await
}

/// Starts a shaper. Unless entries `are_done` after their departure, they are acknowledged separately.
async fn start_with(
    stream: &Memory,
    permits: impl Permits,
    interval: Duration,
    options: Options,
    are_done: bool,
) -> (Shaper, Departures) {
    let departures = Departures::default();
    let noted = Arc::clone(&departures);

    let sink = move |entry: &Delivery, at| {
        let key = entry.key().map(|key| text(key)).unwrap_or_default();
        noted.lock().unwrap().push((at, key, text(entry.payload())));
        are_done
    };

    let consumer = Consumer::join(stream, "g", options).await.unwrap();
    (
        Shaper::start(consumer, permits, interval, sink).unwrap(),
        departures,
    )
}

async fn append(stream: &Memory, key: &str, count: usize) {
    let records = (0..count).map(|number| Record::new(number.to_string()).with_key(key.to_owned()));
    assert!(stream.append(records.collect()).await.iter().all(Result::is_ok));
}

fn eventually(what: &str, condition: impl FnMut() -> bool) {
    tokio::task::block_in_place(|| testkit::eventually(Duration::from_secs(30), what, condition));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn departures_of_all_consumers_keep_their_distance() {
    let stream = Memory::new("s");
    let permits = LocalPermits::default();
    let interval = Duration::from_micros(500);

    for key in 0..40 {
        append(&stream, &format!("k{key}"), 10).await;
    }

    let mut shapers = Vec::new();
    for _ in 0..3 {
        shapers.push(start(&stream, permits.clone(), interval).await);
    }

    let count = || {
        shapers
            .iter()
            .map(|(_, departures)| departures.lock().unwrap().len())
            .sum::<usize>()
    };

    eventually("all depart", || count() == 400);
    let mut times: Vec<Time> = shapers
        .iter()
        .flat_map(|(_, all)| all.lock().unwrap().iter().map(|it| it.0).collect::<Vec<_>>())
        .collect();

    times.sort_unstable();
    assert!(
        times
            .array_windows()
            .all(|&[time, next]| next.since(time) >= interval),
        "{times:?}"
    );

    for (shaper, _) in shapers {
        shaper.stop().await.unwrap();
    }
    assert_eq!(stream.waiting("g").await.unwrap(), 0);
}

/// An interval of whole milliseconds, or of fractions of a second, is never rounded to zero.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_rate_lets_entries_go_too() {
    let stream = Memory::new("s");
    append(&stream, "k", 3).await;
    let interval = Duration::from_millis(120);
    let (shaper, departures) = start(&stream, LocalPermits::default(), interval).await;
    eventually("all depart", || departures.lock().unwrap().len() == 3);

    let times: Vec<Time> = departures.lock().unwrap().iter().map(|it| it.0).collect();
    assert!(
        times
            .array_windows()
            .all(|&[time, next]| next.since(time) >= interval),
        "{times:?}"
    );
    shaper.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_with_many_entries_delays_no_other() {
    let stream = Memory::new("s");
    append(&stream, "flood", 3_000).await;

    for key in 0..50 {
        append(&stream, &format!("k{key}"), 3).await;
    }

    let (shaper, departures) = start(&stream, LocalPermits::default(), Duration::from_micros(50)).await;
    let others = || {
        departures
            .lock()
            .unwrap()
            .iter()
            .filter(|it| it.1 != "flood")
            .count()
    };

    eventually("all others depart", || others() == 150);
    let departures = departures.lock().unwrap().clone();
    let last = departures.iter().rposition(|it| it.1 != "flood").unwrap();
    let flood = departures[..last].iter().filter(|it| it.1 == "flood").count();
    assert!(flood < 100, "{flood} of the flood went before the others");

    let of_one: Vec<_> = departures
        .iter()
        .filter(|it| it.1 == "k7")
        .map(|it| it.2.clone())
        .collect();

    assert_eq!(of_one, ["0", "1", "2"]);
    drop(shaper);
}

/// A consumer whose entries wait for long is not treated as dead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_waits_longer_than_it_may_be_handled_departs_once() {
    let stream = Memory::new("s");
    let interval = Duration::from_millis(100);

    for key in 0..6 {
        append(&stream, &format!("k{key}"), 1).await;
    }

    let options = Options::new().ack_timeout(Duration::from_millis(20)).retry(
        Backoff::times(100)
            .first(Duration::ZERO)
            .max_delay(Duration::ZERO),
    );
    let (shaper, departures) = start_with(&stream, LocalPermits::default(), interval, options, true).await;
    eventually("all depart", || departures.lock().unwrap().len() >= 6);
    shaper.stop().await.unwrap();

    let mut keys: Vec<String> = departures.lock().unwrap().iter().map(|it| it.1.clone()).collect();
    keys.sort_unstable();
    assert_eq!(keys, ["k0", "k1", "k2", "k3", "k4", "k5"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unacknowledged_departure_is_repeated() {
    let stream = Memory::new("s");
    append(&stream, "k", 2).await;
    let options = Options::new().ack_timeout(Duration::from_millis(50)).retry(
        Backoff::times(100)
            .first(Duration::ZERO)
            .max_delay(Duration::ZERO),
    );
    let permits = LocalPermits::default();
    let (shaper, departures) = start_with(&stream, permits, Duration::from_micros(100), options, false).await;

    eventually("it comes again", || departures.lock().unwrap().len() >= 2);
    assert!(
        departures.lock().unwrap()[..2].iter().all(|it| it.2 == "0"),
        "the next of its key has to wait"
    );
    drop(shaper);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_key_departs_in_order_also_without_waiting_for_acknowledgements() {
    const COUNT: usize = 5_000;

    let stream = Memory::new("s");
    append(&stream, "k", COUNT).await;
    let options = Options::new().max_in_flight_per_key(1_000);
    let permits = LocalPermits::default();
    let (shaper, departures) = start_with(&stream, permits, Duration::from_micros(20), options, true).await;
    eventually("all depart", || departures.lock().unwrap().len() >= COUNT);
    shaper.stop().await.unwrap();

    let numbers: Vec<usize> = departures
        .lock()
        .unwrap()
        .iter()
        .map(|it| it.2.parse().unwrap())
        .collect();

    assert!(numbers.iter().copied().eq(0..COUNT), "{numbers:?}");
    assert_eq!(stream.waiting("g").await.unwrap(), 0);
}

/// Permits whose windows started a second before the shaper gets them.
#[derive(Debug, Default)]
struct LatePermits(LocalPermits);

impl Permits for LatePermits {
    async fn lease(&self, length: Duration) -> streams::Result<(Time, Time)> {
        let (start, end) = self.0.lease(length).await?;
        Ok([start, end]
            .map(|time| Time::from_nanos(time.as_nanos() - 1_000_000_000))
            .into())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shaper_that_is_late_for_its_window_does_not_wait_for_an_interval() {
    let stream = Memory::new("s");
    append(&stream, "k", 1).await;

    let (shaper, _) = start(&stream, LatePermits::default(), Duration::from_hours(1)).await;
    eventually("the record departs", || shaper.departed() == 1);
    shaper.stop().await.unwrap();
}

/// Permits whose replies take 50 ms.
#[derive(Clone, Debug, Default)]
struct DistantPermits(LocalPermits);

impl Permits for DistantPermits {
    async fn lease(&self, length: Duration) -> streams::Result<(Time, Time)> {
        let window = self.0.lease(length).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        window
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn distant_permits_release_the_last_records_without_exceeding_the_rate() {
    let (stream, permits) = (Memory::new("s"), DistantPermits::default());
    let interval = Duration::from_millis(5);
    let (_first, departures) = start(&stream, permits.clone(), interval).await;
    let (_second, other_departures) = start(&stream, permits, interval).await;
    for key in 0..10 {
        append(&stream, &key.to_string(), 1).await;
    }

    let mut all = Vec::new();
    eventually("all records have departed", || {
        all.append(&mut departures.lock().unwrap());
        all.append(&mut other_departures.lock().unwrap());
        all.len() >= 10
    });
    all.sort();
    assert!(
        all.array_windows()
            .all(|[one, next]| next.0.since(one.0) >= interval)
    );
}

/// Permits that reply immediately with a window that is already over, and record the requested lengths.
#[derive(Clone, Debug, Default)]
struct ExpiredPermits(Arc<Mutex<Vec<Duration>>>);

impl Permits for ExpiredPermits {
    async fn lease(&self, length: Duration) -> streams::Result<(Time, Time)> {
        self.0.lock().unwrap().push(length);
        Ok((Time::ZERO, Time::from_nanos(1)))
    }
}

/// The unused part of a window is lost to other shapers, so only distant permits justify more than 20 ms.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nearby_permits_keep_short_windows_however_often_the_shaper_is_late() {
    let (stream, permits) = (Memory::new("s"), ExpiredPermits::default());
    let interval = Duration::from_millis(1);
    append(&stream, "k", 1).await;

    let _shaper = start(&stream, permits.clone(), interval).await;
    eventually("the shaper has missed 30 windows", || {
        permits.0.lock().unwrap().len() >= 30
    });

    // The median ignores a reply that was slow because the machine is busy.
    let mut lengths = permits.0.lock().unwrap()[..30].to_vec();
    lengths.sort();
    assert!(lengths[15] <= interval + Duration::from_millis(20), "{lengths:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_of_the_sink_is_a_failed_attempt_that_nothing_of_its_key_overtakes() {
    let stream = Memory::new("s");
    for key in ["a", "k", "z"] {
        append(&stream, key, 10).await;
    }
    let consumer = Consumer::join(&stream, "g", Options::new().max_in_flight_per_key(10))
        .await
        .unwrap();

    let released = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&released);
    let sink = move |entry: &Delivery, _| {
        if entry.key().is_some_and(|key| key != "k") {
            return true;
        }
        assert!(
            entry.payload() != "3" || entry.attempt() > 1,
            "the sink fails once"
        );
        noted.lock().unwrap().push(text(entry.payload()));
        true
    };
    let shaper = Shaper::start(consumer, LocalPermits::default(), Duration::from_micros(20), sink).unwrap();

    eventually("all are acknowledged", || shaper.consumer().stats().acked == 30);
    assert_eq!(released.lock().unwrap().concat(), "0123456789");
    assert_eq!(shaper.consumer().stats().failed, 1);
}
