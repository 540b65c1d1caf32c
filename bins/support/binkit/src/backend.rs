//! The flag `--backend`: the kinds of storage, and the default URL of each.

use backends::Config;
use bench::Usage;
use clap::{
    ValueEnum,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};

use crate::driver;

/// Where a binary stores its state. Each binary supports some of these: see [`among`](Self::among).
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Backend {
    /// This process.
    Memory,
    /// One Redis or Valkey.
    Redis,
    /// A Redis Cluster.
    RedisCluster,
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
    pub const MESSAGING: [&'static str; 5] = ["memory", "redis", "redis-cluster", "kafka", "kafka-cluster"];

    /// Parses the flag of a binary that supports only these backends. With [`bench::DiskArgs`], list `disk`
    /// too. It appears in the help, but never reaches this parser.
    pub fn among<const N: usize>(names: [&'static str; N]) -> impl TypedValueParser<Value = Self> {
        Self::among_or(names, [])
    }

    /// Parses the supported backends, and also those that the binary refuses: users who try one get the
    /// reason instead of "invalid value".
    pub fn among_or<const N: usize, const M: usize>(
        names: [&'static str; N],
        refused: [&'static str; M],
    ) -> impl TypedValueParser<Value = Self> {
        let refused = refused
            .into_iter()
            .map(|name| PossibleValue::new(name).hide(true));
        let all = names.into_iter().map(PossibleValue::new).chain(refused);
        // `PossibleValuesParser` has accepted the name, so its letter case need not be checked again.
        let ignore_case = true;
        PossibleValuesParser::new(all).try_map(move |name| Self::from_str(&name, ignore_case))
    }

    /// Whether it is the memory of this process.
    #[must_use]
    pub const fn is_memory(self) -> bool {
        matches!(self, Self::Memory)
    }

    /// The URL at which `scripts/backends` starts the server; empty for memory.
    #[must_use]
    pub const fn url(self) -> &'static str {
        match self {
            Self::Memory => "",
            Self::Redis => "redis://127.0.0.1:6379",
            Self::RedisCluster => "redis-cluster://127.0.0.1:7000",
            Self::Kafka => "kafka://127.0.0.1:9092",
            Self::KafkaCluster => "kafka://127.0.0.1:9192,127.0.0.1:9292",
            Self::Scylla => "scylla://127.0.0.1:9042",
            Self::ScyllaCluster => "scylla://127.0.0.2:9042,127.0.0.3:9042",
            Self::Postgres => "postgres://127.0.0.1:5432",
        }
    }

    /// Checks that `binary` can use this backend with the value of `--url`.
    ///
    /// # Errors
    ///
    /// Returns one line for the user.
    pub fn check_flags(self, binary: &str, url: Option<&str>) -> Result<(), String> {
        if self.is_memory() && url.is_some() {
            return Err("--url does not go with --backend memory: use --backend URL".to_owned());
        }
        self.require(binary, &format!("--backend {self}"))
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
        (!self.is_memory() && driver::of(self).is_none()).then(|| self.feature())
    }

    /// Tells the user how to get a `binary` that has this backend, and so accepts `flags`.
    #[must_use]
    pub fn not_built_in(self, binary: &str, flags: &str) -> Usage {
        let feature = self.feature();
        Usage(format!(
            "{feature} is not built in; install with --features {feature}, or in a checkout run: \
             cargo run --release --bin {binary} --features {feature} -- {flags}"
        ))
    }

    /// The kind of server that a URL names.
    #[must_use]
    pub fn of(server: &Config) -> Option<Self> {
        let ignore_case = false;
        Self::from_str(server.scheme().as_str(), ignore_case).ok()
    }

    const fn feature(self) -> &'static str {
        match self {
            Self::Memory => "",
            Self::Redis | Self::RedisCluster => "redis",
            Self::Kafka | Self::KafkaCluster => "kafka",
            Self::Scylla | Self::ScyllaCluster => "scylla",
            Self::Postgres => "postgres",
        }
    }
}

crate::shown_as_flags!(Backend);
