//! Kafka topics that are created, replaced or deleted, and those that no subscription needs.

use std::assert_matches;

use pubsub::{Bus, Cause, Event, KafkaBus, Message, Options, Overflow, Start, Topic};
use rdkafka::{
    Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions},
    client::DefaultClientContext,
};
use testkit::{Failed, unique};
use tokio::time::timeout;

use super::{
    brokers::{TIMEOUT, connect},
    clean::{clean, client},
    records::receive,
};

/// Subscriptions with these options share a reader.
pub(crate) fn drops() -> Options {
    Options::new().overflow(Overflow::DropOldest)
}

/// An existing subscription in another process finds new topics.
pub(crate) async fn a_new_first_token_is_found(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("topics"));
    let builder = || KafkaBus::builder().prefix(&prefix).partitions(3);
    let bus = connect(url, builder()).await?;
    let other = connect(url, builder()).await?;
    let mut subscription = bus.subscribe(&"*.created".parse()?, Options::new()).await?;
    let mut group = bus
        .subscribe(&"*.created".parse()?, Options::new().group("g"))
        .await?;

    for token in ["orders", "users"] {
        let topic: Topic = format!("{token}.created").parse()?;
        other.publish(Message::new(&topic, "")).await?;
        // The first message arrives too.
        assert_eq!(receive(&mut subscription).await?.topic(), &topic);
        assert_eq!(receive(&mut group).await?.topic(), &topic);
    }

    bus.close().await?;
    other.close().await?;
    clean(url, &prefix).await
}

/// Of many Kafka topics, only those with possible matches are read.
pub(crate) async fn few_unwanted_messages_come(url: &str) -> Result<(), Failed> {
    const TOKENS: usize = 200;

    let prefix = format!("{}.", unique("topics"));
    let builder = || KafkaBus::builder().prefix(&prefix).partitions(1);
    let publisher = connect(url, builder()).await?;

    let publish = async |round: usize| {
        let message =
            |n: usize| Ok::<_, Failed>(Message::new(&format!("t{n}.x").parse()?, vec![round as u8; 100]));

        let batch = (0..TOKENS).map(message).collect::<Result<Vec<_>, _>>()?;
        publisher
            .publish_batch(batch)
            .await
            .into_iter()
            .collect::<Result<Vec<()>, _>>()?;

        Ok::<(), Failed>(())
    };

    publish(0).await?;

    for pattern in ["t7.x", "t7.*"] {
        let bus = connect(url, builder()).await?;
        let mut subscription = bus.subscribe(&pattern.parse()?, Options::new()).await?;

        let mut matched = 0;
        for round in 1..=3 {
            publish(round).await?;
            matched += receive(&mut subscription).await?.payload().len() as u64;
        }

        let received = bus.stats().bytes;
        assert!(
            2 * received <= 3 * matched,
            "{pattern}: {received} bytes came, {matched} matched"
        );
        bus.close().await?;
    }

    publisher.close().await?;
    clean(url, &prefix).await
}

/// An existing subscription finds a new topic, even if another subscription starts with its latest messages.
pub(crate) async fn a_new_topic_is_read_from_its_beginning(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("topics"));
    let builder = || {
        KafkaBus::builder()
            .prefix(&prefix)
            .partitions(1)
            .discovery(TIMEOUT * 10)
    };

    let bus = connect(url, builder()).await?;
    let other = connect(url, builder()).await?;
    let mut all = bus.subscribe(&"*".parse()?, drops()).await?;
    let publish = async |text: &'static str| other.publish(Message::new(&"a".parse()?, text)).await;
    publish("1").await?;

    let mut new = bus.subscribe(&"a".parse()?, drops()).await?;
    publish("2").await?;
    assert_eq!(receive(&mut new).await?.payload(), "2");
    assert_eq!(receive(&mut all).await?.payload(), "1");
    bus.close().await?;
    other.close().await?;
    clean(url, &prefix).await
}

/// A group reads a topic that replaced another one, although the number of topics stays the same.
pub(crate) async fn a_group_finds_a_topic_in_place_of_another(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("topics"));
    let builder = || KafkaBus::builder().prefix(&prefix).partitions(1);
    let bus = connect(url, builder()).await?;
    let other = connect(url, builder()).await?;

    let publish = async |token: &str| {
        other
            .publish(Message::new(&token.parse()?, token.to_owned()))
            .await
    };

    publish("old").await?;
    let mut group = bus
        .subscribe(&"*".parse()?, Options::new().group("g").start(Start::Beginning))
        .await?;
    assert_eq!(receive(&mut group).await?.payload(), "old");
    clean(url, &format!("{prefix}old")).await?;
    publish("new").await?;
    assert_eq!(receive(&mut group).await?.payload(), "new");
    bus.close().await?;
    other.close().await?;
    clean(url, &prefix).await
}

/// Reports messages that were deleted before a subscription started, and while it was stalled. Deleted topics
/// do not interfere.
pub(crate) async fn what_is_no_longer_kept_is_told(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("topics"));
    let bus = connect(url, KafkaBus::builder().prefix(&prefix).partitions(1)).await?;

    let delete = async |before: i64| {
        let admin: AdminClient<DefaultClientContext> = client(url).create()?;
        let mut records = TopicPartitionList::new();
        records.add_partition_offset(&format!("{prefix}a"), 0, Offset::Offset(before))?;
        admin.delete_records(&records, &AdminOptions::new()).await?;
        Ok::<(), Failed>(())
    };

    let publish = async |numbers: std::ops::Range<usize>, size: usize| {
        for number in numbers {
            let payload = [format!("{number:04}").into_bytes(), vec![0; size]].concat();
            bus.publish(Message::new(&"a".parse()?, payload)).await?;
        }
        Ok::<(), Failed>(())
    };

    publish(0..10, 0).await?;
    delete(5).await?;

    for topic in ["gone", "gone-2", "gone-3", "gone-4"] {
        bus.subscribe(&topic.parse()?, Options::new()).await?;
    }

    let start = Start::After([(format!("{prefix}a/0"), 3)].into_iter().collect());
    let options = Options::new().start(start).overflow(Overflow::Block).capacity(1);
    let mut subscription = bus.subscribe(&"*".parse()?, options).await?;
    assert_matches!(subscription.next().await, Some(Event::Gap(Cause::Expired)));
    assert_eq!(receive(&mut subscription).await?.payload(), "0005");

    // These are more than the driver fetches ahead.
    publish(10..60, 900_000).await?;
    clean(url, &format!("{prefix}gone")).await?;
    delete(60).await?;
    publish(60..61, 0).await?;

    let mut last = 5;
    let gap = loop {
        match timeout(TIMEOUT, subscription.next()).await?.ok_or("an end")? {
            Event::Message(message) => {
                assert_eq!(message.payload()[..4], *format!("{:04}", last + 1).as_bytes());
                last += 1;
            }
            other => break other,
        }
    };

    assert_matches!(gap, Event::Gap(Cause::Expired), "{gap:?} behind {last}");
    assert_eq!(receive(&mut subscription).await?.payload(), "0060");
    bus.close().await?;
    clean(url, &prefix).await
}
