//! The kinds of storage, and the default URL of each.

use backends::Config;
use bench::Usage;
use clap::ValueEnum;

use crate::driver;

/// Where a binary stores its state. Each binary supports some of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Backend {
    /// This process.
    Memory,
    /// A directory.
    Disk,
    /// One Redis or Valkey.
    Redis,
    /// A Redis Cluster.
    RedisCluster,
    /// One Redis, with copies in the memory of this process.
    Tiered,
    /// One Kafka broker.
    Kafka,
    /// Several Kafka brokers.
    KafkaCluster,
    /// One node of ScyllaDB or Cassandra.
    Scylla,
    /// Several nodes.
    ScyllaCluster,
    /// PostgreSQL.
    Postgres,
}

impl Backend {
    /// The backends that can carry messages.
    pub const MESSAGING: &[Self] = &[
        Self::Memory,
        Self::Redis,
        Self::RedisCluster,
        Self::Kafka,
        Self::KafkaCluster,
    ];

    /// The backends that can keep a queue.
    pub const QUEUES: &[Self] = &[
        Self::Memory,
        Self::Disk,
        Self::Redis,
        Self::RedisCluster,
        Self::Kafka,
        Self::KafkaCluster,
        Self::Postgres,
    ];

    /// The backends that can look up a record by its key.
    pub const STORES: &[Self] = &[
        Self::Memory,
        Self::Disk,
        Self::Redis,
        Self::RedisCluster,
        Self::Scylla,
        Self::ScyllaCluster,
        Self::Postgres,
    ];

    /// Whether it is outside of this process, and no directory.
    #[must_use]
    pub const fn is_server(self) -> bool {
        !matches!(self, Self::Memory | Self::Disk)
    }

    /// Whether it is one Redis or a cluster.
    #[must_use]
    pub const fn is_redis(self) -> bool {
        matches!(self, Self::Redis | Self::RedisCluster | Self::Tiered)
    }

    /// Whether it is the memory of this process.
    #[must_use]
    pub const fn is_memory(self) -> bool {
        matches!(self, Self::Memory)
    }

    /// The URL at which `scripts/backends` starts the server; empty without a server.
    #[must_use]
    pub const fn url(self) -> &'static str {
        match self {
            Self::Memory | Self::Disk => "",
            Self::Redis | Self::Tiered => "redis://127.0.0.1:6379",
            Self::RedisCluster => "redis-cluster://127.0.0.1:7000",
            Self::Kafka => "kafka://127.0.0.1:9092",
            Self::KafkaCluster => "kafka://127.0.0.1:9192,127.0.0.1:9292",
            Self::Scylla => "scylla://127.0.0.1:9042",
            Self::ScyllaCluster => "scylla://127.0.0.2:9042,127.0.0.3:9042",
            Self::Postgres => "postgres://127.0.0.1:5432",
        }
    }

    /// Checks that the driver of this backend is built in. `flags` are those of `binary` that ask for it.
    ///
    /// # Errors
    ///
    /// Returns the text of [`not_built_in`](Self::not_built_in).
    pub fn require(self, binary: &str, flags: &str) -> Result<(), String> {
        match self.missing_feature() {
            Some(_) => Err(self.not_built_in(binary, flags).0),
            None => Ok(()),
        }
    }

    /// The Cargo feature of the driver, if this program was built without it.
    #[must_use]
    pub fn missing_feature(self) -> Option<&'static str> {
        (self.is_server() && driver::of(self).is_none()).then(|| self.feature())
    }

    /// Tells the user how to get a `binary` that has this backend, and so accepts `flags`.
    #[must_use]
    pub fn not_built_in(self, binary: &str, flags: &str) -> Usage {
        not_built_in(self.feature(), binary, flags)
    }

    /// The kind of server that a URL names.
    #[must_use]
    pub fn of(server: &Config) -> Option<Self> {
        let ignore_case = false;
        Self::from_str(server.scheme().as_str(), ignore_case).ok()
    }

    pub(crate) const fn feature(self) -> &'static str {
        match self {
            Self::Memory | Self::Disk => "",
            Self::Redis | Self::RedisCluster | Self::Tiered => "redis",
            Self::Kafka | Self::KafkaCluster => "kafka",
            Self::Scylla | Self::ScyllaCluster => "scylla",
            Self::Postgres => "postgres",
        }
    }
}

crate::shown_as_flags!(Backend);

/// Tells the user how to get a `binary` that has this Cargo `feature`, and so accepts `flags`.
#[must_use]
pub fn not_built_in(feature: &str, binary: &str, flags: &str) -> Usage {
    // With `--bin` instead of a package, Cargo would compile the features that any of the binaries enables.
    let suffix = if binary == "patterns" { "" } else { "-bin" };
    Usage(format!(
        "{feature} is not built in; install with --features {feature}, or in a checkout run: \
         cargo run --release -p {binary}{suffix} --features {feature} -- {flags}"
    ))
}

#[test]
fn the_advice_names_the_package_of_the_binary() {
    for (binary, package) in [("rate-limiter", "rate-limiter-bin"), ("patterns", "patterns")] {
        let advice = Backend::RedisCluster.not_built_in(binary, "--flag").0;
        let command = format!("cargo run --release -p {package} --features redis -- --flag");
        assert!(advice.ends_with(&command), "{advice}");
    }
}
