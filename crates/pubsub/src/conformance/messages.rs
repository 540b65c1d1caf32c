//! Conformance cases. Messages arrive as they were published.
//!
//! Each case gets a [`Fixture`] with two handles of a fresh bus, and panics if the bus breaks its contract.
//! `done` unwraps a result that must be `Ok`. `kind_of` returns the kind of an expected error.
//! `publish_numbers` publishes the payloads "0", "1" and so on. `needs` skips a case on backends without a
//! capability.

use super::{
    Case, Fixture, done, expect_numbers, kind_of, message, next_message, next_payload, require, topic,
};
use crate::{ErrorKind, Message};

pub(super) fn cases() -> Vec<Case> {
    let mut cases = backends::cases![
        a_message_arrives_whole,
        a_message_needs_nothing_but_its_topic,
        bytes_arrive_as_they_are,
        a_large_message_arrives,
        headers_keep_their_order_and_may_repeat,
        a_header_may_have_any_name,
        a_header_name_that_is_too_long_is_invalid,
        an_id_is_kept,
        without_an_id_each_message_has_its_own,
        topics_are_more_than_ascii,
        the_longest_topic_arrives,
        messages_keep_their_order,
        a_batch_keeps_its_order,
        a_batch_may_be_of_several_topics,
        an_empty_batch_is_nothing,
        each_handle_counts_its_messages,
        a_message_that_is_passed_on_keeps_its_origin,
        without_subscribers_publishing_is_no_error,
    ];

    let limited = Case::new("a_message_that_is_too_large_is_invalid", |fixture| {
        Box::pin(too_large(fixture))
    });

    cases.push(limited.needs(|capability| {
        require(
            capability.max_bytes < usize::MAX,
            "a limit for the size of messages",
        )
    }));

    cases
}

async fn a_message_arrives_whole(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a.b").await;
    let sent = Message::new(&topic("a.b"), "payload")
        .with_key("key")
        .with_id("id")
        .with_header("name", "value");

    done(fixture.bus.publish(sent.clone()).await);
    let received = next_message(&mut subscription).await;
    assert_eq!(
        (received.topic(), received.payload(), received.key()),
        (sent.topic(), sent.payload(), sent.key())
    );
    assert_eq!(
        (received.id(), received.header("name")),
        ("id".to_owned(), Some(&b"value"[..]))
    );
    assert_eq!(received.headers(), sent.headers());
}

async fn a_message_needs_nothing_but_its_topic(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    done(fixture.bus.publish(Message::new(&topic("a"), "")).await);
    let received = next_message(&mut subscription).await;
    assert!(
        received.payload().is_empty() && received.key().is_none() && received.headers().is_empty(),
        "{received:?}"
    );
}

async fn bytes_arrive_as_they_are(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    // All byte values, and then bytes that look like the protocol of Redis.
    let bytes: Vec<u8> = (0..=255).chain(*b"\r\n$3\r\n\0").collect();
    let sent = Message::new(&topic("a"), bytes.clone())
        .with_key(bytes.clone())
        .with_header("h", &bytes);

    done(fixture.bus.publish(sent).await);
    let received = next_message(&mut subscription).await;
    assert_eq!(
        (&received.payload()[..], received.header("h")),
        (&bytes[..], Some(&bytes[..]))
    );
    assert_eq!(received.key().map(|key| &key[..]), Some(&bytes[..]));
}

async fn a_large_message_arrives(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    // 251 is prime, so the pattern does not line up with buffers whose size is a power of two.
    let large: Vec<u8> = (0..300_000_u32).map(|n| (n % 251) as u8).collect();
    done(
        fixture
            .bus
            .publish(Message::new(&topic("a"), large.clone()))
            .await,
    );
    // `assert_eq!` would print both payloads.
    assert!(next_message(&mut subscription).await.payload() == &large);
}

async fn headers_keep_their_order_and_may_repeat(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    let sent = Message::new(&topic("a"), "")
        .with_header("b", "1")
        .with_header("a", "2")
        .with_header("b", "");

    done(fixture.bus.publish(sent.clone()).await);
    let received = next_message(&mut subscription).await;
    assert_eq!(
        (received.headers(), received.headers().iter().count()),
        (sent.headers(), 3)
    );
    assert_eq!(received.header("b"), Some(&b"1"[..]));
}

async fn a_header_name_that_is_too_long_is_invalid(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    let longest = message("a", "").with_header(&"n".repeat(65_535), "1");
    let too_long = message("a", "")
        .with_header(&"n".repeat(65_536), "1")
        .with_header("later", "2");

    let refused = fixture.bus.publish(too_long.clone()).await;
    assert_eq!(kind_of(refused), ErrorKind::Invalid);

    let results = fixture.bus.publish_batch(vec![too_long, longest.clone()]).await;
    assert_eq!(
        results.iter().map(Result::is_ok).collect::<Vec<_>>(),
        [false, true]
    );

    let received = next_message(&mut subscription).await;
    // `assert_eq!` would print both names.
    assert!(received.headers() == longest.headers());
    assert_eq!(received.origin().sequence, 1, "a missing number means a loss");
}

/// Includes the names that a backend itself uses.
async fn a_header_may_have_any_name(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a.b").await;
    let names = ["ce_type", "ce_id", "ce_specversion", "ce_source", "", "a.b", "é"];
    let mut sent = message("a.b", "");
    for name in names {
        // The value looks like a topic, so a backend that took the header for its own would change the topic.
        sent = sent.with_header(name, "a.c");
    }
    // A forged origin with the sequence number 5 must not replace the real one.
    let sent = sent.with_header("ce_pubsuborigin", "0000000000000001-5");
    done(fixture.bus.publish(sent.clone()).await);

    let received = next_message(&mut subscription).await;
    assert_eq!(
        (received.topic(), received.origin().sequence, received.headers()),
        (sent.topic(), 1, sent.headers())
    );

    // A header of the user survives even if it has both a name and a value that a backend uses.
    let sent = message("a.b", "").with_header("ce_source", "pubsub");
    done(fixture.bus.publish(sent.clone()).await);
    assert_eq!(next_message(&mut subscription).await.headers(), sent.headers());
}

async fn an_id_is_kept(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    done(fixture.bus.publish(message("a", "").with_id("änd: 7")).await);
    assert_eq!(next_message(&mut subscription).await.id(), "änd: 7");
}

async fn without_an_id_each_message_has_its_own(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    fixture.publish("a", "").await;
    fixture.publish("a", "").await;
    let first = next_message(&mut subscription).await;
    let second = next_message(&mut subscription).await;
    assert_ne!(first.id(), second.id());
}

async fn topics_are_more_than_ascii(fixture: Fixture) {
    let mut subscription = fixture.subscribe("straße.*").await;
    fixture.publish("straße.☃", "snow").await;
    assert_eq!(next_message(&mut subscription).await.topic().as_str(), "straße.☃");
}

async fn the_longest_topic_arrives(fixture: Fixture) {
    // With the dot, these are 255 bytes, the maximum for a topic.
    let long = ["x".repeat(127), "y".repeat(127)].join(".");
    let mut subscription = fixture.subscribe(&long).await;
    fixture.publish(&long, "").await;
    assert_eq!(next_message(&mut subscription).await.topic().as_str(), long);
}

async fn messages_keep_their_order(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a.*").await;
    for n in 0..200 {
        fixture.publish(["a.b", "a.c"][n % 2], &n.to_string()).await;
    }
    expect_numbers(&mut subscription, 200).await;
}

async fn a_batch_keeps_its_order(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a.*").await;
    fixture.publish_numbers("a.b", 5_000).await;
    expect_numbers(&mut subscription, 5_000).await;
}

async fn a_batch_may_be_of_several_topics(fixture: Fixture) {
    let mut a = fixture.subscribe("a.*").await;
    let mut b = fixture.subscribe("b.*").await;
    let batch = vec![
        message("a.x", "1"),
        message("b.x", "2"),
        message("c.x", "3"),
        message("a.y", "4"),
    ];

    let results = fixture.bus.publish_batch(batch).await;
    assert_eq!(results.len(), 4);
    results.into_iter().for_each(done);
    assert_eq!(
        (next_payload(&mut a).await, next_payload(&mut a).await),
        ("1".into(), "4".into())
    );
    assert_eq!(next_payload(&mut b).await, "2");
}

/// An empty batch has no results.
async fn an_empty_batch_is_nothing(fixture: Fixture) {
    assert!(fixture.bus.publish_batch(Vec::new()).await.is_empty());
}

/// Each handle is a publisher of its own, whose sequence numbers start at 1.
async fn each_handle_counts_its_messages(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    let mut publishers = Vec::new();
    for bus in [&fixture.bus, &fixture.other] {
        for sequence in 1..=3 {
            done(bus.publish(message("a", "")).await);
            let origin = next_message(&mut subscription).await.origin();
            assert_eq!(origin.sequence, sequence);
            publishers.push(origin.publisher);
        }
    }

    // The first three messages come from one handle, the last three from the other.
    assert!(publishers[0] == publishers[2] && publishers[3] == publishers[5]);
    assert_ne!(publishers[0], publishers[3]);
}

async fn a_message_that_is_passed_on_keeps_its_origin(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    fixture.publish("a", "").await;
    let first = next_message(&mut subscription).await;
    done(fixture.other.publish(first.clone()).await);
    let second = next_message(&mut subscription).await;
    assert_eq!((second.origin(), second.id()), (first.origin(), first.id()));
}

async fn without_subscribers_publishing_is_no_error(fixture: Fixture) {
    fixture.publish("a", "").await;
}

/// A message above the size limit fails with [`Invalid`](crate::ErrorKind::Invalid), and does not affect the
/// rest of its batch.
async fn too_large(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    let large = Message::new(&topic("a"), vec![0; fixture.bus.capability().max_bytes + 1]);
    assert_eq!(
        kind_of(fixture.bus.publish(large.clone()).await),
        ErrorKind::Invalid
    );

    let results = fixture
        .bus
        .publish_batch(vec![message("a", "1"), large, message("a", "2")])
        .await;
    assert_eq!(
        results.iter().map(Result::is_ok).collect::<Vec<_>>(),
        [true, false, true]
    );
    assert_eq!(
        (
            next_payload(&mut subscription).await,
            next_payload(&mut subscription).await
        ),
        ("1".into(), "2".into())
    );
}
