//! Entries that are handled successfully.
//!
//! Each function is a case of the conformance suite. Its [`Fixture`] has an empty stream, a second handle of
//! it (`other`), and a stream for dead letters. `keys(n, k)` stands for `n` records whose payloads count from
//! 0, with `k` keys in turn. `handle` takes and acknowledges records, and `expect_ok` unwraps a result.

use super::*;
use crate::Group;

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        what_was_appended_comes_whole,
        a_group_gets_what_came_before_it,
        only_a_new_group_starts_at_the_end,
        each_group_gets_everything_and_each_member_a_part,
        each_key_has_one_entry_out_and_keeps_its_order,
        what_is_handled_is_counted_and_stays_handled,
        a_member_that_waits_is_woken,
        a_group_that_is_not_used_any_more_can_be_removed,
        names_that_cannot_be_kept_are_refused,
        a_closed_stream_says_so,
    ]
}

async fn only_a_new_group_starts_at_the_end(fixture: Fixture) {
    // Another group keeps the first records.
    expect_ok(fixture.join("early").await.close().await);
    fixture.append(keys(3, 3)).await;

    let at_end = || options().start_at_end();
    let late = fixture.join_with("late", at_end()).await;

    // The start is fixed when `join` returns, also in partitions that were empty or were not read yet.
    expect_ok(late.close().await);
    assert_eq!(expect_ok(fixture.other.waiting("late").await), 0);
    fixture.append(keys(20, 10)).await;
    assert_eq!(expect_ok(fixture.other.waiting("late").await), 20);
    assert_eq!(expect_ok(fixture.other.waiting("early").await), 23);

    let late = expect_ok(Consumer::join(&fixture.other, "late", at_end()).await);
    assert_eq!(handle(&late, 20).await, expected(20, 10));
    expect_nothing(&late).await;
}

async fn what_was_appended_comes_whole(fixture: Fixture) {
    let bytes: Vec<u8> = (0..=255).collect();
    let records = vec![
        Record::new(bytes.clone())
            .with_key(bytes.clone())
            .with_header("a", "b")
            .with_header("c:d", bytes),
        Record::new(""),
        Record::new("x").with_key("k"),
    ];

    let ids: Vec<_> = fixture
        .stream
        .append(records.clone())
        .await
        .into_iter()
        .map(expect_ok)
        .collect();

    let consumer = fixture.join("g").await;
    let mut received = Vec::new();
    while received.len() < records.len() {
        for delivery in take(&consumer, 10).await {
            assert_eq!(delivery.attempt(), 1);
            received.push((delivery.id(), delivery.record().clone()));
            consumer.ack(&delivery);
        }
    }

    for (id, record) in ids.iter().zip(&records) {
        let delivered = received.iter().find(|(delivered_id, _)| delivered_id == id);
        assert_eq!(delivered.map(|(_, record)| record), Some(record));
    }

    assert!(fixture.stream.append(Vec::new()).await.is_empty());
}

async fn a_group_gets_what_came_before_it(fixture: Fixture) {
    fixture.append(keys(500, 50)).await;
    let consumer = fixture.join("late").await;
    assert_eq!(handle(&consumer, 500).await, expected(500, 50));
    expect_ok(consumer.close().await);
}

async fn each_group_gets_everything_and_each_member_a_part(fixture: Fixture) {
    let one = fixture.join("a").await;
    let two = fixture.join("b").await;
    fixture.append(keys(200, 40)).await;
    assert_eq!(handle(&one, 200).await, expected(200, 40));
    assert_eq!(handle(&two, 200).await, expected(200, 40));

    if fixture.stream.capability().partitions < 2 {
        return;
    }

    // Another member gets its share of later entries, and none that are handled.
    let other = expect_ok(Consumer::join(&fixture.other, "a", options()).await);
    let mut delivery_counts = BTreeMap::new();

    // How many entries `one` and `other` have got. Partitions take a while to move, so rounds of 40
    // records follow until the new member has had more than 100.
    let mut shares = [0, 0];
    for round in 0.. {
        assert!(round < 400, "the new member gets nothing: {shares:?}");
        fixture.append((0..40).map(|key| format!("k{key}"))).await;

        let mut remaining = 40;
        while remaining > 0 {
            for (share, member) in shares.iter_mut().zip([&one, &other]) {
                // A member without partitions gets nothing, so a timeout counts as no entries.
                let taken = timeout(Duration::from_millis(50), member.take(remaining))
                    .await
                    .map_or_else(|_| Vec::new(), expect_ok);

                for delivery in &taken {
                    *delivery_counts.entry((round, key(delivery))).or_insert(0) += 1;
                }

                member.ack_all(&taken);
                remaining -= taken.len();
                *share += taken.len();
            }
        }

        if shares[1] > 100 {
            break;
        }
    }

    assert!(
        delivery_counts.values().all(|count| *count == 1),
        "some came twice: {delivery_counts:?}"
    );
    expect_ok(other.close().await);
    expect_ok(one.close().await);
}

/// Only one entry of a key is delivered at a time. Its acknowledgement releases the next one.
async fn each_key_has_one_entry_out_and_keeps_its_order(fixture: Fixture) {
    fixture.append(keys(9, 3)).await;
    let consumer = fixture.join("g").await;

    let mut first = Vec::new();
    while first.len() < 3 {
        first.extend(take(&consumer, 10).await);
    }

    let mut numbers: Vec<_> = first.iter().map(number).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [0, 1, 2]);
    expect_nothing(&consumer).await;

    let (one, others) = first.split_first().unwrap_or_else(|| panic!("three came"));
    consumer.ack(one);
    let next = take_one(&consumer).await;
    assert_eq!((key(&next), number(&next)), (key(one), number(one) + 3));
    consumer.ack(&next);
    consumer.ack_all(others);
    assert_eq!(
        handle(&consumer, 5).await.values().map(Vec::len).sum::<usize>(),
        5
    );
}

async fn what_is_handled_is_counted_and_stays_handled(fixture: Fixture) {
    fixture.append(keys(100, 100)).await;
    let consumer = fixture.join("g").await;
    handle(&consumer, 60).await;
    expect_ok(consumer.flush().await);
    assert_eq!(expect_ok(fixture.other.waiting("g").await), 40);
    expect_ok(consumer.close().await);

    let next = fixture.join("g").await;
    assert_eq!(handle(&next, 40).await.len(), 40);
    expect_ok(next.flush().await);
    assert_eq!(expect_ok(fixture.stream.waiting("g").await), 0);
    expect_nothing(&next).await;
}

async fn a_member_that_waits_is_woken(fixture: Fixture) {
    let consumer = fixture.join("g").await;
    for number in 0..20 {
        let append = async {
            // Append only once the consumer waits.
            tokio::task::yield_now().await;

            expect_ok(fixture.other.append_one(Record::new(number.to_string())).await);
        };

        let (taken, ()) = tokio::join!(take_one(&consumer), append);
        assert_eq!(super::number(&taken), number);
        consumer.ack(&taken);
    }
}

async fn a_group_that_is_not_used_any_more_can_be_removed(fixture: Fixture) {
    fixture.append(keys(100, 100)).await;
    let old = fixture.join("billing").await;
    let new = fixture.join("invoices").await;
    handle(&old, 40).await;
    expect_ok(old.close().await);
    handle(&new, 100).await;
    expect_ok(new.flush().await);

    // Some servers take a while to remove a member.
    let mut groups = fixture.other.groups().await;
    let has_consumers = |group: &Group| group.name == "billing" && group.consumers > 0;
    while groups
        .as_ref()
        .is_ok_and(|groups| groups.iter().any(has_consumers))
    {
        groups = fixture.other.groups().await;
    }

    assert_eq!(
        expect_ok(groups),
        // Each group has its name, the number of waiting records, and the number of consumers.
        [Group::new("billing", 60, 0), Group::new("invoices", 0, 1)]
    );

    let refused = fixture
        .other
        .remove_group("invoices")
        .await
        .map_err(|error| error.kind());

    assert_eq!(refused, Err(ErrorKind::Conflict), "it has a consumer");
    assert!(
        expect_ok(fixture.other.remove_group("billing").await)
            && !expect_ok(fixture.other.remove_group("billing").await)
    );
    assert_eq!(
        expect_ok(fixture.stream.groups().await),
        [Group::new("invoices", 0, 1)]
    );
    fixture.append(keys(10, 10)).await;
    assert_eq!(handle(&new, 10).await, expected(10, 10));
    expect_ok(new.flush().await);

    if !fixture.stream.capability().leases {
        // Servers without this capability keep records for a time, whichever groups need them.
        return;
    }

    // The records that were kept only for the removed group are gone, so a new group of that name gets none
    // of the first 100. The record "100" marks the end of the stream.
    let recreated = fixture.join("billing").await;
    expect_ok(fixture.other.append_one(Record::new("100")).await);

    let mut first = take_one(&recreated).await;
    while number(&first) < 100 {
        // The ten records that were appended last, with the payloads 0 to 9, may still be there.
        assert!(number(&first) < 10 && recreated.ack(&first));
        first = take_one(&recreated).await;
    }
}

async fn names_that_cannot_be_kept_are_refused(fixture: Fixture) {
    for name in ["", "a b", "a{b}", &"x".repeat(201)] {
        let joined = Consumer::join(&fixture.stream, name, options()).await;
        assert_eq!(
            joined.map_err(|error| error.kind()).err(),
            Some(ErrorKind::Invalid),
            "{name:?}"
        );
    }
}

async fn a_closed_stream_says_so(fixture: Fixture) {
    let consumer = fixture.join("g").await;
    expect_ok(fixture.stream.health().await);
    expect_ok(fixture.stream.close().await);
    expect_ok(fixture.stream.close().await);
    assert_eq!(
        kind_of(fixture.stream.append_one(Record::new("x")).await),
        ErrorKind::Closed
    );
    assert_eq!(kind_of(fixture.stream.health().await), ErrorKind::Closed);

    let taken = timeout(Duration::from_secs(40), consumer.take(1)).await;
    assert!(
        taken.is_ok_and(|taken| taken.is_err()),
        "the consumer waits for a stream that is closed"
    );
}
