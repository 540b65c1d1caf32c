//! What a group stores about records that it has not finished: attempts, pauses, letters that were sent back,
//! an operator's requests for blocked keys, and maximum ages.
//!
//! The payload of a record says what has happened to it.

use std::{sync::Arc, time::Duration};

use streams::{Backoff, Consumer, DeadLetters, Options, Record, SharedStream, Stream};

use super::stream_groups::{take_one, text};
use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{CENTURY, DAY, QUIET_PERIOD, SECOND, holds_within, let_pass, until},
};

/// The keys whose first record pauses for a century.
const BLOCKED: [&str; 3] = ["blocked", "dropped", "hurried"];

/// A stream with its dead letters.
struct Queue {
    stream: SharedStream,
    dead: SharedStream,
}

pub(super) fn kinds() -> Vec<Kind> {
    let media = Medium::BACKENDS;
    vec![
        Kind::new("stream_attempts", "f462ecbf", media, check_attempts).written_by(write_attempts),
        Kind::new("stream_blocked_keys", "fb6b33f9", media, check_blocked).written_by(write_blocked),
        Kind::new("stream_orderly_stop", "fd2aaba8", media, check_stop).written_by(write_stop),
    ]
}

async fn join_with_retries(queue: &Queue, group: &str) -> Result<Consumer> {
    let pause = Duration::from_millis(100);
    let options = queue
        .options()
        .retry(Backoff::times(5).first(pause).max_delay(pause));
    Ok(Consumer::join(&queue.stream, group, options).await?)
}

async fn write_attempts(location: &Location) -> Result {
    let queue = Queue::open(location, "hooks").await?;
    let audit = join_with_retries(&queue, "audit").await?;
    let senders = join_with_retries(&queue, "senders").await?;
    for (key, payload) in [
        ("a", "paused"),
        ("a", "behind"),
        ("b", "failed"),
        ("c", "rejected"),
        ("d", "sent back"),
    ] {
        let record = Record::new(payload)
            .with_key(key)
            .with_header("bytes", vec![0, 255]);
        queue.stream.append_one(record).await?;
    }
    assert_eq!(queue.handle(&audit, "audit", 0).await?.len(), 5);
    audit.close().await?;

    // The second failure comes last, so that the consumer closes before a third attempt.
    let mut second_attempt = None;
    until("all records have failed", async || {
        for delivery in senders.try_take(100) {
            match (text(&delivery).as_str(), delivery.attempt()) {
                ("paused", _) => _ = senders.retry_after(&delivery, CENTURY),
                ("failed", 1) => _ = senders.fail(&delivery, "not now"),
                ("failed", _) => second_attempt = Some(delivery),
                (other, _) => _ = senders.reject(&delivery, &format!("no use for {other}")),
            }
        }
        second_attempt.is_some() && senders.stats().dead == 2
    })
    .await?;
    assert!(senders.fail(&second_attempt.unwrap(), "not now"));
    senders.close().await?;

    let letters = DeadLetters::new(&queue.dead, &queue.stream);
    assert_eq!(
        letters
            .redrive(|letter| text(&letter.record) == "sent back")
            .await?
            .back,
        1
    );
    Ok(())
}

async fn check_attempts(location: &Location) -> Result {
    let queue = Queue::open(location, "hooks").await?;

    // One record pauses, and another waits behind it.
    let senders = join_with_retries(&queue, "senders").await?;
    let handled = queue.handle(&senders, "senders", 2).await?;
    assert_eq!(handled, [("failed".to_owned(), 3), ("sent back".to_owned(), 1)]);

    let audit = join_with_retries(&queue, "audit").await?;
    let handled = queue.handle(&audit, "audit", 0).await?;
    assert_eq!(handled, [], "the letter was sent back to another group");

    let has_more = async || !(senders.try_take(1).is_empty() && audit.try_take(1).is_empty());
    assert!(
        !holds_within(QUIET_PERIOD, has_more).await,
        "another record was delivered"
    );
    for (consumer, group, left) in [(senders, "senders", 2), (audit, "audit", 0)] {
        consumer.close().await?;
        assert_eq!(queue.stream.waiting(group).await?, left, "{group}");
    }

    let letters = DeadLetters::new(&queue.dead, &queue.stream);
    let [letter] = &letters.list(10, |_| true).await?[..] else {
        panic!("expected one dead letter");
    };
    let origin = &letter.origin;
    assert_eq!((&*origin.group, origin.attempts), ("senders", 1));
    assert_eq!(&*origin.reason, "no use for rejected");
    assert_eq!(text(&letter.record), "rejected");
    assert_eq!(letter.record.header("bytes"), Some(&[0, 255][..]));
    assert_eq!(letters.discard(|_| true).await?, 1);
    Ok(())
}

async fn write_blocked(location: &Location) -> Result {
    let queue = Queue::open(location, "calls").await?;
    let stream = &queue.stream;
    let callers = Consumer::join(stream, "callers", queue.options()).await?;
    for key in BLOCKED {
        stream.append_one(Record::new(key).with_key(key)).await?;
        stream
            .append_one(Record::new(format!("behind {key}")).with_key(key))
            .await?;
    }
    for key in 0..40 {
        stream
            .append_one(Record::new("handled").with_key(key.to_string()))
            .await?;
    }

    let mut settled = 0;
    until("all records are handled or paused", async || {
        for delivery in callers.try_take(100) {
            match text(&delivery).as_str() {
                "handled" => assert!(callers.ack(&delivery)),
                _ => assert!(callers.retry_after(&delivery, CENTURY)),
            }
            settled += 1;
        }
        settled == 43
    })
    .await?;

    // The handled records are deleted in the background, although older ones still wait.
    let_pass(4 * SECOND).await;
    callers.close().await?;

    // No consumer has seen the following.
    streams::hurry_key(stream, "callers", "hurried").await?;
    streams::drop_key(stream, "callers", "dropped").await?;
    for (payload, key, max_age) in [("young", "a", CENTURY), ("old", "b", Duration::from_millis(1))] {
        stream
            .append_one(Record::new(payload).with_key(key).with_max_age(max_age))
            .await?;
    }
    Ok(())
}

async fn check_blocked(location: &Location) -> Result {
    let queue = Queue::open(location, "calls").await?;
    assert_eq!(queue.blocked_keys("callers").await?, BLOCKED);

    let callers = Consumer::join(&queue.stream, "callers", queue.options()).await?;
    let handled = queue.handle(&callers, "callers", 2).await?;
    let payloads: Vec<_> = handled.iter().map(|(payload, _)| payload).collect();
    assert_eq!(payloads, ["behind hurried", "hurried", "young"]);
    assert_eq!(callers.stats().dropped, 2);
    callers.close().await?;

    assert_eq!(queue.blocked_keys("callers").await?, ["blocked"]);
    assert_eq!(queue.stream.waiting("callers").await?, 2);

    let letters = DeadLetters::new(&queue.dead, &queue.stream)
        .list(10, |_| true)
        .await?;
    let payloads: Vec<_> = letters.iter().map(|letter| text(&letter.record)).collect();
    assert_eq!(payloads, ["old"]);
    Ok(())
}

/// A group began at the end of the stream, and an orderly stop has cut off its first attempt at a record.
async fn write_stop(location: &Location) -> Result {
    let stream = streams::open(&location.backend, "jobs").await?;
    stream.append_one(Record::new("too early").with_key("a")).await?;

    let options = Options::new().lease(SECOND).start_at_end().drain(SECOND / 10);
    let workers = Consumer::join(&stream, "workers", options).await?;
    stream.append_one(Record::new("long").with_key("a")).await?;

    let delivery = take_one(&workers).await?;
    assert_eq!(text(&delivery), "long");
    assert!(workers.close().await.is_err());
    Ok(())
}

/// The record is delivered again although it may have only one attempt, because the stop was not its fault.
async fn check_stop(location: &Location) -> Result {
    let queue = Queue::open(location, "jobs").await?;
    let options = queue.options().start_at_end().retry(Backoff::times(1));
    let workers = Consumer::join(&queue.stream, "workers", options).await?;

    let delivery = take_one(&workers).await?;
    assert_eq!((text(&delivery).as_str(), delivery.attempt()), ("long", 2));
    assert!(workers.ack(&delivery));

    workers.close().await?;
    assert_eq!(queue.stream.waiting("workers").await?, 0);
    Ok(())
}

impl Queue {
    async fn open(location: &Location, name: &str) -> Result<Self> {
        Ok(Self {
            stream: streams::open(&location.backend, name).await?,
            dead: streams::open(&location.backend, &format!("{name}.dead")).await?,
        })
    }

    fn options(&self) -> Options {
        Options::new().lease(SECOND).dead_letters(Arc::clone(&self.dead))
    }

    /// Acknowledges records until at most `left` wait for the group. Returns their payloads and attempts, sorted.
    async fn handle(&self, consumer: &Consumer, group: &str, left: u64) -> Result<Vec<(String, u32)>> {
        let mut handled = Vec::new();
        until(&format!("at most {left} records wait for {group}"), async || {
            for delivery in consumer.try_take(100) {
                consumer.ack(&delivery);
                handled.push((text(&delivery), delivery.attempt()));
            }
            self.stream.waiting(group).await.unwrap() <= left
        })
        .await?;

        handled.sort();
        Ok(handled)
    }

    async fn blocked_keys(&self, group: &str) -> Result<Vec<String>> {
        let mut keys = Vec::new();
        for blocked in self.stream.blocked_keys(group, 10).await? {
            assert!(blocked.retry_in > DAY, "{blocked:?}");
            keys.push(String::from_utf8_lossy(&blocked.key).into_owned());
        }

        keys.sort();
        Ok(keys)
    }
}
