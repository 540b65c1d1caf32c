//! What the readers of a process read, and how they share it.

use std::{assert_matches, time::Duration};

use pubsub::{Bus, Event, KafkaBus, Message, Options, Overflow, Start};
use rdkafka::{
    admin::{AdminClient, AdminOptions, NewPartitions},
    client::DefaultClientContext,
    producer::{BaseProducer, BaseRecord, Producer},
};
use testkit::{Failed, eventually, unique};
use tokio::{
    task::block_in_place,
    time::{Instant, interval, timeout},
};

use super::{
    brokers::{TIMEOUT, connect},
    clean::{clean, client},
    records::receive,
    topics::drops,
};

/// Connects two buses whose Kafka topics have one partition.
async fn pair(url: &str) -> Result<(String, KafkaBus, KafkaBus), Failed> {
    let prefix = format!("{}.", unique("readers"));
    let builder = || KafkaBus::builder().prefix(&prefix).partitions(1);
    let bus = connect(url, builder()).await?;
    let other = connect(url, builder()).await?;
    Ok((prefix, bus, other))
}

async fn end(url: &str, (prefix, bus, other): (String, KafkaBus, KafkaBus)) -> Result<(), Failed> {
    bus.close().await?;
    other.close().await?;
    clean(url, &prefix).await
}

/// The newest message with a key replaces the first one.
pub(crate) async fn what_waits_behind_a_newer_message_is_no_part_of_a_position(
    url: &str,
) -> Result<(), Failed> {
    let (prefix, bus, other) = pair(url).await?;
    let options = Options::new().overflow(Overflow::Conflate);
    let mut subscription = bus.subscribe(&"a".parse()?, options).await?;

    for (count, key) in ["x", "y", "x", "z"].into_iter().enumerate() {
        other
            .publish(Message::new(&"a".parse()?, count.to_string()).with_key(key))
            .await?;
        // When this record arrives, the earlier ones have been delivered.
        block_in_place(|| eventually(TIMEOUT, "a record", || bus.stats().records > count as u64));
    }

    assert_matches!(subscription.next().await, Some(Event::Lagged(1)));
    assert_eq!(receive(&mut subscription).await?.payload(), "2");
    assert_eq!(receive(&mut subscription).await?.payload(), "1");

    let position = subscription.position().ok_or("no position")?;
    let options = Options::new().start(Start::After(position));
    let mut subscription = bus.subscribe(&"a".parse()?, options).await?;
    assert_eq!(receive(&mut subscription).await?.payload(), "1");
    end(url, (prefix, bus, other)).await
}

/// Partitions may be added to a Kafka topic at any time.
pub(crate) async fn partitions_that_are_new_are_read(url: &str) -> Result<(), Failed> {
    let (prefix, bus, other) = pair(url).await?;
    other.publish(Message::new(&"a".parse()?, "")).await?;
    let mut subscription = bus.subscribe(&"a".parse()?, drops()).await?;
    let mut member = bus.subscribe(&"a".parse()?, Options::new().group("g")).await?;
    let topic = format!("{prefix}a");
    let admin: AdminClient<DefaultClientContext> = client(url).create()?;
    let grown = admin
        .create_partitions([&NewPartitions::new(&topic, 2)], &AdminOptions::new())
        .await?;

    grown
        .into_iter()
        .collect::<Result<Vec<_>, _>>()
        .map_err(|(_, code)| code)?;

    let producer: BaseProducer = client(url).create()?;
    block_in_place(|| {
        eventually(TIMEOUT, "a new partition", || {
            let asked = producer.client().fetch_metadata(Some(&topic), TIMEOUT);
            asked.is_ok_and(|metadata| metadata.topics()[0].partitions().len() == 2)
        });
    });

    let record = BaseRecord::to(&topic).partition(1).key("k").payload("v");
    producer.send(record).map_err(|(error, _)| error)?;
    block_in_place(|| producer.flush(TIMEOUT))?;
    assert_eq!(receive(&mut subscription).await?.payload(), "v");
    assert_eq!(receive(&mut member).await?.payload(), "v");
    end(url, (prefix, bus, other)).await
}

/// Messages wait on the brokers, including those of new topics.
pub(crate) async fn a_subscriber_that_stands_still_takes_nothing_of_new_topics(
    url: &str,
) -> Result<(), Failed> {
    let (prefix, bus, other) = pair(url).await?;
    let options = Options::new().overflow(Overflow::Block).capacity(1);
    let mut subscription = bus.subscribe(&">".parse()?, options).await?;

    let publish = async |topic: String| {
        let batch = vec![Message::new(&topic.parse()?, ""); 10];
        bus.publish_batch(batch)
            .await
            .into_iter()
            .collect::<Result<Vec<()>, _>>()?;
        Ok::<(), Failed>(())
    };

    publish("t".to_owned()).await?;
    block_in_place(|| eventually(TIMEOUT, "a record without room", || bus.stats().records > 1));
    let mut topics = 1;
    let since = Instant::now();

    // The reader pauses its partitions after about ten seconds. Topics appear both before and after that.
    let mut ticks = interval(Duration::from_millis(500));
    while since.elapsed() < Duration::from_secs(16) {
        ticks.tick().await;
        publish(format!("t{topics}")).await?;
        topics += 1;
    }

    let came = bus.stats().records;
    assert!(came <= 10, "{came} messages of {topics} topics came");

    for _ in 0..10 * topics {
        receive(&mut subscription).await?;
    }

    assert!(timeout(Duration::ZERO, subscription.next()).await.is_err());
    end(url, (prefix, bus, other)).await
}

/// A topic is no longer read after its last subscription has ended.
pub(crate) async fn messages_without_a_subscriber_stop_coming(url: &str) -> Result<(), Failed> {
    let (prefix, bus, other) = pair(url).await?;
    drop(bus.subscribe(&"a".parse()?, drops()).await?);
    let mut subscription = bus.subscribe(&"b".parse()?, drops()).await?;

    for topic in ["a", "a", "a", "b"] {
        other.publish(Message::new(&topic.parse()?, "")).await?;
    }

    receive(&mut subscription).await?;
    assert_eq!(bus.stats().records, 1);
    end(url, (prefix, bus, other)).await
}
