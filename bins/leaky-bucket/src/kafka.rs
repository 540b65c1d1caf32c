//! `--compare` on Apache Kafka, whose *bare* loop uses the driver alone.

use backends::Kafka;
use bench::ExitStatus;
use binkit::{KAFKA_TIMEOUT, Target};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer as _},
    error::KafkaResult,
};
use streams::KafkaStream;

use crate::{
    Args,
    bare::{self, Stopwatch, TimingStart},
    rounds::{self, Contender, Round},
    workload::PARTITIONS,
};

/// The bare loop commits this often, as a consumer of `streams` does.
const COMMIT_INTERVAL_SECONDS: f64 = 0.1;
/// Reading the clock for each record would slow down the bare loop.
const RECORDS_PER_CLOCK_READING: u64 = 1_024;

pub(crate) fn compare(args: &Args, target: &Target, kafka: &Kafka) -> anyhow::Result<ExitStatus> {
    let kafka = kafka.clone();
    let name = target.topic_name();
    rounds::compare(args, target.runtime(), "a bare poll loop", move |args, number| {
        Box::pin(round(args, kafka.clone(), format!("{name}-{number}"), number))
    })
}

/// Times a consumer of `streams`, and a loop that only polls and commits.
async fn round(args: Args, kafka: Kafka, topic: String, number: u64) -> anyhow::Result<Round> {
    let builder = KafkaStream::builder().partitions(PARTITIONS as u16);
    let stream = builder.open(kafka.clone(), &topic).await?;
    // Both contenders read the same `count` records, each in its own consumer group.
    let count = bare::fill(&stream, &args).await?;

    // The first reader finds cold caches, so the order alternates.
    let mut contenders = [Contender::BareLoop, Contender::Streams];
    contenders.rotate_left(number as usize % 2);

    let mut round = Round::default();
    for contender in contenders {
        let seconds = match contender {
            Contender::Streams => bare::consume(&stream, &args, count, TimingStart::FirstEntry).await?,
            Contender::BareLoop => {
                let config = kafka.client_config();
                let topic = topic.clone();
                tokio::task::spawn_blocking(move || bare_loop(config, &topic, count)).await??
            }
        };

        round.set(contender, seconds);
    }

    stream.remove().await?;
    Ok(round)
}

/// Polls `count` records one by one, commits ten times a second, and returns the seconds that it took. The
/// time starts with the first record, because the brokers determine how long joining a group takes.
fn bare_loop(config: ClientConfig, topic: &str, count: u64) -> anyhow::Result<f64> {
    let consumer = subscribe(config, topic)?;
    let mut remaining = count;
    // For each partition, the offset of the next record to read, which is what Kafka commits.
    let mut next_offsets = vec![0_i64; PARTITIONS as usize];

    let mut since_first_record = None;
    let mut since_progress = Stopwatch::start();
    let mut last_commit_seconds = 0.0;

    while remaining > 0 {
        let record = match consumer.poll(KAFKA_TIMEOUT) {
            Some(record) => record?,
            // `poll` also returns when partitions were assigned, or a commit is complete.
            None if since_progress.seconds() < KAFKA_TIMEOUT.as_secs_f64() => continue,
            None => anyhow::bail!("no record came within {KAFKA_TIMEOUT:?}"),
        };

        let stopwatch = since_first_record.get_or_insert_with(Stopwatch::start);
        next_offsets[record.partition() as usize] = record.offset() + 1;
        remaining -= 1;

        if remaining.is_multiple_of(RECORDS_PER_CLOCK_READING) {
            since_progress = Stopwatch::start();
            if stopwatch.seconds() > last_commit_seconds + COMMIT_INTERVAL_SECONDS {
                last_commit_seconds = stopwatch.seconds();
                commit(&consumer, topic, &next_offsets, CommitMode::Async)?;
            }
        }
    }

    commit(&consumer, topic, &next_offsets, CommitMode::Sync)?;
    Ok(since_first_record.map_or(0.0, |stopwatch| stopwatch.seconds()))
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
