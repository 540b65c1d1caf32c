//! Entries that are handled successfully.

use super::*;
use crate::Group;

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        what_was_appended_comes_whole,
        a_group_gets_what_came_before_it,
        each_group_gets_everything_and_each_member_a_part,
        each_key_has_one_entry_out_and_keeps_its_order,
        what_is_handled_is_counted_and_stays_handled,
        a_member_that_waits_is_woken,
        a_group_that_is_not_used_any_more_can_be_removed,
        names_that_cannot_be_kept_are_refused,
        a_closed_stream_says_so,
    ]
}

async fn what_was_appended_comes_whole(f: Fixture) {
    let bytes: Vec<u8> = (0..=255).collect();
    let records = vec![
        Record::new(bytes.clone())
            .with_key(bytes.clone())
            .with_header("a", "b")
            .with_header("c:d", bytes),
        Record::new(""),
        Record::new("x").with_key("k"),
    ];

    let places: Vec<_> = f
        .stream
        .append(records.clone())
        .await
        .into_iter()
        .map(done)
        .collect();

    let consumer = f.join("g").await;
    let mut came = Vec::new();
    while came.len() < records.len() {
        for delivery in take(&consumer, 10).await {
            assert_eq!(delivery.attempt(), 1);
            came.push((delivery.place(), delivery.record().clone()));
            consumer.ack(&delivery);
        }
    }

    for (place, record) in places.iter().zip(&records) {
        assert_eq!(
            came.iter().find(|(at, _)| at == place).map(|(_, record)| record),
            Some(record)
        );
    }

    assert!(f.stream.append(Vec::new()).await.is_empty());
}

async fn a_group_gets_what_came_before_it(f: Fixture) {
    f.append(keys(500, 50)).await;
    let consumer = f.join("late").await;
    assert_eq!(handle(&consumer, 500).await, expected(500, 50));
    done(consumer.close().await);
}

async fn each_group_gets_everything_and_each_member_a_part(f: Fixture) {
    let one = f.join("a").await;
    let two = f.join("b").await;
    f.append(keys(200, 40)).await;
    assert_eq!(handle(&one, 200).await, expected(200, 40));
    assert_eq!(handle(&two, 200).await, expected(200, 40));

    if f.stream.capability().partitions < 2 {
        return;
    }

    // Another member gets its share of later entries, and none that are handled.
    let other = done(Consumer::join(&f.other, "a", options()).await);
    let mut seen = BTreeMap::new();

    let mut shares = [0, 0];
    for round in 0.. {
        assert!(round < 400, "the new member gets nothing: {shares:?}");
        f.append((0..40).map(|key| format!("k{key}"))).await;

        let mut left = 40;
        while left > 0 {
            for (share, member) in shares.iter_mut().zip([&one, &other]) {
                let taken = timeout(Duration::from_millis(50), member.take(left))
                    .await
                    .map_or_else(|_| Vec::new(), done);

                for delivery in &taken {
                    *seen.entry((round, key(delivery))).or_insert(0) += 1;
                }

                member.ack_all(&taken);
                left -= taken.len();
                *share += taken.len();
            }
        }

        if shares[1] > 100 {
            break;
        }
    }

    assert!(
        seen.values().all(|count| *count == 1),
        "some came twice: {seen:?}"
    );
    done(other.close().await);
    done(one.close().await);
}

async fn each_key_has_one_entry_out_and_keeps_its_order(f: Fixture) {
    f.append(keys(9, 3)).await;
    let consumer = f.join("g").await;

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

async fn what_is_handled_is_counted_and_stays_handled(f: Fixture) {
    f.append(keys(100, 100)).await;
    let consumer = f.join("g").await;
    handle(&consumer, 60).await;
    done(consumer.flush().await);
    assert_eq!(done(f.other.waiting("g").await), 40);
    done(consumer.close().await);

    let next = f.join("g").await;
    assert_eq!(handle(&next, 40).await.len(), 40);
    done(next.flush().await);
    assert_eq!(done(f.stream.waiting("g").await), 0);
    expect_nothing(&next).await;
}

async fn a_member_that_waits_is_woken(f: Fixture) {
    let consumer = f.join("g").await;
    for number in 0..20 {
        let append = async {
            // Append only once the consumer waits.
            tokio::task::yield_now().await;

            done(
                f.other
                    .append(vec![Record::new(number.to_string())])
                    .await
                    .remove(0),
            );
        };

        let (taken, ()) = tokio::join!(take_one(&consumer), append);
        assert_eq!(super::number(&taken), number);
        consumer.ack(&taken);
    }
}

async fn a_group_that_is_not_used_any_more_can_be_removed(f: Fixture) {
    f.append(keys(100, 100)).await;
    let old = f.join("billing").await;
    let new = f.join("invoices").await;
    handle(&old, 40).await;
    done(old.close().await);
    handle(&new, 100).await;
    done(new.flush().await);

    let mut groups = f.other.groups().await;
    if groups
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::Unsupported)
    {
        return;
    }

    // Some servers take a while to remove a member.
    let is_there = |group: &Group| group.name == "billing" && group.consumers > 0;
    while groups.as_ref().is_ok_and(|groups| groups.iter().any(is_there)) {
        groups = f.other.groups().await;
    }

    assert_eq!(
        done(groups),
        [Group::new("billing", 60, 0), Group::new("invoices", 0, 1)]
    );

    let refused = f
        .other
        .remove_group("invoices")
        .await
        .map_err(|error| error.kind());

    assert_eq!(refused, Err(ErrorKind::Conflict), "it has a consumer");
    assert!(done(f.other.remove_group("billing").await) && !done(f.other.remove_group("billing").await));
    assert_eq!(done(f.stream.groups().await), [Group::new("invoices", 0, 1)]);
    f.append(keys(10, 10)).await;
    assert_eq!(handle(&new, 10).await, expected(10, 10));
    done(new.flush().await);

    if !f.stream.capability().leases {
        // Such servers keep records for a time, not for groups.
        return;
    }

    // The records that were kept only for this group are gone.
    let anew = f.join("billing").await;
    done(f.other.append(vec![Record::new("100")]).await.remove(0));

    let mut first = take_one(&anew).await;
    while number(&first) < 100 {
        // The last records that all groups have handled may still be there.
        assert!(number(&first) < 10 && anew.ack(&first));
        first = take_one(&anew).await;
    }
}

async fn names_that_cannot_be_kept_are_refused(f: Fixture) {
    for name in ["", "a b", "a{b}", &"x".repeat(201)] {
        let joined = Consumer::join(&f.stream, name, options()).await;
        assert_eq!(
            joined.map_err(|error| error.kind()).err(),
            Some(ErrorKind::Invalid),
            "{name:?}"
        );
    }
}

async fn a_closed_stream_says_so(f: Fixture) {
    let consumer = f.join("g").await;
    done(f.stream.health().await);
    done(f.stream.close().await);
    done(f.stream.close().await);
    assert_eq!(
        kind_of(f.stream.append(vec![Record::new("x")]).await.remove(0)),
        ErrorKind::Closed
    );
    assert_eq!(kind_of(f.stream.health().await), ErrorKind::Closed);

    let taken = timeout(Duration::from_secs(40), consumer.take(1)).await;
    assert!(
        taken.is_ok_and(|taken| taken.is_err()),
        "the consumer waits for a stream that is closed"
    );
}
