//! Connections to ScyllaDB and Cassandra, which use the same CQL. Feature `scylla`.

use std::sync::{Arc, PoisonError, RwLock};

use scylla::client::session::Session;

use crate::{__private::compile_once, Config, Error, ErrorKind, Result, Scheme};

mod commit_log;
mod connect;
mod error;
mod index_sync;
mod keyspace;
pub mod kit;
mod retry;
mod session;
mod statement;
mod table;
#[cfg(feature = "scylla-tls")]
mod tls;
mod translate;

use connect::Connector;
pub use error::cql_error;
pub use retry::TransactionRetryPolicy;
use session::LazySession;
pub use statement::{prepare, rows, was_applied};

const BACKEND: &str = Scheme::Scylla.as_str();

/// A connection to a ScyllaDB or Cassandra cluster, or to a single node.
///
/// Clones share the connections, so connect once and give each pattern a clone. Closing one clone does not
/// close the others.
///
/// The driver retries a statement only if a node rejected it, or if it was declared idempotent.
///
/// Each connection sends a heartbeat every 2 s, and is replaced if no reply comes within 6 s (or `timeout`, if
/// longer). The reconnect backoff grows to 10 s, so after a long outage a node may stay unused for that long,
/// unless another node announces its return.
///
/// ```no_run
/// # async fn f() -> backends::Result<()> {
/// let config = backends::Config::parse("scylla://10.0.0.1,10.0.0.2/shop")?;
/// let cql = backends::Cql::connect(&config).await?;
/// cql.health().await?;
/// cql.close().await;
/// # Ok(())
/// # }
/// ```
///
/// # Limits
///
/// - Transactions need a majority of the replicas across all datacenters. If two collide on a partition,
///   Cassandra may fail one with `Timeout` even though all nodes are healthy.
/// - If a pattern's transaction fails for lack of replicas, the error is `Retry::Ambiguous`, because some of
///   them may have applied it.
/// - On ScyllaDB, a table's first transaction can exceed the default `cas_contention_timeout_in_ms` of 1 s.
/// - If you prepare statements directly with the driver, set Cassandra's
///   `force_new_prepared_statement_behaviour: true`. Otherwise, after the whole cluster restarts with a node
///   missing, such a statement can use the tables of another keyspace. The patterns and
///   `backends::scylla_1::prepare` are not affected, despite the server's warning about `USE`.
///
/// # Indexes of sagas and events
///
/// Each connection reads `commitlog_sync` once, from one node, to decide how sagas and events write their
/// indexes:
///
/// | case | writes to indexes |
/// |---|---|
/// | ScyllaDB reports `periodic` | transactions, with a warning |
/// | ScyllaDB reports `batch`, or the server is Cassandra | plain |
/// | the role cannot read `system.config` | transactions, with a warning |
/// | the URL has `sync_index=true` or `false` | transactions if `true`, whatever the setting |
///
/// Readers need the same `sync_index` as writers, because a read finishes the index of an append in progress.
/// The option does not help on Cassandra, whose default does not sync transactions either.
pub struct Cql {
    config: Config,
    /// The session that all clones share, which may not be connected yet. `None` once this handle is closed.
    lazy_session: RwLock<Option<Arc<LazySession>>>,
}

impl Cql {
    /// Connects to all nodes of the cluster. Needs a Tokio runtime with I/O and time.
    ///
    /// If `config` names a keyspace, the name is looked up as written and then in lower case, which is how CQL
    /// treats unquoted names. If it names a datacenter, other datacenters are used only while none of its nodes
    /// is available. An unknown datacenter logs a warning.
    ///
    /// The driver connects to the addresses that the nodes advertise, unless the `translate` option overrides
    /// them. For a single-node cluster, it falls back to the URL's host if the advertised address does not
    /// reach the node. That fallback can take `connect_timeout`. With several nodes, those without a `translate`
    /// rule keep their advertised address. The call returns once one node has replied.
    ///
    /// Cancel safe: a dropped call leaves no connection.
    ///
    /// # Errors
    ///
    /// Returns [`Config`](crate::ErrorKind::Config) if the URL is not a CQL URL, the login is rejected, a
    /// certificate is unusable or rejected, or the keyspace does not exist. Returns
    /// [`Unsupported`](crate::ErrorKind::Unsupported) for TLS without the `scylla-tls` feature. Returns
    /// [`Unavailable`](crate::ErrorKind::Unavailable), which you can retry, if no node replies. The message
    /// includes the addresses and the cause.
    pub async fn connect(config: &Config) -> Result<Self> {
        let connector = Connector::new(config)?;
        let session = compile_once(connector.connect()).await?;
        Ok(Self::new(config, LazySession::connected_to(connector, session)))
    }

    /// Creates a handle that starts connecting on the first request, and keeps trying until a node replies. Use
    /// this if your service must start while the database is down, and call [`health`](Self::health) to check
    /// whether it is available.
    ///
    /// # Errors
    ///
    /// Returns [`Config`](crate::ErrorKind::Config) if the URL is not a CQL URL or a certificate is unusable,
    /// and [`Unsupported`](crate::ErrorKind::Unsupported) for TLS without the `scylla-tls` feature.
    pub fn connect_later(config: &Config) -> Result<Self> {
        Ok(Self::new(config, LazySession::new(Connector::new(config)?)))
    }

    fn new(config: &Config, lazy_session: LazySession) -> Self {
        Self {
            config: config.clone(),
            lazy_session: RwLock::new(Some(Arc::new(lazy_session))),
        }
    }

    /// Checks that the cluster replies, by reading a row that exists on every node. One node is enough, so this
    /// also passes while a keyspace lacks a majority of its replicas.
    ///
    /// `Backend::health` and `CqlSource::health` also pass as long as one node replies. A pattern's `health` reads one
    /// fixed key with a quorum, so in a larger cluster, other keys may fare differently.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`Unavailable`](crate::ErrorKind::Unavailable), [`Timeout`](crate::ErrorKind::Timeout) or
    /// [`Closed`](crate::ErrorKind::Closed) if the check fails.
    pub async fn health(&self) -> Result<()> {
        self.ping().await
    }

    fn ping(&self) -> impl Future<Output = Result<()>> {
        compile_once(async move {
            let session = self.lazy_session("health")?.session("health").await?;
            let read = session.query_unpaged("SELECT key FROM system.local", ()).await;
            // A read changes nothing, so it is safe to repeat.
            read.map(|_| ())
                .map_err(|error| cql_error("health", error).with_retry(crate::Retry::Safe))
        })
    }

    /// Closes this handle, so that later calls on it return [`Closed`](crate::ErrorKind::Closed). Statements in
    /// flight still get their replies within the request timeout. The connections close once no clone or
    /// statement uses them.
    ///
    /// Cancel safe.
    #[expect(
        clippy::unused_async,
        reason = "`close` has the same signature for all backends"
    )]
    pub async fn close(&self) {
        self.lazy_session
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
    }

    /// Returns the driver's session, for running your own statements.
    ///
    /// # Errors
    ///
    /// Returns [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close), and
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if the handle was created with
    /// [`connect_later`](Self::connect_later) and has not connected yet.
    #[cfg_attr(not(feature = "scylla-1"), doc(hidden))]
    pub fn session(&self) -> Result<Arc<Session>> {
        self.lazy_session("session")?.session_now("session")
    }

    /// Returns the driver's session. If the handle was created with [`connect_later`](Self::connect_later),
    /// this first waits for its initial connection attempt. `op` names the operation in errors.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close), and
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if no node could be reached.
    #[cfg_attr(not(feature = "scylla-1"), doc(hidden))]
    pub async fn connected(&self, op: &'static str) -> Result<Arc<Session>> {
        self.lazy_session(op)?.session(op).await
    }

    /// Creates `table` in the URL's keyspace if it does not exist, and waits until it accepts statements.
    /// Returns the quoted name to use in statements, because names like `order` and `token` are keywords.
    ///
    /// `definition` is what follows the name in `CREATE TABLE`. If the table exists, you need only read and
    /// write permissions. Any number of processes can call this concurrently.
    ///
    /// On ScyllaDB, a definition with `gc_grace_seconds` also sets the `tombstone_gc` mode to `timeout`,
    /// because the grace period has no effect otherwise.
    ///
    /// # Errors
    ///
    /// Returns [`Invalid`](crate::ErrorKind::Invalid) unless the name is 1 to 48 lower-case letters, digits and
    /// underscores, and starts with a letter. Also fails if a request to the cluster fails. `op` names the
    /// operation in errors.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have created the table.
    pub async fn table(&self, op: &'static str, table: &str, definition: &str) -> Result<String> {
        self.table_boxed(op, table, definition).await
    }

    fn table_boxed(
        &self,
        op: &'static str,
        table: &str,
        definition: &str,
    ) -> impl Future<Output = Result<String>> {
        compile_once(self.create_table(op, table, definition))
    }

    async fn create_table(&self, op: &'static str, table: &str, definition: &str) -> Result<String> {
        if !table::is_valid_name(table) {
            let message = "a table name must be up to 48 lower-case letters, digits and underscores";
            return Err(Error::new(ErrorKind::Invalid, BACKEND, op, message));
        }

        let session = self.connected(op).await?;
        let quoted = format!("\"{table}\"");

        if !table::exists(&session, table) {
            let features = keyspace::Features::read(&session, op).await?;
            let definition = features.table_definition(definition);
            let statement = format!("CREATE TABLE IF NOT EXISTS {quoted} {definition}");
            if let Err(error) = table::create(&session, statement).await {
                // Another process may have created it since this connection was established.
                let refreshed = session.refresh_metadata().await;
                if refreshed.is_err() || !table::exists(&session, table) {
                    return Err(cql_error(op, error));
                }
            }
        }

        // A node lists a new table before it accepts statements on it, and other nodes learn of it later.
        // `schemas_disagree` remembers a wait for them that has timed out, so that later calls skip it.
        table::wait_until_ready(&session, op, &quoted, &self.lazy_session(op)?.schemas_disagree).await?;
        Ok(quoted)
    }

    /// The state that the clones share; `Closed` once this handle is closed.
    fn lazy_session(&self, op: &'static str) -> Result<Arc<LazySession>> {
        let lazy_session = self
            .lazy_session
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        lazy_session.ok_or_else(|| Error::new(ErrorKind::Closed, BACKEND, op, "the connection was closed"))
    }
}

impl Clone for Cql {
    fn clone(&self) -> Self {
        let lazy_session = self
            .lazy_session
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();

        Self {
            config: self.config.clone(),
            lazy_session: RwLock::new(lazy_session),
        }
    }
}

crate::impl_debug!(Cql { config });
