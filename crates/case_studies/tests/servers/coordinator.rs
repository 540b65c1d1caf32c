//! On a single Kafka broker with default settings, no group gets a coordinator. Every kind of consumer says so.
//!
//! A consumer that cannot join warns when it first replaces its client, so one without a warning has kept its client.

use std::{sync::Mutex, time::Duration};

use backends::{Backend, Config, Kafka};
use pubsub::{Bus as _, KafkaBus, Message, Start};
use streams::{Consumer, KafkaStream, Record, Stream as _};
use testkit::{Failed, KafkaServer, Test, Trials, block_on_threads, eventually, tests};

use crate::examples::Outcome;

static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

pub(crate) fn trials() -> Trials {
    tests![|test, jars| block_on_threads(2, test(jars))?; consumers_warn_only_if_they_have_no_coordinator]
        .on(testkit::Backend::Kafka, Test::setup().at(KafkaServer::find()))
        .deadline(Duration::from_secs(600))
        .extended()
        .into()
}

async fn consumers_warn_only_if_they_have_no_coordinator(jars: &str) -> Outcome {
    backends::__private::warning::set_fallback(|text| WARNINGS.lock().unwrap().push(text.to_owned()));
    let healthy_broker = KafkaServer::start(jars, "", &[])?;
    let broken_broker = KafkaServer::start(jars, "offsets.topic.replication.factor=3\n", &[])?;
    let slow_broker = KafkaServer::start(jars, "group.initial.rebalance.delay.ms=300000\n", &[])?;
    let open =
        async |broker: &KafkaServer| Backend::open(&format!("kafka://{}?timeout=20s", broker.addr())).await;
    let member_of = |group| pubsub::Options::new().group(group);
    let (pattern, topic) = ("orders.*".parse()?, "orders.paid".parse()?);

    // These start first, so their warnings would come first. A stream has 16 partitions, so one consumer gets none.
    let healthy = open(&healthy_broker).await?;
    let jobs = streams::open(&healthy, "jobs").await?;
    let mut consumers = Vec::new();
    for _ in 0..17 {
        consumers.push(Consumer::join(&jobs, "healthy", streams::Options::new()).await?);
    }
    let bus = pubsub::open(&healthy, "shop").await?;
    let _without_topic = bus
        .subscribe(&"*.refunded".parse()?, member_of("healthy"))
        .await?;

    let _busy = hold_work_in_a_handover(&healthy_broker).await?;

    // The first rebalance of these groups outlasts the test.
    let slow = open(&slow_broker).await?;
    let jobs = streams::open(&slow, "jobs").await?;
    consumers.push(Consumer::join(&jobs, "rebalancing", streams::Options::new()).await?);
    let bus = pubsub::open(&slow, "shop").await?;
    bus.publish(Message::new(&topic, "7")).await?;
    let _rebalancing = bus.subscribe(&pattern, member_of("rebalancing")).await?;

    let broken = open(&broken_broker).await?;
    let jobs = streams::open(&broken, "jobs").await?;
    consumers.push(Consumer::join(&jobs, "workers", streams::Options::new()).await?);
    let bus = pubsub::open(&broken, "shop").await?;
    let _early = bus.subscribe(&"*.paid".parse()?, member_of("early")).await?;
    bus.publish(Message::new(&topic, "7")).await?;
    assert!(bus.subscribe(&pattern, member_of("late")).await.is_err());

    eventually(
        Duration::from_secs(120),
        "each group is warned about once",
        || ["workers", "early", "late"].map(warnings_about) == [1; 3],
    );
    assert_eq!(warnings_about("healthy"), 0);
    assert_eq!(["busy", "rebalancing"].map(warnings_about), [0; 2]);
    Ok(())
}

/// A consumer and a subscriber take work and never finish it. A second member then joins each of their groups.
async fn hold_work_in_a_handover(broker: &KafkaServer) -> Result<impl Sized, Failed> {
    let kafka = Kafka::connect(&Config::parse(&format!("kafka://{}?timeout=20s", broker.addr()))?).await?;
    let reports = KafkaStream::builder().open(kafka.clone(), "reports").await?;
    for key in 0..50 {
        reports
            .append_one(Record::new("").with_key(key.to_string()))
            .await?;
    }
    let options = || streams::Options::new().ack_timeout(Duration::from_secs(600));
    let consumer = Consumer::join(&reports, "busy", options()).await?;
    let mut taken = Vec::new();
    while taken.len() < 50 {
        taken.extend(consumer.take(50).await?);
    }
    let consumers = [consumer, Consumer::join(&reports, "busy", options()).await?];

    // With one partition, the second subscriber gets none.
    let bus = KafkaBus::builder().partitions(1).build(kafka)?;
    bus.publish_batch(vec![Message::new(&"mails".parse()?, ""); 50])
        .await
        .all()?;
    let pattern = "mails".parse()?;
    let options = || {
        pubsub::Options::new()
            .group("busy")
            .start(Start::Beginning)
            .capacity(1)
    };
    let mut subscriber = bus.subscribe(&pattern, options()).await?;
    let mail = subscriber.next().await;
    let subscribers = [subscriber, bus.subscribe(&pattern, options()).await?];
    Ok((consumers, taken, subscribers, mail, bus))
}

fn warnings_about(group: &str) -> usize {
    let start = format!("kafka group {group}: no coordinator");
    let warnings = WARNINGS.lock().unwrap();
    warnings.iter().filter(|text| text.starts_with(&start)).count()
}
