//! Topics that other programs created: compressed, with small size limits, with similar names, and deleted
//! and created again.

use std::{assert_matches, collections::HashSet};

use backends::{__private::kafka, Config, Kafka};
use pubsub::{Bus, ErrorKind, Event, KafkaBus, Message, Options, Start, Topic, kafka::Compression};
use rdkafka::{
    admin::{AdminClient, AdminOptions, AlterConfig, NewTopic, ResourceSpecifier, TopicReplication},
    client::DefaultClientContext,
    metadata::MetadataTopic,
    producer::{FutureProducer, FutureRecord},
    types::RDKafkaErrorCode as Code,
};
use testkit::{Failed, KafkaServer, eventually, unique};
use tokio::{task::block_in_place, time::timeout};

use super::{
    brokers::{TIMEOUT, connect},
    clean::{clean, client},
    records::receive,
    topics::drops,
};

/// Creates a topic with one partition and this setting, once no topic with that name exists.
async fn create(url: &str, name: &str, setting: (&str, &str)) -> Result<(), Failed> {
    let admin: AdminClient<DefaultClientContext> = client(url).create()?;
    loop {
        let topic = NewTopic::new(name, 1, TopicReplication::Fixed(1)).set(setting.0, setting.1);
        match admin
            .create_topics(&[topic], &AdminOptions::new())
            .await?
            .remove(0)
        {
            Ok(_) => return Ok(()),
            Err((_, Code::TopicAlreadyExists)) => {}
            Err((name, code)) => return Err(format!("{name}: {code}").into()),
        }
    }
}

/// Returns the names of all topics with this prefix.
fn names(url: &str, prefix: &str) -> Result<Vec<String>, Failed> {
    let admin: AdminClient<DefaultClientContext> = client(url).create()?;
    let all = admin.inner().fetch_metadata(None, TIMEOUT)?;
    let names = all
        .topics()
        .iter()
        .map(MetadataTopic::name)
        .filter(|name| name.starts_with(prefix));
    Ok(names.map(str::to_owned).collect())
}

/// Uses each codec that brokers support.
pub(crate) async fn a_compressed_topic_is_read(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("given"));
    let bus = connect(url, KafkaBus::builder().prefix(&prefix)).await?;

    for codec in ["gzip", "snappy", "lz4", "zstd"] {
        create(url, &format!("{prefix}{codec}"), ("compression.type", codec)).await?;
        bus.publish(Message::new(&codec.parse()?, "abc".repeat(50)))
            .await?;
        let options = Options::new().start(Start::Beginning);
        let mut subscription = bus.subscribe(&codec.parse()?, options).await?;
        assert_eq!(receive(&mut subscription).await?.payload(), &"abc".repeat(50));
    }

    bus.close().await?;
    clean(url, &prefix).await
}

/// Compressed messages fit where they would not fit uncompressed.
pub(crate) async fn messages_are_compressed(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("given"));
    create(url, &format!("{prefix}t"), ("max.message.bytes", "10000")).await?;

    for codec in [
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ] {
        let bus = connect(url, KafkaBus::builder().prefix(&prefix).compression(codec)).await?;
        bus.publish(Message::new(&"t".parse()?, vec![0; 100_000])).await?;
        bus.close().await?;
    }

    clean(url, &prefix).await
}

/// Publishes small messages that are too large together, with a large one among them.
pub(crate) async fn what_is_too_large_together_goes_in_parts(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("given"));
    let topic = format!("{prefix}t");
    create(url, &topic, ("max.message.bytes", "100000")).await?;

    let bus = connect(url, KafkaBus::builder().prefix(&prefix)).await?;
    let message = |n: usize, size: usize| {
        let payload = [format!("{n:04}").into_bytes(), vec![b'x'; size]].concat();
        Ok::<_, Failed>(Message::new(&"t".parse()?, payload))
    };

    let batch = (0..500)
        .map(|n| message(n, 1_000))
        .collect::<Result<Vec<_>, _>>()?;
    bus.publish_batch(batch)
        .await
        .into_iter()
        .collect::<Result<Vec<()>, _>>()?;

    let mut all = bus
        .subscribe(&"t".parse()?, Options::new().start(Start::Beginning))
        .await?;

    for n in 0..500 {
        assert_eq!(
            receive(&mut all).await?.payload()[..4],
            *format!("{n:04}").as_bytes()
        );
    }

    // The size limit of the topic is lowered while messages are in flight.
    lower(url, &topic, "20000").await?;
    let mut publishing = tokio::task::JoinSet::new();
    for n in 0..100 {
        let bus = bus.clone();
        let message = message(n, if n == 50 { 30_000 } else { 1_000 })?;
        publishing.spawn(async move { (n, bus.publish(message).await) });
    }

    while let Some(published) = publishing.join_next().await {
        match published? {
            (50, Err(error)) => assert_eq!(error.kind(), ErrorKind::Invalid),
            (n, published) => assert!(published.is_ok() && n != 50, "{n}: {published:?}"),
        }
    }

    bus.close().await?;
    clean(url, &prefix).await
}

/// Changes the size limit of a topic, and waits until larger batches are refused.
async fn lower(url: &str, topic: &str, bytes: &str) -> Result<(), Failed> {
    let admin: AdminClient<DefaultClientContext> = client(url).create()?;
    let change = AlterConfig::new(ResourceSpecifier::Topic(topic)).set("max.message.bytes", bytes);

    admin
        .alter_configs(&[change], &AdminOptions::new())
        .await?
        .remove(0)
        .map_err(|(_, code)| code)?;

    let producer: FutureProducer = client(url).create()?;
    let large = vec![b'x'; 30_000];

    loop {
        let record = FutureRecord::<(), [u8]>::to(topic).payload(&large);
        match producer.send(record, TIMEOUT).await {
            Ok(_) => {}
            Err((error, _)) if error.rdkafka_error_code() == Some(Code::MessageSizeTooLarge) => return Ok(()),
            Err((error, _)) => return Err(error.into()),
        }
    }
}

/// A message whose topic cannot be created fails without affecting the others.
pub(crate) async fn a_topic_that_cannot_be_made_fails_alone(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("given"));
    let bus = connect(url, KafkaBus::builder().prefix(&prefix).partitions(1)).await?;
    let topics = ["orders.1", &"u".repeat(245), "orders.2", "users"];
    let message = |topic: &str| Ok::<_, Failed>(Message::new(&topic.parse()?, ""));
    let batch = topics.into_iter().map(message).collect::<Result<Vec<_>, _>>()?;

    let results: Vec<_> = bus
        .publish_batch(batch)
        .await
        .into_iter()
        .map(|r| r.map_err(|e| e.kind()))
        .collect();

    assert_eq!(results, [Ok(()), Err(ErrorKind::Invalid), Ok(()), Ok(())]);
    bus.close().await?;
    clean(url, &prefix).await
}

/// Kafka treats names as equal if they differ only in `.` and `_`.
pub(crate) async fn names_that_kafka_takes_for_the_same_are_told(url: &str) -> Result<(), Failed> {
    let prefix = unique("given").replace(['.', '_'], "-");
    let there = format!("{prefix}_a");
    create(url, &there, ("retention.ms", "1000000")).await?;

    let bus = connect(
        url,
        KafkaBus::builder().prefix(format!("{prefix}.")).partitions(1),
    )
    .await?;

    let error = bus
        .publish(Message::new(&"a".parse()?, ""))
        .await
        .map_err(|error| (error.kind(), error.to_string()));

    let Err((ErrorKind::Invalid, text)) = error else {
        return Err(format!("{error:?}").into());
    };

    assert!(
        text.contains(&there) && text.contains(&format!("{prefix}.a")),
        "{text}"
    );
    bus.close().await?;
    clean(url, &prefix).await
}

/// Subscribing creates no topic, and still receives the first message.
pub(crate) async fn subscribing_makes_no_topic(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("given"));
    let builder = || KafkaBus::builder().prefix(&prefix).partitions(1);
    let bus = connect(url, builder()).await?;
    let other = connect(url, builder()).await?;

    let mut all = Vec::new();
    for pattern in ["orders.eu", "orders.*"] {
        for options in [Options::new(), drops(), Options::new().group("g")] {
            all.push(bus.subscribe(&pattern.parse()?, options).await?);
        }
    }

    assert_eq!(block_in_place(|| names(url, &prefix))?, Vec::<String>::new());
    other.publish(Message::new(&"orders.eu".parse()?, "1")).await?;

    for subscription in &mut all {
        assert_eq!(receive(subscription).await?.payload(), "1");
    }

    bus.close().await?;
    other.close().await?;
    clean(url, &prefix).await
}

/// All messages of a re-created topic arrive, after a gap.
pub(crate) async fn a_topic_made_anew_is_read_from_its_beginning(url: &str) -> Result<(), Failed> {
    let prefix = format!("{}.", unique("given"));
    let builder = || KafkaBus::builder().prefix(&prefix).partitions(1);
    let bus = connect(url, builder()).await?;
    let other = connect(url, builder()).await?;
    let topic: Topic = "t.x".parse()?;

    let batch = |name: &str, count: usize| {
        (0..count)
            .map(|n| Message::new(&topic, format!("{name}{n}")))
            .collect::<Vec<_>>()
    };

    other
        .publish_batch(batch("old", 10))
        .await
        .into_iter()
        .collect::<Result<Vec<()>, _>>()?;

    let mut all = Vec::new();
    for options in [Options::new(), drops(), Options::new().group("g")] {
        all.push(bus.subscribe(&"t.*".parse()?, options).await?);
    }

    other
        .publish_batch(batch("before", 1))
        .await
        .into_iter()
        .collect::<Result<Vec<()>, _>>()?;

    for subscription in &mut all {
        assert_eq!(receive(subscription).await?.payload(), "before0");
    }

    // Requesting another event acknowledges the last message.
    all.iter_mut()
        .for_each(|subscription| assert!(subscription.try_next().is_none()));

    recreate(url, &format!("{prefix}t")).await?;

    // The new topic has more messages than the old one from the start.
    let mut is_repeated = false;
    while !other
        .publish_batch(batch("new", 40))
        .await
        .iter()
        .all(Result::is_ok)
    {
        is_repeated = true;
    }

    for (at, subscription) in all.iter_mut().enumerate() {
        let mut missing: HashSet<String> = (0..40).map(|n| format!("new{n}")).collect();
        let mut gaps = 0;

        // A repeated batch has all messages behind the old offset, so they may arrive before the new topic is
        // noticed.
        while !missing.is_empty() || (is_repeated && gaps == 0 && at != 2) {
            match timeout(TIMEOUT, subscription.next()).await {
                Ok(Some(Event::Message(message))) => {
                    missing.remove(&*String::from_utf8_lossy(message.payload()));
                }
                Ok(Some(Event::Gap(_))) => gaps += 1,
                other => return Err(format!("{other:?} with {} missing", missing.len()).into()),
            }
        }

        // A group may be reassigned from the beginning, and then misses nothing.
        assert!(gaps > 0 || at == 2, "{at}: no gap");
    }

    bus.close().await?;
    other.close().await?;
    clean(url, &prefix).await
}

/// Replaces a topic by an empty one, and waits until all brokers know that. A leader that is behind would
/// still accept messages for the old topic, and then delete them with it.
async fn recreate(url: &str, name: &str) -> Result<(), Failed> {
    let kafka = Kafka::connect(&Config::parse(url)?.request_timeout(TIMEOUT)).await?;
    let topic = kafka::Topic {
        kafka: &kafka,
        op: "test",
        name,
    };

    topic.remove().await?;
    create(url, name, ("retention.ms", "1000000")).await?;
    // A broker applies changes in order, so one that knows the new topic has dropped the old partition.
    kafka.wait_for_brokers(vec![name.to_owned()], TIMEOUT).await;
    Ok(())
}

/// A process that may describe a topic but not read it is told so. It reads the topic as soon as it has the
/// right to.
pub(crate) async fn what_may_not_be_read_is_told(jars: &str) -> Result<(), Failed> {
    // Without any ACL for a resource, everything is allowed.
    let settings = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                    allow.everyone.if.no.acl.found=true\n";
    let broker = block_in_place(|| KafkaServer::start(jars, settings, &[]))?;

    let bus = connect(
        &format!("kafka://{}", broker.addr()),
        KafkaBus::builder().partitions(1),
    )
    .await?;

    bus.publish(Message::new(&"secret.x".parse()?, "1")).await?;
    // From now on, the client may only write to the topic and describe it.
    block_in_place(|| broker.allow_writing("secret"))?;
    bus.health().await?;

    let mut all = Vec::new();
    for options in [Options::new(), Options::new().group("g")] {
        all.push(
            bus.subscribe(&"secret.*".parse()?, options.start(Start::Beginning))
                .await?,
        );
    }

    for subscription in &mut all {
        match timeout(TIMEOUT, subscription.next()).await? {
            Some(Event::Gap(cause)) => assert_eq!(cause.to_string(), "this process may not read the topic"),
            other => return Err(format!("expected a gap, got {other:?}").into()),
        }
    }

    let health = bus
        .health()
        .await
        .map_err(|error| (error.kind(), error.to_string()));
    assert_matches!(&health, Err((ErrorKind::Config, text)) if text.contains("secret"));

    block_in_place(|| broker.allow_reading("secret"))?;
    for subscription in &mut all {
        assert_eq!(receive(subscription).await?.payload(), "1");
    }

    let handle = tokio::runtime::Handle::current();
    block_in_place(|| eventually(TIMEOUT, "good health", || handle.block_on(bus.health()).is_ok()));

    // This acknowledges the messages of the subscriptions.
    drop(all);
    Ok(bus.close().await?)
}
