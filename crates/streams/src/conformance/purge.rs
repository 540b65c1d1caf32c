//! [`purge`] discards the backlog of one group, and nothing else.

use super::*;
use crate::{Group, purge};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_purge_discards_only_the_backlog_of_its_group,
        a_refused_purge_changes_nothing,
        a_second_purge_finishes_an_interrupted_one,
    ]
}

async fn a_purge_discards_only_the_backlog_of_its_group(fixture: Fixture) {
    expect_ok(fixture.stream.create_group_at_end("audit").await);
    fixture.append(keys(30, 30)).await;

    // Ten records are handled, and one waits for a retry.
    let consumer = fixture.join_with("g", options().retry(HOURLY)).await;
    let taken = take_all(&consumer, 11).await;
    assert!(consumer.fail(&taken[0], "down"));
    assert_eq!(consumer.ack_all(&taken[1..]), 10);
    expect_ok(consumer.close().await);

    assert_eq!(expect_ok(purge(&fixture.other, "g").await), 20);
    assert_eq!(
        expect_ok(fixture.stream.groups().await),
        [Group::new("audit", 30, 0), Group::new("g", 0, 0)]
    );

    // The key of the failed record is free again.
    expect_ok(
        fixture
            .stream
            .append_one(Record::new("30").with_key(key(&taken[0])))
            .await,
    );
    let consumer = fixture.join("g").await;
    assert_eq!(number(&take_one(&consumer).await), 30);
    expect_nothing(&consumer).await;
}

async fn a_refused_purge_changes_nothing(fixture: Fixture) {
    fixture.append(keys(3, 1)).await;
    assert_eq!(kind_of(purge(&fixture.other, "g").await), ErrorKind::Invalid);

    expect_ok(fixture.stream.create_group_at_end("g").await);
    fixture.append(keys(2, 1)).await;
    let consumer = fixture.join("g").await;
    let _running = take_one(&consumer).await;
    assert_eq!(kind_of(purge(&fixture.other, "g").await), ErrorKind::Conflict);

    let error = purge(&fixture.other, "misspelt").await.err();
    let text = error.map(|error| error.to_string()).unwrap_or_default();
    assert!(text.contains("no group misspelt, only g"), "{text}");
    assert_eq!(expect_ok(fixture.other.groups().await), [Group::new("g", 2, 1)]);
}

async fn a_second_purge_finishes_an_interrupted_one(fixture: Fixture) {
    // The first purge has created its marker and removed the group.
    fixture.append(keys(5, 5)).await;
    expect_ok(fixture.stream.create_group_at_end("g.being-purged").await);
    fixture.append(keys(2, 2)).await;

    assert_eq!(expect_ok(purge(&fixture.other, "g").await), 2);
    assert_eq!(expect_ok(fixture.stream.groups().await), [Group::new("g", 0, 0)]);
}
