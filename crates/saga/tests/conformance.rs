//! Runs every case of the contract on every backend.

use std::{process::ExitCode, sync::Arc};

use saga::{
    Memory, SagaLog,
    conformance::{self, Case, Fixture},
};
use testkit::{Backend, Setup, Suite, Trials};

#[cfg(feature = "scylla")]
testkit::keyspace!("sagas", |cql| {
    saga::SagaLog::health(&saga::CqlLog::open(cql, "first").await?).await?;
});

fn main() -> ExitCode {
    let suite = Suite::new(conformance::cases(), |case| case.name)
        .on(Backend::Memory, memory())
        .on(Backend::Disk, disk())
        .on(Backend::Redis, redis())
        .on(Backend::Valkey, redis())
        .on(Backend::RedisCluster, redis())
        .on(Backend::Kafka, kafka())
        .on(Backend::KafkaCluster, kafka())
        .on(Backend::Scylla, cql(false))
        .on(Backend::ScyllaCluster, cql(false))
        .on_postgres("", postgres);

    // These write the index by transactions, as on a ScyllaDB with its default commit log.
    let synced = Suite::new(conformance::cases(), |case| case.name).on(Backend::Scylla, cql(true));
    let mut trials = Trials::from(suite);
    trials.add("synced", synced.extended().into());
    let code = trials.main();

    #[cfg(feature = "scylla")]
    keyspace::remove_shared();
    code
}

fn memory() -> Setup<Case> {
    Setup::asynchronous(async |case: &Case, _url: &str| {
        let log = Memory::new();
        case.run(Fixture::new(
            Arc::new(log.clone()),
            Arc::new(log),
            Arc::new(Memory::new()),
        ))
        .await;

        Ok(())
    })
    .gated_by(|case| (case.needs)(&Memory::new().capability()))
}

#[cfg(not(feature = "disk"))]
fn disk() -> Setup<Case> {
    Setup::not_compiled("disk")
}

/// Opens the same directory twice.
#[cfg(feature = "disk")]
fn disk() -> Setup<Case> {
    use backends::Disk;
    use saga::DiskLog;

    let capability = saga::backend::Capability::new("disk").durable().shared();
    Setup::asynchronous(async |case: &Case, _url: &str| {
        let scratch = testkit::Scratch::new()?;
        let one = Disk::open(scratch.path()).await?;
        let two = Disk::open(scratch.path()).await?;
        let log = Arc::new(DiskLog::open(one.clone(), "orders").await?);
        let other = Arc::new(DiskLog::open(two.clone(), "orders").await?);

        case.run(Fixture::new(
            log,
            other,
            Arc::new(DiskLog::open(one.clone(), "trips").await?),
        ))
        .await;

        one.close().await;
        two.close().await;
        Ok(())
    })
    .gated_by(move |case| (case.needs)(&capability))
}

#[cfg(not(feature = "redis"))]
fn redis() -> Setup<Case> {
    Setup::not_compiled("redis")
}

/// Opens the same log with two connections.
#[cfg(feature = "redis")]
fn redis() -> Setup<Case> {
    use backends::{Config, Redis};
    use saga::RedisLog;

    let capability = saga::backend::Capability::new("redis").durable().shared();
    Setup::asynchronous(async |case: &Case, url: &str| {
        let config = Config::parse(url)?;
        let name = testkit::unique("saga");
        let open = async |name: &str| RedisLog::open(Redis::connect(&config).await?, name).await;
        let log = open(&name).await?;
        let other = open(&name).await?;
        let apart = open(&format!("{name}.apart")).await?;
        let ours = [open(&name).await?, apart.clone()];

        case.run(Fixture::new(Arc::new(log), Arc::new(other), Arc::new(apart)))
            .await;

        for log in ours {
            log.remove().await?;
        }
        Ok(())
    })
    .gated_by(move |case| (case.needs)(&capability))
}

#[cfg(not(feature = "kafka"))]
fn kafka() -> Setup<Case> {
    Setup::not_compiled("kafka")
}

/// Opens the same log as two processes would.
#[cfg(feature = "kafka")]
fn kafka() -> Setup<Case> {
    use backends::{Config, Kafka};
    use saga::KafkaLog;

    let capability = saga::backend::Capability::new("kafka").durable().shared();
    Setup::asynchronous(async |case: &Case, url: &str| {
        let kafka = Arc::new(Kafka::connect(&Config::parse(url)?).await?);
        let name = testkit::unique("saga");
        let beside = format!("{name}.apart");
        let open = |name| KafkaLog::open(Arc::clone(&kafka), name);
        let (log, apart) = tokio::try_join!(open(&name), open(&beside))?;
        let other = open(&name).await?;
        let ours = (other.clone(), apart.clone());

        case.run(Fixture::new(Arc::new(log), Arc::new(other), Arc::new(apart)))
            .await;
        tokio::try_join!(ours.0.remove(), ours.1.remove())?;
        Ok(())
    })
    .gated_by(move |case| (case.needs)(&capability))
}

#[cfg(not(feature = "scylla"))]
fn cql(_is_synced: bool) -> Setup<Case> {
    Setup::not_compiled("scylla")
}

/// Opens the same log with two connections.
#[cfg(feature = "scylla")]
fn cql(is_synced: bool) -> Setup<Case> {
    use saga::CqlLog;

    let capability = saga::backend::Capability::new("scylla").durable().shared();
    Setup::asynchronous(async move |case: &Case, url: &str| {
        let url = keyspace::shared(url).await?;
        let name = testkit::unique("saga");

        let open = async |name: &str| {
            let options = if is_synced { "?sync_index=true" } else { "" };
            let cql = keyspace::connect(&format!("{url}{options}")).await?;
            Ok::<_, testkit::Failed>(CqlLog::open(cql, name).await?)
        };

        let log = open(&name).await?;
        let other = open(&name).await?;
        let apart = open(&format!("{name}.apart")).await?;
        case.run(Fixture::new(Arc::new(log), Arc::new(other), Arc::new(apart)))
            .await;
        Ok(())
    })
    .gated_by(move |case| (case.needs)(&capability))
}

#[cfg(not(feature = "postgres"))]
fn postgres() -> Setup<Case> {
    Setup::not_compiled("postgres")
}

/// Opens the same log with two connections.
#[cfg(feature = "postgres")]
fn postgres() -> Setup<Case> {
    use backends::{Config, Postgres};
    use saga::PostgresLog;

    let capability = saga::backend::Capability::new("postgres").durable().shared();
    Setup::asynchronous(async |case: &Case, url: &str| {
        let config = Config::parse(url)?;
        let name = testkit::unique("saga");
        let open = |name: &str| PostgresLog::open(Postgres::connect_later(&config)?, name);
        let log = open(&name)?;
        let other = open(&name)?;
        let apart = open(&format!("{name}.apart"))?;
        let ours = [open(&name)?, open(apart.name())?];

        case.run(Fixture::new(Arc::new(log), Arc::new(other), Arc::new(apart)))
            .await;

        for log in ours {
            log.remove().await?;
        }
        Ok(())
    })
    .gated_by(move |case| (case.needs)(&capability))
}
