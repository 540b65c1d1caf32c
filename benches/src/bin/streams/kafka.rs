//! The subjects on Apache Kafka. Each returns its records per second. The time starts after the first record,
//! because the brokers determine how long joining a group takes.

use std::time::Duration;

use backends::Kafka;
use bench::BoxError;
use clock::{Clock, PreciseClock};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer as _},
    error::KafkaResult,
};
use streams::KafkaStream;

use crate::{Load, PARTITIONS, REQUEST_TIMEOUT, new_name, ours};

/// The bare loop commits this often, as a consumer of `streams` does.
const COMMIT_INTERVAL: Duration = Duration::from_millis(100);
/// Reading the clock for each record would slow down the bare loop.
const RECORDS_PER_CLOCK_READING: u64 = 1_024;

pub(crate) async fn consumer(kafka: Kafka, load: Load) -> Result<f64, BoxError> {
    let stream = filled_stream(kafka, &new_name(), load).await?;
    let consumer = ours::join(&stream, load).await?;
    let first = consumer.take(1).await?;
    consumer.ack_all(&first);

    let per_second = ours::consume(consumer, load.records).await?;
    stream.remove().await?;
    Ok(per_second)
}

/// Only polls and commits.
pub(crate) async fn bare_loop(kafka: Kafka, load: Load) -> Result<f64, BoxError> {
    let topic = new_name();
    let config = kafka.client_config();
    let stream = filled_stream(kafka, &topic, load).await?;

    let per_second = tokio::task::spawn_blocking(move || poll_all(config, &topic, load.records)).await??;
    stream.remove().await?;
    Ok(per_second)
}

/// Creates a topic with the records of `load`, and one more that is not timed.
async fn filled_stream(kafka: Kafka, topic: &str, load: Load) -> Result<KafkaStream, BoxError> {
    let builder = KafkaStream::builder().partitions(PARTITIONS as u16);
    let stream = builder.open(kafka, topic).await?;

    let records = load.records + 1;
    ours::fill(&stream, Load { records, ..load }).await?;
    Ok(stream)
}

/// Polls the first record and `count` more, one by one.
fn poll_all(config: ClientConfig, topic: &str, count: u64) -> Result<f64, BoxError> {
    let consumer = subscribe(config, topic)?;
    let clock = PreciseClock::new();
    // For each partition, the offset of the next record to read, which is what Kafka commits.
    let mut next_offsets = vec![0_i64; PARTITIONS as usize];
    poll_one(&consumer, &clock, &mut next_offsets)?;

    let start = clock.now();
    let mut last_commit = start;
    for polled in 1..=count {
        poll_one(&consumer, &clock, &mut next_offsets)?;

        if polled % RECORDS_PER_CLOCK_READING == 0 && clock.now().since(last_commit) > COMMIT_INTERVAL {
            last_commit = clock.now();
            commit(&consumer, topic, &next_offsets, CommitMode::Async)?;
        }
    }

    commit(&consumer, topic, &next_offsets, CommitMode::Sync)?;
    Ok(count as f64 / clock.now().since(start).as_secs_f64())
}

/// Waits for a record, and advances the offset of its partition.
fn poll_one(consumer: &BaseConsumer, clock: &PreciseClock, next_offsets: &mut [i64]) -> Result<(), BoxError> {
    let mut waiting_since = None;
    loop {
        if let Some(record) = consumer.poll(REQUEST_TIMEOUT).transpose()? {
            next_offsets[record.partition() as usize] = record.offset() + 1;
            return Ok(());
        }

        // `poll` also returns when partitions were assigned, or a commit is complete.
        let now = clock.now();
        if now.since(*waiting_since.get_or_insert(now)) >= REQUEST_TIMEOUT {
            return Err(format!("no record came within {REQUEST_TIMEOUT:?}").into());
        }
    }
}

fn subscribe(mut config: ClientConfig, topic: &str) -> KafkaResult<BaseConsumer> {
    // The settings for fetching are like those of a consumer of `streams`, so that the comparison
    // is fair.
    let consumer: BaseConsumer = config
        .set("group.id", format!("{topic}.bare"))
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "earliest")
        .set("fetch.wait.max.ms", "100")
        .set("fetch.queue.backoff.ms", "5")
        .set("queued.max.messages.kbytes", "32768")
        .create()?;

    consumer.subscribe(&[topic])?;
    Ok(consumer)
}

/// Commits the offsets of the partitions from which anything was read.
fn commit(consumer: &BaseConsumer, topic: &str, next_offsets: &[i64], mode: CommitMode) -> KafkaResult<()> {
    let mut offsets = TopicPartitionList::new();
    for (partition, &offset) in next_offsets.iter().enumerate() {
        if offset > 0 {
            offsets.add_partition_offset(topic, partition as i32, Offset::Offset(offset))?;
        }
    }

    consumer.commit(&offsets, mode)
}
