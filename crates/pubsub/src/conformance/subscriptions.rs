//! Conformance cases. Which subscription gets which messages, and from when on.
//!
//! Each case gets a [`Fixture`] with two handles of a fresh bus, and panics if the bus breaks its contract.
//! `done` unwraps a result that must be `Ok`. `publish_numbers` publishes the payloads "0", "1" and so on.
//! `needs` skips a case on backends without a capability. In a pattern, `*` matches one segment of a topic,
//! and `>` all remaining ones.

use std::{future::poll_fn, task::Poll};

use super::{Case, Fixture, done, expect_numbers, message, next_message, next_payload, pattern, require};
use crate::{Event, Options};

pub(super) fn cases() -> Vec<Case> {
    let mut cases = backends::cases![
        a_new_subscription_gets_no_earlier_messages,
        a_publisher_may_subscribe,
        each_subscription_gets_each_message,
        overlapping_patterns_get_each_message_once,
        equal_patterns_get_each_message_once,
        a_subscription_that_ends_leaves_the_others,
        a_renewed_subscription_gets_new_messages,
        a_later_subscription_gets_new_messages,
        a_hundred_subscriptions_are_served,
        a_subscription_begins_in_the_middle_without_holes,
        asking_and_giving_up_loses_nothing,
        what_comes_is_counted,
        nothing_comes_of_nothing,
    ];

    let shared = Case::new("another_process_is_heard", |fixture| {
        Box::pin(another_process_is_heard(fixture))
    });

    cases.push(shared.needs(|capability| require(capability.shared, "other processes")));

    cases
}

async fn a_new_subscription_gets_no_earlier_messages(fixture: Fixture) {
    fixture.publish("a", "before").await;
    let mut subscription = fixture.subscribe("a").await;
    fixture.publish("a", "after").await;
    assert_eq!(next_payload(&mut subscription).await, "after");
}

async fn a_publisher_may_subscribe(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    fixture.publish("a", "1").await;
    done(fixture.other.publish(message("a", "2")).await);
    let mut received = [
        next_payload(&mut subscription).await,
        next_payload(&mut subscription).await,
    ];
    // The messages come from two handles, so their order is not fixed.
    received.sort();
    assert_eq!(received, ["1", "2"]);
}

/// A message reaches a subscription on another connection.
async fn another_process_is_heard(fixture: Fixture) {
    let options = Options::new();
    let mut subscription = done(fixture.other.subscribe(&pattern("a.>"), options).await);
    fixture.publish("a.b", "1").await;
    assert_eq!(next_payload(&mut subscription).await, "1");
}

async fn each_subscription_gets_each_message(fixture: Fixture) {
    let mut subscriptions = [
        fixture.subscribe("a.b").await,
        fixture.subscribe("a.*").await,
        fixture.subscribe(">").await,
    ];

    fixture.publish_numbers("a.b", 100).await;
    for subscription in &mut subscriptions {
        expect_numbers(subscription, 100).await;
    }
}

async fn overlapping_patterns_get_each_message_once(fixture: Fixture) {
    let mut some = fixture.subscribe("a.*.c").await;
    let mut all = fixture.subscribe("a.>").await;

    for topic in ["a.b.c", "a.b.d", "a.c", "a.x.c"] {
        fixture.publish(topic, topic).await;
    }

    assert_eq!(
        (next_payload(&mut some).await, next_payload(&mut some).await),
        ("a.b.c".into(), "a.x.c".into())
    );

    for topic in ["a.b.c", "a.b.d", "a.c", "a.x.c"] {
        assert_eq!(next_payload(&mut all).await, topic);
    }
}

async fn equal_patterns_get_each_message_once(fixture: Fixture) {
    let mut subscriptions = [fixture.subscribe("a.*").await, fixture.subscribe("a.*").await];
    fixture.publish_numbers("a.b", 10).await;
    for subscription in &mut subscriptions {
        expect_numbers(subscription, 10).await;
    }
}

async fn a_subscription_that_ends_leaves_the_others(fixture: Fixture) {
    let first = fixture.subscribe("a.*").await;
    let mut second = fixture.subscribe("a.*").await;
    fixture.publish("a.b", "1").await;
    drop(first);
    fixture.publish("a.b", "2").await;
    assert_eq!(
        (next_payload(&mut second).await, next_payload(&mut second).await),
        ("1".into(), "2".into())
    );
}

async fn a_renewed_subscription_gets_new_messages(fixture: Fixture) {
    for round in ["1", "2", "3"] {
        let mut subscription = fixture.subscribe("a.*").await;
        fixture.publish("a.b", round).await;
        assert_eq!(next_payload(&mut subscription).await, round);
        drop(subscription);
        // No subscription exists now. That of the next round must not get this message.
        fixture.publish("a.b", "nobody's").await;
    }
}

async fn a_later_subscription_gets_new_messages(fixture: Fixture) {
    let mut first = fixture.subscribe("a.*").await;
    for round in 0..10 {
        fixture.publish("a.b", "before").await;
        let mut later = fixture.subscribe("a.*").await;
        fixture.publish("a.b", &round.to_string()).await;
        assert_eq!(next_payload(&mut later).await, round.to_string());
        assert_eq!(next_payload(&mut first).await, "before");
        assert_eq!(next_payload(&mut first).await, round.to_string());
    }
}

async fn a_hundred_subscriptions_are_served(fixture: Fixture) {
    let mut subscriptions = Vec::new();
    for n in 0..100 {
        subscriptions.push(fixture.subscribe(&format!("a.{n}")).await);
    }

    for n in 0..100 {
        fixture.publish(&format!("a.{n}"), &n.to_string()).await;
    }

    for (n, subscription) in subscriptions.iter_mut().enumerate() {
        assert_eq!(next_payload(subscription).await, n.to_string());
    }
}

/// A subscription that starts during publishing misses nothing after its first message.
async fn a_subscription_begins_in_the_middle_without_holes(fixture: Fixture) {
    let publisher = fixture.clone();
    let publishing = tokio::spawn(async move { publisher.publish_numbers("a", 3_000).await });
    let mut subscription = fixture.subscribe("a").await;
    publishing.await.unwrap_or_else(|error| panic!("{error}"));
    // The subscription gets at least this message, even if it began after all the others.
    fixture.publish("a", "3000").await;

    let mut last = next_message(&mut subscription).await.origin().sequence;
    // Sequence numbers start at 1, so the last of the 3,001 messages has this one.
    while last < 3_001 {
        let next = next_message(&mut subscription).await.origin().sequence;
        assert_eq!(next, last + 1);
        last = next;
    }
}

/// `next` is cancel-safe.
async fn asking_and_giving_up_loses_nothing(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    let publisher = fixture.clone();
    let publishing = tokio::spawn(async move { publisher.publish_numbers("a", 500).await });

    let mut received = 0;
    while received < 500 {
        // Polls once, and drops the call if no event is ready.
        let polled = {
            let mut next = std::pin::pin!(subscription.next());
            poll_fn(|context| Poll::Ready(next.as_mut().poll(context))).await
        };

        match polled {
            Poll::Ready(Some(Event::Message(message))) => {
                assert_eq!(message.payload(), &received.to_string());
                received += 1;
            }
            Poll::Ready(other) => panic!("expected a message, got {other:?}"),
            Poll::Pending => tokio::task::yield_now().await,
        }
    }

    publishing.await.unwrap_or_else(|error| panic!("{error}"));
}

/// `stats` counts the delivered messages.
async fn what_comes_is_counted(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    fixture.publish_numbers("a", 7).await;
    expect_numbers(&mut subscription, 7).await;
    let stats = subscription.stats();
    assert_eq!((stats.delivered, stats.lost, stats.gaps), (7, 0, 0));
}

/// `try_next` returns `None` while no message is queued.
async fn nothing_comes_of_nothing(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    assert!(subscription.try_next().is_none());
    fixture.publish("a", "1").await;
    assert_eq!(next_payload(&mut subscription).await, "1");
    assert!(subscription.try_next().is_none());
}
