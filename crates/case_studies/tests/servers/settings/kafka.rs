//! Topics that an operator has created, and brokers with unusual defaults.

use backends::{
    __private::kafka::{Topic, TopicSpec},
    Config, Kafka,
};
use cqrs::KafkaRelay;
use notification::ServerQueue;
use pubsub::{Bus as _, KafkaBus, Message};
use streams::{Consumer, KafkaStream, Memory, Options, Record, Stream as _};
use testkit::{Failed, KafkaServer, Log, unique};
use tokio::task::yield_now;

use crate::examples::{LONG, Outcome};

type Settings<'a> = &'a [(&'a str, &'a str)];

const POLICY: &str = "cleanup.policy";

pub(super) async fn a_stream_warns_only_of_compaction(url: &str) -> Outcome {
    let kafka = connect(url).await?;
    for (policy, warnings) in [("delete", 0), ("compact", 1), ("compact,delete", 1)] {
        let (log, name) = (Log::start(), unique("jobs"));
        create(&kafka, &name, &[(POLICY, policy)]).await?;
        let stream = KafkaStream::builder().open(kafka.clone(), &name).await?;

        assert_eq!(
            log.levels("set its cleanup.policy to delete").len(),
            warnings,
            "{policy}"
        );
        stream.remove().await?;
    }
    Ok(())
}

pub(super) async fn dead_letters_warn_only_of_a_topic_that_keeps_them_for_at_most_a_week(
    url: &str,
) -> Outcome {
    const WARNING: &str = "will lose its dead letters";

    let kafka = connect(url).await?;
    let cases: [(Settings<'_>, usize); 3] = [
        (&[], 1),
        (&[("retention.ms", "604800001")], 0),
        (&[("retention.ms", "-1")], 0),
    ];

    for (settings, warnings) in cases {
        let (log, name) = (Log::start(), unique("jobs.dead"));
        create(&kafka, &name, settings).await?;
        let dead = KafkaStream::builder().open(kafka.clone(), &name).await?;
        dead.append_one(Record::new("no letter")).await?;
        assert!(log.levels(WARNING).is_empty(), "{}", log.text());

        reject_two_jobs(&dead).await?;
        assert_eq!(log.levels(WARNING), vec!["WARN"; warnings], "{settings:?}");
        dead.remove().await?;
    }
    Ok(())
}

pub(super) async fn notifications_warn_only_of_a_topic_that_expires_records(url: &str) -> Outcome {
    let kafka = connect(url).await?;
    for (policy, warnings) in [("delete", 1), ("compact", 0)] {
        let (log, name) = (Log::start(), unique("mails"));
        create(&kafka, &format!("{name}.notification1"), &[(POLICY, policy)]).await?;
        let queue = ServerQueue::kafka(kafka.clone(), &name)?.stand_by().await?;

        assert_eq!(
            log.levels("set its cleanup.policy to compact").len(),
            warnings,
            "{policy}"
        );
        queue.remove().await?;
    }
    Ok(())
}

pub(super) async fn a_relay_warns_only_of_a_topic_that_expires_events(url: &str) -> Outcome {
    let kafka = connect(url).await?;
    let cases: [(Settings<'_>, usize); 4] = [
        (&[], 1),
        (&[("retention.ms", "-1"), ("retention.bytes", "1000000")], 1),
        (&[("retention.ms", "-1")], 0),
        (&[("retention.ms", &i64::MAX.to_string())], 0),
    ];

    for (settings, warnings) in cases {
        let (log, name) = (Log::start(), unique("events"));
        let topic = create(&kafka, &name, settings).await?;
        open_relay(&kafka, &name).await?;

        assert_eq!(log.levels("set its retention.ms").len(), warnings, "{settings:?}");
        topic.remove().await?;
    }
    Ok(())
}

/// The user of a bus may want only its last values.
pub(super) async fn a_compacting_broker_compacts_buses_but_not_streams(jars: &str) -> Outcome {
    let broker = KafkaServer::start(jars, "log.cleanup.policy=compact\n", &[])?;
    let kafka = connect(&format!("kafka://{}", broker.addr())).await?;
    let log = Log::start();

    KafkaStream::builder().open(kafka.clone(), "jobs").await?;
    let bus = KafkaBus::builder().build(kafka.clone())?;
    bus.publish(Message::new(&"prices".parse()?, "250").with_key("tea"))
        .await?;

    assert_eq!(topic(&kafka, "jobs").settings(LONG).await?[POLICY], "delete");
    assert_eq!(topic(&kafka, "prices").settings(LONG).await?[POLICY], "compact");
    assert!(log.levels(POLICY).is_empty(), "{}", log.text());
    Ok(())
}

pub(super) async fn topics_whose_settings_cannot_be_read_cause_no_warning(jars: &str) -> Outcome {
    let settings = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                    allow.everyone.if.no.acl.found=true\n";
    let broker = KafkaServer::start(jars, settings, &[])?;
    let kafka = connect(&format!("kafka://{}", broker.addr())).await?;

    // Once a topic has a permission, all others are denied.
    let topic = create(&kafka, "orders", &[(POLICY, "compact,delete")]).await?;
    broker.allow_reading("orders")?;
    while !topic.settings(LONG).await?.is_empty() {}

    let log = Log::start();
    KafkaStream::builder().open(kafka.clone(), "orders").await?;
    open_relay(&kafka, "orders").await?;
    assert!(log.levels("the topic orders").is_empty(), "{}", log.text());
    Ok(())
}

async fn connect(url: &str) -> Result<Kafka, Failed> {
    Ok(Kafka::connect(&Config::parse(url)?.request_timeout(LONG)).await?)
}

async fn reject_two_jobs(dead: &KafkaStream) -> Outcome {
    let jobs = Memory::new("jobs");
    let consumer = Consumer::join(&jobs, "workers", Options::new().dead_letters(dead.clone())).await?;
    for _ in 0..2 {
        jobs.append_one(Record::new("job")).await?;
        consumer.reject(&consumer.take(1).await?[0], "no such customer");
    }

    while consumer.stats().dead < 2 {
        yield_now().await;
    }
    Ok(consumer.close().await?)
}

async fn open_relay(kafka: &Kafka, name: &str) -> Result<KafkaRelay, Failed> {
    Ok(KafkaRelay::open(kafka.clone(), name, &cqrs::Memory::with_shards(1)).await?)
}

const fn topic<'a>(kafka: &'a Kafka, name: &'a str) -> Topic<'a> {
    Topic {
        kafka,
        op: "test",
        name,
    }
}

async fn create<'a>(kafka: &'a Kafka, name: &'a str, settings: Settings<'_>) -> Result<Topic<'a>, Failed> {
    let spec = TopicSpec {
        partitions: 1,
        replicas: -1,
        settings,
    };
    let topic = topic(kafka, name);
    topic.open(&spec).await?;
    Ok(topic)
}
