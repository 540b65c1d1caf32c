//! One saga on every storage, which is chosen by a string alone.

use std::{assert_matches, time::Duration};

use backends::{Backend, Storage, conformance::names_separate};
use saga::{Engine, ErrorKind, HandlerResult, Saga, SagaLog, SagaOutcome, Step};
use testkit::{Backend as Server, Failed, Trials, on_storages, unique};

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Memory, true),
        (Server::Disk, cfg!(feature = "disk")),
        (Server::Redis, cfg!(feature = "redis")),
        (Server::Kafka, cfg!(feature = "kafka")),
        (Server::Scylla, cfg!(feature = "scylla")),
        (Server::Postgres, cfg!(feature = "postgres")),
    ];

    let suite = on_storages(
        "a_saga_runs_where_the_text_says",
        &storages,
        async |text: &str| {
            #[cfg(feature = "scylla")]
            if text.starts_with("scylla") {
                return runs(&crate::keyspace::shared(text).await?).await;
            }
            runs(text).await
        },
    );

    suite.into()
}

async fn greet(name: &mut String, _: &saga::Call<()>) -> HandlerResult {
    name.insert_str(0, "hello ");
    Ok(())
}

async fn names(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let mut opened = std::collections::BTreeSet::new();
    let visit = async |name: &str| {
        let log = saga::open(&backend, name).await?;
        opened.insert(name.to_owned());
        let traces = u64::from(log.load(&"visit".into()).await?.is_some());
        let builder = Engine::builder(Saga::new([Step::new("greet", greet)]), (), log);
        let engine = builder.retention(Duration::MAX).build()?;
        assert_matches!(
            engine.execute("visit", "ann".to_owned()).await?,
            SagaOutcome::Completed(_)
        );
        Ok(traces)
    };

    names_separate(&backend, &unique("names"), visit).await;

    let backend = Backend::open(text).await?;
    match &backend.storages()[0] {
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => {
            let log = saga::DiskLog::open(disk.clone(), "").await?;
            let engine = Engine::new(Saga::new([Step::new("greet", greet)]), (), log)?;
            assert_matches!(
                engine.execute("first", "ann".to_owned()).await?,
                SagaOutcome::Completed(_)
            );

            has(
                "a name that only earlier releases accept",
                &saga::open(&backend, "").await?,
                true,
            )
            .await?;
        }
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => {
            for name in &opened {
                let name = backends::Name::new(name)?.portable_without_colons();
                saga::KafkaLog::open(kafka.clone(), &name).await?.remove().await?;
            }
        }
        _ => {}
    }

    Ok(())
}

async fn runs(text: &str) -> Result<(), Failed> {
    names(text).await?;

    let backend = Backend::open(text).await?;
    let name = unique("open");

    let ended = tokio::spawn({
        let backend = backend.clone();
        let name = name.clone();

        async move {
            let saga = Saga::new([Step::new("greet", greet)]);
            let log = saga::open(&backend, &name).await?;

            let needs_retention = matches!(backend.storages()[0].name(), "redis" | "kafka");
            let refusal = Engine::new(saga.clone(), (), log.clone()).err();
            assert_eq!(
                refusal.map(|error| error.kind()),
                needs_retention.then_some(ErrorKind::Config)
            );

            let engine = Engine::builder(saga, (), log).retention(Duration::MAX).build()?;
            engine.execute("first", "ann".to_owned()).await
        }
    });

    assert_eq!(ended.await??, SagaOutcome::Completed("hello ann".to_owned()));

    has("the same name", &saga::open(&backend, &name).await?, true).await?;
    let other = format!("{name}.other");
    has("another name", &saga::open(&backend, &other).await?, false).await?;

    match &backend.storages()[0] {
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => has("DiskLog", &saga::DiskLog::open(disk.clone(), &name).await?, true).await,
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => {
            let log = saga::RedisLog::open(redis.clone(), &name).await?;
            has("RedisLog", &log, true).await?;
            Ok(log.remove().await?)
        }
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => {
            let log = saga::KafkaLog::open(kafka.clone(), &name).await?;
            has("KafkaLog", &log, true).await?;
            log.remove().await?;
            Ok(saga::KafkaLog::open(kafka.clone(), &other)
                .await?
                .remove()
                .await?)
        }
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => has("CqlLog", &saga::CqlLog::open(cql.clone(), &name).await?, true).await,
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => {
            let log = saga::PostgresLog::open(postgres.clone(), &name)?;
            has("PostgresLog", &log, true).await?;
            Ok(log.remove().await?)
        }
        _ => Ok(()),
    }
}

async fn has(what: &str, log: &impl SagaLog, expected: bool) -> Result<(), Failed> {
    let found = log.load(&"first".into()).await?.is_some();
    if found == expected {
        Ok(())
    } else {
        Err(format!("{what}: the saga is there: {found}").into())
    }
}
