//! The metrics of a stream on every storage.

use std::{collections::BTreeMap, time::Duration};

use backends::{Backend, Storage};
use futures_util::FutureExt as _;
use streams::{Consumer, KafkaStream, Options, PostgresStream, Record, RedisStream, Stream};
use testkit::{Backend as Server, Failed, Recorder, Trials, on_storages, unique};
use tokio::time::{Instant, timeout};

pub(crate) fn trials() -> Trials {
    let storages = [
        Server::Memory,
        Server::Disk,
        Server::Redis,
        Server::Kafka,
        Server::Postgres,
    ];

    on_storages(
        "appends_are_counted_and_the_oldest_record_ages",
        &storages.map(|server| (server, true)),
        async |text: &str| counts(text).await,
    )
    .into()
}

/// The changes of the metrics since the last call, by outcome or else by name.
fn read(recorder: &Recorder) -> BTreeMap<String, f64> {
    let mut values = BTreeMap::new();
    for series in recorder.take().0 {
        let name = series.label("outcome").unwrap_or(series.name());
        values.insert(name.to_owned(), series.number());
    }
    values
}

async fn counts(text: &str) -> Result<(), Failed> {
    let recorder = Recorder::start();
    let appends = || {
        let values = read(&recorder);
        ["appended", "append_failed", "append_cancelled"].map(|outcome| values[outcome] as u64)
    };

    let backend = Backend::open(text).await?;
    let name = unique("metrics");
    let stream = streams::open(&backend, &name).await?;
    assert_eq!(appends(), [0, 0, 0]);

    let consumer = Consumer::join(&stream, "billing", Options::new().start_at_end()).await?;
    let age = async || {
        stream.waiting("billing").await?;
        Ok::<_, Failed>(Duration::from_secs_f64(
            read(&recorder)["patterns.streams.oldest_waiting_seconds"],
        ))
    };
    let finish_one = async || {
        consumer.try_ack(&timeout(Duration::from_secs(60), consumer.take(1)).await??[0])?;
        Ok::<_, Failed>(consumer.flush().await?)
    };

    stream.append_one(Record::new("old").with_key("ann")).await?;
    assert_eq!(appends(), [1, 0, 0]);
    age().await?;
    let between = Instant::now();
    stream.append_one(Record::new("young").with_key("ann")).await?;
    let least = between.elapsed();
    assert!(age().await? >= least, "the old record has lost its age");

    finish_one().await?;
    let young = age().await?;
    assert!(
        !young.is_zero() && young + least <= between.elapsed(),
        "{young:?}"
    );
    finish_one().await?;
    assert_eq!(age().await?, Duration::ZERO);
    consumer.close().await?;

    // The caller gives up after one poll. The record is counted once, whether or not that was enough.
    let result = stream.append_one(Record::new("impatient")).now_or_never();
    assert_eq!(appends(), if result.is_some() { [1, 0, 0] } else { [0, 0, 1] });

    stream.close().await?;
    let refused = stream.append(vec![Record::new("refused"); 2]).await;
    assert!(refused.iter().all(Result::is_err));
    assert_eq!(appends(), [0, 2, 0]);

    match &backend.storages()[0] {
        Storage::Redis(redis) => RedisStream::open(redis.clone(), &name).await?.remove().await?,
        Storage::Kafka(kafka) => {
            KafkaStream::builder()
                .open(kafka.clone(), &name)
                .await?
                .remove()
                .await?;
        }
        Storage::Postgres(postgres) => {
            PostgresStream::open(postgres.clone(), &name)
                .await?
                .remove()
                .await?;
        }
        _ => {}
    }
    Ok(())
}
