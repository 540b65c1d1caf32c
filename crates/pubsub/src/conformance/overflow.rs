//! Conformance cases. Slow subscribers: each message is either delivered or reported as lost.
//!
//! Each case gets a [`Fixture`] with two handles of a fresh bus, and panics if the bus breaks its contract.
//! `done` unwraps a result that must be `Ok`. `publish_numbers` publishes the payloads "0", "1" and so on.
//! `needs` skips a case on backends without a capability.

use super::{Case, Fixture, next};
use crate::{Event, Options, Overflow, Subscription};

const COUNT: u64 = 2_000;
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
    cases.push(block.needs(|capability| {
        if capability.back_pressure {
            Ok(())
        } else {
            Err("publishers that wait")
        }
    }));

    cases
}

async fn drop_oldest_tells_each_loss_at_its_place(fixture: Fixture) {
    check_losses_are_reported_in_order(fixture, Overflow::DropOldest).await;
}

async fn drop_newest_tells_each_loss_at_its_place(fixture: Fixture) {
    check_losses_are_reported_in_order(fixture, Overflow::DropNewest).await;
}

/// Subscribes with a small capacity, so that publishing overflows the subscription.
async fn stalled(fixture: &Fixture, overflow: Overflow) -> Subscription {
    fixture
        .subscribe_with("a", Options::new().capacity(CAPACITY).overflow(overflow))
        .await
}

/// The last messages may be the lost ones, and their loss is reported with the next message that is accepted.
/// The case therefore publishes more until it has seen the report.
async fn check_losses_are_reported_in_order(fixture: Fixture, overflow: Overflow) {
    let mut subscription = stalled(&fixture, overflow).await;
    fixture.publish_numbers("a", COUNT as usize).await;

    // The number that the next message must have, if all losses so far were reported.
    let mut expected = 0;
    let mut sent = COUNT;
    while expected < COUNT {
        fixture.publish("a", &sent.to_string()).await;
        sent += 1;

        match next(&mut subscription).await {
            Event::Lagged(lost) => expected += lost,
            Event::Message(message) => {
                assert_eq!(message.payload(), &expected.to_string());
                expected += 1;
            }
            other => panic!("expected messages, got {other:?}"),
        }
    }

    assert!(expected <= sent, "{expected} of {sent}");
}

/// Under `Disconnect`, the queued messages arrive, then the number of lost ones, then the end.
async fn disconnect_tells_what_it_did_not_take(fixture: Fixture) {
    let mut subscription = stalled(&fixture, Overflow::Disconnect).await;
    fixture.publish_numbers("a", COUNT as usize).await;

    let mut delivered = 0;
    let mut lost = 0;
    loop {
        match next(&mut subscription).await {
            Event::Message(message) => {
                assert_eq!(
                    (message.payload().as_ref(), lost),
                    (delivered.to_string().as_bytes(), 0)
                );
                delivered += 1;

                // A subscriber that reads as fast as messages arrive is never disconnected.
                if delivered == COUNT {
                    return;
                }
            }
            Event::Lagged(more) => lost += more,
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
        let message = super::message(&format!("a.{key}"), &n.to_string()).with_key(key);
        super::done(fixture.bus.publish(message).await);
    }

    let mut count = 0;
    let mut newest = std::collections::HashMap::new();
    while count < 100 {
        match next(&mut subscription).await {
            Event::Lagged(lost) => count += lost,
            Event::Message(message) => {
                count += 1;
                let text = String::from_utf8_lossy(message.payload()).into_owned();
                let number = text.parse::<u64>().unwrap_or_else(|error| panic!("{error}"));

                assert!(
                    newest
                        .insert(message.topic().clone(), number)
                        .is_none_or(|last| last < number)
                );
            }
            other => panic!("expected messages, got {other:?}"),
        }
    }

    let mut newest: Vec<_> = newest.into_values().collect();
    newest.sort_unstable();
    assert_eq!((count, newest), (100, vec![97, 98, 99]));
}

async fn a_slow_subscriber_does_not_cost_others_anything(fixture: Fixture) {
    let mut stalled = stalled(&fixture, Overflow::DropOldest).await;
    let mut other = fixture.subscribe("a").await;
    fixture.publish_numbers("a", COUNT as usize).await;
    super::expect_numbers(&mut other, COUNT as usize).await;
    assert!(matches!(
        next(&mut stalled).await,
        Event::Lagged(_) | Event::Message(_)
    ));
}

async fn block_loses_nothing(fixture: Fixture) {
    let mut subscription = stalled(&fixture, Overflow::Block).await;
    let publishing = fixture.clone();
    let publishing = tokio::spawn(async move { publishing.publish_numbers("a", COUNT as usize).await });
    super::expect_numbers(&mut subscription, COUNT as usize).await;
    publishing.await.unwrap_or_else(|error| panic!("{error}"));
}
