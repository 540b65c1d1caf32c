//! Gaps that a backend reports to its subscribers.

use std::sync::Arc;

use pubsub::{
    Cause, Event, Message, Options, Overflow, Subscription,
    backend::{DeliveryBatch, Hub, Publisher},
};

/// Reads all events: numbers are messages, `-n` is a loss of `n`, `?` is a gap, `!` is a gap after a move,
/// and `.` is the end.
///
/// The subscription takes its events in batches, so this also checks that its counters never run ahead of them.
fn read(subscription: &mut Subscription) -> String {
    let mut text = String::new();
    let mut received = subscription.stats();
    while let Some(event) = subscription.try_next() {
        match event {
            Event::Message(_) => received.delivered += 1,
            Event::Lagged(lost) => received.lost += lost,
            Event::Gap(_) => received.gaps += 1,
            Event::Closed => {}
        }
        assert_eq!(subscription.stats(), received, "after {text:?} and {event:?}");

        text += &match event {
            Event::Message(message) => message.origin().sequence.to_string(),
            Event::Lagged(lost) => format!("-{lost}"),
            Event::Gap(Cause::Moved) => "!".to_owned(),
            Event::Gap(_) => "?".to_owned(),
            Event::Closed => ".".to_owned(),
        };
    }

    text
}

/// Runs `script` on a hub with a capacity of two. `m` is a message; `?` and `!` are gaps.
fn check(overflow: Overflow, script: &str, wanted: &str) {
    let hub = Hub::new("test");
    let publisher = Publisher::default();
    let options = Options::new().capacity(2).overflow(overflow);
    let mut subscription = hub.subscribe(&"a".parse().unwrap(), &options, None).unwrap();

    let mut got = String::new();
    for step in script.chars() {
        match step {
            'm' => hub
                .try_deliver(
                    publisher.stamp(Message::new(&"a".parse().unwrap(), "")),
                    &mut DeliveryBatch::default(),
                )
                .unwrap(),
            '?' => hub.gap(Cause::Disconnected),
            '!' => hub.gap(Cause::Moved),
            _ => got = got + &read(&mut subscription) + " ",
        }
    }

    hub.close();
    got += &read(&mut subscription);
    assert_eq!(got, wanted, "{overflow}: {script}");
}

#[test]
fn a_gap_is_told_at_its_place() {
    for overflow in [
        Overflow::DropOldest,
        Overflow::DropNewest,
        Overflow::Conflate,
        Overflow::Disconnect,
    ] {
        check(overflow, "?", "?.");
        check(overflow, "m?", "1?.");
        check(overflow, "m?r!m", "1? !2.");
        check(overflow, "m?rm", "1? 2.");
        check(overflow, "??", "?.");
    }
}

#[test]
fn a_gap_among_lost_messages_is_told_all_the_same() {
    check(Overflow::DropOldest, "m?mmm", "-2?34.");
    check(Overflow::DropOldest, "m?m!mm", "-2!34.");
    check(Overflow::DropOldest, "mmmm?", "-234?.");
    check(Overflow::DropNewest, "mmm?m", "12-1?-1.");
    check(Overflow::DropNewest, "mmm?m?m?m", "12-1?-3.");
    check(Overflow::Disconnect, "mmm?m", "12-2.");
}

#[test]
fn counters_include_only_the_events_that_were_received() {
    for overflow in [Overflow::DropOldest, Overflow::DropNewest] {
        let hub = Hub::new("test");
        let options = Options::new().capacity(2).overflow(overflow);
        let mut subscription = hub.subscribe(&"a".parse().unwrap(), &options, None).unwrap();

        for round in 1..=2 {
            let before = subscription.stats();
            for _ in 0..3 {
                let message = Message::new(&"a".parse().unwrap(), "");
                hub.try_deliver(message, &mut DeliveryBatch::default()).unwrap();
            }
            hub.gap(Cause::Disconnected);
            assert_eq!(subscription.stats(), before);

            read(&mut subscription);
            let stats = subscription.stats();
            assert_eq!(
                (stats.delivered, stats.lost, stats.gaps),
                (2 * round, round, round),
                "{overflow}"
            );
        }
    }
}

/// A new message does not replace one with the same key across a gap.
#[test]
fn conflating_does_not_reach_across_a_gap() {
    check(Overflow::Conflate, "m?m", "1?2.");
    check(Overflow::Conflate, "mm?mm", "-12?-14.");
}

#[test]
fn each_of_many_readers_is_told_once() {
    let hub = Hub::new("test");
    let publisher = Publisher::default();

    let subscribe = || {
        hub.subscribe(&"a".parse().unwrap(), &Options::new(), None)
            .unwrap()
    };

    let publish = || {
        let message = publisher.stamp(Message::new(&"a".parse().unwrap(), ""));
        hub.try_deliver(message, &mut DeliveryBatch::default()).unwrap();
    };

    let mut early = subscribe();
    let mut late = subscribe();
    (0..100).for_each(|_| publish());
    assert!(read(&mut early).ends_with("99100"));
    hub.gap(Cause::Moved);

    let mut newcomer = subscribe();
    publish();
    assert_eq!(
        (read(&mut early), read(&mut newcomer)),
        ("!101".into(), "101".into())
    );
    assert!(read(&mut late).ends_with("99100!101"));
}

/// Messages are released when all subscriptions have read them, and when no subscription will read them.
#[test]
fn messages_are_freed_once_no_subscription_needs_them() {
    let hub = Hub::new("test");
    let options = Options::new().capacity(10_000);
    let subscribe = || hub.subscribe(&"a".parse().unwrap(), &options, None).unwrap();
    let mut reads = subscribe();
    let stalled = subscribe();
    let payload: Arc<[u8]> = Arc::from([0; 8]);
    struct Owner(Arc<[u8]>);

    impl AsRef<[u8]> for Owner {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    for _ in 0..1_000 {
        let bytes = bytes::Bytes::from_owner(Owner(Arc::clone(&payload)));
        hub.try_deliver(
            Message::new(&"a".parse().unwrap(), bytes),
            &mut DeliveryBatch::default(),
        )
        .unwrap();
    }

    read(&mut reads);
    assert_eq!(Arc::strong_count(&payload), 1_001);
    drop(stalled);
    assert_eq!(Arc::strong_count(&payload), 1);
}
