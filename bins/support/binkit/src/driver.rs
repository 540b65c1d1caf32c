//! What differs between the kinds of servers. Each kind is behind its Cargo feature.

use backends::{Config, Storage};
use bench::Durability;

use crate::{Backend, Ceiling, Runtime, Target, TargetBuilder};

#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "cql")]
mod scylla;

/// A kind of server. Each call opens a connection of its own, so that it does not disturb the run.
pub(crate) trait Driver {
    /// Returns the URL to connect to. CQL also creates the keyspace in it.
    fn url(&self, flags: &TargetBuilder<'_>, _: &mut Target) -> anyhow::Result<String> {
        Ok(flags.url.unwrap_or(flags.kind.url()).to_owned())
    }

    fn connect(&self, runtime: &Runtime, server: &Config) -> backends::Result<Storage>;

    /// Reads the settings that decide what an acknowledged write survives.
    fn durability(&self, runtime: &Runtime, server: &Config) -> anyhow::Result<Durability>;

    /// See [`Target::ceiling`].
    fn ceiling(&self, target: &Target, run: &bench::Config, batch: usize) -> anyhow::Result<Option<Ceiling>>;
}

/// Returns the driver of a backend; `None` for memory, and if it is not built in.
#[allow(unused_qualifications, reason = "the crates of drivers have these names")]
pub(crate) fn of(backend: Backend) -> Option<&'static dyn Driver> {
    match backend {
        #[cfg(feature = "redis")]
        Backend::Redis | Backend::RedisCluster => Some(&self::redis::RedisDriver),
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => Some(&kafka::KafkaDriver),
        #[cfg(feature = "cql")]
        Backend::Scylla | Backend::ScyllaCluster => Some(&self::scylla::CqlDriver),
        #[cfg(feature = "postgres")]
        Backend::Postgres => Some(&postgres::PostgresDriver),
        _ => None,
    }
}
