//! Metrics and traces of a bus.

use std::time::Duration;

use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use pubsub::{Bus, Memory, Message, Options, Overflow};
use tokio::time::timeout;

#[test]
fn messages_are_counted_by_how_they_ended() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();

    metrics::with_local_recorder(&recorder, || {
        runtime.block_on(async {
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
    });

    let counters = snapshotter.snapshot().into_vec();
    let counted = |name: &str, outcome: &str| {
        let found = counters.iter().find(|(key, ..)| {
            let has = |label, value| key.key().labels().any(|l| l.key() == label && l.value() == value);
            key.key().name() == name && has("outcome", outcome) && has("backend", "memory")
        });

        match found {
            Some((.., DebugValue::Counter(count))) => *count,
            _ => 0,
        }
    };

    let published = |outcome| counted("patterns.pubsub.published", outcome);
    let received = |outcome| counted("patterns.pubsub.received", outcome);
    assert_eq!((published("ok"), published("closed")), (5, 1));
    assert_eq!(
        (received("delivered"), received("lost"), received("gaps")),
        (2, 3, 0)
    );
}

/// The changes of the counters with these outcomes since the last call. Each must exist, and have a help text.
fn counts<const N: usize>(recorder: &DebuggingRecorder, outcomes: [&str; N]) -> [u64; N] {
    let counters = recorder.snapshotter().snapshot().into_vec();
    outcomes.map(|outcome| {
        let found = counters
            .iter()
            .find(|(key, ..)| key.key().labels().any(|label| label.value() == outcome));
        match found {
            Some((_, _, Some(_help), DebugValue::Counter(count))) => *count,
            other => panic!("{outcome}: {other:?}"),
        }
    })
}

#[tokio::test(start_paused = true)]
async fn counters_begin_at_zero_and_include_calls_that_were_dropped() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);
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
