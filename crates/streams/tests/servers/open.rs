//! One stream on every storage, which is chosen by a string alone.

use backends::{Backend, Storage, conformance::names_separate};
use streams::{Consumer, Options, Record, Stream};
use testkit::{Backend as Server, Failed, Trials, on_storages, unique};

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Memory, true),
        (Server::Disk, cfg!(feature = "disk")),
        (Server::Redis, cfg!(feature = "redis")),
        (Server::Kafka, cfg!(feature = "kafka")),
        (Server::Postgres, cfg!(feature = "postgres")),
    ];

    on_storages(
        "a_stream_is_where_the_text_says",
        &storages,
        async |text: &str| delivers(text).await,
    )
    .and(on_storages("names_separate", &storages, async |text: &str| {
        names(text).await
    }))
    .into()
}

async fn delivers(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let name = unique("open");
    let is_shared = !matches!(backend.storages(), [Storage::Memory]);
    for _ in 0..2 {
        assert!(!is_shared || streams::open_existing(&backend, &name).await?.is_none());
    }

    let publisher = streams::open(&backend, &name).await?;
    assert!(!is_shared || streams::open_existing(&backend, &name).await?.is_some());
    publisher
        .append_one(Record::new("3 books").with_key("ann"))
        .await?;

    let payload = tokio::spawn({
        let backend = backend.clone();
        let name = name.clone();

        async move {
            let orders = streams::open(&backend, &name).await?;
            let printer = Consumer::join(&orders, "printers", Options::new()).await?;
            let order = printer.take(1).await?.remove(0);
            printer.ack(&order);
            printer.close().await?;
            Ok::<_, streams::Error>(order.payload().to_vec())
        }
    });

    assert_eq!(payload.await??, b"3 books");

    assert_eq!(
        publisher.waiting("printers").await?,
        0,
        "the same name is the same stream"
    );

    let other = format!("{name}.other");
    assert_eq!(
        streams::open(&backend, &other).await?.waiting("printers").await?,
        0
    );

    match &backend.storages()[0] {
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => has_handled(&streams::DiskStream::open(disk.clone(), &name).await?).await?,
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => {
            let stream = streams::RedisStream::open(redis.clone(), &name).await?;
            has_handled(&stream).await?;
            stream.remove().await?;
            streams::RedisStream::open(redis.clone(), &other)
                .await?
                .remove()
                .await?;
        }
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => {
            let stream = streams::KafkaStream::builder().open(kafka.clone(), &name).await?;
            has_handled(&stream).await?;
            stream.remove().await?;

            streams::KafkaStream::builder()
                .open(kafka.clone(), &other)
                .await?
                .remove()
                .await?;
        }
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => {
            let stream = streams::PostgresStream::open(postgres.clone(), &name).await?;
            has_handled(&stream).await?;
            stream.remove().await?;
            streams::PostgresStream::open(postgres.clone(), &other)
                .await?
                .remove()
                .await?;
        }
        _ => {}
    }

    Ok(())
}

async fn names(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let mut opened = std::collections::BTreeSet::new();
    let visit = async |name: &str| {
        let stream = streams::open(&backend, name).await?;
        opened.insert(stream.name().to_owned());
        let traces = stream.waiting("visitors").await?;
        // A record without a key goes to the first partition, whose key on Redis is at stake.
        stream.append_one(Record::new("visit")).await?;
        Ok(traces)
    };

    names_separate(&backend, &unique("names"), visit).await;

    #[cfg(feature = "kafka")]
    if let Storage::Kafka(kafka) = &Backend::open(text).await?.storages()[0] {
        for name in &opened {
            streams::KafkaStream::builder()
                .open(kafka.clone(), name)
                .await?
                .remove()
                .await?;
        }
    }

    #[cfg(feature = "redis")]
    if text.starts_with("redis") {
        // The same two names in the other order.
        let backend = Backend::open(text).await?;
        let orders = unique("names");
        streams::open(&backend, &format!("{orders}:0")).await?;

        let refused = streams::open(&backend, &orders)
            .await
            .err()
            .map(|error| error.kind());
        assert_eq!(refused, Some(streams::ErrorKind::Conflict));
    }

    Ok(())
}

/// Whether the stream that the constructor of the storage opens has the group.
async fn has_handled(stream: &impl Stream) -> Result<(), Failed> {
    let groups = stream.groups().await?;
    assert_eq!(
        groups.iter().map(|group| &*group.name).collect::<Vec<_>>(),
        ["printers"]
    );
    Ok(())
}
