//! Entries whose handling fails.
//!
//! Each function is a case of the conformance suite. Its [`Fixture`] has an empty stream, a second handle of
//! it (`other`), and a stream for dead letters. `keys(n, k)` stands for `n` records whose payloads count from
//! 0, with `k` keys in turn. `number` reads that payload, and `expect_ok` unwraps a result.
//!
//! A consumer's `ack`, `fail` and `extend` return `false` if the delivery is no longer in progress.

use std::future::pending;

use super::*;
use crate::{Origin, Retry, dead::redrive};

/// The cases run on the real clock, so this leaves a machine that stalls more than two seconds to spare.
const ACK_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The time between two signs of life of a handler.
const STEP: Duration = Duration::from_millis(100);

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        what_fails_comes_again_and_holds_up_its_own_key_alone,
        poison_goes_to_the_dead_letters_and_comes_back_when_asked,
        what_waits_for_those_before_it_loses_no_time,
        handlers_have_as_long_as_they_ask_for,
        a_key_may_have_several_out_and_keeps_its_order_after_a_failure,
    ]
}

/// A failed entry is delivered again, and meanwhile blocks only the later entries of its own key.
async fn what_fails_comes_again_and_holds_up_its_own_key_alone(fixture: Fixture) {
    fixture.append(keys(8, 2)).await;
    let consumer = fixture.join("g").await;

    let mut order = Vec::new();
    while order.len() < 8 {
        for delivery in take(&consumer, 8).await {
            // Entry 0 fails three times. It shares its key with the other even numbers.
            if number(&delivery) == 0 && delivery.attempt() < 4 {
                assert!(consumer.fail(&delivery, "not yet"));
                assert!(!consumer.ack(&delivery), "a failed delivery was acknowledged");
            } else {
                order.push(number(&delivery));
                consumer.ack(&delivery);
            }
        }
    }

    let order_of_key = |key: usize| {
        order
            .iter()
            .copied()
            .filter(|number| number % 2 == key)
            .collect::<Vec<_>>()
    };

    assert_eq!(
        (order_of_key(0), order_of_key(1)),
        (vec![0, 2, 4, 6], vec![1, 3, 5, 7])
    );
    let rank = |wanted: usize| order.iter().position(|number| *number == wanted);
    assert!(rank(7) < rank(0), "the other key had to wait: {order:?}");
    // `redelivered` counts the redeliveries.
    assert_eq!((consumer.stats().failed, consumer.stats().redelivered), (3, 3));
}

/// An entry that always fails becomes a dead letter after its attempts, and a redrive delivers it again.
async fn poison_goes_to_the_dead_letters_and_comes_back_when_asked(fixture: Fixture) {
    let ids = fixture.append(keys(30, 10)).await;
    let consumer = fixture
        .join_with(
            "billing",
            options()
                .retry(short_pauses(3))
                .dead_letters(Arc::clone(&fixture.dead)),
        )
        .await;
    let mut handled = Vec::new();

    // Entry 13 always fails. Entry 23 has the same key, so the loop ends only after 13 is given up.
    let mut deliveries = 0;
    while handled.len() < 29 {
        for delivery in take(&consumer, 30).await {
            if number(&delivery) == 13 {
                deliveries += 1;
                consumer.fail(&delivery, "it is the thirteenth");
            } else {
                handled.push(number(&delivery));
                consumer.ack(&delivery);
            }
        }
    }

    assert_eq!(deliveries, 3);
    let inspector = expect_ok(Consumer::join(&fixture.dead, "inspector", options()).await);
    let letter = take_one(&inspector).await;
    // The origin of a dead letter says where and why its entry failed.
    let origin = Origin::of(letter.record()).unwrap_or_else(|| panic!("no origin: {letter:?}"));

    let expected_origin = Origin {
        stream: fixture.stream.name().to_owned(),
        group: "billing".to_owned(),
        id: ids[13],
        attempts: 3,
        reason: "it is the thirteenth".to_owned(),
    };

    assert_eq!(
        (origin, number(&letter), key(&letter)),
        (expected_origin, 13, "k3".to_owned())
    );
    expect_ok(consumer.flush().await);
    assert_eq!(expect_ok(fixture.stream.waiting("billing").await), 0);

    // Add a letter that seems to come from another stream. The redrive must not send it back, and counts it
    // under `others`.
    expect_ok(
        fixture
            .dead
            .append_one(Record::new("x").with_header("dead-stream", "another"))
            .await,
    );

    let redriven = expect_ok(redrive(&fixture.dead, &fixture.stream).await);
    assert_eq!((redriven.back, redriven.others), (1, 1));

    // The entry returns as a first attempt, and without the headers of a dead letter.
    let redelivered = take_one(&consumer).await;
    assert_eq!(
        (
            number(&redelivered),
            redelivered.attempt(),
            redelivered.headers().len()
        ),
        (13, 1, 0)
    );
    consumer.ack(&redelivered);
}

/// Entries that are taken together are handled one after the other. All of them take longer than the ack
/// timeout, but none times out, because the limit applies to each.
async fn what_waits_for_those_before_it_loses_no_time(fixture: Fixture) {
    // A consumer notices a timeout up to an eighth late, so the steps add up to more than that.
    const COUNT: usize = 32;

    fixture.append(keys(COUNT, COUNT)).await;
    let consumer = fixture.join_with("g", options().ack_timeout(ACK_TIMEOUT)).await;

    let mut remaining = COUNT;
    while remaining > 0 {
        for delivery in take(&consumer, COUNT).await {
            // Takes some time, as a handler would. The future never completes.
            let _ = timeout(STEP, pending::<()>()).await;
            assert!(consumer.ack(&delivery) && delivery.attempt() == 1, "{delivery:?}");
            remaining -= 1;
        }
    }

    assert_eq!((consumer.stats().failed, consumer.stats().late), (0, 0));
}

/// `extend` keeps an entry from timing out, while one that is not extended is delivered again.
async fn handlers_have_as_long_as_they_ask_for(fixture: Fixture) {
    fixture.append(keys(1, 1)).await;
    let consumer = fixture.join_with("g", options().ack_timeout(ACK_TIMEOUT)).await;
    let slow = take_one(&consumer).await;

    // `slow` was taken first, so it would time out first if it were not extended meanwhile.
    let time_out_another = async {
        expect_ok(fixture.stream.append_one(Record::new("1").with_key("k1")).await);
        (take_one(&consumer).await, take_one(&consumer).await)
    };
    let keep_extending = async {
        let mut ticks = interval(STEP);
        while consumer.extend(&slow) {
            ticks.tick().await;
        }
    };

    let (silent, redelivered) = tokio::select! {
        taken = time_out_another => taken,
        () = keep_extending => panic!("the extended entry has timed out"),
    };

    assert_eq!((number(&redelivered), redelivered.attempt()), (1, 2));
    // The first delivery of the silent entry has timed out. Its `ack` here and its `try_ack` below are the
    // two late acknowledgements.
    assert!(consumer.ack(&slow) && !consumer.ack(&silent) && !consumer.extend(&silent));

    let late = consumer
        .try_ack(&silent)
        .map_err(|error| (error.kind(), error.retry()));
    assert_eq!(
        (late, consumer.stats().late),
        (Err((ErrorKind::Conflict, Retry::Never)), 2)
    );
    assert!(consumer.ack(&redelivered));
}

/// With several entries of a key in flight, a failure takes back the later ones, which come again in order.
async fn a_key_may_have_several_out_and_keeps_its_order_after_a_failure(fixture: Fixture) {
    fixture.append(keys(12, 1)).await;
    let consumer = fixture.join_with("g", options().max_in_flight_per_key(5)).await;

    let mut first = Vec::new();
    while first.len() < 5 {
        first.extend(take(&consumer, 12).await);
    }

    assert_eq!(first.iter().map(number).collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    expect_nothing(&consumer).await;
    assert!(consumer.ack(&first[0]) && consumer.fail(&first[2], "not yet"));
    assert!(
        !consumer.extend(&first[3]) && !consumer.ack(&first[4]),
        "entries after the failed one were not taken back"
    );
    // Entry 1 precedes the failed one, so it is still in progress.
    assert!(consumer.ack(&first[1]));

    let mut order = Vec::new();
    // Only the failed entry has used an attempt. Those that were taken back come as first attempts again.
    while order.len() < 10 {
        for delivery in take(&consumer, 12).await {
            order.push((number(&delivery), delivery.attempt()));
            assert!(consumer.ack(&delivery));
        }
    }

    assert_eq!(
        order,
        (2..12)
            .map(|number| (number, if number == 2 { 2 } else { 1 }))
            .collect::<Vec<_>>()
    );
}
