//! Conformance cases. Groups: one member gets each message.
//!
//! Each case gets a [`Fixture`] with two handles of a fresh bus, and panics if the bus breaks its contract.
//! `publish_numbers` publishes the payloads "0", "1" and so on. `needs` skips a case on backends without a
//! capability.

use std::{assert_matches, collections::BTreeSet};

use super::{Case, Fixture, next_event, next_payload, number_in, require};
use crate::{Event, Options, Subscription, backend::Capability};

pub(super) fn cases() -> Vec<Case> {
    let has_groups = |capability: &Capability| require(capability.groups, "groups");
    let cases = backends::cases![
        one_of_a_group_gets_each_message,
        a_subscription_without_a_group_gets_every_message,
        each_group_gets_every_message,
        a_group_is_of_one_pattern,
        a_member_that_leaves_is_done_without,
    ];

    cases.into_iter().map(|case| case.needs(has_groups)).collect()
}

/// Subscribes as a member of a group.
async fn join(fixture: &Fixture, pattern: &str, group: &str) -> Subscription {
    fixture
        .subscribe_with(pattern, Options::new().capacity(10_000).group(group))
        .await
}

/// Collects the numbers that the members receive, until there are `count` different ones. It panics if one
/// comes twice or they take too long, so a call is a check even if its result is not used.
async fn collect_numbers(members: &mut [Subscription], count: usize) -> BTreeSet<u64> {
    let mut numbers = BTreeSet::new();
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(30);

    while numbers.len() < count {
        for member in &mut *members {
            while let Some(event) = member.try_next() {
                let Event::Message(message) = event else {
                    panic!("expected a message, got {event:?}")
                };

                let is_new = numbers.insert(number_in(&message));
                assert!(is_new, "{message:?} came twice");
            }
        }

        assert!(
            tokio::time::Instant::now() < deadline,
            "only {} of {count} came",
            numbers.len()
        );

        tokio::task::yield_now().await;
    }

    numbers
}

async fn one_of_a_group_gets_each_message(fixture: Fixture) {
    let mut members = [
        join(&fixture, "a.*", "g").await,
        join(&fixture, "a.*", "g").await,
        join(&fixture, "a.*", "g").await,
    ];

    fixture.publish_numbers("a.b", 300).await;
    assert_eq!(collect_numbers(&mut members, 300).await, (0..300).collect());
}

async fn a_subscription_without_a_group_gets_every_message(fixture: Fixture) {
    let mut members = [join(&fixture, "a.*", "g").await, join(&fixture, "a.*", "g").await];
    let mut other = fixture.subscribe("a.*").await;
    fixture.publish_numbers("a.b", 50).await;
    collect_numbers(&mut members, 50).await;
    super::expect_numbers(&mut other, 50).await;
}

async fn each_group_gets_every_message(fixture: Fixture) {
    let mut groups = [
        [join(&fixture, "a.*", "g").await],
        [join(&fixture, "a.*", "h").await],
    ];
    fixture.publish_numbers("a.b", 50).await;
    for group in &mut groups {
        collect_numbers(group, 50).await;
    }
}

/// Groups with the same name but different patterns are separate.
async fn a_group_is_of_one_pattern(fixture: Fixture) {
    let mut one = join(&fixture, "a.b", "g").await;
    let mut other = join(&fixture, "a.*", "g").await;
    fixture.publish("a.b", "1").await;
    assert_eq!(
        (next_payload(&mut one).await, next_payload(&mut other).await),
        ("1".into(), "1".into())
    );
}

/// After a member has left, the remaining one gets all messages.
async fn a_member_that_leaves_is_done_without(fixture: Fixture) {
    let mut remaining = join(&fixture, "a", "g").await;
    let leaving = join(&fixture, "a", "g").await;
    drop(leaving);
    fixture.publish_numbers("a", 20).await;

    for _ in 0..20 {
        assert_matches!(next_event(&mut remaining).await, Event::Message(_));
    }
}
