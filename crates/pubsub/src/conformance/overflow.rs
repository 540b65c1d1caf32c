//! Slow subscribers: each message is either delivered or reported as lost.

use super::{Case, Fixture, next};
use crate::{Event, Options, Overflow, Subscription};

const COUNT: u64 = 2_000;
const ROOM: usize = 10;

pub(super) fn cases() -> Vec<Case> {
    let mut cases = backends::cases![
        drop_oldest_tells_each_loss_at_its_place,
        drop_newest_tells_each_loss_at_its_place,
        disconnect_tells_what_it_did_not_take,
        conflate_keeps_the_newest_of_each_key,
        a_slow_subscriber_does_not_cost_others_anything,
    ];

    let block = Case::new("block_loses_nothing", |f| Box::pin(block_loses_nothing(f)));
    cases.push(block.needs(|capability| {
        if capability.back_pressure {
            Ok(())
        } else {
            Err("publishers that wait")
        }
    }));

    cases
}

async fn drop_oldest_tells_each_loss_at_its_place(f: Fixture) {
    told_in_place(f, Overflow::DropOldest).await;
}

async fn drop_newest_tells_each_loss_at_its_place(f: Fixture) {
    told_in_place(f, Overflow::DropNewest).await;
}

async fn stalled(f: &Fixture, overflow: Overflow) -> Subscription {
    f.subscribe_with("a", Options::new().capacity(ROOM).overflow(overflow))
        .await
}

/// The last messages may be the lost ones, and their loss is reported with the next message that is accepted.
/// The case therefore publishes more until it has seen the report.
async fn told_in_place(f: Fixture, overflow: Overflow) {
    let mut subscription = stalled(&f, overflow).await;
    f.publish_numbers("a", COUNT as usize).await;
    let mut at = 0;

    let mut sent = COUNT;
    while at < COUNT {
        f.publish("a", &sent.to_string()).await;
        sent += 1;

        match next(&mut subscription).await {
            Event::Lagged(lost) => at += lost,
            Event::Message(message) => {
                assert_eq!(message.payload(), &at.to_string());
                at += 1;
            }
            other => panic!("expected messages, got {other:?}"),
        }
    }

    assert!(at <= sent, "{at} of {sent}");
}

async fn disconnect_tells_what_it_did_not_take(f: Fixture) {
    let mut subscription = stalled(&f, Overflow::Disconnect).await;
    f.publish_numbers("a", COUNT as usize).await;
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

async fn conflate_keeps_the_newest_of_each_key(f: Fixture) {
    let options = Options::new().capacity(ROOM).overflow(Overflow::Conflate);
    let mut subscription = f.subscribe_with("a.*", options).await;

    for n in 0..100 {
        let key = ["x", "y", "z"][n % 3];
        let message = super::message(&format!("a.{key}"), &n.to_string()).with_key(key);
        super::done(f.bus.publish(message).await);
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

async fn a_slow_subscriber_does_not_cost_others_anything(f: Fixture) {
    let mut stalled = stalled(&f, Overflow::DropOldest).await;
    let mut other = f.subscribe("a").await;
    f.publish_numbers("a", COUNT as usize).await;
    super::expect_numbers(&mut other, COUNT as usize).await;
    assert!(matches!(
        next(&mut stalled).await,
        Event::Lagged(_) | Event::Message(_)
    ));
}

async fn block_loses_nothing(f: Fixture) {
    let mut subscription = stalled(&f, Overflow::Block).await;
    let publishing = f.clone();
    let publishing = tokio::spawn(async move { publishing.publish_numbers("a", COUNT as usize).await });
    super::expect_numbers(&mut subscription, COUNT as usize).await;
    publishing.await.unwrap_or_else(|error| panic!("{error}"));
}
