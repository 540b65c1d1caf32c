//! `Stream::waiting_records` and `Stream::oldest_records` with records that other programs have appended.

use std::time::Duration;

use backends::{Config, Kafka, Postgres};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use streams::{Consumer, KafkaStream, Options, PostgresStream, Record, Stream};
use testkit::{Backend, Failed, Test, Trials, block_on_cores, tests, unique};

const TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) fn trials() -> Trials {
    let kafka = tests![|test, url| block_on_cores(test(url))?; the_marker_of_a_transaction_is_no_record];
    let postgres = tests![|test, url| block_on_cores(test(url))?;
        records_without_a_position_come_last,
        a_record_is_listed_once_while_it_gets_its_position,
    ];

    kafka
        .on(Backend::Kafka, Test::setup())
        .and(postgres.on(Backend::Postgres, Test::setup()))
        .deadline(3 * TIMEOUT)
        .into()
}

/// The payloads that wait for the group `workers`, and whether more do.
async fn list(stream: &impl Stream, limit: usize) -> Result<(String, bool), Failed> {
    let listed = stream.waiting_records("workers", limit).await?;
    let payloads = listed
        .records
        .iter()
        .map(|it| String::from_utf8_lossy(it.record.payload()));
    Ok((payloads.collect(), listed.has_more))
}

async fn the_marker_of_a_transaction_is_no_record(url: &str) -> Result<(), Failed> {
    let kafka = Kafka::connect(&Config::parse(url)?.request_timeout(TIMEOUT)).await?;
    let name = unique("streams");
    let stream = KafkaStream::builder()
        .partitions(1)
        .open(kafka.clone(), &name)
        .await?;
    stream.create_group_at_end("workers").await?;

    let producer: BaseProducer = kafka.client_config().set("transactional.id", &name).create()?;
    producer.init_transactions(TIMEOUT)?;
    // The second transaction can begin only after the marker of the first was written.
    for payload in ["a", "b"] {
        producer.begin_transaction()?;
        let record = BaseRecord::to(&name).key("k").payload(payload);
        producer.send(record).map_err(|(error, _)| error)?;
        producer.commit_transaction(TIMEOUT)?;
    }
    while stream.waiting("workers").await? < 4 {}

    assert_eq!(list(&stream, 10).await?, ("ab".to_owned(), false));
    Ok(stream.remove().await?)
}

async fn records_without_a_position_come_last(url: &str) -> Result<(), Failed> {
    let postgres = Postgres::connect(&Config::parse(url)?).await?;
    let name = unique("streams");
    let stream = PostgresStream::open_with_partitions(postgres.clone(), &name, 1).await?;
    stream.create_group_at_end("workers").await?;

    stream.append_one(Record::new("a")).await?;
    for payload in ["b", "c"] {
        let sql = format!("SELECT patterns.stream_append1('{name}', NULL, '{payload}')");
        postgres.query("append", &sql, &[]).await?;
    }

    assert_eq!(list(&stream, 2).await?, ("ab".to_owned(), true));
    assert_eq!(list(&stream, 3).await?, ("abc".to_owned(), false));
    assert_eq!(
        stream.oldest_records(3).await?,
        stream.waiting_records("workers", 3).await?
    );
    Ok(stream.remove().await?)
}

async fn a_record_is_listed_once_while_it_gets_its_position(url: &str) -> Result<(), Failed> {
    /// More than a list reads at once.
    const BATCH: u32 = 150;

    let postgres = Postgres::connect(&Config::parse(url)?).await?;
    let name = unique("streams");
    let stream = PostgresStream::open_with_partitions(postgres.clone(), &name, 1).await?;
    // It gives the records their positions, and handles none.
    let options = Options::new().idle_poll_interval(Duration::from_millis(5));
    let consumer = Consumer::join(&stream, "workers", options).await?;

    for count in (1..=10).map(|round| round * BATCH) {
        let sql = format!(
            "SELECT patterns.stream_append1('{name}', NULL, n::text::bytea) FROM generate_series({}, {count}) n",
            count - BATCH + 1
        );
        postgres.query("append", &sql, &[]).await?;

        let mut has_pending = true;
        while has_pending {
            let (waiting, oldest) = tokio::try_join!(
                stream.waiting_records("workers", usize::MAX),
                stream.oldest_records(usize::MAX)
            )?;
            has_pending = waiting.records.iter().any(|listed| listed.id.is_pending());

            for list in [waiting, oldest] {
                let mut numbers = Vec::new();
                for listed in list.records {
                    numbers.push(str::from_utf8(listed.record.payload())?.parse::<u32>()?);
                }
                numbers.sort_unstable();
                assert!(
                    numbers.iter().copied().eq(1..=count),
                    "{} of {count}",
                    numbers.len()
                );
            }
        }
    }

    consumer.close().await?;
    Ok(stream.remove().await?)
}
