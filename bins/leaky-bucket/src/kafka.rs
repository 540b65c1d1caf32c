//! A run on Apache Kafka, and a minimal loop for comparison.

use std::{sync::Arc, time::Duration};

use backends::Kafka;
use bench::ExitStatus;
use binkit::{Runtime, servers};
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer as _},
};
use streams::{KafkaStream, shaper::LocalPermits};

use crate::{Args, bare, drive::measure};

const PARTITIONS: u16 = 16;
/// Brokers may be slow while other processes use the machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn drive(args: &Args, runtime: &Runtime) -> anyhow::Result<ExitStatus> {
    let config = args
        .backend
        .config(args.url.as_deref())?
        .request_timeout(REQUEST_TIMEOUT);
    let name = servers::run_name("leaky-bucket").replace(':', "-");
    let kafka = Arc::new(runtime.block_on(Kafka::connect(&config))?);

    if args.compare {
        let args = args.clone();
        return bare::in_task(runtime, async move { compare(&args, &kafka, &name).await });
    }

    let stream = runtime.block_on(open(&kafka, &name))?;
    // Brokers provide no permits, so the consumers of this process share local ones.
    let status = measure(args, runtime, stream.clone(), LocalPermits::default(), Vec::new());
    runtime.block_on(stream.remove())?;
    status
}

async fn open(kafka: &Arc<Kafka>, name: &str) -> streams::Result<KafkaStream> {
    KafkaStream::builder()
        .partitions(PARTITIONS)
        .open(Arc::clone(kafka), name)
        .await
}

/// Alternates between this crate and a loop that only polls and commits.
async fn compare(args: &Args, kafka: &Arc<Kafka>, name: &str) -> anyhow::Result<ExitStatus> {
    let mut rounds = bare::Rounds::default();
    for round in 0..bare::ROUNDS {
        let stream = open(kafka, &format!("{name}-{round}")).await?;
        let count = bare::fill(&stream, args).await?;

        // The first reader finds cold caches, so the order alternates.
        for is_bare in [round % 2 == 0, round % 2 == 1] {
            let elapsed = if is_bare {
                let config = kafka.client_config();
                let topic = format!("{name}-{round}");
                tokio::task::spawn_blocking(move || bare_loop(config, &topic, count)).await??
            } else {
                bare::consume(&stream, args, count, true).await?
            };

            rounds.add(is_bare, count, elapsed);
        }

        stream.remove().await?;
    }

    rounds.print("a bare poll loop", args)
}

/// Polls `count` records one by one, commits ten times a second, and returns the seconds that it took. The
/// time starts with the first record, because the brokers determine how long joining a group takes.
fn bare_loop(mut config: ClientConfig, topic: &str, count: u64) -> anyhow::Result<f64> {
    let consumer: BaseConsumer = config
        .set("group.id", format!("{topic}.bare"))
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "earliest")
        .set("fetch.wait.max.ms", "100")
        .set("fetch.queue.backoff.ms", "5")
        .set("queued.max.messages.kbytes", "32768")
        .create()?;

    consumer.subscribe(&[topic])?;
    let mut clock = None;
    let mut left = count;
    let mut next_offsets = vec![0_i64; PARTITIONS.into()];
    let mut last_commit = 0.0;

    let commit = |next_offsets: &[i64], mode| {
        let mut list = TopicPartitionList::new();
        for (partition, offset) in (0..).zip(next_offsets).filter(|(_, offset)| **offset > 0) {
            list.add_partition_offset(topic, partition, Offset::Offset(*offset))?;
        }
        consumer.commit(&list, mode)
    };

    let mut last_record = bare::Stopwatch::start();
    while left > 0 {
        let record = match consumer.poll(REQUEST_TIMEOUT) {
            Some(record) => record?,
            // `poll` also returns when partitions were assigned, or a commit is complete.
            None if last_record.seconds() < REQUEST_TIMEOUT.as_secs_f64() => continue,
            None => anyhow::bail!("no record came within {REQUEST_TIMEOUT:?}"),
        };

        let clock = clock.get_or_insert_with(bare::Stopwatch::start);
        // Kafka commits the offset of the next record to read.
        next_offsets[rdkafka::Message::partition(&record) as usize] = rdkafka::Message::offset(&record) + 1;
        left -= 1;

        // Reading the clock for each record would slow down the loop.
        if left.is_multiple_of(1_024) {
            last_record = bare::Stopwatch::start();
            if clock.seconds() > last_commit + 0.1 {
                last_commit = clock.seconds();
                commit(&next_offsets, CommitMode::Async)?;
            }
        }
    }

    commit(&next_offsets, CommitMode::Sync)?;
    Ok(clock.map_or(0.0, |clock| clock.seconds()))
}
