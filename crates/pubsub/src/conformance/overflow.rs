//! Conformance cases. Slow subscribers: each message is either delivered or reported as lost.
//!
//! Each case gets a [`Fixture`] with two handles of a fresh bus, and panics if the bus breaks its contract.
//! `done` unwraps a result that must be `Ok`. `publish_numbers` publishes the payloads "0", "1" and so on.
//! `needs` skips a case on backends without a capability.

use std::{assert_matches, collections::HashMap};

use super::{Case, Fixture, done, expect_numbers, message, next_event, number_in, require};
use crate::{Event, Options, Overflow, Subscription};

/// The number of messages that a case publishes.
const COUNT: u64 = 2_000;
/// The capacity of the subscription that overflows.
const CAPACITY: usize = 10;

pub(super) fn cases() -> Vec<Case> {
    let mut cases = backends::cases![
        drop_oldest_tells_each_loss_at_its_place,
        drop_newest_tells_each_loss_at_its_place,
        disconnect_tells_what_it_did_not_take,
        conflate_keeps_the_newest_of_each_key,
        a_slow_subscriber_does_not_cost_others_anything,
    ];

    let block = Case::new("block_loses_nothing", |fixture| {
        Box::pin(block_loses_nothing(fixture))
    });
    cases.push(block.needs(|capability| require(capability.back_pressure, "publishers that wait")));

    cases
}

async fn drop_oldest_tells_each_loss_at_its_place(fixture: Fixture) {
    check_losses_are_reported_in_order(fixture, Overflow::DropOldest).await;
}

async fn drop_newest_tells_each_loss_at_its_place(fixture: Fixture) {
    check_losses_are_reported_in_order(fixture, Overflow::DropNewest).await;
}

/// Subscribes with a small capacity, so that publishing overflows the subscription.
async fn subscribe_small(fixture: &Fixture, overflow: Overflow) -> Subscription {
    fixture
        .subscribe_with("a", Options::new().capacity(CAPACITY).overflow(overflow))
        .await
}

/// The last messages may be the lost ones, and their loss is reported with the next message that is accepted.
/// The case therefore publishes more until it has seen the report.
async fn check_losses_are_reported_in_order(fixture: Fixture, overflow: Overflow) {
    let mut subscription = subscribe_small(&fixture, overflow).await;
    fixture.publish_numbers("a", COUNT as usize).await;

    // The number that the next message must have, if all losses so far were reported.
    let mut expected = 0;
    let mut sent = COUNT;
    while expected < COUNT {
        fixture.publish("a", &sent.to_string()).await;
        sent += 1;

        match next_event(&mut subscription).await {
            Event::Lagged(lost) => expected += lost,
            Event::Message(message) => {
                assert_eq!(message.payload(), &expected.to_string());
                expected += 1;
            }
            other => panic!("expected messages, got {other:?}"),
        }
    }

    // The reports must not claim more losses than there were messages.
    assert!(expected <= sent, "{expected} of {sent}");
}

/// Under `Disconnect`, the queued messages arrive, then the number of lost ones, then the end.
async fn disconnect_tells_what_it_did_not_take(fixture: Fixture) {
    let mut subscription = subscribe_small(&fixture, Overflow::Disconnect).await;
    fixture.publish_numbers("a", COUNT as usize).await;

    let mut delivered = 0;
    let mut lost = 0;
    loop {
        match next_event(&mut subscription).await {
            Event::Message(message) => {
                assert_eq!(message.payload(), &delivered.to_string());
                assert_eq!(lost, 0, "a message followed the loss");
                delivered += 1;

                // A subscriber that reads as fast as messages arrive is never disconnected.
                if delivered == COUNT {
                    return;
                }
            }
            Event::Lagged(count) => lost += count,
            Event::Closed => break,
            other @ Event::Gap(_) => panic!("expected an end, got {other:?}"),
        }
    }

    assert!(
        lost > 0 && delivered + lost <= COUNT,
        "{delivered} delivered, {lost} lost"
    );
    assert!(subscription.next().await.is_none());
}

async fn conflate_keeps_the_newest_of_each_key(fixture: Fixture) {
    let options = Options::new().capacity(CAPACITY).overflow(Overflow::Conflate);
    let mut subscription = fixture.subscribe_with("a.*", options).await;

    for n in 0..100 {
        let key = ["x", "y", "z"][n % 3];
        let message = message(&format!("a.{key}"), &n.to_string()).with_key(key);
        done(fixture.bus.publish(message).await);
    }

    // Each message is either delivered or reported as replaced.
    let mut accounted = 0;
    let mut newest_by_topic = HashMap::new();
    while accounted < 100 {
        match next_event(&mut subscription).await {
            Event::Lagged(replaced) => accounted += replaced,
            Event::Message(message) => {
                accounted += 1;
                let number = number_in(&message);
                let previous = newest_by_topic.insert(message.topic().clone(), number);
                assert!(previous.is_none_or(|previous| previous < number));
            }
            other => panic!("expected messages, got {other:?}"),
        }
    }

    // Whatever was replaced, the last message of each of the three keys must have arrived.
    let mut newest: Vec<_> = newest_by_topic.into_values().collect();
    newest.sort_unstable();
    assert_eq!((accounted, newest), (100, vec![97, 98, 99]));
}

async fn a_slow_subscriber_does_not_cost_others_anything(fixture: Fixture) {
    let mut stalled = subscribe_small(&fixture, Overflow::DropOldest).await;
    let mut other = fixture.subscribe("a").await;
    fixture.publish_numbers("a", COUNT as usize).await;
    expect_numbers(&mut other, COUNT as usize).await;
    // The stalled subscription is still alive. It starts with a loss, or with a message if nothing was
    // dropped yet.
    assert_matches!(
        next_event(&mut stalled).await,
        Event::Lagged(_) | Event::Message(_)
    );
}

async fn block_loses_nothing(fixture: Fixture) {
    let mut subscription = subscribe_small(&fixture, Overflow::Block).await;
    // The publisher waits while the subscription is full, so it needs a task of its own.
    let publisher = fixture.clone();
    let publishing = tokio::spawn(async move { publisher.publish_numbers("a", COUNT as usize).await });
    expect_numbers(&mut subscription, COUNT as usize).await;
    publishing.await.unwrap_or_else(|error| panic!("{error}"));
}
