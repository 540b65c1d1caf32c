//! Opens a connection to a Redis server: finds its address, dials it, and sends the greeting.
//!
//! The greeting is the first commands on every connection: `AUTH`, `SELECT`, `PING`, `CLIENT SETNAME` and
//! `CLUSTER SLOTS`, as far as the URL calls for them.

use std::{
    fmt, mem,
    sync::{
        Arc, PoisonError, RwLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use redis::{Cmd, ServerErrorKind, Value, cmd};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    select,
    time::{Instant, timeout_at},
};

use super::{
    cluster::{Cluster, Members},
    error::Failure,
    multiplexed::MultiplexedConnection,
    replies::last_value,
    sentinel::{Sentinels, Term, Watcher},
    tcp,
    tls::Tls,
    topology::is_lost,
    writes::LastRefusal,
};
use crate::{Config, ErrorKind, Result, Retry, Scheme};

const NO_REPLY: &str = "no reply within the connect timeout";

/// The settings shared by all connections of a client.
pub(super) struct Settings {
    /// User and password. An empty user is the default user.
    login: RwLock<Option<(String, String)>>,
    /// Incremented whenever the login changes, so that a connection can see that its own is outdated.
    login_version: AtomicU64,
    /// Incremented before a request can reach another server than the previous one did, unless the slot map says so.
    pub(super) reroutes: AtomicU64,
    client_name: Option<String>,
    database: i64,
    /// The sentinels that know the master, if the URL names any.
    sentinels: Option<Arc<Sentinels>>,
    /// The cluster that the servers belong to, if any.
    pub(super) cluster: Weak<Cluster>,
    /// Whether this is not a cluster. After a failover, the same address may then lead to the new master.
    pub(super) is_single: bool,
    pub(super) last_refusal: LastRefusal,
    tls: Option<Tls>,
    pub(super) connect_timeout: Duration,
    pub(super) request_timeout: Duration,
}

/// The address of a server. Port 0 means that `host` is not a host name: it is the path of a Unix socket, or
/// the name by which sentinels know the master.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Address {
    pub(super) host: Arc<str>,
    pub(super) port: u16,
}

/// A new connection. It becomes either a connection for requests or one for subscriptions.
pub(super) enum Stream {
    Plain(TcpStream),
    #[cfg(unix)]
    Unix(tokio::net::UnixStream),
    #[cfg(feature = "redis-tls")]
    Tls(Box<tokio_rustls::client::TlsStream<TcpStream>>),
}

/// A [`Stream`] of any kind.
pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// The purpose of a command in the greeting.
#[derive(Debug)]
pub(super) enum GreetingStep {
    Login,
    Database,
    Ping,
    Name,
    /// Checks that the server at this address still belongs to the cluster.
    Membership(Arc<Members>, Address),
}

impl Settings {
    /// The settings of `config`. Reads the files that it names.
    pub(super) fn new(config: &Config) -> Result<Self> {
        let login = config
            .login()
            .map(|(user, password)| (user.to_owned(), password.to_owned()));

        Ok(Self {
            login: RwLock::new(login),
            login_version: AtomicU64::new(0),
            reroutes: AtomicU64::new(0),
            client_name: config.client_name().map(str::to_owned),
            database: config
                .path()
                .and_then(|database| database.parse().ok())
                .unwrap_or(0),
            sentinels: Sentinels::new(config),
            cluster: Weak::new(),
            is_single: config.scheme() == Scheme::Redis,
            last_refusal: LastRefusal::default(),
            tls: Tls::new(config)?,
            connect_timeout: config.effective_connect_timeout(),
            request_timeout: config.effective_request_timeout(),
        })
    }

    pub(super) fn database(&self) -> i64 {
        self.database
    }

    /// User and password.
    pub(super) fn login(&self) -> Option<(String, String)> {
        self.login.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// How often the login has changed.
    pub(super) fn login_version(&self) -> u64 {
        self.login_version.load(Ordering::Acquire)
    }

    /// Changes the login, and returns the previous one.
    pub(super) fn replace_login(&self, login: Option<(String, String)>) -> Option<(String, String)> {
        let previous = mem::replace(
            &mut *self.login.write().unwrap_or_else(PoisonError::into_inner),
            login,
        );
        self.login_version.fetch_add(1, Ordering::Release);
        previous
    }

    /// What the servers are checked against, if they are nodes of a known cluster.
    pub(super) fn members(&self) -> Option<Arc<Members>> {
        self.cluster.upgrade()?.members()
    }

    /// The watcher of the sentinels, if the URL names any. It runs while somebody holds it.
    pub(super) fn watch_sentinels(self: &Arc<Self>) -> Option<Arc<Watcher>> {
        Some(self.sentinels.as_ref()?.watcher(self))
    }

    /// Opens a connection that is ready for requests, within the connect timeout.
    pub(super) async fn open(
        self: &Arc<Self>,
        address: &Address,
    ) -> Result<(MultiplexedConnection, Term), Failure> {
        let open = |server, deadline| self.open_at(server, deadline);
        self.reach(address, open).await
    }

    /// Calls `open` with the address of the server, and the end of the connect timeout. With sentinels, the
    /// server is the master that they name, and `address` is not used.
    pub(super) async fn reach<T, Opening>(
        self: &Arc<Self>,
        address: &Address,
        open: impl Fn(Address, Instant) -> Opening,
    ) -> Result<(T, Term), Failure>
    where
        Opening: Future<Output = Result<T, Failure>>,
    {
        let deadline = Instant::now() + self.connect_timeout;
        let term = match self.watch_sentinels() {
            Some(watcher) => watcher.current_term(deadline).await?,
            None => Term::endless(address.clone()),
        };

        let opened = select! {
            biased;
            // A master that has vanished would use up the timeout, while its successor is ready.
            failure = term.ended() => return Err(failure.unsent()),
            opened = open(term.master.clone(), deadline) => opened?,
        };
        Ok((opened, term))
    }

    async fn open_at(&self, address: Address, deadline: Instant) -> Result<MultiplexedConnection, Failure> {
        let connection = self.dial_to(&address, deadline).await?.multiplex();
        greet(&connection, self.greeting(&address), deadline)
            .await
            .map_err(|failure| greeting_failure(failure, &address))?;

        if self.sentinels.is_some() {
            // The sentinels may still name a former master that is now a replica, so ask the server itself.
            let reply = round_trip(&connection, &cmd("ROLE"), deadline)
                .await
                .map_err(|failure| greeting_failure(failure, &address))?;

            if has_other_role_than_master(&reply) {
                return Err(not_reachable(
                    &address,
                    "the sentinels report it as the master, but it is a replica",
                ));
            }
        }

        Ok(connection)
    }

    /// Opens a connection to exactly this address, with TLS if configured, and sends nothing on it.
    pub(super) async fn dial_to(&self, address: &Address, deadline: Instant) -> Result<Stream, Failure> {
        if !self.is_single && is_lost(address) {
            return Err(Failure::down(
                "the cluster has lost the address of the node, and another server may now have that address",
            ));
        }

        let is_unix_socket = address.port == 0;
        if is_unix_socket {
            return dial_unix_socket(address, deadline).await;
        }

        let stream = match timeout_at(deadline, tcp::connect(address, self.request_timeout)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return Err(not_reachable(address, &error.to_string().to_lowercase())),
            Err(_) => return Err(not_reachable(address, NO_REPLY)),
        };

        match &self.tls {
            None => Ok(Stream::Plain(stream)),
            // Without the feature, `Tls` has no values.
            #[cfg(not(feature = "redis-tls"))]
            Some(tls) => match *tls {},
            #[cfg(feature = "redis-tls")]
            Some(tls) => match timeout_at(deadline, tls.handshake(&address.host, stream)).await {
                Ok(stream) => Ok(Stream::Tls(Box::new(stream?))),
                Err(_) => Err(not_reachable(
                    address,
                    "no tls handshake within the connect timeout",
                )),
            },
        }
    }

    /// The first commands on a connection to `address`.
    pub(super) fn greeting(&self, address: &Address) -> Vec<(GreetingStep, Cmd)> {
        let mut commands = Vec::new();
        if let Some((user, password)) = &self.login() {
            commands.push((GreetingStep::Login, auth_command(user, password)));
        }

        if self.database != 0 {
            let mut select = cmd("SELECT");
            select.arg(self.database);
            commands.push((GreetingStep::Database, select));
        }

        commands.push((GreetingStep::Ping, cmd("PING")));

        if let Some(name) = &self.client_name {
            let mut set_name = cmd("CLIENT");
            set_name.arg("SETNAME").arg(name);
            commands.push((GreetingStep::Name, set_name));
        }

        if let Some(members) = self.members() {
            let step = GreetingStep::Membership(members, address.clone());
            commands.push((step, cmd("CLUSTER").arg("SLOTS").take()));
        }

        commands
    }
}

impl Stream {
    /// Turns the stream into a connection for requests.
    pub(super) fn multiplex(self) -> MultiplexedConnection {
        match self {
            Self::Plain(stream) => {
                let (reader, writer) = stream.into_split();
                MultiplexedConnection::new(reader, writer)
            }
            #[cfg(unix)]
            Self::Unix(stream) => {
                let (reader, writer) = stream.into_split();
                MultiplexedConnection::new(reader, writer)
            }
            #[cfg(feature = "redis-tls")]
            Self::Tls(stream) => {
                let (reader, writer) = tokio::io::split(*stream);
                MultiplexedConnection::new(reader, writer)
            }
        }
    }

    pub(super) fn into_socket(self) -> Box<dyn Socket> {
        match self {
            Self::Plain(stream) => Box::new(stream),
            #[cfg(unix)]
            Self::Unix(stream) => Box::new(stream),
            #[cfg(feature = "redis-tls")]
            Self::Tls(stream) => stream,
        }
    }
}

#[cfg(unix)]
async fn dial_unix_socket(address: &Address, deadline: Instant) -> Result<Stream, Failure> {
    match timeout_at(deadline, tokio::net::UnixStream::connect(&*address.host)).await {
        Ok(Ok(stream)) => Ok(Stream::Unix(stream)),
        Ok(Err(error)) => Err(not_reachable(address, &error.to_string().to_lowercase())),
        Err(_) => Err(not_reachable(address, NO_REPLY)),
    }
}

#[cfg(not(unix))]
async fn dial_unix_socket(address: &Address, _: Instant) -> Result<Stream, Failure> {
    Err(Failure::new(
        ErrorKind::Unsupported,
        Retry::Never,
        format!("{address}: this platform has no Unix sockets"),
    ))
}

/// Checks a reply to `ROLE`, which is a list that begins with the role. Any other reply, such as an error for
/// a user without the permission, does not count against the server.
fn has_other_role_than_master(reply: &Value) -> bool {
    let Value::Array(fields) = reply else { return false };
    !matches!(fields.first(), Some(Value::BulkString(role)) if role == b"master")
}

pub(super) fn auth_command(user: &str, password: &str) -> Cmd {
    let mut auth = cmd("AUTH");
    if !user.is_empty() {
        auth.arg(user);
    }
    auth.arg(password);
    auth
}

/// Sends all commands of the greeting at once, but as separate requests. A server that refuses a client
/// closes the connection after the first reply, which would be lost if one request waited for all replies.
pub(super) async fn greet(
    connection: &MultiplexedConnection,
    greeting: Vec<(GreetingStep, Cmd)>,
    deadline: Instant,
) -> Result<(), Failure> {
    let mut sent_steps = Vec::with_capacity(greeting.len());
    for (step, command) in greeting {
        let pending = connection.send(1, |out| command.write_packed_command(out))?;
        sent_steps.push((step, pending));
    }

    for (step, pending) in sent_steps {
        let replies = connection.wait(pending, deadline).await?;
        check_greeting_reply(step, last_value(replies))?;
    }
    Ok(())
}

/// Sends one command, and returns the reply.
pub(super) async fn round_trip(
    connection: &MultiplexedConnection,
    command: &Cmd,
    deadline: Instant,
) -> Result<Value, Failure> {
    let pending = connection.send(1, |out| command.write_packed_command(out))?;
    connection.wait(pending, deadline).await.map(last_value)
}

/// Fails if the reply to a step of the greeting makes the connection unusable.
pub(super) fn check_greeting_reply(step: GreetingStep, reply: Value) -> Result<(), Failure> {
    if let GreetingStep::Membership(members, address) = step {
        return members.check(&address, &reply);
    }
    let Value::ServerError(error) = reply else {
        return Ok(());
    };

    let is_tolerated = match step {
        // A user without permission for PING may still send other commands, and a server that cannot save its
        // data still serves reads.
        GreetingStep::Ping => error.kind() == Some(ServerErrorKind::NoPerm) || error.code() == "MISCONF",
        // The name is only informative.
        GreetingStep::Name => true,
        // Without permission for the database, commands would apply to another one.
        GreetingStep::Login | GreetingStep::Database | GreetingStep::Membership(..) => false,
    };

    if is_tolerated {
        Ok(())
    } else {
        Err(Failure::from_server(&error.into()))
    }
}

/// Converts the failure of a connection that did not become ready. No request of the user was sent on it, so
/// an ambiguous failure becomes one that is safe to retry.
pub(super) fn greeting_failure(failure: Failure, address: &Address) -> Failure {
    /// A server with TLS gives no reason to a client that speaks plain text.
    const CLOSED: &str = "the server closed the connection before its first reply, so it may require tls \
                          (rediss://) or another client certificate";

    match failure.retry() {
        _ if failure.is_broken() => not_reachable(address, CLOSED),
        Retry::Ambiguous if failure.kind() == ErrorKind::Timeout => not_reachable(address, NO_REPLY),
        _ => failure.unsent(),
    }
}

pub(super) fn not_reachable(address: &Address, reason: &str) -> Failure {
    Failure::down(format!("{address} cannot be reached: {reason}"))
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.port == 0 {
            f.write_str(&self.host)
        } else if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

crate::impl_debug!(Settings { database });

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use crate::{Config, ErrorKind, Redis, Retry};

    #[tokio::test]
    async fn a_server_that_closes_the_first_connection_is_named_with_the_likely_cause() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });

        let config = Config::parse(&format!("redis://{address}?connect_timeout=60s&timeout=60s")).unwrap();
        let error = Redis::connect(&config).await.unwrap_err();

        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Unavailable, Retry::Safe)
        );
        let text = error.to_string();
        assert!(text.contains(&address) && text.contains("rediss://"), "{text}");
    }
}
