//! [`Stream::waiting_records`] lists what one group has not handled, and [`Stream::oldest_records`] what a new group
//! would get. Neither changes anything.

use super::*;
use crate::{WaitingRecords, hurry_key};

const HOUR: Duration = Duration::from_hours(1);

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_list_has_only_what_its_group_has_not_handled,
        a_short_list_has_the_oldest_records_of_each_partition,
        a_list_of_large_records_ends_at_its_size_limit,
        the_oldest_records_are_listed_before_there_is_a_group,
        the_oldest_records_are_those_that_a_new_group_gets,
    ]
}

async fn list(fixture: &Fixture, limit: usize) -> WaitingRecords {
    expect_ok(fixture.other.waiting_records("g", limit).await)
}

/// The numbers of the listed records, in the order of the list.
fn numbers(list: &WaitingRecords) -> Vec<usize> {
    let payloads = list
        .records
        .iter()
        .map(|it| String::from_utf8_lossy(it.record.payload()));
    payloads.map(|text| text.parse().unwrap_or(usize::MAX)).collect()
}

async fn a_list_has_only_what_its_group_has_not_handled(fixture: Fixture) {
    expect_ok(fixture.stream.create_group_at_end("g").await);
    assert_eq!(list(&fixture, 10).await, WaitingRecords::default());

    // This group keeps all records in the stream. The command for it is no job of either group.
    expect_ok(fixture.stream.create_group_at_end("lagging").await);
    fixture.append(keys(60, 60)).await;
    expect_ok(hurry_key(&fixture.stream, "lagging", "k0").await);

    // Record 0 fails, 1 is postponed, 2 keeps running, and the rest are handled.
    let consumer = fixture.join_with("g", options().retry(HOURLY)).await;
    let taken = take_all(&consumer, 60).await;
    assert!(consumer.fail(&taken[0], "down") && consumer.retry_after(&taken[1], HOUR));
    assert_eq!(consumer.ack_all(&taken[3..]), 57);
    expect_ok(consumer.flush().await);

    let mut listed = list(&fixture, 3).await;
    assert!(!listed.has_more, "{listed:?}");
    listed.records.sort_by_key(|it| it.record.payload().clone());
    let seen = listed.records.iter().map(|it| {
        let is_due_in_an_hour = it.retry_in.map(|left| (HOUR / 2..HOUR * 2).contains(&left));
        (it.id, &it.record, it.attempts, is_due_in_an_hour)
    });
    let states = [(1, Some(true)), (0, Some(true)), (0, None)];
    let expected = taken.iter().zip(states);
    assert!(
        seen.eq(expected.map(|(it, (attempts, is_due))| (it.id(), it.record(), attempts, is_due))),
        "{listed:?}"
    );

    let lagging = expect_ok(fixture.other.waiting_records("lagging", usize::MAX).await);
    assert_eq!((lagging.records.len(), lagging.has_more), (60, false));
    assert!(
        lagging
            .records
            .iter()
            .all(|it| it.attempts == 0 && it.retry_in.is_none())
    );

    // Records that the group has not read come after those that it has.
    assert!(consumer.ack(&taken[2]));
    expect_ok(consumer.close().await);
    expect_ok(fixture.stream.append_one(Record::new("60").with_key("k0")).await);
    let mut left = numbers(&list(&fixture, 10).await);
    left.retain(|number| *number != 1);
    assert_eq!(left, [0, 60]);

    let error = fixture.other.waiting_records("misspelt", 1).await.err();
    let text = error.map(|error| error.to_string()).unwrap_or_default();
    assert!(text.contains("no group misspelt, only g, lagging"), "{text}");
    assert_eq!(expect_ok(fixture.other.groups().await).len(), 2);
}

async fn a_short_list_has_the_oldest_records_of_each_partition(fixture: Fixture) {
    const COUNT: usize = 400;

    expect_ok(fixture.stream.create_group_at_end("g").await);
    let ids = fixture.append(keys(COUNT, 100)).await;

    for limit in [0, 1, 40, COUNT - 1, COUNT] {
        let listed = list(&fixture, limit).await;
        assert_eq!((listed.records.len(), listed.has_more), (limit, limit < COUNT));

        let numbers = numbers(&listed);
        for partition in 0..fixture.stream.capability().partitions {
            let is_there = |number: &usize| ids[*number].partition == partition;
            let listed: Vec<_> = numbers.iter().copied().filter(is_there).collect();
            let appended: Vec<_> = (0..COUNT).filter(is_there).collect();

            assert!(appended.starts_with(&listed), "{listed:?} of {appended:?}");
            assert!(limit < 40 || listed.is_empty() == appended.is_empty());
        }
    }

    // Looking has used no attempt.
    let consumer = fixture.join("g").await;
    assert_eq!(handle(&consumer, COUNT).await, expected(COUNT, 100));
    assert_eq!(consumer.stats().redelivered, 0);
}

async fn a_list_of_large_records_ends_at_its_size_limit(fixture: Fixture) {
    expect_ok(fixture.stream.create_group_at_end("g").await);
    let record = Record::new(vec![7; 512 << 10]).with_key("k0");
    for _ in 0..33 {
        expect_ok(fixture.stream.append_one(record.clone()).await);
    }

    let listed = list(&fixture, 100).await;
    assert_eq!((listed.records.len(), listed.has_more), (32, true));
}

async fn the_oldest_records_are_listed_before_there_is_a_group(fixture: Fixture) {
    let list = async |limit| expect_ok(fixture.other.oldest_records(limit).await);
    assert_eq!(list(10).await, WaitingRecords::default());

    let ids = fixture.append(keys(40, 1)).await;
    for limit in [0, 39, 40] {
        let listed = list(limit).await;
        assert_eq!(numbers(&listed), Vec::from_iter(0..limit));
        assert!(listed.records.iter().map(|it| &it.id).eq(&ids[..limit]));
        assert_eq!(listed.has_more, limit < 40);
    }
    assert_eq!(expect_ok(fixture.other.groups().await), []);
}

async fn the_oldest_records_are_those_that_a_new_group_gets(fixture: Fixture) {
    // Record 5 fails, and the backend may delete the others. The command is no record for a new group.
    fixture.append(keys(30, 30)).await;
    let consumer = fixture.join_with("g", options().retry(HOURLY)).await;
    let mut taken = take_all(&consumer, 30).await;
    assert!(consumer.fail(&taken.remove(5), "down"));
    assert_eq!(consumer.ack_all(&taken), 29);
    expect_ok(consumer.close().await);
    expect_ok(hurry_key(&fixture.stream, "g", "k5").await);

    let listed = expect_ok(fixture.other.oldest_records(100).await);
    let mut listed_numbers = numbers(&listed);
    listed_numbers.sort_unstable();
    assert!(listed_numbers.contains(&5), "{listed:?}");
    assert!(listed.records.iter().all(|it| it.attempts == 0), "{listed:?}");

    let newcomer = fixture.join("new").await;
    let received = take_all(&newcomer, listed_numbers.len()).await;
    assert_eq!(Vec::from_iter(received.iter().map(number)), listed_numbers);
    expect_nothing(&newcomer).await;
}
