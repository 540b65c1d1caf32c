//! What operators see of entries that cannot be handled.

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use streams::{
    Backoff, Consumer, DeadLetters, Error, Handoff, Memory, Options, Record, Result, Shaper, Stream,
    handoff::Target, shaper::LocalPermits,
};
use testkit::{DebugValue, Log, Recorder};
use tokio::{sync::Notify, time::timeout};

use crate::link::{Link, pass};

/// Fails an entry, and does not finish its second attempt, after which it is a dead letter.
async fn fail_twice() {
    let orders = Memory::new("orders");
    let dead = Memory::new("dead");
    orders.append(vec![Record::new("paid")]).await.all().unwrap();

    let options = Options::new()
        .retry(Backoff::times(2))
        .ack_timeout(Duration::from_secs(1))
        .dead_letters(dead.clone());
    let billing = Consumer::join(&orders, "billing", options).await.unwrap();
    assert_eq!(orders.waiting("billing").await.unwrap(), 1);

    let taken = billing.take(1).await.unwrap();
    assert!(billing.fail(&taken[0], "no money"));

    let _held = billing.take(1).await.unwrap();
    let people = Consumer::join(&dead, "people", Options::new()).await.unwrap();
    people.take(1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn failed_attempts_are_warnings_and_dead_letters_are_errors() {
    let log = Log::start();
    fail_twice().await;

    let log = log.text();
    let lines: Vec<_> = log
        .lines()
        .filter(|line| line.contains(" patterns.streams: "))
        .collect();

    let expected = [
        (" WARN ", "attempt=1 reason=\"no money\""),
        (
            " WARN ",
            "attempt=2 reason=\"no answer within the time for handling it\"",
        ),
        (
            " ERROR ",
            "attempt=2 reason=\"no answer within the time for handling it\"",
        ),
    ];

    assert_eq!(lines.len(), expected.len(), "{log}");

    for (line, (level, rest)) in lines.iter().zip(expected) {
        assert!(line.contains(level) && line.contains(rest), "{line}");
        assert!(
            line.contains("stream=\"orders\" group=\"billing\" place=0/"),
            "{line}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_logged_at_its_start_once_a_minute_and_at_its_end() {
    let log = Log::start();

    let orders = Link::to(&Memory::new("orders"));
    let billing = Consumer::join(&orders, "billing", Options::new()).await.unwrap();
    tokio::spawn(streams::report_backlog(orders.clone(), "billing", Options::new()));
    for (is_down, seconds) in [(false, 5), (true, 90), (false, 90)] {
        orders.faults(|faults| faults.is_down = is_down);
        pass(Duration::from_secs(seconds)).await;
    }

    let log = log.text();
    for subject in ["a consumer", "the backlog"] {
        let lines = log.lines().filter(|line| line.contains(subject));
        let levels: Vec<_> = lines.filter_map(|line| line.split_whitespace().nth(1)).collect();
        assert_eq!(levels, ["WARN", "WARN", "INFO"], "{log}");
    }

    let failures = billing.stats().errors;
    assert!(
        failures > 100 && log.contains(&format!("failures={failures}")),
        "{log}"
    );
    assert!(
        log.contains("the link is down") && log.contains("seconds=60"),
        "{log}"
    );
}

/// A target that takes only hints.
#[derive(Debug)]
struct Flaky(std::sync::Once);

impl Target for Flaky {
    async fn deliver(&self, _: &Record) -> Result<()> {
        let mut result = Ok(());
        self.0.call_once(|| result = Err(Error::transient("down")));
        result.inspect(|()| tracing::info!("called by replay"))
    }
}

#[tokio::test]
async fn handlers_run_in_a_span_with_the_trace_context_of_their_record() {
    const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    let log = Log::at(tracing::Level::DEBUG);

    let record = Record::new("paid").with_header("traceparent", TRACEPARENT);
    let join = async |records| {
        let orders = Memory::new("orders");
        orders.append(records).await.all().unwrap();
        Consumer::join(&orders, "billing", Options::new()).await.unwrap()
    };
    let called = Arc::new(Notify::new());
    let call = |caller: &str| {
        tracing::info!("called by {caller}");
        called.notify_one();
    };

    let consumer = join(vec![record.clone()]).await;
    let handle = async |_| {
        tokio::task::yield_now().await;
        call("process");
        Ok(())
    };
    consumer.process_until(called.notified(), handle).await.unwrap();

    let consumer = join(vec![Record::new("paid")]).await;
    let handle = |_| {
        call("untraced");
        async { Ok(()) }
    };
    consumer.process_until(called.notified(), handle).await.unwrap();

    let handoff = Handoff::builder().build(Flaky(std::sync::Once::new()), Memory::new("hints"));
    let handoff = handoff.await.unwrap();
    handoff.send(record.clone()).await.unwrap();
    handoff.drained().await;

    // The first departure gives the subscriber to the thread of the shaper.
    let dispatch = tracing::Dispatch::default();
    let departed = Arc::clone(&called);
    let mut guard = None;
    let sink = move |_: &streams::Delivery, _| {
        if guard.is_none() {
            guard = Some(tracing::dispatcher::set_default(&dispatch));
        } else {
            tracing::info!("called by shaper");
            departed.notify_one();
        }
        true
    };
    let consumer = join(vec![record; 2]).await;
    let shaper = Shaper::start(consumer, LocalPermits::default(), Duration::from_millis(1), sink).unwrap();
    called.notified().await;
    shaper.stop().await.unwrap();

    let log = log.text();
    for caller in ["process", "untraced", "replay", "shaper"] {
        let line = log
            .lines()
            .find(|line| line.ends_with(&format!("called by {caller}")))
            .unwrap();
        assert!(line.contains("patterns.streams.handle{stream="), "{line}");
        assert_eq!(
            line.contains(&format!("traceparent={TRACEPARENT:?}")),
            caller != "untraced",
            "{line}"
        );
    }
}

#[test]
fn entries_are_counted_by_stream_and_group() {
    let recorder = Recorder::start();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();

    runtime.block_on(fail_twice());
    let snapshot = recorder.take();
    assert!(snapshot.is_described(), "{snapshot:?}");
    let orders = snapshot.0.iter().filter(|series| series.has("orders"));

    let values: BTreeMap<String, &DebugValue> = orders
        .map(|series| {
            let labels = series.label_values().into_iter().skip(1);
            // The other metrics all have the same labels.
            let suffix = series.name().rsplit('.').next().filter(|name| *name != "entries");
            (labels.chain(suffix).collect::<Vec<_>>().join(" "), &series.value)
        })
        .collect();

    let none = DebugValue::Counter(0);
    let one = DebugValue::Counter(1);
    let two = DebugValue::Counter(2);

    // An increase is computed from two values, so counters begin with zero.
    let expected = [
        ("ack acked orders billing", &none),
        ("ack late orders billing", &none),
        ("append append_cancelled orders", &none),
        ("append append_failed orders", &none),
        ("append appended orders", &one),
        ("drop dropped orders billing", &none),
        ("fail dead orders billing", &one),
        ("fail failed orders billing", &two),
        ("orders billing failed_cleanups", &none),
        (
            "orders billing oldest_waiting_seconds",
            &DebugValue::Gauge(0.0.into()),
        ),
        ("orders billing waiting", &DebugValue::Gauge(1.0.into())),
        ("take delivered orders billing", &two),
        ("take lost orders billing", &none),
    ];

    assert_eq!(
        values,
        expected.map(|(labels, value)| (labels.to_owned(), value)).into()
    );
}

/// The changes of the metrics of the stream `orders` since the last call, by outcome or else by name.
fn read(recorder: &Recorder) -> BTreeMap<String, u64> {
    let mut values = BTreeMap::new();
    let snapshot = recorder.take();
    for series in snapshot.0.iter().filter(|series| series.has("name=orders")) {
        let name = series.name().trim_start_matches("patterns.streams.");
        let key = series.label("outcome").unwrap_or(name);
        values.insert(key.to_owned(), series.number() as u64);
    }
    values
}

#[tokio::test]
async fn a_record_that_was_refused_is_counted_as_failed() {
    let recorder = Recorder::start();
    let orders = Memory::with_capacity("orders", 1, 3);

    orders.try_append(Record::new("paid")).unwrap();
    let ids = orders.append(vec![Record::new("paid"); 3]).await;
    assert_eq!(
        ids.iter().map(Result::is_ok).collect::<Vec<_>>(),
        [true, true, false]
    );
    orders.try_append(Record::new("paid")).unwrap_err();

    let counts = read(&recorder);
    assert_eq!(
        ["appended", "append_failed", "append_cancelled"].map(|outcome| counts[outcome]),
        [3, 2, 0]
    );
}

#[tokio::test(start_paused = true)]
async fn skipped_copies_are_counted() {
    let recorder = Recorder::start();
    let orders = Memory::new("orders");
    let options = Options::new().skip_copies();
    let billing = Consumer::join(&orders, "billing", options).await.unwrap();
    assert_eq!(read(&recorder)["skipped"], 0);

    orders
        .append(vec![Record::new("paid").with_key("ann"); 5])
        .await
        .all()
        .unwrap();
    billing.take(5).await.unwrap();
    let counts = read(&recorder);
    assert_eq!(["delivered", "skipped"].map(|outcome| counts[outcome]), [1, 4]);
}

#[tokio::test(start_paused = true)]
async fn the_gauges_follow_waiting_and_dead_records() {
    let recorder = Recorder::start();
    let gauges_after = async |seconds| {
        let _ = timeout(Duration::from_secs(seconds), pending::<()>()).await;
        let values = read(&recorder);
        ["waiting", "oldest_waiting_seconds", "dead_now"].map(|name| values[name])
    };

    let (orders, dead) = (Memory::new("orders"), Memory::new("dead"));
    let options = Options::new()
        .ack_timeout(Duration::from_hours(1))
        .dead_letters(dead.clone());
    let billing = Consumer::join(&orders, "billing", options.clone()).await.unwrap();
    let report = tokio::spawn(streams::report_backlog(orders.clone(), "billing", options));
    assert_eq!(gauges_after(5).await, [0, 0, 0]);

    // The reports at 10 s and at 70 s are the first to see these records.
    orders.append_one(Record::new("old")).await.unwrap();
    assert_eq!(gauges_after(60).await, [1, 50, 0]);
    orders.append_one(Record::new("young")).await.unwrap();
    assert_eq!(gauges_after(30).await, [2, 80, 0]);

    let mut taken = billing.take(2).await.unwrap();
    taken.sort_by(|one, other| one.payload().cmp(other.payload()));
    assert!(billing.reject(&taken[0], "no such customer"));
    assert_eq!(gauges_after(10).await, [1, 30, 1]);

    // A group without consumers goes on ageing.
    billing.abandon();
    DeadLetters::new(&dead, &orders).discard(|_| true).await.unwrap();
    assert_eq!(gauges_after(10).await, [1, 40, 0]);

    orders.close().await.unwrap();
    timeout(Duration::from_secs(60), report).await.unwrap().unwrap();
}
