//! Tests `DeliveryCheck`, which compares the events of a subscriber with the *ledger* of published messages.
//!
//! A publisher numbers its messages on each topic from 1. `Lagged(n)` reports `n` lost messages, and `Gap` an
//! unknown number of them. The subscriber is that of pattern 0, which matches only topic 0.

use pubsub::Cause;

use super::*;
use crate::topics::Patterns;

/// Two publishers and two topics, of which the first pattern matches one.
fn published() -> Published {
    let topics = Topics::new("a.b,c".parse::<Patterns>().unwrap().list(), 2, 1);
    Published {
        ledger: Ledger::new(2, topics.names.len()),
        topics,
        payloads: Payloads::new(40),
        may_be_in_flight: false,
    }
}

/// An event of a test: a message by its publisher and number, or a loss.
#[derive(Clone, Copy)]
enum Step {
    Got(usize, u64),
    Lagged(u64),
    Gap,
}

use Step::{Gap, Got, Lagged};

/// The figures after the first publisher has published four messages, the second one two, and a subscriber
/// got `steps`. With `is_shared`, the subscriber is a queue group, whose messages may come in any order.
fn tally(is_shared: bool, steps: &[Step]) -> Tally {
    let published = published();
    for publisher in [0, 0, 0, 0, 1, 1] {
        publish(&published, publisher);
    }

    let mut check = DeliveryCheck::new(0, is_shared, Overflow::default(), &published);
    for step in steps {
        let event = match *step {
            Got(publisher, number) => Event::Message(message(&published, publisher, 0, number)),
            Lagged(lost) => Event::Lagged(lost),
            Gap => Event::Gap(Cause::Disconnected),
        };
        check.record(&event, &published, true);
    }

    check.close(&published, false)
}

/// Publishes on the first topic.
fn publish(published: &Published, publisher: usize) -> u64 {
    let number = published.ledger.begin(publisher, 0);
    published.ledger.end(publisher, 0, number, &Ok(()));
    number
}

fn message(published: &Published, publisher: usize, topic: usize, number: u64) -> Message {
    let stamp = Stamp {
        publisher,
        topic,
        number,
        times: None,
    };
    Message::new(&published.topics.names[topic], published.payloads.write(stamp))
}

/// Whether every message is accounted for, every loss is reported, and every message came once.
fn holds(tally: &Tally) -> [bool; 3] {
    [tally.is_complete(), tally.are_losses_reported(), tally.is_once()]
}

#[test]
fn missing_repeated_and_reordered_messages_are_detected() {
    let all = [Got(0, 1), Got(0, 2), Got(1, 1), Got(0, 3), Got(0, 4), Got(1, 2)];
    // `without` leaves the steps at these indices out of `all`, and `with` inserts a step at an
    // index.
    let without = |missing: &[usize]| -> Vec<Step> {
        (0..all.len())
            .filter(|index| !missing.contains(index))
            .map(|index| all[index])
            .collect()
    };

    let with = |index: usize, step: Step, mut steps: Vec<Step>| {
        steps.insert(index, step);
        steps
    };

    // `expected` is the result of `holds`: complete, losses reported, each message once.
    for (what, steps, expected) in [
        ("all of it", all.to_vec(), [true; 3]),
        (
            "one is missing in the middle",
            without(&[1]),
            [false, false, true],
        ),
        ("the first is missing", without(&[0]), [false, false, true]),
        ("the last is missing", without(&[5]), [false, false, true]),
        ("nothing came", Vec::new(), [false, false, true]),
        (
            "one is reported as lost at its place",
            with(1, Lagged(1), without(&[1])),
            [true; 3],
        ),
        (
            "the last is reported as lost",
            with(5, Lagged(1), without(&[5])),
            [true; 3],
        ),
        (
            "one is reported as lost elsewhere",
            with(0, Lagged(1), without(&[3])),
            [true, false, true],
        ),
        (
            "too many are reported as lost",
            with(1, Lagged(2), without(&[1])),
            [false, true, true],
        ),
        (
            "too few are reported as lost",
            with(1, Lagged(1), without(&[1, 5])),
            [false, false, true],
        ),
        (
            "one is reported as lost that came",
            with(1, Lagged(1), all.to_vec()),
            [false, true, true],
        ),
        (
            // The gap comes before a message of the second publisher, so it does not explain the loss of that
            // publisher's last one.
            "two are missing in a gap",
            with(1, Gap, without(&[1, 5])),
            [true, false, true],
        ),
        ("one is missing in a gap", with(1, Gap, without(&[1])), [true; 3]),
        (
            "one came twice",
            with(3, Got(0, 2), all.to_vec()),
            [true, true, false],
        ),
        (
            "two changed places",
            vec![Got(0, 2), Got(0, 1), Got(0, 3), Got(0, 4), Got(1, 1), Got(1, 2)],
            [false, false, false],
        ),
    ] {
        assert_eq!(holds(&tally(false, &steps)), expected, "{what}");
    }
}

#[test]
fn a_group_gets_each_message_once_in_any_order() {
    let all = [Got(0, 2), Got(0, 1), Got(1, 2), Got(0, 4), Got(0, 3), Got(1, 1)];
    assert_eq!(holds(&tally(true, &all)), [true; 3]);
    // A group has no order, so a missing message shows only in the total, and not as a silent loss.
    assert_eq!(holds(&tally(true, &all[1..])), [false, true, true]);
    // A duplicate does not make up for the missing message.
    let twice: Vec<Step> = all[1..].iter().chain(&all[1..2]).copied().collect();
    assert_eq!(holds(&tally(true, &twice)), [false, true, false]);
}

#[test]
fn a_message_whose_publication_is_uncertain_may_be_missing() {
    let published = published();
    let first = publish(&published, 0);
    // A second message begins and never ends, so it is unknown whether the bus has it.
    published.ledger.begin(0, 0);

    for last in [first, first + 1] {
        let mut check = DeliveryCheck::new(0, false, Overflow::default(), &published);
        for number in first..=last {
            check.record(
                &Event::Message(message(&published, 0, 0, number)),
                &published,
                true,
            );
        }

        assert_eq!(holds(&check.close(&published, false)), [true; 3]);
    }

    // The first message was certainly published, so it must not be missing.
    let nothing = DeliveryCheck::new(0, false, Overflow::default(), &published).close(&published, false);
    assert_eq!(holds(&nothing), [false, false, true]);
}

#[test]
fn a_damaged_message_or_one_of_another_topic_counts_as_wrong() {
    let published = published();
    let mut check = DeliveryCheck::new(0, false, Overflow::default(), &published);
    let right = message(&published, 0, 0, 1);

    for message in [
        message(&published, 0, 1, 1),
        Message::new(right.topic(), right.payload().slice(1..)),
    ] {
        check.record(&Event::Message(message), &published, false);
    }

    check.record(&Event::Message(right), &published, false);
    assert_eq!((check.tally.wrong, check.tally.delivered), (2, 1));
}

#[test]
fn a_disconnected_subscription_must_account_for_the_messages_until_then() {
    let published = published();
    let publish = |count: u64| (0..count).map(|_| publish(&published, 0)).max();

    // In each round, five messages are published and two of them arrive, so the report of the loss
    // must count three. It must also count those of earlier rounds, `before`. Messages after the
    // disconnection do not count.
    for (told, complete) in [(3, true), (2, false), (4, false)] {
        let mut check = DeliveryCheck::new(0, false, Overflow::Disconnect, &published);
        let before = published.ledger.bounds(0, 0).max;
        publish(5);

        let missed = Event::Lagged(before + told);
        for number in before + 1..=before + 2 {
            check.record(
                &Event::Message(message(&published, 0, 0, number)),
                &published,
                false,
            );
        }

        check.record(&missed, &published, false);
        check.record(&Event::Closed, &published, false);
        publish(5);

        let tally = check.close(&published, false);
        assert!(tally.was_disconnected);
        assert_eq!(tally.is_complete(), complete, "{told}: {tally:?}");
    }
}

#[test]
fn a_subscription_that_ends_without_a_reason_lacks_the_later_messages() {
    let published = published();
    let mut check = DeliveryCheck::new(0, false, Overflow::DropOldest, &published);

    check.record(&Event::Closed, &published, false);
    publish(&published, 0);

    assert!(!check.close(&published, false).is_complete());
}
