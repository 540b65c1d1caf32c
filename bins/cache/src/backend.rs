//! The values of `--backend` and `--consistency`.

use clap::ValueEnum;

const SUGGESTED_COMMAND: &str = "run: cargo run --release --bin cache -- --backend memory --db memory";

/// Where entries are stored. Backends that cannot store them are also parsed: users who try one get the
/// reason instead of "invalid value".
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Backend {
    Memory,
    Redis,
    RedisCluster,
    /// Copies in memory, in front of a Redis.
    Tiered,
    #[value(hide = true)]
    Kafka,
    #[value(hide = true)]
    Scylla,
}

/// How many replicas of a row a load and a write wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Level {
    Quorum,
    One,
}

impl Backend {
    /// The URL at which `scripts/backends` starts the server.
    pub(crate) const fn default_url(self) -> &'static str {
        match self {
            Self::RedisCluster => binkit::Backend::RedisCluster.url(),
            _ => binkit::Backend::Redis.url(),
        }
    }

    pub(crate) const fn is_memory(self) -> bool {
        matches!(self, Self::Memory)
    }

    /// Checks that the backend can store entries; otherwise the error names a command that works.
    pub(crate) fn check(self) -> Result<(), String> {
        match self {
            Self::Kafka => Err(format!(
                "kafka cannot store entries, since a log has no look-up by key; {SUGGESTED_COMMAND}"
            )),
            Self::Scylla => Err(
                "scylla is a database here, not a store of entries; run: cargo run --release \
                                 --bin cache --features scylla -- --backend redis --db scylla"
                    .to_owned(),
            ),
            Self::Memory | Self::Redis | Self::RedisCluster | Self::Tiered => Ok(()),
        }
    }
}

binkit::shown_as_flags!(Backend, Level);
