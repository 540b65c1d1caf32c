//! Opens the streams of a test on any backend.

use std::{sync::Arc, time::Duration};

use backends::Config;
use streams::{DynStream, Memory};
use testkit::{Backend, Failed};

/// A stream, and one for dead letters.
pub(crate) type Pair = (Arc<dyn DynStream>, Arc<dyn DynStream>);

fn config(url: &str) -> Result<Config, Failed> {
    Ok(Config::parse(url)?.request_timeout(Duration::from_secs(20)))
}

fn dead(name: &str) -> String {
    format!("{name}.dead")
}

pub(crate) async fn open(backend: Backend, url: &str, name: &str) -> Result<Pair, Failed> {
    match backend {
        Backend::Memory => Ok((Arc::new(Memory::new(name)), Arc::new(Memory::new(&dead(name))))),
        #[cfg(feature = "disk")]
        Backend::Disk => {
            let disk = backends::Disk::open(url).await?;
            let stream = streams::DiskStream::open(disk.clone(), name).await?;
            Ok((
                Arc::new(stream),
                Arc::new(streams::DiskStream::open(disk, &dead(name)).await?),
            ))
        }
        #[cfg(feature = "redis")]
        Backend::Redis | Backend::Valkey | Backend::RedisCluster => {
            let (stream, dead) = redis(url, name).await?;
            Ok((Arc::new(stream), Arc::new(dead)))
        }
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => {
            let (stream, dead) = kafka(url, name).await?;
            Ok((Arc::new(stream), Arc::new(dead)))
        }
        #[cfg(feature = "postgres")]
        Backend::Postgres => {
            let (stream, dead) = postgres(url, name).await?;
            Ok((Arc::new(stream), Arc::new(dead)))
        }
        _ => Err(format!("{url}: there are no streams on {backend}").into()),
    }
}

/// Removes all streams of a test from a server.
pub(crate) async fn remove(backend: Backend, url: &str, name: &str) -> Result<(), Failed> {
    match backend {
        #[cfg(feature = "redis")]
        Backend::Redis | Backend::Valkey | Backend::RedisCluster => {
            let (stream, dead) = redis(url, name).await?;
            stream.remove().await?;
            dead.remove().await?;
        }
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => {
            let (stream, dead) = kafka(url, name).await?;
            stream.remove().await?;
            dead.remove().await?;
        }
        #[cfg(feature = "postgres")]
        Backend::Postgres => {
            let (stream, dead) = postgres(url, name).await?;
            stream.remove().await?;
            dead.remove().await?;
        }
        _ => drop((config(url), name)),
    }

    Ok(())
}

#[cfg(feature = "redis")]
async fn redis(url: &str, name: &str) -> Result<(streams::RedisStream, streams::RedisStream), Failed> {
    let redis = Arc::new(backends::Redis::connect(&config(url)?).await?);
    let stream = streams::RedisStream::open_with_partitions(Arc::clone(&redis), name, 8).await?;
    Ok((
        stream,
        streams::RedisStream::open_with_partitions(redis, &dead(name), 2).await?,
    ))
}

#[cfg(feature = "kafka")]
async fn kafka(url: &str, name: &str) -> Result<(streams::KafkaStream, streams::KafkaStream), Failed> {
    let kafka = Arc::new(backends::Kafka::connect(&config(url)?).await?);
    let open = |name: String, partitions| {
        let kafka = Arc::clone(&kafka);
        async move {
            streams::KafkaStream::builder()
                .partitions(partitions)
                .open(kafka, &name)
                .await
        }
    };

    Ok((open(name.to_owned(), 8).await?, open(dead(name), 2).await?))
}

#[cfg(feature = "postgres")]
async fn postgres(
    url: &str,
    name: &str,
) -> Result<(streams::PostgresStream, streams::PostgresStream), Failed> {
    let postgres = backends::Postgres::connect(&config(url)?).await?;
    let stream = streams::PostgresStream::open_with_partitions(postgres.clone(), name, 8).await?;
    Ok((
        stream,
        streams::PostgresStream::open_with_partitions(postgres, &dead(name), 2).await?,
    ))
}
