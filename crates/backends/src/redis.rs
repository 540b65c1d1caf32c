//! Connections to Redis and Valkey, single servers and clusters. Feature `redis`.
//!
//! The client is our own (`redis/multiplexed.rs` says why). The `redis` crate, called the driver, provides
//! commands, values and errors.

use std::sync::{Arc, PoisonError, RwLock};

use redis::{RedisResult, cmd};
use tokio::time::Instant;

use crate::{BoxFuture, Config, Error, ErrorKind, Result, Scheme};

mod batch;
mod cluster;
mod coalesce;
mod connection;
mod durable;
mod endpoint;
mod error;
mod eval;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
pub mod kit;
mod listen;
mod memory;
mod multiplexed;
mod node;
mod packed;
mod probe;
mod replies;
mod resp;
mod risks;
mod route;
mod scan;
mod script;
mod sentinel;
mod subscribe;
mod tcp;
mod tls;
mod topology;
mod writes;

pub use connection::RedisConnection;
pub use durable::{Acknowledged, Wait};
pub use error::{is_slot_moving, is_unknown_script, redis_error};
pub use listen::{Channel, ChannelKind, ChannelSink, Channels};
pub use memory::NodeMemory;
pub use packed::{Batch, KeyedCommand};
pub use probe::FsyncSupport;
pub use resp::{Integers, Reply};
pub use route::hash_slot;
pub use scan::Scan;
pub use script::Script;
pub use subscribe::{Subscription, SubscriptionEvent};

use cluster::Cluster;
use connection::Server;
use endpoint::{Address, Settings};
use node::Node;
pub(crate) use risks::Keys;

/// A connection to a single Redis or Valkey server, or to a cluster. It reconnects automatically, and many
/// tasks can use it concurrently.
///
/// Clones share the connections, so connect once and give each pattern a clone. Closing one clone does not
/// close the others. You can use a handle on several runtimes, and each runtime gets its own connections.
///
/// A request that may have been executed is never retried for you. If the connection breaks, the request fails
/// with [`Retry::Ambiguous`](crate::Retry::Ambiguous), and later requests use a new connection.
///
/// # How a request is sent
///
/// 1. On a cluster, the key is hashed to a slot, and the slot map gives the node that serves that slot
///    (`redis/route.rs`, `redis/cluster.rs`).
/// 2. The request uses that node's shared connection, which reconnects if it breaks (`redis/node.rs`).
/// 3. The connection pipelines the requests of all tasks, and matches replies to requests by their order
///    (`redis/multiplexed.rs`).
/// 4. If the reply is a redirect, the command is sent to the other node. Any other failure becomes an
///    [`Error`], which tells you whether you can retry (`redis/error.rs`).
///
/// # When a connection fails
///
/// - When a connection breaks, requests wait for one attempt to reconnect. After that they fail immediately,
///   while the client retries with a backoff of 50 ms to 0.8 s.
/// - If the server owes a reply and stays silent for the request timeout (at least 250 ms), the client replaces
///   the connection, even if the callers have given up. All waiting requests fail. On a cluster, the client
///   also looks for a new master.
/// - Idle connections send a TCP keep-alive every 4 s. On Linux, the client gives up on a host that
///   acknowledges nothing for 8 s, or for the request timeout if that is longer. If a firewall drops the
///   connection anyway, requests time out until the probes fail.
/// - If a host has several addresses, the client tries the next one in parallel after 250 ms.
/// - After a `READONLY` error from a single server, the client reconnects (at most every 0.8 s), because the
///   host name may now point to a new master.
/// - While a connection has 131,072 outstanding replies, further requests fail with `Overloaded`.
///
/// # On a cluster
///
/// - The client rejects a foreign or empty server at a node's address. It recognizes its cluster by a known node
///   id, or by finding nodes at the addresses of all known masters (at least two), as after a restore from
///   snapshots. If no known node replies for 3 s, it accepts any cluster at a known address.
/// - A request follows redirects until shortly before its timeout, and then fails with `Retry::Safe`. A command
///   in a batch fails after eight redirects in a row, so that it does not delay the others.
/// - If a node redirects to its own address, the client reconnects, because the name now points to a new node.
/// - A transaction fails with `Retry::Safe` while its slot moves.
/// - An unsharded subscription moves to a healthy node if its own node reports a broken cluster for 2 s. It is
///   not told about messages lost between nodes.
///
/// # With Sentinel
///
/// The client keeps two connections to each sentinel in the URL. It asks for the master every second, and after
/// each failover event.
///
/// - If the sentinels disagree, it trusts the highest epoch. At startup, it waits up to a second for a majority
///   to agree.
/// - If they monitor unrelated servers, for example after an address was reused, it follows the larger group,
///   whatever the epochs. In a tie, it keeps its current servers.
/// - It ignores a sentinel that reports its master as down, if a majority names a live master.
/// - If the named server is not a master yet, it disconnects and tries again.
/// - If no majority replies, it also counts what the silent sentinels said in the last 60 s. If none replies, it
///   keeps its connections.
/// - If a sentinel rejects its login or requests, it logs a warning. If no other sentinel replies, requests
///   continue, but `health` fails with `Config` because the client would miss a failover.
///
/// # Example
///
/// ```no_run
/// # async fn f() -> backends::Result<()> {
/// let config = backends::Config::parse("redis-cluster://10.0.0.1:7000,10.0.0.2:7000")?;
/// let redis = backends::Redis::connect(&config).await?;
/// redis.health().await?;
/// redis.close().await;
/// # Ok(())
/// # }
/// ```
///
/// # Limits
///
/// - Requests share one connection, so a large reply delays the small ones behind it, and you cannot send
///   blocking commands. Subscriptions, and writes that wait for replicas or disks, use separate connections.
/// - The client does not read from replicas.
/// - On a cluster, cache reads give up after eight redirects, as the commands of a batch do.
/// - While a sentinel promotes a replica, writes to the old master would be lost. So the client holds back new
///   requests, usually for 1 s and at most for 3 s. When it moves to the new master, requests in flight fail as
///   `Retry::Ambiguous`, and subscriptions report a gap.
pub struct Redis {
    config: Config,
    /// `None` once this handle is closed.
    connection: RwLock<Option<RedisConnection>>,
}

impl Redis {
    /// Connects to the server or cluster, within the connect timeout of `config`. Needs a Tokio runtime with
    /// I/O and time.
    ///
    /// Cancel safe: a dropped call leaves no connection.
    ///
    /// # Errors
    ///
    /// Returns [`Config`](crate::ErrorKind::Config) if the URL is not a Redis URL or the login is rejected.
    /// Returns [`Unavailable`](crate::ErrorKind::Unavailable) or [`Timeout`](crate::ErrorKind::Timeout), which
    /// you can retry, if no server replies.
    pub async fn connect(config: &Config) -> Result<Self> {
        Self::connect_boxed(config).await
    }

    /// Boxed, so that the body is compiled once, here, and not in each crate that awaits it.
    fn connect_boxed(config: &Config) -> BoxFuture<'_, Result<Self>> {
        Box::pin(Self::connect_now(config))
    }

    async fn connect_now(config: &Config) -> Result<Self> {
        let redis = Self::connect_later(config)?;
        let backend = redis.backend();
        let mut connection = redis.open("connect")?;
        let deadline = Instant::now() + config.effective_connect_timeout();

        // Opens the connection now instead of with the first request. A single node keeps its connection, so
        // the returned handle is not needed.
        let result = match connection.server() {
            Server::Single(node) => node.connection(deadline).await.map(drop),
            Server::Cluster(cluster) => cluster.ensure_slot_map(deadline).await,
        };

        result.map_err(|failure| failure.into_error(backend, "connect").mark_idempotent())?;

        // The ping checks that the server accepts commands. On a cluster, every master has to reply.
        if let Err(error) = ping(&mut connection).await
            // `MISCONF` says that the server cannot save its data. It still serves reads.
            && error.code() != Some("MISCONF")
        {
            return Err(redis_error(backend, "connect", error).mark_idempotent());
        }

        Ok(redis)
    }

    /// Creates a handle without connecting until the first request. Use this if your service must start while
    /// the server is down, and call [`health`](Self::health) to check whether it is available.
    ///
    /// ```no_run
    /// let config = backends::Config::parse("redis://10.0.0.1")?;
    /// let redis = backends::Redis::connect_later(&config)?;
    /// # Ok::<(), backends::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Config`](crate::ErrorKind::Config) if the URL is for another kind of server.
    pub fn connect_later(config: &Config) -> Result<Self> {
        config.check_scheme(&[Scheme::Redis, Scheme::RedisCluster])?;
        let settings = Settings::new(config)?;

        let server = match config.scheme() {
            Scheme::RedisCluster => Server::Cluster(Cluster::new(addresses(config), settings)),
            // The only other scheme is `Redis`, whose URL has one address.
            _ => Server::Single(Node::new(addresses(config).swap_remove(0), settings.into())),
        };

        let connection = RedisConnection::new(config.scheme().as_str(), server);
        Ok(Self {
            config: config.clone(),
            connection: RwLock::new(Some(connection)),
        })
    }

    /// Checks that the server replies to `PING`. On a cluster, this checks every master that the client knows.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`Unavailable`](crate::ErrorKind::Unavailable), [`Timeout`](crate::ErrorKind::Timeout) or
    /// [`Closed`](crate::ErrorKind::Closed). Returns [`Config`](crate::ErrorKind::Config) if a sentinel rejects
    /// this client and no other sentinel replies. In that case requests still work, but this client would miss
    /// a failover.
    pub async fn health(&self) -> Result<()> {
        let mut connection = self.open("health")?;
        let pong = ping(&mut connection).await;
        pong.map_err(|error| redis_error(self.backend(), "health", error).mark_idempotent())?;

        if let Server::Single(node) = connection.server()
            && let Some(watcher) = node.settings.watch_sentinels()
        {
            watcher
                .health()
                .map_err(|failure| failure.into_error(self.backend(), "health"))?;
        }
        Ok(())
    }

    /// Runs a single-key command, and then waits until the write is replicated or on disk, as `wait` specifies.
    /// Returns the command's reply, and how many replicas have the write. `op` names the operation in errors.
    ///
    /// Waiting blocks a connection, so each call uses a dedicated one. There are up to 16 such connections per
    /// server, and further calls queue in order.
    ///
    /// The time limit is the request timeout plus the timeout in `wait`. It applies twice: first to the time in
    /// the queue, and then to running the command and waiting for the write.
    ///
    /// Waiting for replicas or disks makes a loss during a failover less likely, but not impossible: a
    /// replica that has not received the write may be promoted.
    ///
    /// Cancel safe: if you drop the future, the dedicated connection is closed, but the command may still be
    /// executed.
    ///
    /// # Errors
    ///
    /// It is not an error if too few replicas have the write or it is not on disk yet, so check the result.
    ///
    /// Returns [`Overloaded`](crate::ErrorKind::Overloaded) if no connection became free in time,
    /// [`Unavailable`](crate::ErrorKind::Unavailable) or [`Timeout`](crate::ErrorKind::Timeout) if there was no
    /// reply, and [`Invalid`](crate::ErrorKind::Invalid) for a command without a key on a cluster. Any other
    /// error is the server's reply to the command.
    ///
    /// If the error is [`Retry::Ambiguous`](crate::Retry::Ambiguous), the command may have been executed.
    /// Otherwise, it was not.
    ///
    /// With [`Wait::fsync`], you also get [`Config`](crate::ErrorKind::Config) if the server has no append-only
    /// file, and [`Unsupported`](crate::ErrorKind::Unsupported) if it is older than 7.2. Both errors are
    /// `Retry::Ambiguous`.
    #[cfg_attr(not(feature = "redis-1"), doc(hidden))]
    pub async fn durable(&self, op: &'static str, command: &redis::Cmd, wait: Wait) -> Result<Acknowledged> {
        let connection = self.open(op)?;
        durable::durable(connection.server(), self.backend(), op, command, wait).await
    }

    /// Changes the credentials for all clones of this handle, for example to rotate a password or renew a
    /// token.
    ///
    /// An empty `user` means the default user. Existing connections log in again and keep working. Subscription
    /// connections do so within a second.
    ///
    /// If the URL gives the sentinels the same credentials as the server, new sentinel connections try the new
    /// credentials first, and then the ones in the URL. If the sentinels have their own login, you have to
    /// connect again with a new URL to change it.
    ///
    /// Cancel safe: a dropped call may or may not have changed the login.
    ///
    /// # Errors
    ///
    /// Returns [`Config`](crate::ErrorKind::Config) if a server rejects the new credentials, in which case the
    /// previous ones stay in use. A server that does not reply is not an error, and its next connection uses
    /// the new credentials.
    pub async fn renew_login(&self, user: &str, password: &str) -> Result<()> {
        let connection = self.open("login")?;
        let nodes = match connection.server() {
            Server::Single(node) => vec![Arc::clone(node)],
            Server::Cluster(cluster) => cluster.nodes(),
        };

        // All nodes share one `Settings`, so the login is replaced only once.
        let Some(settings) = nodes.first().map(|node| Arc::clone(&node.settings)) else {
            return Ok(());
        };

        let previous = settings.replace_login(Some((user.to_owned(), password.to_owned())));
        for node in &nodes {
            if let Err(failure) = node.reauthenticate().await {
                settings.replace_login(previous);
                return Err(failure.into_error(self.backend(), "login").mark_idempotent());
            }
        }

        Ok(())
    }

    /// Closes this handle, so that later calls on it return [`Closed`](crate::ErrorKind::Closed). Requests in
    /// flight still get their replies within the request timeout. The connections close once no clone or
    /// request uses them.
    ///
    /// Cancel safe.
    #[expect(
        clippy::unused_async,
        reason = "`close` has the same signature for all backends"
    )]
    pub async fn close(&self) {
        self.connection
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
    }

    /// Returns the backend's name, which is `redis` or `redis-cluster`.
    #[must_use]
    pub fn backend(&self) -> &'static str {
        self.config.scheme().as_str()
    }

    /// Returns the database number, which is 0 if the URL has none. All databases on a server share the same
    /// pub/sub channels.
    #[must_use]
    pub fn database(&self) -> u64 {
        self.config
            .path()
            .and_then(|database| database.parse().ok())
            .unwrap_or(0)
    }

    /// Returns the URL without credentials and options. Connections with the same URL see the same keys.
    #[must_use]
    pub fn url(&self) -> String {
        self.config.to_string()
    }

    /// Returns a handle for running the `redis` crate's commands and scripts. It is cheap to clone.
    ///
    /// # Errors
    ///
    /// Returns [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close).
    #[cfg_attr(not(feature = "redis-1"), doc(hidden))]
    pub fn connection(&self) -> Result<RedisConnection> {
        self.open("connection")
    }

    /// The connection, unless this handle is closed.
    fn open(&self, op: &'static str) -> Result<RedisConnection> {
        let connection = self
            .connection
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();

        connection
            .ok_or_else(|| Error::new(ErrorKind::Closed, self.backend(), op, "the connection was closed"))
    }
}

impl Clone for Redis {
    fn clone(&self) -> Self {
        let connection = self
            .connection
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();

        Self {
            config: self.config.clone(),
            connection: RwLock::new(connection),
        }
    }
}

crate::impl_debug!(Redis { config });

async fn ping(connection: &mut RedisConnection) -> RedisResult<()> {
    cmd("PING").query_async::<String>(connection).await.map(|_| ())
}

/// The servers to connect to first.
fn addresses(config: &Config) -> Vec<Address> {
    // With sentinels, the address only names the master, and port 0 means "no port". The sentinels
    // provide the real address.
    match config.sentinel() {
        Some(sentinel) => vec![Address {
            host: sentinel.master.as_str().into(),
            port: 0,
        }],
        None => nodes_of(config),
    }
}

/// The nodes in the URL.
fn nodes_of(config: &Config) -> Vec<Address> {
    let to_address = |(host, port): &(String, u16)| {
        // The URL contains IPv6 addresses in brackets.
        Address {
            host: crate::__private::without_brackets(host).into(),
            port: *port,
        }
    };

    config.nodes().iter().map(to_address).collect()
}
