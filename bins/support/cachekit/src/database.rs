//! The databases behind a cache.

use clap::ValueEnum;

#[cfg(feature = "scylla")]
mod scylla;

#[cfg(feature = "scylla")]
pub use self::scylla::{CqlTable, IN_FLIGHT};

/// The databases, and other backends that users may try.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Db {
    /// A table of this process.
    Memory,
    /// One node of ScyllaDB or Cassandra.
    Scylla,
    /// Several such nodes.
    ScyllaCluster,
    /// PostgreSQL.
    Postgres,
    /// Refused with a reason.
    #[value(hide = true)]
    Redis,
    /// Refused with a reason.
    #[value(hide = true)]
    Kafka,
}

binkit::shown_as_flags!(Db);

impl Db {
    /// Whether it is in memory.
    #[must_use]
    pub const fn is_memory(self) -> bool {
        matches!(self, Self::Memory)
    }

    /// Checks that the database can be used; otherwise the error names a command that works. `has_scylla` and
    /// `has_postgres` tell whether `binary` was built with that feature; `None` if it has no such feature.
    ///
    /// # Errors
    ///
    /// Returns one line for the user.
    pub fn check(self, binary: &str, has_scylla: bool, has_postgres: Option<bool>) -> Result<(), String> {
        let suggestion = format!("run: cargo run --release --bin {binary}");
        match self {
            Self::Redis => Err(format!(
                "redis stores entries here, and cannot be the database; {suggestion} -- --backend redis"
            )),
            Self::Kafka => Err(format!(
                "kafka cannot be the database, since a log has no look-up by key; {suggestion} -- --backend memory --db memory"
            )),
            Self::Scylla | Self::ScyllaCluster if !has_scylla => Err(format!(
                "scylla is not built in; {suggestion} --features scylla -- --db {self}"
            )),
            Self::Postgres if has_postgres.is_none() => Err(format!(
                "{binary} cannot use postgres as its database; {suggestion} -- --db memory"
            )),
            Self::Postgres if has_postgres == Some(false) => Err(format!(
                "postgres is not built in; {suggestion} --features postgres -- --db postgres"
            )),
            Self::Memory | Self::Scylla | Self::ScyllaCluster | Self::Postgres => Ok(()),
        }
    }
}
