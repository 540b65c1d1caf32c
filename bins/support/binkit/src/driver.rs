//! What differs between the kinds of servers. Each kind is behind its Cargo feature.

use backends::{Config, Storage};
use bench::{Ceiling, Durability};

use crate::{Backend, Runtime, Target, TargetBuilder};

#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "cql")]
mod scylla;
#[cfg(any(feature = "cql", feature = "postgres"))]
mod select;

/// A kind of server. Each call opens a connection of its own, so that it does not disturb the run.
pub(crate) trait Driver {
    /// Returns the URL to connect to. CQL also creates the keyspace in it.
    fn url(&self, flags: &TargetBuilder, _: &mut Target) -> anyhow::Result<String> {
        Ok(flags.url().to_owned())
    }

    fn connect(&self, runtime: &Runtime, server: &Config) -> backends::Result<Storage>;

    /// Reads the settings that decide what an acknowledged write survives.
    fn durability(&self, runtime: &Runtime, server: &Config) -> anyhow::Result<Durability>;

    /// See [`Target::ceiling`].
    fn ceiling(&self, target: &Target, run: &bench::Config, batch: usize) -> anyhow::Result<Option<Ceiling>>;
}

/// Returns the driver of a backend; `None` without a server, and if it is not built in.
#[allow(unused_qualifications, reason = "the crates of drivers have these names")]
pub(crate) fn of(backend: Backend) -> Option<&'static dyn Driver> {
    match backend {
        #[cfg(feature = "redis")]
        Backend::Redis | Backend::RedisCluster | Backend::Tiered => Some(&self::redis::RedisDriver),
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => Some(&kafka::KafkaDriver),
        #[cfg(feature = "cql")]
        Backend::Scylla | Backend::ScyllaCluster => Some(&self::scylla::CqlDriver),
        #[cfg(feature = "postgres")]
        Backend::Postgres => Some(&postgres::PostgresDriver),
        _ => None,
    }
}

/// Returns `full`, or a tenth of it in a debug build. Debug builds are not used for measurements, and a
/// ceiling keeps all CPUs busy for longer than the whole run of a typical test.
#[cfg(any(feature = "cql", feature = "kafka", feature = "postgres"))]
const fn measuring_time(full: std::time::Duration) -> std::time::Duration {
    match full.checked_div(10) {
        Some(tenth) if cfg!(debug_assertions) => tenth,
        _ => full,
    }
}

/// Returns the ceiling, or says on standard error why the report will have none. A user may have the rights for
/// the run, but not for the key or the topic of the measurement.
#[cfg(any(feature = "kafka", feature = "redis"))]
fn ceiling_or_note(measured: Result<Ceiling, impl std::fmt::Display>) -> Option<Ceiling> {
    if let Err(error) = &measured {
        bench::print_error(&format!("note: the server's ceiling is not measured: {error:#}"));
    }
    measured.ok()
}
