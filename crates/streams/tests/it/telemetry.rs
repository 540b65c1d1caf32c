//! What operators see of entries that cannot be handled.

use std::{collections::BTreeMap, fs, sync::Arc, time::Duration};

use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use streams::{
    Consumer, Error, Handoff, Memory, Options, Record, Result, Shaper, Stream, handoff::Target, metrics,
    shaper::LocalPermits,
};
use tokio::sync::Notify;

/// Fails an entry, and does not finish its second attempt, after which it is a dead letter.
async fn fail_twice() {
    let orders = Memory::new("orders");
    let dead = Memory::new("dead");
    orders.append(vec![Record::new("paid")]).await;

    let options = Options::new()
        .attempts(2)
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
    let folder = testkit::Scratch::new().unwrap();
    let path = folder.path().join("log");
    let file = Arc::new(fs::File::create(&path).unwrap());
    let subscriber = || tracing_subscriber::fmt().with_ansi(false);

    // With a single subscriber, threads without one would decide for all whether an event is created.
    let _second = tracing::Dispatch::new(subscriber().with_writer(std::io::sink).finish());
    // All tasks run on this thread.
    let _guard = tracing::subscriber::set_default(subscriber().with_writer(file).finish());
    fail_twice().await;

    let log = fs::read_to_string(path).unwrap();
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

    let folder = testkit::Scratch::new().unwrap();
    let path = folder.path().join("log");
    let file = Arc::new(fs::File::create(&path).unwrap());
    let subscriber = || {
        tracing_subscriber::fmt()
            .with_ansi(false)
            .with_max_level(tracing::Level::DEBUG)
    };

    // With a single subscriber, threads without one would decide for all whether a span is created.
    let _second = tracing::Dispatch::new(subscriber().with_writer(std::io::sink).finish());
    let dispatch = tracing::Dispatch::new(subscriber().with_writer(file).finish());
    let _guard = tracing::dispatcher::set_default(&dispatch);

    let record = Record::new("paid").with_header("traceparent", TRACEPARENT);
    let join = async |records| {
        let orders = Memory::new("orders");
        orders.append(records).await;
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
        call("run");
        async { Ok::<_, Error>(()) }
    };
    consumer.run_until(called.notified(), handle).await.unwrap();

    let handoff = Handoff::builder().build(Flaky(std::sync::Once::new()), Memory::new("hints"));
    let handoff = handoff.await.unwrap();
    handoff.send(record.clone()).await.unwrap();
    handoff.drained().await;

    // The first departure gives the subscriber to the thread of the shaper.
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

    let log = fs::read_to_string(path).unwrap();
    for caller in ["process", "run", "replay", "shaper"] {
        let line = log
            .lines()
            .find(|line| line.ends_with(&format!("called by {caller}")))
            .unwrap();
        assert!(line.contains("patterns.streams.handle{stream="), "{line}");
        assert_eq!(
            line.contains(&format!("traceparent={TRACEPARENT:?}")),
            caller != "run",
            "{line}"
        );
    }
}

#[test]
fn entries_are_counted_by_stream_and_group() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();

    metrics::with_local_recorder(&recorder, || runtime.block_on(fail_twice()));
    let snapshot = snapshotter.snapshot().into_vec();
    let orders = snapshot
        .iter()
        .filter(|(key, ..)| key.key().labels().any(|label| label.value() == "orders"));

    let values: BTreeMap<String, &DebugValue> = orders
        .map(|(key, _, _, value)| {
            let labels = key.key().labels().skip(1).map(metrics::Label::value);
            // This counter has the same labels as the gauge.
            let suffix = key
                .key()
                .name()
                .ends_with("failed_cleanups")
                .then_some("cleanups");
            (labels.chain(suffix).collect::<Vec<_>>().join(" "), value)
        })
        .collect();

    let none = DebugValue::Counter(0);
    let one = DebugValue::Counter(1);
    let two = DebugValue::Counter(2);

    // An increase is computed from two values, so counters begin with zero.
    let expected = [
        ("ack acked orders billing", &none),
        ("ack late orders billing", &none),
        ("append appended orders", &one),
        ("drop dropped orders billing", &none),
        ("fail dead orders billing", &one),
        ("fail failed orders billing", &two),
        ("orders billing", &DebugValue::Gauge(1.0.into())),
        ("orders billing cleanups", &none),
        ("take delivered orders billing", &two),
        ("take lost orders billing", &none),
    ];

    assert_eq!(
        values,
        expected.map(|(labels, value)| (labels.to_owned(), value)).into()
    );
}

#[test]
fn a_record_that_was_refused_is_not_counted_as_appended() {
    let recorder = DebuggingRecorder::new();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let orders = Memory::with_capacity("orders", 1, 2);
    let append = orders.append(vec![Record::new("paid"); 3]);
    let places = metrics::with_local_recorder(&recorder, || runtime.block_on(append));

    assert_eq!(
        places.iter().map(Result::is_ok).collect::<Vec<_>>(),
        [true, true, false]
    );

    let snapshot = recorder.snapshotter().snapshot().into_vec();
    assert_eq!(
        snapshot.iter().map(|(.., value)| value).collect::<Vec<_>>(),
        [&DebugValue::Counter(2)]
    );
}
