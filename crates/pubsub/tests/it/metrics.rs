//! Metrics and traces of a bus.

use std::time::Duration;

use pubsub::{Bus, Memory, Message, Options, Overflow};
use testkit::{DebugValue, Recorder};
use tokio::time::timeout;

#[test]
fn messages_are_counted_by_how_they_ended() {
    let recorder = Recorder::start();
    testkit::block_on(async {
        let bus = Memory::new();
        let mut subscription = bus
            .subscribe(&"a".parse().unwrap(), Options::new().capacity(2))
            .await
            .unwrap();

        for _ in 0..5 {
            bus.publish(Message::new(&"a".parse().unwrap(), ""))
                .await
                .unwrap();
        }

        bus.close().await.unwrap();
        bus.publish(Message::new(&"a".parse().unwrap(), ""))
            .await
            .unwrap_err();
        while subscription.next().await.is_some() {}
    });

    let counters = recorder.take();
    let counted =
        |name, outcome: &str| counters.count(name, &[&format!("outcome={outcome}"), "backend=memory"]);

    let published = |outcome| counted("patterns.pubsub.published", outcome);
    let received = |outcome| counted("patterns.pubsub.received", outcome);
    assert_eq!((published("ok"), published("closed")), (5, 1));
    assert_eq!(
        (received("delivered"), received("lost"), received("gaps")),
        (2, 3, 0)
    );
}

/// The changes of the counters with these outcomes since the last call. Each must exist, and have a help text.
fn counts<const N: usize>(recorder: &Recorder, outcomes: [&str; N]) -> [u64; N] {
    let counters = recorder.take();
    outcomes.map(|outcome| {
        let found = counters.0.iter().find(|series| series.has(outcome));
        match found.map(|series| (series.has_help, &series.value)) {
            Some((true, DebugValue::Counter(count))) => *count,
            other => panic!("{outcome}: {other:?}"),
        }
    })
}

#[tokio::test(start_paused = true)]
async fn counters_begin_at_zero_and_include_calls_that_were_dropped() {
    let recorder = Recorder::start();
    let bus = Memory::new();
    assert_eq!(
        counts(&recorder, ["timeout", "unavailable", "cancelled", "lost", "gaps"]),
        [0; 5]
    );

    let options = Options::new().capacity(1).overflow(Overflow::Block);
    let _full = bus.subscribe(&"a".parse().unwrap(), options).await.unwrap();
    let publish = || {
        timeout(
            Duration::from_secs(1),
            bus.publish(Message::new(&"a".parse().unwrap(), "")),
        )
    };
    publish().await.unwrap().unwrap();
    publish().await.unwrap_err();
    assert_eq!(counts(&recorder, ["ok", "cancelled"]), [1, 1]);
}
