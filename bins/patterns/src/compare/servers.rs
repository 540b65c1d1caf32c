//! Finds or starts the server behind a backend of a comparison.
//!
//! A comparison puts a server under full load, so it never uses one just because it listens on the usual
//! port. It uses a server whose URL the user has given, a private Redis that it starts itself, or a server
//! that identifies itself as that of the Compose files or of `scripts/backends`, in this order.

use std::path::PathBuf;

use anyhow::Context;
use backends::Config;
use bench::Survives;
use launcher::{RedisCluster, RedisServer, SharedServer};

use super::backend::{Backend, Kind};

/// Where the storage of a backend comes from.
#[derive(Clone)]
pub(super) enum Source {
    /// The memory of the run's process.
    Memory,
    /// A temporary directory.
    Disk,
    /// The user's server at this URL.
    User(String),
    /// A server that `scripts/backends` or a Compose file has started, at its usual address.
    Script,
    /// A Redis that is started from the executable at this path.
    PrivateRedis(PathBuf),
    /// A Redis Cluster that is started from the executable `program`. Each master has one replica.
    PrivateCluster { program: PathBuf, masters: usize },
}

/// A started [`Source`]. Dropping it ends a private server.
pub(super) enum Storage {
    /// Memory, a directory that the run creates, or a server at the address that the commands use by default.
    Default,
    Url(String),
    Redis(Box<RedisServer>),
    Cluster(RedisCluster),
}

impl Source {
    /// Finds the source for `backend`. The error tells the user how to get one.
    pub(super) fn find(backend: &Backend, masters: usize) -> Result<Self, String> {
        let kind = backend.kind;
        if let Some(feature) = kind.missing_feature() {
            return Err(format!("not built in; install with --features {feature}"));
        }
        if let Some(url) = &backend.url {
            return Ok(Self::User(url.clone()));
        }

        match kind {
            Kind::Memory => Ok(Self::Memory),
            Kind::Disk => Ok(Self::Disk),
            Kind::Redis | Kind::RedisCluster => Self::find_redis(kind, masters),
            _ => match check_shared(kind) {
                Ok(()) => Ok(Self::Script),
                Err(reason) => Err(format!(
                    "no server; {reason} in a checkout, or give a URL to --backend"
                )),
            },
        }
    }

    fn find_redis(kind: Kind, masters: usize) -> Result<Self, String> {
        match redis_program() {
            Some(program) if kind == Kind::Redis => Ok(Self::PrivateRedis(program)),
            Some(program) => Ok(Self::PrivateCluster { program, masters }),
            None if check_shared(kind).is_ok() => Ok(Self::Script),
            None => Err("no redis-server or valkey-server >= 7.2; install one, or run \
                         `scripts/backends fetch redis` in a checkout, or give a URL to --backend"
                .to_owned()),
        }
    }

    /// Whether the comparison starts the server, and so may choose its settings.
    pub(super) const fn is_private(&self) -> bool {
        matches!(self, Self::PrivateRedis(_) | Self::PrivateCluster { .. })
    }

    /// Says what the figures were measured on, if the source is [started](Self::start) with `persistence`.
    pub(super) fn describe(&self, persistence: Survives) -> String {
        let persistence = match persistence {
            Survives::PowerCut => "with fsync after each write",
            Survives::ServerRestart => "with fsync once a second",
            _ => "without persistence",
        };

        match self {
            Self::Memory => "the memory of the process".to_owned(),
            Self::Disk => "a temporary directory".to_owned(),
            Self::User(_) => "your server".to_owned(),
            Self::Script => "the server of scripts/backends or of a Compose file".to_owned(),
            Self::PrivateRedis(_) => format!("a private server on this machine, {persistence}"),
            Self::PrivateCluster { masters, .. } => {
                format!("{masters} private masters with a replica each on this machine, {persistence}")
            }
        }
    }

    /// Starts a private server. `persistence` is what the writes of a private Redis survive.
    pub(super) fn start(&self, persistence: Survives) -> anyhow::Result<Storage> {
        let (option, value) = match persistence {
            Survives::PowerCut => ("--appendfsync", "always"),
            Survives::ServerRestart => ("--appendfsync", "everysec"),
            _ => ("--appendonly", "no"),
        };

        Ok(match self {
            Self::Memory | Self::Disk | Self::Script => Storage::Default,
            Self::User(url) => Storage::Url(url.clone()),
            Self::PrivateRedis(program) => {
                let builder = RedisServer::builder(program).arg(option).arg(value);
                Storage::Redis(Box::new(builder.start().context("Redis did not start")?))
            }
            Self::PrivateCluster { program, masters } => {
                let builder = RedisCluster::builder(program).masters(*masters).replicas(1);
                // Without a limit, 10M published messages leave gigabytes in the buffers for the replicas.
                let builder = builder.arg("--cluster-link-sendbuf-limit").arg("256mb");
                let cluster = builder.arg(option).arg(value).start();
                Storage::Cluster(cluster.context("Redis Cluster did not start")?)
            }
        })
    }
}

impl Storage {
    /// The URL to pass to a command; `None` if it needs none.
    pub(super) fn url(&self) -> Option<String> {
        match self {
            Self::Default => None,
            Self::Url(url) => Some(url.clone()),
            Self::Redis(server) => Some(server.url()),
            Self::Cluster(cluster) => Some(cluster.url()),
        }
    }

    /// The address of the server, which is of this `kind`; `None` for memory and for a directory.
    pub(super) fn config(&self, kind: Kind) -> Option<Config> {
        let url = self.url().unwrap_or_else(|| kind.url().to_owned());
        Config::parse(&url).ok().filter(|_| kind.is_server())
    }
}

fn redis_program() -> Option<PathBuf> {
    let program = RedisServer::find("redis").or_else(|_| RedisServer::find("valkey"));
    program.ok().map(PathBuf::from)
}

/// Succeeds if the server at the usual address identifies itself as that of this project.
fn check_shared(kind: Kind) -> Result<(), String> {
    let server = SharedServer::named(&kind.to_string()).ok_or("none is known")?;
    server.check(SharedServer::TIMEOUT)
}
