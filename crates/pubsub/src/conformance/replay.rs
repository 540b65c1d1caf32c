//! Conformance cases. Replay of stored messages.
//!
//! Each case gets a [`Fixture`] with two handles of a fresh bus, and panics if the bus breaks its contract.
//! `done` unwraps a result that must be `Ok`. `publish_numbers` publishes the payloads "0", "1" and so on.
//! `needs` skips a case on backends without a capability.

use super::{Case, Fixture, done, expect_numbers, next_message, next_payload, require};
use crate::{Acks, Options, Start, backend::Capability};

pub(super) fn cases() -> Vec<Case> {
    let can_replay = |capability: &Capability| require(capability.replay, "messages that are kept");

    let has_acked_groups =
        |capability: &Capability| require(capability.acks && capability.groups, "acknowledged messages");

    let mut cases: Vec<_> = backends::cases![
        what_was_published_before_can_be_had,
        a_subscription_goes_on_behind_a_position,
        what_was_not_acknowledged_is_no_part_of_a_position,
    ]
    .into_iter()
    .map(|case| case.needs(can_replay))
    .collect();

    let groups = backends::cases![
        a_group_goes_on_where_it_stopped,
        a_group_is_done_with_what_it_does_not_want,
        what_a_member_did_not_acknowledge_comes_again,
    ];

    cases.extend(groups.into_iter().map(|case| case.needs(has_acked_groups)));
    cases
}

/// `Start::Beginning` replays the messages from before the subscription.
async fn what_was_published_before_can_be_had(fixture: Fixture) {
    fixture.publish_numbers("a.b", 100).await;
    let mut subscription = fixture
        .subscribe_with("a.*", Options::new().start(Start::Beginning))
        .await;
    expect_numbers(&mut subscription, 100).await;
}

/// `Start::After` continues with the first message that was not acknowledged.
async fn a_subscription_goes_on_behind_a_position(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a.*").await;
    fixture.publish_numbers("a.b", 10).await;

    for _ in 0..4 {
        next_message(&mut subscription).await;
    }

    // Requesting the next event acknowledges the previous message. So "0" to "3" are acknowledged, and "4" is
    // not.
    assert_eq!(next_payload(&mut subscription).await, "4");
    let position = subscription.position().unwrap_or_else(|| panic!("no position"));
    drop(subscription);

    // The position goes through its text form, as it would if a service stored it.
    let position = done(position.to_string().parse());
    let mut subscription = fixture
        .subscribe_with("a.*", Options::new().start(Start::After(position)))
        .await;
    assert_eq!(next_payload(&mut subscription).await, "4");
}

/// A position stays before the first message that is not acknowledged, even if later ones are.
async fn what_was_not_acknowledged_is_no_part_of_a_position(fixture: Fixture) {
    let mut subscription = fixture
        .subscribe_with("a", Options::new().acks(Acks::Manual))
        .await;
    fixture.publish_numbers("a", 5).await;

    let mut messages = Vec::new();
    for _ in 0..5 {
        messages.push(next_message(&mut subscription).await);
    }

    // Acknowledged out of order: 2 is missing.
    for index in [0, 1, 3] {
        messages[index].ack();
    }
    let position = subscription.position().unwrap_or_else(|| panic!("no position"));
    let mut subscription = fixture
        .subscribe_with("a", Options::new().start(Start::After(position)))
        .await;

    assert_eq!(next_payload(&mut subscription).await, "2");
}

async fn a_group_goes_on_where_it_stopped(fixture: Fixture) {
    let options = || Options::new().group("g").acks(Acks::Manual);
    let mut member = fixture.subscribe_with("a", options()).await;
    fixture.publish_numbers("a", 3).await;
    next_message(&mut member).await.ack();
    next_message(&mut member).await.ack();
    drop(member);
    // "2" was not acknowledged, and "3" is published while the group has no member. The next member gets
    // both.
    fixture.publish("a", "3").await;

    let mut member = fixture.subscribe_with("a", options()).await;
    assert_eq!(
        (next_payload(&mut member).await, next_payload(&mut member).await),
        ("2".into(), "3".into())
    );
}

/// A stored message that the pattern does not match does not hold back the position of the group.
async fn a_group_is_done_with_what_it_does_not_want(fixture: Fixture) {
    let mut member = fixture
        .subscribe_with("a.b", Options::new().group("g").acks(Acks::Manual))
        .await;
    fixture.publish("a.other", "").await;
    fixture.publish_numbers("a.b", 2).await;
    next_message(&mut member).await.ack();
    next_message(&mut member).await.ack();
    drop(member);
    fixture.publish("a.b", "2").await;

    let mut member = fixture.subscribe_with("a.b", Options::new().group("g")).await;
    assert_eq!(next_payload(&mut member).await, "2");
}

async fn what_a_member_did_not_acknowledge_comes_again(fixture: Fixture) {
    let mut member = fixture.subscribe_with("a", Options::new().group("g")).await;
    fixture.publish_numbers("a", 3).await;

    // The second message is received, but not acknowledged.
    assert_eq!(
        (next_payload(&mut member).await, next_payload(&mut member).await),
        ("0".into(), "1".into())
    );
    drop(member);

    let mut member = fixture.subscribe_with("a", Options::new().group("g")).await;
    assert_eq!(next_payload(&mut member).await, "1");
}
