//! Which subscription gets which messages, and from when on.

use std::{future::poll_fn, task::Poll};

use super::{Case, Fixture, done, expect_numbers, message, payload, receive};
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

    let shared = Case::new("another_process_is_heard", |f| {
        Box::pin(another_process_is_heard(f))
    });

    cases.push(shared.needs(|capability| {
        if capability.shared {
            Ok(())
        } else {
            Err("other processes")
        }
    }));

    cases
}

async fn a_new_subscription_gets_no_earlier_messages(f: Fixture) {
    f.publish("a", "before").await;
    let mut subscription = f.subscribe("a").await;
    f.publish("a", "after").await;
    assert_eq!(payload(&mut subscription).await, "after");
}

async fn a_publisher_may_subscribe(f: Fixture) {
    let mut subscription = f.subscribe("a").await;
    f.publish("a", "1").await;
    done(f.other.publish(message("a", "2")).await);
    let mut got = [payload(&mut subscription).await, payload(&mut subscription).await];
    got.sort();
    assert_eq!(got, ["1", "2"]);
}

async fn another_process_is_heard(f: Fixture) {
    let options = Options::new();
    let mut subscription = done(f.other.subscribe(&super::pattern("a.>"), options).await);
    f.publish("a.b", "1").await;
    assert_eq!(payload(&mut subscription).await, "1");
}

async fn each_subscription_gets_each_message(f: Fixture) {
    let mut subscriptions = [
        f.subscribe("a.b").await,
        f.subscribe("a.*").await,
        f.subscribe(">").await,
    ];

    f.publish_numbers("a.b", 100).await;
    for subscription in &mut subscriptions {
        expect_numbers(subscription, 100).await;
    }
}

async fn overlapping_patterns_get_each_message_once(f: Fixture) {
    let mut some = f.subscribe("a.*.c").await;
    let mut all = f.subscribe("a.>").await;

    for topic in ["a.b.c", "a.b.d", "a.c", "a.x.c"] {
        f.publish(topic, topic).await;
    }

    assert_eq!(
        (payload(&mut some).await, payload(&mut some).await),
        ("a.b.c".into(), "a.x.c".into())
    );

    for topic in ["a.b.c", "a.b.d", "a.c", "a.x.c"] {
        assert_eq!(payload(&mut all).await, topic);
    }
}

async fn equal_patterns_get_each_message_once(f: Fixture) {
    let mut subscriptions = [f.subscribe("a.*").await, f.subscribe("a.*").await];
    f.publish_numbers("a.b", 10).await;
    for subscription in &mut subscriptions {
        expect_numbers(subscription, 10).await;
    }
}

async fn a_subscription_that_ends_leaves_the_others(f: Fixture) {
    let first = f.subscribe("a.*").await;
    let mut second = f.subscribe("a.*").await;
    f.publish("a.b", "1").await;
    drop(first);
    f.publish("a.b", "2").await;
    assert_eq!(
        (payload(&mut second).await, payload(&mut second).await),
        ("1".into(), "2".into())
    );
}

async fn a_renewed_subscription_gets_new_messages(f: Fixture) {
    for round in ["1", "2", "3"] {
        let mut subscription = f.subscribe("a.*").await;
        f.publish("a.b", round).await;
        assert_eq!(payload(&mut subscription).await, round);
        drop(subscription);
        f.publish("a.b", "nobody's").await;
    }
}

async fn a_later_subscription_gets_new_messages(f: Fixture) {
    let mut first = f.subscribe("a.*").await;
    for round in 0..10 {
        f.publish("a.b", "before").await;
        let mut later = f.subscribe("a.*").await;
        f.publish("a.b", &round.to_string()).await;
        assert_eq!(payload(&mut later).await, round.to_string());
        assert_eq!(payload(&mut first).await, "before");
        assert_eq!(payload(&mut first).await, round.to_string());
    }
}

async fn a_hundred_subscriptions_are_served(f: Fixture) {
    let mut subscriptions = Vec::new();
    for n in 0..100 {
        subscriptions.push(f.subscribe(&format!("a.{n}")).await);
    }

    for n in 0..100 {
        f.publish(&format!("a.{n}"), &n.to_string()).await;
    }

    for (n, subscription) in subscriptions.iter_mut().enumerate() {
        assert_eq!(payload(subscription).await, n.to_string());
    }
}

async fn a_subscription_begins_in_the_middle_without_holes(f: Fixture) {
    let publishing = f.clone();
    let publishing = tokio::spawn(async move { publishing.publish_numbers("a", 3_000).await });
    let mut subscription = f.subscribe("a").await;
    publishing.await.unwrap_or_else(|error| panic!("{error}"));
    f.publish("a", "3000").await;

    let mut last = receive(&mut subscription).await.origin().sequence;
    while last < 3_001 {
        let next = receive(&mut subscription).await.origin().sequence;
        assert_eq!(next, last + 1);
        last = next;
    }
}

async fn asking_and_giving_up_loses_nothing(f: Fixture) {
    let mut subscription = f.subscribe("a").await;
    let publishing = f.clone();
    let publishing = tokio::spawn(async move { publishing.publish_numbers("a", 500).await });

    let mut got = 0;
    while got < 500 {
        // Polls once, and drops the call if no event is ready.
        let asked = {
            let mut next = std::pin::pin!(subscription.next());
            poll_fn(|context| Poll::Ready(next.as_mut().poll(context))).await
        };

        match asked {
            Poll::Ready(Some(Event::Message(message))) => {
                assert_eq!(message.payload(), &got.to_string());
                got += 1;
            }
            Poll::Ready(other) => panic!("expected a message, got {other:?}"),
            Poll::Pending => tokio::task::yield_now().await,
        }
    }

    publishing.await.unwrap_or_else(|error| panic!("{error}"));
}

async fn what_comes_is_counted(f: Fixture) {
    let mut subscription = f.subscribe("a").await;
    f.publish_numbers("a", 7).await;
    expect_numbers(&mut subscription, 7).await;
    let stats = subscription.stats();
    assert_eq!((stats.delivered, stats.lost, stats.gaps), (7, 0, 0));
}

async fn nothing_comes_of_nothing(f: Fixture) {
    let mut subscription = f.subscribe("a").await;
    assert!(subscription.try_next().is_none());
    f.publish("a", "1").await;
    assert_eq!(payload(&mut subscription).await, "1");
    assert!(subscription.try_next().is_none());
}
