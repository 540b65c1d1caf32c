//! The kinds of servers that tests run against, and how a test finds a running one.
//!
//! A *trial* is one test case on one backend. The servers are shared between tests. The Compose files or
//! `scripts/backends` start them, and [`SharedServer`] recognises them.

use std::{env, fmt, str::FromStr, time::Duration};

use launcher::SharedServer;

use crate::Browser;

/// How long a server may take to identify itself if its absence is a failure. Other test programs may take
/// the CPU meanwhile.
const REQUIRED_TIMEOUT: Duration = Duration::from_mins(1);

/// A kind of server that trials run against, or a backend without a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Backend {
    /// The memory of the process; always available.
    Memory,
    /// A directory of this machine; always available.
    Disk,
    /// One Redis server.
    Redis,
    /// One Valkey server.
    Valkey,
    /// A Redis Cluster of 10 masters and 10 replicas.
    RedisCluster,
    /// One Kafka broker.
    Kafka,
    /// Two Kafka brokers.
    KafkaCluster,
    /// One CQL node.
    Scylla,
    /// Two CQL nodes.
    ScyllaCluster,
    /// One PostgreSQL server.
    Postgres,
    /// A browser, for tests of pages. Each test program starts its own.
    Chromium,
}

impl Backend {
    /// All backends, in the order in which suites list them.
    pub const ALL: [Self; 11] = [
        Self::Memory,
        Self::Disk,
        Self::Redis,
        Self::Valkey,
        Self::RedisCluster,
        Self::Kafka,
        Self::KafkaCluster,
        Self::Scylla,
        Self::ScyllaCluster,
        Self::Postgres,
        Self::Chromium,
    ];

    /// The name of the backend in trials, in `REQUIRE_BACKENDS` and for `scripts/backends`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::Redis => "redis",
            Self::Valkey => "valkey",
            Self::RedisCluster => "redis-cluster",
            Self::Kafka => "kafka",
            Self::KafkaCluster => "kafka-cluster",
            Self::Scylla => "scylla",
            Self::ScyllaCluster => "scylla-cluster",
            Self::Postgres => "postgres",
            Self::Chromium => "chromium",
        }
    }

    /// The URL at which the Compose files and `scripts/backends` start the server.
    #[must_use]
    pub const fn default_url(self) -> &'static str {
        match self {
            Self::Memory => "memory:",
            Self::Disk => "disk:",
            Self::Redis => "redis://127.0.0.1:6379",
            Self::Valkey => "redis://127.0.0.1:6380",
            Self::RedisCluster => "redis-cluster://127.0.0.1:7000,127.0.0.1:7001,127.0.0.1:7002",
            Self::Kafka => "kafka://127.0.0.1:9092",
            Self::KafkaCluster => "kafka://127.0.0.1:9192,127.0.0.1:9292",
            Self::Scylla => "scylla://127.0.0.1:9042",
            Self::ScyllaCluster => "scylla://127.0.0.2:9042,127.0.0.3:9042",
            Self::Postgres => "postgres://127.0.0.1:5432",
            Self::Chromium => "chromium:",
        }
    }

    /// The environment variable that names a server to use instead, for example
    /// `REDIS_CLUSTER_TEST_URL`.
    #[must_use]
    pub fn url_variable(self) -> String {
        format!("{}_TEST_URL", self.name().replace('-', "_").to_uppercase())
    }

    /// The URL of a server that tests may use: the one that [`url_variable`](Self::url_variable) names, or
    /// else the one at the default URL, if it identifies itself as that of the Compose files or of
    /// `scripts/backends`. Other programs that listen there are never used, nor is any server if the variable
    /// is `none`. For a browser, this is the path of the program.
    ///
    /// # Errors
    ///
    /// Returns the reason and the remedy in one line if there is no such server.
    pub fn locate(self) -> Result<String, String> {
        self.locate_with_env(|variable| env::var(variable).ok())
    }

    /// Does the work of `locate`, with `env_var` to look up environment variables.
    fn locate_with_env(self, env_var: impl Fn(&str) -> Option<String>) -> Result<String, String> {
        if self == Self::Chromium {
            return Browser::find();
        }

        let variable = self.url_variable();
        match env_var(&variable).unwrap_or_default().as_str() {
            "" => {}
            "none" => return Err(format!("turned off by {variable}=none")),
            url => return Ok(url.to_owned()),
        }

        if let Some(server) = SharedServer::named(self.name()) {
            let is_required = Required::from_env().is_ok_and(|required| required.has_shared(self));
            server.check(if is_required {
                REQUIRED_TIMEOUT
            } else {
                SharedServer::TIMEOUT
            })?;
        }
        Ok(self.default_url().to_owned())
    }

    /// The backends that `REQUIRE_BACKENDS` names, separated by commas. If one of them is missing, its trials
    /// fail.
    ///
    /// # Errors
    ///
    /// Returns an error for an unknown name; the text lists the known ones.
    pub fn required() -> Result<Vec<Self>, String> {
        parse_variable("REQUIRE_BACKENDS")
    }
}

/// The backends whose absence is a failure.
#[derive(Debug)]
pub(crate) struct Required {
    /// `REQUIRE_BACKENDS`: every trial on these has to run.
    backends: Vec<Backend>,
    /// `REQUIRE_SERVERS`: the trials that need nothing but the shared server have to run.
    servers: Vec<Backend>,
}

impl Required {
    pub(crate) fn from_env() -> Result<Self, String> {
        Ok(Self {
            backends: Backend::required()?,
            servers: parse_variable("REQUIRE_SERVERS")?,
        })
    }

    /// The variable that requires a trial on `backend`, if there is one.
    pub(crate) fn by(&self, backend: Backend, needs_only_shared: bool) -> Option<&'static str> {
        if self.backends.contains(&backend) {
            Some("REQUIRE_BACKENDS")
        } else {
            (needs_only_shared && self.servers.contains(&backend)).then_some("REQUIRE_SERVERS")
        }
    }

    fn has_shared(&self, backend: Backend) -> bool {
        self.by(backend, true).is_some()
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Backend {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::ALL
            .into_iter()
            .find(|backend| backend.name() == name)
            .ok_or_else(|| {
                format!(
                    "unknown backend {name:?}: known are {}",
                    Self::ALL.map(Self::name).join(", ")
                )
            })
    }
}

fn parse_variable(variable: &str) -> Result<Vec<Backend>, String> {
    parse_list(&env::var(variable).unwrap_or_default()).map_err(|error| format!("{variable}: {error}"))
}

fn parse_list(list: &str) -> Result<Vec<Backend>, String> {
    list.split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .map(str::parse)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_urls_and_variables_are_distinct() {
        for (i, a) in Backend::ALL.into_iter().enumerate() {
            assert_eq!(a.name().parse(), Ok(a));
            for b in &Backend::ALL[i + 1..] {
                assert_ne!(a.name(), b.name());
                assert_ne!(a.default_url(), b.default_url());
            }
        }

        assert_eq!(Backend::RedisCluster.url_variable(), "REDIS_CLUSTER_TEST_URL");
    }

    #[test]
    fn every_address_of_a_default_url_is_checked() {
        for backend in Backend::ALL {
            // The URL of a backend without a server has no `://`.
            let (_, in_url) = backend.default_url().split_once("://").unwrap_or_default();
            let checked = SharedServer::named(backend.name()).map_or(&[][..], SharedServer::addresses);
            let checked: Vec<_> = checked.iter().map(ToString::to_string).collect();
            assert_eq!(checked.join(","), in_url);
        }
    }

    #[test]
    fn lists_are_parsed_and_an_error_names_the_known_backends() {
        assert_eq!(parse_list(""), Ok(vec![]));
        assert_eq!(
            parse_list(" redis, scylla-cluster,"),
            Ok(vec![Backend::Redis, Backend::ScyllaCluster])
        );

        let error = parse_list("redis,rediss").unwrap_err();
        assert!(
            error.contains("\"rediss\"") && error.contains("redis-cluster, kafka"),
            "{error}"
        );
    }

    #[test]
    fn an_explicit_url_is_used_without_a_check_and_an_empty_one_is_ignored() {
        let url = Backend::Kafka
            .locate_with_env(|name| (name == "KAFKA_TEST_URL").then(|| "kafka://there:1".into()));
        assert_eq!(url.unwrap(), "kafka://there:1");

        let error = Backend::Kafka.locate_with_env(|_| Some("none".into()));
        assert_eq!(error.unwrap_err(), "turned off by KAFKA_TEST_URL=none");

        let url = Backend::Memory.locate_with_env(|_| Some(String::new()));
        assert_eq!(url.unwrap(), "memory:");
    }
}
