//! Replay of stored messages.

use super::{Case, Fixture, done, expect_numbers, payload, receive};
use crate::{Acks, Capability, Options, Start};

pub(super) fn cases() -> Vec<Case> {
    let kept = |capability: &Capability| {
        if capability.replay {
            Ok(())
        } else {
            Err("messages that are kept")
        }
    };

    let acked = |capability: &Capability| {
        if capability.acks && capability.groups {
            Ok(())
        } else {
            Err("acknowledged messages")
        }
    };

    let mut cases: Vec<_> = backends::cases![
        what_was_published_before_can_be_had,
        a_subscription_goes_on_behind_a_position,
        what_was_not_acknowledged_is_no_part_of_a_position,
    ]
    .into_iter()
    .map(|case| case.needs(kept))
    .collect();

    let groups = backends::cases![
        a_group_goes_on_where_it_stopped,
        a_group_is_done_with_what_it_does_not_want,
        what_a_member_did_not_acknowledge_comes_again,
    ];

    cases.extend(groups.into_iter().map(|case| case.needs(acked)));
    cases
}

async fn what_was_published_before_can_be_had(f: Fixture) {
    f.publish_numbers("a.b", 100).await;
    let mut subscription = f
        .subscribe_with("a.*", Options::new().start(Start::Beginning))
        .await;
    expect_numbers(&mut subscription, 100).await;
}

async fn a_subscription_goes_on_behind_a_position(f: Fixture) {
    let mut subscription = f.subscribe("a.*").await;
    f.publish_numbers("a.b", 10).await;

    for _ in 0..4 {
        receive(&mut subscription).await;
    }

    // Asking for the next event acknowledges the previous message.
    assert_eq!(payload(&mut subscription).await, "4");
    let position = subscription.position().unwrap_or_else(|| panic!("no position"));
    drop(subscription);

    let position = done(position.to_string().parse());
    let mut subscription = f
        .subscribe_with("a.*", Options::new().start(Start::After(position)))
        .await;
    assert_eq!(payload(&mut subscription).await, "4");
}

async fn what_was_not_acknowledged_is_no_part_of_a_position(f: Fixture) {
    let mut subscription = f.subscribe_with("a", Options::new().acks(Acks::Manual)).await;
    f.publish_numbers("a", 5).await;

    let mut messages = Vec::new();
    for _ in 0..5 {
        messages.push(receive(&mut subscription).await);
    }

    // Acknowledged out of order: 2 is missing.
    [0, 1, 3].into_iter().for_each(|n: usize| messages[n].ack());
    let position = subscription.position().unwrap_or_else(|| panic!("no position"));
    let mut subscription = f
        .subscribe_with("a", Options::new().start(Start::After(position)))
        .await;

    assert_eq!(payload(&mut subscription).await, "2");
}

async fn a_group_goes_on_where_it_stopped(f: Fixture) {
    let options = || Options::new().group("g").acks(Acks::Manual);
    let mut member = f.subscribe_with("a", options()).await;
    f.publish_numbers("a", 3).await;
    receive(&mut member).await.ack();
    receive(&mut member).await.ack();
    drop(member);
    f.publish("a", "3").await;

    let mut member = f.subscribe_with("a", options()).await;
    assert_eq!(
        (payload(&mut member).await, payload(&mut member).await),
        ("2".into(), "3".into())
    );
}

async fn a_group_is_done_with_what_it_does_not_want(f: Fixture) {
    let mut member = f
        .subscribe_with("a.b", Options::new().group("g").acks(Acks::Manual))
        .await;
    f.publish("a.other", "").await;
    f.publish_numbers("a.b", 2).await;
    receive(&mut member).await.ack();
    receive(&mut member).await.ack();
    drop(member);
    f.publish("a.b", "2").await;

    let mut member = f.subscribe_with("a.b", Options::new().group("g")).await;
    assert_eq!(payload(&mut member).await, "2");
}

async fn what_a_member_did_not_acknowledge_comes_again(f: Fixture) {
    let mut member = f.subscribe_with("a", Options::new().group("g")).await;
    f.publish_numbers("a", 3).await;

    // The second message is received, but not acknowledged.
    assert_eq!(
        (payload(&mut member).await, payload(&mut member).await),
        ("0".into(), "1".into())
    );
    drop(member);

    let mut member = f.subscribe_with("a", Options::new().group("g")).await;
    assert_eq!(payload(&mut member).await, "1");
}
