//! The Redis servers that store the cache's entries: starts them if the flags ask for it, connects to them,
//! and reports their memory.
//!
//! A *private* server is one that this run has started. Only those are killed or frozen.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, bail};
use backends::{Config, Redis};
use bench::{Fact, Label, Usage};
use binkit::{Backend, Target};
use bytes::Bytes;
use cache::{Ack, Codec, DynStore, MemoryStats, RedisStore, Result, Tiered};
use launcher::{RedisBuilder, RedisServer, poll};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::{Args, args::FAULT_TIMEOUT, cluster::Cluster, row::Value};

pub(crate) type AnyStore = Arc<dyn DynStore<u64, Value>>;
type TieredStore = Tiered<u64, Value, RedisStore<u64, Value, ValueCodec>>;

/// How long an invalidation waits for replicas or the disk (`--ack`). Under `appendfsync everysec`, the disk
/// takes up to two seconds.
const ACK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a replica may take to copy the data of its master.
const SYNC_TIMEOUT: Duration = Duration::from_secs(20);

/// The private servers of the run.
#[derive(Debug, Default)]
pub(crate) struct PrivateServers {
    pub(crate) master: Option<Arc<Mutex<RedisServer>>>,
    /// Ends when this value is dropped.
    _replica: Option<RedisServer>,
    pub(crate) cluster: Option<Arc<Mutex<Cluster>>>,
}

/// A store on a server.
pub(crate) struct ServerStore {
    pub(crate) store: AnyStore,
    /// For `--backend tiered`: a second connection to the store on Redis, without the copies in memory.
    pub(crate) shared_store: Option<AnyStore>,
    /// The local copies, for their statistics.
    pub(crate) copies: Option<Arc<TieredStore>>,
}

/// The encoding of a row as an entry: its version, followed by its bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValueCodec;

impl Codec<Value> for ValueCodec {
    /// Identifies this encoding. The text is only its name and version.
    fn fingerprint(&self) -> u64 {
        xxh3_64(b"row 1")
    }

    fn encode(&self, value: &Value, out: &mut Vec<u8>) -> Result<()> {
        out.extend_from_slice(&value.version.to_be_bytes());
        out.extend_from_slice(&value.bytes);
        Ok(())
    }

    fn decode(&self, bytes: Bytes) -> Option<Value> {
        let version = u64::from_be_bytes(*bytes.first_chunk()?);
        Some(Value::from_bytes(&bytes[8..], version))
    }
}

/// Starts the private servers that the flags require.
pub(crate) fn spawn(args: &Args) -> anyhow::Result<PrivateServers> {
    if !args.starts_server() {
        return Ok(PrivateServers::default());
    }

    let program = find_program(args.faults.redis_server.as_deref()).map_err(Usage)?;
    // An invalidation can wait for the disk only if the server writes an append-only file.
    let persistence_args: &[&str] = match args.cache.ack {
        Ack::Fsync { .. } => &["--appendonly", "yes", "--appendfsync", "always"],
        _ => &["--appendonly", "no"],
    };

    if args.location.kind() == Backend::RedisCluster {
        let with_replicas = args.faults.spawn_replica || args.fails_over();
        let cluster = Cluster::start(&program, persistence_args, with_replicas)?;
        return Ok(PrivateServers {
            cluster: Some(Arc::new(Mutex::new(cluster))),
            ..PrivateServers::default()
        });
    }

    let master = server_builder(&program, persistence_args).start()?;
    let replica = if args.faults.spawn_replica {
        Some(start_replica(
            server_builder(&program, persistence_args),
            &master,
        )?)
    } else {
        None
    };

    Ok(PrivateServers {
        master: Some(Arc::new(Mutex::new(master))),
        _replica: replica,
        cluster: None,
    })
}

fn server_builder(program: &Path, arguments: &[&str]) -> RedisBuilder {
    let mut builder = RedisServer::builder(program);
    for argument in arguments {
        builder = builder.arg(*argument);
    }
    builder
}

/// Starts a replica of `master`, and waits until it has all data.
fn start_replica(server: RedisBuilder, master: &RedisServer) -> anyhow::Result<RedisServer> {
    let replica = server.replica_of(master.addr()).start()?;
    poll(SYNC_TIMEOUT, || {
        if master.online_replicas()? == 1 {
            Ok(())
        } else {
            bail!("it is not in sync")
        }
    })
    .with_context(|| format!("the replica at {} did not join", replica.addr()))?;

    Ok(replica)
}

/// The path of the server program: `given`, or one that is installed, or the one that `scripts/backends`
/// downloaded.
fn find_program(given: Option<&Path>) -> Result<PathBuf, String> {
    let Some(given) = given else {
        return launcher::find("redis-server").or_else(|| launcher::find("valkey-server")).ok_or_else(|| {
            "no redis-server or valkey-server of 7.2 or later on the path; set its path with --redis-server, or run: \
             scripts/backends up redis"
                .to_owned()
        });
    };

    match launcher::is_recent(given) {
        Some(true) => Ok(given.to_owned()),
        Some(false) => Err(format!("{} is older than 7.2", given.display())),
        None => Err(format!("{} is not a redis-server", given.display())),
    }
}

impl PrivateServers {
    pub(crate) fn url(&self) -> Option<String> {
        match &self.master {
            Some(master) => Some(master.lock().url()),
            None => Some(self.cluster.as_ref()?.lock().url()),
        }
    }
}

/// Opens the store that `--backend` names.
pub(crate) async fn open(args: &Args, target: &Target, redis: Redis) -> anyhow::Result<ServerStore> {
    let redis_store = open_store(args, target, redis).await?;
    if args.location.kind() != Backend::Tiered {
        return Ok(ServerStore {
            store: Arc::new(redis_store),
            shared_store: None,
            copies: None,
        });
    }

    // A tiered store keeps copies of the entries in the memory of this process, in front of Redis.
    let capacity = usize::try_from(args.capacity())?;
    let tiered = Arc::new(Tiered::new(redis_store, capacity, args.cache.entries.ttl)?);
    let second_connection = Redis::connect(target.server()?).await?;
    let shared_store: AnyStore = Arc::new(open_store(args, target, second_connection).await?);

    Ok(ServerStore {
        store: Arc::new(Arc::clone(&tiered)),
        shared_store: Some(shared_store),
        copies: Some(tiered),
    })
}

async fn open_store(
    args: &Args,
    target: &Target,
    redis: Redis,
) -> anyhow::Result<RedisStore<u64, Value, ValueCodec>> {
    let server = target.server()?;
    // During a failover, a replica may be gone, so invalidations wait only briefly for it.
    let ack_timeout = if args.fails_over() {
        FAULT_TIMEOUT
    } else {
        ACK_TIMEOUT
    };
    let builder = RedisStore::<u64, Value>::builder()
        .prefix(target.name())
        .codec(ValueCodec)
        .ack_timeout(ack_timeout);

    match args.cache.ack {
        // `--trust-fsync` skips the verification of the server that `build_with_fsync` makes.
        Ack::Fsync { .. } if args.cache.trust_fsync => Ok(builder.trust_fsync().build(redis)),
        Ack::Fsync { .. } => {
            let built = builder.build_with_fsync(redis).await;
            built.map_err(|error| explain_unverified_fsync(args, server, error))
        }
        _ => Ok(builder.build(redis)),
    }
}

impl ServerStore {
    /// Describes the local copies, if there are any.
    pub(crate) fn copies_fact(&self, stats: &MemoryStats) -> Option<Fact> {
        let copies = self.copies.as_ref()?;
        let value = format!(
            "{} now; {} hits, {} misses, {} evicted; the link was lost {} times",
            stats.entries,
            stats.hits,
            stats.misses,
            stats.evicted,
            copies.subscriptions_lost()
        );

        Some(Fact::new(Label::new("local_copies", "copies in memory"), value))
    }
}

/// Explains which flags help if the guarantees of a server cannot be verified.
fn explain_unverified_fsync(args: &Args, server: &Config, error: cache::Error) -> anyhow::Error {
    if error.kind() != cache::ErrorKind::Unsupported {
        return error.into();
    }

    let ack = args.cache.ack;
    Usage(format!(
        "--ack {ack}: {server}: {error}; use --ack replicas:N, --spawn-store, or --trust-fsync"
    ))
    .into()
}
