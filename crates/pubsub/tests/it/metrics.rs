//! Metrics and traces of a bus.

use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use pubsub::{Bus, Memory, Message, Options};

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
