//! Runs every conformance case on every backend.

use std::{process::ExitCode, sync::Arc};

use pubsub::{
    Bus, Memory,
    conformance::{self, Case, Fixture},
};
use testkit::{Backend, Setup, Suite, block_on_cores};

#[cfg(feature = "kafka")]
#[path = "servers/kafka/clean.rs"]
mod clean;

fn main() -> ExitCode {
    Suite::new(conformance::cases(), |case| case.name)
        .on(Backend::Memory, memory())
        .on(Backend::Redis, redis())
        .on(Backend::Valkey, redis())
        .on(Backend::RedisCluster, redis())
        .on(Backend::Kafka, kafka())
        .on(Backend::KafkaCluster, kafka())
        .main()
}

fn memory() -> Setup<Case> {
    Setup::compiled(|case: &Case, _url| {
        let bus = Memory::new();
        let other = bus.clone();
        block_on_cores(case.run(Fixture::new(Arc::new(bus), Arc::new(other))));
        Ok(())
    })
    .gated_by(|case| (case.needs)(&Memory::new().capability()))
}

#[cfg(not(feature = "redis"))]
fn redis() -> Setup<Case> {
    Setup::not_compiled("redis")
}

/// Connects twice, with a unique prefix.
#[cfg(feature = "redis")]
fn redis() -> Setup<Case> {
    let capability = pubsub::backend::Capability::new("redis")
        .shared()
        .max_bytes(8 << 20);
    Setup::compiled(|case: &Case, url| {
        let config = backends::Config::parse(url)?;
        let prefix = testkit::unique("pubsub");

        let connect = || async {
            let redis = backends::Redis::connect(&config).await?;
            pubsub::RedisBus::with_prefix(redis, &prefix)
        };

        block_on_cores(async {
            let bus = connect().await?;
            let other = connect().await?;
            case.run(Fixture::new(Arc::new(bus), Arc::new(other))).await;
            Ok::<(), backends::Error>(())
        })?;

        Ok(())
    })
    .gated_by(move |case| (case.needs)(&capability))
}

#[cfg(feature = "kafka")]
fn kafka() -> Setup<Case> {
    use pubsub::KafkaBus;

    Setup::compiled(|case: &Case, url| {
        let config = backends::Config::parse(url)?.request_timeout(std::time::Duration::from_secs(20));
        block_on_cores(async {
            let prefix = format!("{}.", testkit::unique("pubsub"));
            let connect = async || {
                let kafka = backends::Kafka::connect(&config).await?;
                KafkaBus::builder().prefix(&prefix).partitions(3).build(kafka)
            };

            case.run(Fixture::new(
                Arc::new(connect().await?),
                Arc::new(connect().await?),
            ))
            .await;

            clean::clean(url, &prefix).await
        })
    })
    .gated_by(|case| (case.needs)(&KafkaBus::CAPABILITY))
}

#[cfg(not(feature = "kafka"))]
fn kafka() -> Setup<Case> {
    Setup::not_compiled("kafka")
}
