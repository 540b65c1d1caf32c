//! Topics that an operator has created, and brokers with unusual defaults.

use backends::{
    __private::kafka::{Topic, TopicSpec},
    Backend, Config, ErrorKind, Kafka,
};
use cqrs::KafkaRelay;
use notification::ServerQueue;
use pubsub::{Bus as _, KafkaBus, Message};
use streams::{Consumer, DeadLetters, KafkaStream, Memory, Options, Record, Stream as _};
use testkit::{Failed, KafkaServer, Log, unique};
use tokio::task::yield_now;

use crate::examples::{LONG, Outcome};

type Settings<'a> = &'a [(&'a str, &'a str)];

const POLICY: &str = "cleanup.policy";

pub(super) async fn a_stream_refuses_only_compaction(url: &str) -> Outcome {
    let (kafka, accepting) = (
        connect(url).await?,
        connect(&format!("{url}?durable=false")).await?,
    );
    for (policy, expected) in [("delete", false), ("compact", true), ("compact,delete", true)] {
        let name = unique("jobs");
        let topic = create(&kafka, &name, &[(POLICY, policy)]).await?;

        let opened = KafkaStream::builder().open(kafka.clone(), &name).await;
        assert_eq!(
            is_refused(opened, "set its cleanup.policy to delete"),
            expected,
            "{policy}"
        );
        KafkaStream::builder().open(accepting.clone(), &name).await?;
        assert!(
            streams::open_existing(&Backend::from(kafka.clone()), &name)
                .await?
                .is_some()
        );
        topic.remove().await?;
    }
    Ok(())
}

pub(super) async fn only_new_topics_for_dead_letters_never_expire(url: &str) -> Outcome {
    let kafka = connect(url).await?;
    let jobs = KafkaStream::builder()
        .partitions(1)
        .open(kafka.clone(), &unique("jobs"))
        .await?;
    let dead = jobs.dead_letters().await?;

    for (name, expires) in [(jobs.name(), true), (dead.name(), false)] {
        let topic = topic(&kafka, name);
        assert_eq!(
            topic.settings(LONG).await?["retention.ms"] != "-1",
            expires,
            "{name}"
        );
        topic.remove().await?;
    }
    Ok(())
}

pub(super) async fn a_worker_refuses_only_letters_that_expire_by_default(url: &str) -> Outcome {
    let (kafka, accepting) = (
        connect(url).await?,
        connect(&format!("{url}?durable=false")).await?,
    );
    let cases: [(&Kafka, Settings<'_>, bool); 4] = [
        (&kafka, &[], true),
        (&kafka, &[("retention.ms", "86400000")], false),
        (&kafka, &[("retention.ms", "-1")], false),
        (&accepting, &[], false),
    ];

    for (kafka, settings, expected) in cases {
        let jobs = KafkaStream::builder()
            .partitions(1)
            .open(kafka.clone(), &unique("jobs"))
            .await?;
        let name = format!("{}.dead", jobs.name());
        let letters = create(kafka, &name, settings).await?;

        let by_default = Consumer::join(&jobs, "workers", Options::new()).await;
        assert_eq!(is_refused(by_default, "retention.ms"), expected, "{settings:?}");

        let options = Options::new().dead_letters(jobs.dead_letters().await?);
        let chosen = Consumer::join(&Memory::new("jobs"), "workers", options).await;
        assert_eq!(is_refused(chosen, "retention.ms"), expected, "{settings:?}");

        letters.remove().await?;
        jobs.remove().await?;
    }
    Ok(())
}

pub(super) async fn a_worker_refuses_compacted_letters_when_it_joins(url: &str) -> Outcome {
    for (option, expected) in [("", true), ("?durable=false", false)] {
        let kafka = connect(&format!("{url}{option}")).await?;
        let jobs = KafkaStream::builder()
            .partitions(1)
            .open(kafka.clone(), &unique("jobs"))
            .await?;
        let name = format!("{}.dead", jobs.name());
        let letters = create(&kafka, &name, &[(POLICY, "compact")]).await?;

        let joined = Consumer::join(&jobs, "workers", Options::new()).await;
        assert_eq!(is_refused(joined, POLICY), expected, "{option}");

        letters.remove().await?;
        jobs.remove().await?;
    }
    Ok(())
}

pub(super) async fn letters_are_deleted_once_they_are_done_and_every_group_has_read_them(
    url: &str,
) -> Outcome {
    let name = format!("{}.dead", unique("jobs"));
    let dead = KafkaStream::builder()
        .partitions(1)
        .open(connect(url).await?, &name)
        .await?;
    let jobs = Memory::new("jobs");
    let letters = DeadLetters::new(&dead, &jobs);
    let stored = async || -> Result<Vec<_>, Failed> {
        let records = dead.oldest_records(9).await?.records.into_iter();
        Ok(records.map(|letter| letter.record.payload().to_vec()).collect())
    };

    reject(&jobs, &dead, &["a", "b", "c"]).await?;
    assert_eq!(
        letters
            .redrive(|letter| letter.record.payload() == "a")
            .await?
            .back,
        1
    );
    assert_eq!(stored().await?, [b"b", b"c"]);

    // The new group has yet to read the next letter.
    dead.create_group_at_end("alerts").await?;
    let others = Memory::new("jobs");
    reject(&others, &dead, &["d"]).await?;
    assert_eq!(letters.discard(|_| true).await?, 3);
    assert_eq!(stored().await?, [b"d"]);
    Ok(dead.remove().await?)
}

pub(super) async fn notifications_refuse_only_a_topic_that_expires_records(url: &str) -> Outcome {
    let kafka = connect(url).await?;
    for (policy, expected) in [("delete", true), ("compact", false)] {
        let name = unique("mails");
        let topic_name = format!("{name}.notification1");
        let topic = create(&kafka, &topic_name, &[(POLICY, policy)]).await?;

        let opened = ServerQueue::kafka(kafka.clone(), &name)?.stand_by().await;
        // An open queue has to remove its topic itself. If that happens during one of its transactions, the broker
        // can stall those of other tests.
        match &opened {
            Ok(queue) => queue.remove().await?,
            Err(_) => topic.remove().await?,
        }

        assert_eq!(
            is_refused(opened, "set its cleanup.policy to compact"),
            expected,
            "{policy}"
        );
    }
    Ok(())
}

pub(super) async fn a_relay_refuses_only_a_topic_that_expires_events(url: &str) -> Outcome {
    let (kafka, accepting) = (
        connect(url).await?,
        connect(&format!("{url}?durable=false")).await?,
    );
    let cases: [(Settings<'_>, bool); 4] = [
        (&[], true),
        (&[("retention.ms", "-1"), ("retention.bytes", "1000000")], true),
        (&[("retention.ms", "-1")], false),
        (&[("retention.ms", &i64::MAX.to_string())], false),
    ];

    for (settings, expected) in cases {
        let name = unique("events");
        let topic = create(&kafka, &name, settings).await?;

        assert_eq!(
            is_refused(open_relay(&kafka, &name).await, "set its retention.ms"),
            expected,
            "{settings:?}"
        );
        open_relay(&accepting, &name).await?;
        topic.remove().await?;
    }
    Ok(())
}

pub(super) async fn new_topics_get_three_replicas_whatever_the_default(jars: &str) -> Outcome {
    let brokers: [_; 3] = KafkaServer::cluster(jars, "default.replication.factor=1\n")?;
    let kafka = connect(&format!("kafka://{}", brokers[0].addr())).await?;

    let stream = || KafkaStream::builder().partitions(1);
    stream().open(kafka.clone(), "jobs").await?;
    stream().replication(1).open(kafka.clone(), "chosen").await?;
    let bus = KafkaBus::builder().build(kafka.clone())?;
    bus.publish(Message::new(&"prices".parse()?, "250")).await?;

    for (name, expected) in [("jobs", (3, "2")), ("prices", (3, "2")), ("chosen", (1, "1"))] {
        let topic = topic(&kafka, name);
        topic.open(&spec(&[])).await?;
        let metadata = topic.admin()?.0.inner().fetch_metadata(Some(name), LONG)?;
        let replicas = metadata.topics()[0].partitions()[0].replicas().len();
        assert_eq!(
            (replicas, &*topic.settings(LONG).await?["min.insync.replicas"]),
            expected,
            "{name}"
        );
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

pub(super) async fn topics_whose_settings_cannot_be_read_are_accepted(jars: &str) -> Outcome {
    let settings = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                    allow.everyone.if.no.acl.found=true\n";
    let broker = KafkaServer::start(jars, settings, &[])?;
    let kafka = connect(&format!("kafka://{}", broker.addr())).await?;

    // Once a topic has a permission, all others are denied.
    let topic = create(&kafka, "orders", &[(POLICY, "compact,delete")]).await?;
    broker.allow_reading("orders")?;
    while !topic.settings(LONG).await?.is_empty() {}

    let orders = KafkaStream::builder().open(kafka.clone(), "orders").await?;
    orders.check_keeps_letters("orders").await?;
    open_relay(&kafka, "orders").await?;
    Ok(())
}

async fn connect(url: &str) -> Result<Kafka, Failed> {
    Ok(Kafka::connect(&Config::parse(url)?.request_timeout(LONG)).await?)
}

/// Returns whether opening has failed, and checks that the error then names `setting` and the way out.
fn is_refused<T>(opened: backends::Result<T>, setting: &str) -> bool {
    let Err(error) = opened else { return false };
    let text = error.to_string();
    assert_eq!(error.kind(), ErrorKind::Config, "{text}");
    assert!(text.contains(setting) && text.contains("durable=false"), "{text}");
    true
}

async fn reject(jobs: &Memory, dead: &KafkaStream, payloads: &[&'static str]) -> Outcome {
    let consumer = Consumer::join(jobs, "workers", Options::new().dead_letters(dead.clone())).await?;
    for (count, payload) in (1..).zip(payloads) {
        jobs.append_one(Record::new(*payload)).await?;
        consumer.reject(&consumer.take(1).await?[0], "no such customer");
        while consumer.stats().dead < count {
            yield_now().await;
        }
    }
    Ok(consumer.close().await?)
}

async fn open_relay(kafka: &Kafka, name: &str) -> backends::Result<KafkaRelay> {
    KafkaRelay::open(kafka.clone(), name, &cqrs::Memory::with_shards(1)).await
}

const fn spec(settings: Settings<'_>) -> TopicSpec<'_> {
    TopicSpec {
        partitions: 1,
        replicas: -1,
        settings,
    }
}

const fn topic<'a>(kafka: &'a Kafka, name: &'a str) -> Topic<'a> {
    Topic {
        kafka,
        op: "test",
        name,
    }
}

async fn create<'a>(kafka: &'a Kafka, name: &'a str, settings: Settings<'_>) -> Result<Topic<'a>, Failed> {
    let topic = topic(kafka, name);
    topic.open(&spec(settings)).await?;
    Ok(topic)
}
