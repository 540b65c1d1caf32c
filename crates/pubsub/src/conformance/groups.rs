//! Groups: one member gets each message.

use std::collections::BTreeSet;

use super::{Case, Fixture, next, payload};
use crate::{Capability, Event, Options, Subscription};

pub(super) fn cases() -> Vec<Case> {
    let needs = |capability: &Capability| if capability.groups { Ok(()) } else { Err("groups") };
    let cases = backends::cases![
        one_of_a_group_gets_each_message,
        a_subscription_without_a_group_gets_every_message,
        each_group_gets_every_message,
        a_group_is_of_one_pattern,
        a_member_that_leaves_is_done_without,
    ];

    cases.into_iter().map(|case| case.needs(needs)).collect()
}

async fn join(f: &Fixture, pattern: &str, group: &str) -> Subscription {
    f.subscribe_with(pattern, Options::new().capacity(10_000).group(group))
        .await
}

/// Collects the numbers that the members receive, until there are `count` different ones.
async fn gather(members: &mut [Subscription], count: usize) -> BTreeSet<u64> {
    let mut numbers = BTreeSet::new();
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(30);

    while numbers.len() < count {
        for member in &mut *members {
            while let Some(event) = member.try_next() {
                let Event::Message(message) = event else {
                    panic!("expected a message, got {event:?}")
                };

                let number = String::from_utf8_lossy(message.payload()).parse();
                assert!(
                    numbers.insert(number.unwrap_or_else(|error| panic!("{error}"))),
                    "{message:?} came twice"
                );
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

async fn one_of_a_group_gets_each_message(f: Fixture) {
    let mut members = [
        join(&f, "a.*", "g").await,
        join(&f, "a.*", "g").await,
        join(&f, "a.*", "g").await,
    ];

    f.publish_numbers("a.b", 300).await;
    assert_eq!(gather(&mut members, 300).await, (0..300).collect());
}

async fn a_subscription_without_a_group_gets_every_message(f: Fixture) {
    let mut members = [join(&f, "a.*", "g").await, join(&f, "a.*", "g").await];
    let mut other = f.subscribe("a.*").await;
    f.publish_numbers("a.b", 50).await;
    gather(&mut members, 50).await;
    super::expect_numbers(&mut other, 50).await;
}

async fn each_group_gets_every_message(f: Fixture) {
    let mut groups = [[join(&f, "a.*", "g").await], [join(&f, "a.*", "h").await]];
    f.publish_numbers("a.b", 50).await;
    for group in &mut groups {
        gather(group, 50).await;
    }
}

async fn a_group_is_of_one_pattern(f: Fixture) {
    let mut one = join(&f, "a.b", "g").await;
    let mut other = join(&f, "a.*", "g").await;
    f.publish("a.b", "1").await;
    assert_eq!(
        (payload(&mut one).await, payload(&mut other).await),
        ("1".into(), "1".into())
    );
}

async fn a_member_that_leaves_is_done_without(f: Fixture) {
    let mut stays = join(&f, "a", "g").await;
    let leaves = join(&f, "a", "g").await;
    drop(leaves);
    f.publish_numbers("a", 20).await;

    for _ in 0..20 {
        assert!(matches!(next(&mut stays).await, Event::Message(_)));
    }
}
