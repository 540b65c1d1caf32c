//! From an outbox in PostgreSQL to streams on other servers.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use backends::{Config, Kafka, Postgres, Redis};
use streams::{
    Consumer, EntryId, KafkaStream, Options, Outcomes, PostgresStream, Record, RedisStream, Result, Stream,
    relay,
};
use testkit::{Backend, Failed, unique};
use tokio::sync::Notify;

use super::Case;

const KEYS: usize = 20;
const EACH: usize = 10;

pub(crate) const TO_KAFKA: [Case; 1] = [("an_outbox_reaches_kafka_although_a_relay_dies", |url| {
    Box::pin(to_kafka(url))
})];
pub(crate) const TO_REDIS: [Case; 1] = [("an_outbox_reaches_redis_although_a_relay_dies", |url| {
    Box::pin(to_redis(url))
})];

async fn to_kafka(url: String) -> Result<(), Failed> {
    let kafka = Kafka::connect(&Config::parse(&Backend::Kafka.locate()?)?).await?;
    let topic = KafkaStream::builder()
        .partitions(2)
        .open(kafka, &unique("streams"))
        .await?;

    relayed(&url, &topic).await?;
    Ok(topic.remove().await?)
}

async fn to_redis(url: String) -> Result<(), Failed> {
    let redis = Redis::connect(&Config::parse(&Backend::Redis.locate()?)?).await?;
    let topic = RedisStream::open_with_partitions(redis, &unique("streams"), 2).await?;
    relayed(&url, &topic).await?;
    Ok(topic.remove().await?)
}

async fn relayed(url: &str, topic: &impl Stream) -> Result<(), Failed> {
    let postgres = Postgres::connect(&Config::parse(url)?).await?;
    let outbox = PostgresStream::open_with_partitions(postgres, &unique("streams"), 2).await?;

    let record = |number: usize| Record::new(number.to_string()).with_key(format!("k{}", number % KEYS));
    for appended in outbox.append((0..KEYS * EACH).map(record).collect()).await {
        appended?;
    }

    // The topic has the records of the third append, and the relay dies before it knows.
    let target = Dying {
        topic,
        left: AtomicU32::new(3),
        died: Notify::new(),
    };

    tokio::select! {
        relayed = relay(&outbox, "relay", &target, pending::<()>()) => panic!("{relayed:?}"),
        () = target.died.notified() => {}
    }

    let consumer = Consumer::join(topic, "g", Options::new()).await?;
    let mut ids = BTreeSet::new();
    let mut order = BTreeMap::<_, Vec<usize>>::new();

    let mut repeated = 0;
    let all = async {
        while ids.len() < KEYS * EACH {
            for copy in consumer.take(1_000).await? {
                if ids.insert(copy.header("relay-id").ok_or("no id")?.to_vec()) {
                    let number = str::from_utf8(copy.payload())?.parse()?;
                    order
                        .entry(copy.key().map(|key| key.to_vec()))
                        .or_default()
                        .push(number);
                } else {
                    assert_eq!(copy.header("relay-redelivered"), Some(&b"true"[..]), "{copy:?}");
                    repeated += 1;
                }

                consumer.ack(&copy);
            }
        }

        Ok::<_, Failed>(())
    };

    let mut read = Ok(());
    relay(&outbox, "relay", topic, async { read = all.await }).await?;
    read?;
    assert!(
        order.len() == KEYS && order.values().all(|numbers| numbers.is_sorted()),
        "{order:?}"
    );
    assert!(repeated > 0, "the relay died too early");
    consumer.close().await?;
    Ok(outbox.remove().await?)
}

/// A stream that returns no response to an append, although it has the records.
#[derive(Debug)]
struct Dying<'a, S> {
    topic: &'a S,
    left: AtomicU32,
    died: Notify,
}

impl<S: Stream> Stream for Dying<'_, S> {
    forward! {
        [topic] capability, name, join, create_group_at_end, waiting, waiting_records, oldest_records,
        wait_for_transactions, groups, remove_group, blocked_keys, health, close, dead_letters,
    }

    async fn append(&self, records: Vec<Record>) -> Outcomes<EntryId> {
        let appended = self.topic.append(records).await;
        if self.left.fetch_sub(1, Relaxed) == 1 {
            self.died.notify_one();
            pending::<()>().await;
        }
        appended
    }
}
