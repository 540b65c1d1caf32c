//! Attempts and pauses belong to the record: they survive stops, crashes and changes of owner.
//!
//! Each function is a case of the conformance suite. Its [`Fixture`] has an empty stream, a second handle of
//! it (`other`), and a stream for dead letters. `keys(n, k)` stands for `n` records whose payloads count from
//! 0, with `k` keys in turn. `handle` takes and acknowledges records, and `expect_ok` unwraps a result.

use tokio::time::Instant;

use super::*;
use crate::Origin;

const HOUR: Duration = Duration::from_hours(1);

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_clean_stop_costs_fetched_records_no_attempt,
        a_stop_during_a_long_job_is_no_crash,
        pauses_survive_a_stop_and_a_crash,
        failures_add_up_across_consumers,
        a_postponed_record_comes_in_time_with_all_its_attempts,
        a_crash_sends_no_fetched_record_to_the_dead_letters,
        a_record_that_waits_for_hours_makes_no_later_one_come_again,
    ]
}

async fn a_clean_stop_costs_fetched_records_no_attempt(fixture: Fixture) {
    // With only one attempt, a record would become a dead letter if a stop used one up.
    fixture.append(keys(300, 300)).await;
    let options = || {
        options()
            .retry(short_pauses(1))
            .dead_letters(Arc::clone(&fixture.dead))
    };

    // The first two consumers fetch ahead, but handle only one record each.
    for count in [1, 1, 298] {
        let consumer = fixture.join_with("g", options()).await;
        let taken = take_all(&consumer, count).await;
        assert!(taken.iter().all(|delivery| delivery.attempt() == 1), "{taken:?}");
        consumer.ack_all(&taken);
        expect_ok(consumer.close().await);
        assert_eq!(consumer.stats().dead, 0);
    }

    assert_eq!(expect_ok(fixture.stream.waiting("g").await), 0);
}

async fn a_stop_during_a_long_job_is_no_crash(fixture: Fixture) {
    fixture.append(keys(1, 1)).await;
    let options = options().retry(short_pauses(1)).drain(Duration::ZERO);
    let options = options.dead_letters(Arc::clone(&fixture.dead));

    // Two crashes would make the record a dead letter.
    for attempt in [1, 2, 2] {
        let consumer = fixture.join_with("g", options.clone()).await;
        assert_eq!(take_one(&consumer).await.attempt(), attempt);
        assert_eq!(kind_of(consumer.close().await), ErrorKind::Timeout);
    }
}

async fn pauses_survive_a_stop_and_a_crash(fixture: Fixture) {
    // The short lease lets the next consumer take over soon after the crash.
    let options = || options().retry(HOURLY).lease(Duration::from_secs(1));
    fixture.append(keys(4, 2)).await;

    // One record fails while its consumer runs, and one while it closes.
    let first = fixture.join_with("g", options()).await;
    let taken = take_all(&first, 2).await;
    assert!(first.fail(&taken[0], "down"));

    let fail = async {
        wait_until_closing(&first).await;
        assert!(first.fail(&taken[1], "down"));
    };

    let (closed, ()) = tokio::join!(first.close(), fail);
    expect_ok(closed);

    // One record for each partition is appended below. They have no key, so they spread over all partitions,
    // and overtake the records that wait.
    let count = fixture.stream.capability().partitions as usize;
    // The four records of the two failed keys must keep waiting through a crash, and through a clean stop.
    for is_crash in [true, false] {
        for _ in 0..count {
            expect_ok(fixture.stream.append_one(Record::new("99")).await);
        }

        let next = expect_ok(Consumer::join(&fixture.other, "g", options()).await);
        assert_eq!(
            handle(&next, count).await,
            [(String::new(), vec![99; count])].into()
        );
        expect_nothing(&next).await;

        // Store the acknowledgements, so that the crash does not bring these records back.
        expect_ok(next.flush().await);

        if is_crash {
            next.abandon();
        } else {
            expect_ok(next.close().await);
        }
    }

    assert_eq!(expect_ok(fixture.stream.waiting("g").await), 4);
}

/// Returns when a closing consumer has stopped delivering.
async fn wait_until_closing(consumer: &Consumer) {
    expect_ok(consumer.flush().await);
    assert_eq!(kind_of(consumer.take(1).await), ErrorKind::Closed);
}

async fn failures_add_up_across_consumers(fixture: Fixture) {
    fixture.append(keys(1, 1)).await;

    for attempt in 1..=3 {
        let consumer = fixture
            .join_with(
                "g",
                options()
                    .retry(short_pauses(3))
                    .dead_letters(Arc::clone(&fixture.dead)),
            )
            .await;
        let delivery = take_one(&consumer).await;
        assert_eq!(delivery.attempt(), attempt);
        consumer.fail(&delivery, &format!("failure {attempt}"));
        expect_ok(consumer.close().await);
    }

    let inspector = expect_ok(Consumer::join(&fixture.dead, "inspector", options()).await);
    let origin =
        Origin::of(take_one(&inspector).await.record()).map(|origin| (origin.attempts, origin.reason));
    assert_eq!(origin, Some((3, "failure 3".to_owned())));
    assert_eq!(expect_ok(fixture.stream.waiting("g").await), 0);
}

async fn a_postponed_record_comes_in_time_with_all_its_attempts(fixture: Fixture) {
    const DELAY: Duration = Duration::from_millis(400);

    let options = || {
        options()
            .retry(short_pauses(1))
            .dead_letters(Arc::clone(&fixture.dead))
    };
    fixture.append(keys(2, 1)).await;

    let first = fixture.join_with("g", options()).await;
    // The record has one attempt, and is postponed twice. It must still come with that attempt.
    assert!(first.retry_after(&take_one(&first).await, Duration::ZERO));

    let delivery = take_one(&first).await;
    let postponed = Instant::now();
    assert!(first.retry_after(&delivery, DELAY));
    expect_ok(first.close().await);

    let next = fixture.join_with("g", options()).await;
    let redelivered = take_one(&next).await;
    assert_eq!(
        (number(&redelivered), redelivered.attempt(), first.stats().failed),
        (0, 1, 0)
    );

    assert!(
        postponed.elapsed() >= DELAY,
        "it came after {:?}",
        postponed.elapsed()
    );
}

async fn a_crash_sends_no_fetched_record_to_the_dead_letters(fixture: Fixture) {
    let options = || {
        options()
            .retry(short_pauses(1))
            .lease(Duration::from_secs(1))
            .dead_letters(Arc::clone(&fixture.dead))
    };

    fixture.append(keys(20, 20)).await;
    let first = fixture.join_with("g", options()).await;
    let lost: Vec<_> = take_all(&first, 10).await.iter().map(Delivery::id).collect();
    first.abandon();

    // A clean stop in between neither adds an attempt nor hides that the records may have been handled.
    for count in [1, 19] {
        let next = fixture.join_with("g", options()).await;
        for _ in 0..count {
            let delivery = take_one(&next).await;
            // The crashed consumer may have fetched more than it took, so the other records may show attempt
            // 2 too.
            let min = if lost.contains(&delivery.id()) { 2 } else { 1 };
            assert!((min..=2).contains(&delivery.attempt()), "{delivery:?}");
            next.ack(&delivery);
        }

        expect_ok(next.close().await);
        assert_eq!(next.stats().dead, 0);
    }
}

async fn a_record_that_waits_for_hours_makes_no_later_one_come_again(fixture: Fixture) {
    const COUNT: usize = 6_400;

    // Find two keys in one partition. One is postponed, and the other gets `COUNT` records. The stored
    // progress must then remember more handled records behind the waiting one than a short bitmap holds.
    let ids = fixture.append(keys(40, 40)).await;
    let keys_in_partition = |partition| {
        (0..40)
            .filter(|key| ids[*key].partition == partition)
            .collect::<Vec<_>>()
    };

    let neighbours = ids
        .iter()
        .map(|id| keys_in_partition(id.partition))
        .find(|keys| keys.len() >= 2);
    let Some(&[postponed_key, busy_key, ..]) = neighbours.as_deref() else {
        panic!("no two of 40 keys share a partition");
    };

    let first = fixture
        .join_with("g", options().max_in_flight_per_key(COUNT))
        .await;
    for delivery in take_all(&first, 40).await {
        let is_held = if number(&delivery) == postponed_key {
            first.retry_after(&delivery, HOUR)
        } else {
            first.ack(&delivery)
        };
        assert!(is_held);
    }

    fixture.append((0..COUNT).map(|_| format!("k{busy_key}"))).await;
    handle(&first, COUNT).await;
    expect_ok(first.close().await);

    // Only the postponed record is left.
    assert_eq!(expect_ok(fixture.other.waiting("g").await), 1);
}
