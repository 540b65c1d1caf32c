use std::{fmt, path::PathBuf, str::FromStr, time::Duration};

use crate::{Error, ErrorKind, Result, text::parse_duration};

pub(crate) mod postgres;

use postgres::PostgresOptions;

/// Longer time-outs are reduced to this, 24 days: it can be added to any time, and every driver can count it
/// in milliseconds.
#[cfg(any(
    feature = "redis",
    feature = "kafka",
    feature = "scylla",
    feature = "postgres"
))]
pub(crate) const LONGEST: Duration = Duration::from_millis(i32::MAX as u64);

/// The default time-out for connections and answers.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The address of a server, the login, and the time-outs.
///
/// | URL | server |
/// |---|---|
/// | `redis://[user:password@]host[:port][/database]` | one Redis or Valkey |
/// | `redis-cluster://[user:password@]host[:port],..` | a cluster, by some of its nodes |
/// | `redis-sentinel://[user:password@]host[:port],../master[/database]` | the master of this name, by some of its sentinels |
/// | `rediss://..`, `rediss-cluster://..`, `rediss-sentinel://..` | the same with TLS |
/// | `unix://[user:password@]/run/redis.sock` | a local Redis or Valkey, by its socket |
/// | `kafka://[user:password@]host[:port],..` | Apache Kafka, by some of its brokers |
/// | `kafka+ssl://..` | the same with TLS |
/// | `scylla://[user:password@]host[:port],..[/keyspace]` | ScyllaDB or Cassandra, by some of its nodes |
/// | `postgres://[user:password@]host[:port],..[/database]` | PostgreSQL; of several hosts the first that takes writes |
/// | `host=10.0.0.1 user=app dbname=shop` | the same as a keyword string of libpq |
///
/// `valkey` can replace `redis`: `valkey://`, `valkeys://`, `valkey-cluster://`. User and password must be
/// percent-encoded if they contain `:`, `/`, `@`, `,`, `?` or `%`. Neither is ever displayed. For Redis, a
/// single word before the `@` is the password; a user without a password is written `user:@`.
///
/// Options follow after `?`, separated by `&`:
///
/// | option | meaning |
/// |---|---|
/// | `timeout=50ms`, `connect_timeout=2s` | [`request_timeout`](Self::request_timeout) and [`connect_timeout`](Self::connect_timeout), with a unit |
/// | `ca=/path/ca.pem` | with TLS: the trusted certificate authorities, instead of those of the system |
/// | `cert=/path/client.pem`, `key=/path/client.key` | with TLS: the client certificate and its key, both or neither |
/// | `server_name=redis.example` | Redis and PostgreSQL with TLS: the name in the server's certificate, if it differs from the host |
/// | `client_name=orders` | Redis: the name of the connections in `CLIENT LIST` |
/// | `db=2` | Redis: the database, for a socket |
/// | `sentinel_user=u`, `sentinel_password=p` | the login at the sentinels, if they require one |
/// | `sasl=plain`, `sasl=scram-sha-256`, `sasl=scram-sha-512` | the login mechanism of Kafka: by default `plain` with TLS, which encrypts the password, and `scram-sha-512` without |
/// | `datacenter=dc1` | CQL: the datacentre whose nodes are used while one of them is available |
/// | `schema=shop` | PostgreSQL: the schema for the tables and functions of patterns, by default `patterns` |
/// | `max_connections=20` | PostgreSQL: the size of the pool, by default 16 |
///
/// PostgreSQL also takes the options of libpq, such as `host`, `user`, `passfile`, `target_session_attrs` and
/// `keepalives_idle`. An option that asks for something which is not implemented, such as `sslcrl` or
/// `service`, is refused. The default user is `postgres`, and the default database has the name of the user.
/// [`parse_with_env`](Self::parse_with_env) adds the `PG*` variables.
///
/// | `sslmode` | connection |
/// |---|---|
/// | `disable` | not encrypted |
/// | `prefer`, the default, and `allow` | encrypted if the server offers or demands that, and the feature `postgres-tls` is enabled. This does not keep an attacker from taking the server's place |
/// | `verify-ca` with `sslrootcert=FILE` | encrypted; the certificate is in the file, or is signed by one that is |
/// | `verify-full`, `require`, and `verify-ca` without a file | the same, and the certificate has the name of the host. Without a file, the authorities of the system are trusted |
///
/// ```
/// use std::time::Duration;
///
/// let config = backends::Config::parse("redis://app:s3cret@10.0.0.1/2")?
///     .request_timeout(Duration::from_millis(50));
/// assert_eq!(config.to_string(), "redis://10.0.0.1:6379/2");
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Config {
    scheme: Scheme,
    login: Option<(String, String)>,
    nodes: Vec<(String, u16)>,
    path: Option<String>,
    tls: Option<TlsFiles>,
    client_name: Option<String>,
    sentinel: Option<Sentinel>,
    datacenter: Option<String>,
    sasl: Option<Sasl>,
    postgres: PostgresOptions,
    connect_timeout: Duration,
    /// `None` if the default of the connection applies.
    request_timeout: Option<Duration>,
}

/// The master to connect to, if the nodes are sentinels.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Sentinel {
    pub(crate) master: String,
    user: String,
    password: String,
}

/// Settings of a TLS connection. The files are in PEM format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    /// The name that the server's certificate must have, instead of the host.
    pub(crate) server_name: Option<String>,
    /// Other host names under which the server is known, in addition to the nodes.
    pub(crate) hosts: Vec<String>,
    /// The trusted certificate authorities.
    pub(crate) ca: Option<PathBuf>,
    /// The client certificate and its key.
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

/// The login mechanism of Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sasl {
    Plain,
    Scram256,
    Scram512,
}

impl Sasl {
    const ALL: [Self; 3] = [Self::Plain, Self::Scram256, Self::Scram512];

    /// The name that Kafka uses.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram256 => "SCRAM-SHA-256",
            Self::Scram512 => "SCRAM-SHA-512",
        }
    }
}

/// The kind of server of a [`Config`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Scheme {
    /// `redis`
    Redis,
    /// `redis-cluster`
    RedisCluster,
    /// `kafka`
    Kafka,
    /// `scylla`
    Scylla,
    /// `postgres`
    Postgres,
}

impl Scheme {
    const ALL: [Self; 5] = [
        Self::Redis,
        Self::RedisCluster,
        Self::Kafka,
        Self::Scylla,
        Self::Postgres,
    ];

    /// The name used in URLs, in [`Error::backend`] and in labels.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::RedisCluster => "redis-cluster",
            Self::Kafka => "kafka",
            Self::Scylla => "scylla",
            Self::Postgres => "postgres",
        }
    }

    const fn default_port(self) -> u16 {
        match self {
            Self::Redis | Self::RedisCluster => 6379,
            Self::Kafka => 9092,
            Self::Scylla => 9042,
            Self::Postgres => 5432,
        }
    }
}

impl Config {
    /// Parses a URL. The default time-outs are 5 s, except that a message to Kafka may take 30 s: brokers
    /// take 9 s to detect that one of them has failed, and then another one takes over.
    ///
    /// # Errors
    ///
    /// `Config` if the URL is malformed. The message names the problem, without user or password.
    pub fn parse(url: &str) -> Result<Self> {
        Self::parse_with_env(url, |_| None)
    }

    /// Parses a URL, and takes what a URL of PostgreSQL leaves out from the variables that `psql` reads:
    /// `PGHOST`, `PGPASSWORD`, `PGSSLMODE` and the others, and `HOME` for the file `.pgpass`. `env` looks up
    /// a variable.
    ///
    /// ```
    /// # fn f() -> backends::Result<()> {
    /// let config = backends::Config::parse_with_env("postgres://10.0.0.1/shop", |name| std::env::var(name).ok())?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`parse`](Self::parse), also for the value of a variable.
    pub fn parse_with_env(url: &str, env: impl Fn(&str) -> Option<String>) -> Result<Self> {
        postgres::parse(url, &env).unwrap_or_else(|| Self::parse_url(url))
    }

    /// A configuration without nodes and options.
    fn empty(scheme: Scheme) -> Self {
        Self {
            scheme,
            login: None,
            nodes: Vec::new(),
            path: None,
            tls: None,
            client_name: None,
            sentinel: None,
            datacenter: None,
            sasl: None,
            postgres: PostgresOptions::default(),
            connect_timeout: TIMEOUT,
            request_timeout: None,
        }
    }

    /// Parses the URL of any server but PostgreSQL.
    fn parse_url(url: &str) -> Result<Self> {
        let (scheme, rest) = url.split_once("://").unwrap_or((url, ""));
        let Some((scheme, way, mut tls)) = scheme_of(scheme) else {
            let known = Scheme::ALL
                .map(|scheme| format!("{}://", scheme.as_str()))
                .join(", ");
            let text = format!("the url does not begin with one of {known}, redis-sentinel://, unix://");
            return Err(Error::new(ErrorKind::Config, "backends", "parse", text));
        };

        let is_redis = matches!(scheme, Scheme::Redis | Scheme::RedisCluster);
        let bad = |what: String| Error::new(ErrorKind::Config, scheme.as_str(), "parse", what);

        if rest.contains('#') {
            return Err(bad("the url has a fragment".into()));
        }

        let (rest, options) = rest.split_once('?').unwrap_or((rest, ""));
        // The text before a misplaced question mark may contain a password.
        if options.contains('@') {
            return Err(bad("user or password is not percent-encoded".into()));
        }

        let mut connect_timeout = TIMEOUT;
        let mut request_timeout = None;
        let mut sasl = None;
        let mut client_name = None;
        let mut database = None;
        let mut datacenter = None;

        let mut sentinel = Sentinel::default();
        for option in options.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            let value = decode(value).filter(|value| !value.is_empty());
            let value = value.ok_or_else(|| bad(format!("the option {name} has no value")))?;

            let time = || {
                let time = parse_duration(&value).ok().filter(|time| !time.is_zero());
                time.ok_or_else(|| bad(format!("the option {name} is not a duration such as 50ms or 2s")))
            };

            match (name, &mut tls) {
                ("timeout", _) => request_timeout = Some(time()?),
                ("connect_timeout", _) => connect_timeout = time()?,
                ("client_name", _) if is_redis => {
                    // The characters that servers accept.
                    if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
                        return Err(bad("the option client_name must be printable ASCII".into()));
                    }
                    client_name = Some(value);
                }
                ("db", _) if scheme == Scheme::Redis => database = Some(value),
                ("sentinel_user", _) if way == Addressing::Sentinels => sentinel.user = value,
                ("sentinel_password", _) if way == Addressing::Sentinels => sentinel.password = value,
                ("datacenter", _) if scheme == Scheme::Scylla => datacenter = Some(value),
                ("server_name", Some(tls)) if is_redis => tls.server_name = Some(value),
                ("ca", Some(tls)) => tls.ca = Some(value.into()),
                ("cert", Some(tls)) => tls.cert = Some(value.into()),
                ("key", Some(tls)) => tls.key = Some(value.into()),
                ("ca" | "cert" | "key" | "server_name", None) => {
                    let tls = "rediss://, rediss-cluster:// or kafka+ssl://";
                    return Err(bad(format!("the option {name} is for tls: {tls}")));
                }
                ("sasl", _) if scheme == Scheme::Kafka => {
                    let known = Sasl::ALL
                        .into_iter()
                        .find(|known| known.as_str().eq_ignore_ascii_case(&value));
                    let known =
                        known.ok_or_else(|| bad("sasl is plain, scram-sha-256 or scram-sha-512".into()));
                    sasl = Some(known?);
                }
                _ => {
                    let known = match scheme {
                        Scheme::Redis | Scheme::RedisCluster => {
                            "timeout, connect_timeout, ca, cert, key, server_name, client_name, db, sentinel_user, \
                             sentinel_password"
                        }
                        Scheme::Kafka => "timeout, connect_timeout, ca, cert, key, sasl",
                        _ => "timeout, connect_timeout, datacenter",
                    };

                    return Err(bad(format!(
                        "unknown option {name:?} for this kind of url: the options are {known}"
                    )));
                }
            }
        }

        if tls
            .as_ref()
            .is_some_and(|tls| tls.cert.is_some() != tls.key.is_some())
        {
            return Err(bad("the options cert and key go together".into()));
        }

        let (login, rest) = match rest.rsplit_once('@') {
            Some((login, rest)) => {
                // A single word is a password, as in the servers' own tools: a secret must not be treated as
                // a user name.
                let alone = if is_redis { ("", login) } else { (login, "") };
                let (user, password) = login.split_once(':').unwrap_or(alone);
                match (decode(user), decode(password)) {
                    (Some(user), Some(password)) => (Some((user, password)), rest),
                    _ => return Err(bad("user or password is not percent-encoded utf-8".into())),
                }
            }
            None => (None, rest),
        };

        let (nodes, path) = if way == Addressing::Socket {
            let socket = decode(rest).filter(|path| path.starts_with('/') && path.len() > 1);
            let text = "a socket needs an absolute path: unix:///run/redis.sock";
            (vec![(socket.ok_or_else(|| bad(text.into()))?, SOCKET)], "")
        } else {
            let (nodes, mut path) = rest.split_once('/').unwrap_or((rest, ""));
            if way == Addressing::Sentinels {
                let master;
                (master, path) = path.split_once('/').unwrap_or((path, ""));
                sentinel.master = decode(master)
                    .filter(|master| !master.is_empty())
                    .ok_or_else(|| bad("no master is named: redis-sentinel://host/master".into()))?;
            }

            let port = if way == Addressing::Sentinels {
                26_379
            } else {
                scheme.default_port()
            };

            let node =
                |node| parse_node(node, port).ok_or_else(|| bad(format!("no host and port: {node:?}")));
            (nodes.split(',').map(node).collect::<Result<Vec<_>>>()?, path)
        };

        if scheme == Scheme::Redis && way == Addressing::Direct && nodes.len() > 1 {
            return Err(bad(
                "several hosts: a cluster is redis-cluster://, sentinels are redis-sentinel://".into(),
            ));
        }

        let path = if path.is_empty() {
            database
        } else {
            Some(path.to_owned())
        };

        let path_is_good = match (scheme, &path) {
            (_, None) => true,
            (Scheme::Redis, Some(path)) => path.parse::<u16>().is_ok(),
            (Scheme::Scylla, Some(path)) => path.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_'),
            (_, Some(_)) => false,
        };

        if !path_is_good {
            return Err(bad(
                "the path after the hosts is not a valid database number or keyspace".into(),
            ));
        }

        if sasl.is_some() && login.is_none() {
            return Err(bad("the option sasl needs a user and a password".into()));
        }

        let sentinel = (way == Addressing::Sentinels).then_some(sentinel);
        Ok(Self {
            scheme,
            login,
            nodes,
            path,
            tls,
            client_name,
            sentinel,
            datacenter,
            sasl,
            connect_timeout,
            request_timeout,
            ..Self::empty(scheme)
        })
    }

    /// Sets how long connecting may take.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets how long an answer may take. After that, the request fails with an ambiguous time-out.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = Some(timeout);
        self
    }

    /// The kind of server.
    #[must_use]
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }
}

/// Settings for the connections.
#[cfg(any(
    feature = "redis",
    feature = "kafka",
    feature = "scylla",
    feature = "postgres"
))]
impl Config {
    /// The error of a `connect` with the URL of another kind of server.
    pub(crate) fn expect(&self, schemes: &[Scheme]) -> Result<()> {
        if schemes.contains(&self.scheme) {
            return Ok(());
        }
        let wanted = schemes[0].as_str();
        let text = format!("not a {wanted} url: {self}");
        Err(Error::new(ErrorKind::Config, wanted, "connect", text))
    }

    /// User and password.
    #[cfg(any(
        feature = "redis",
        feature = "kafka",
        feature = "scylla",
        feature = "postgres"
    ))]
    pub(crate) fn login(&self) -> Option<(&str, &str)> {
        self.login.as_ref().map(|(user, password)| (&**user, &**password))
    }

    #[cfg(feature = "postgres")]
    pub(crate) fn postgres(&self) -> &PostgresOptions {
        &self.postgres
    }

    /// The name of the connections.
    #[cfg(any(feature = "redis", feature = "postgres"))]
    pub(crate) fn called(&self) -> Option<&str> {
        self.client_name.as_deref()
    }

    #[cfg(feature = "redis")]
    pub(crate) fn sentinel(&self) -> Option<&Sentinel> {
        self.sentinel.as_ref()
    }

    #[cfg(feature = "scylla")]
    pub(crate) fn datacenter(&self) -> Option<&str> {
        self.datacenter.as_deref()
    }

    #[cfg(any(feature = "redis", feature = "postgres"))]
    pub(crate) fn nodes(&self) -> &[(String, u16)] {
        &self.nodes
    }

    /// The login mechanism.
    #[cfg(feature = "kafka")]
    pub(crate) fn sasl(&self) -> Sasl {
        self.sasl.unwrap_or(if self.tls.is_some() {
            Sasl::Plain
        } else {
            Sasl::Scram512
        })
    }

    #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
    pub(crate) fn tls(&self) -> Option<&TlsFiles> {
        self.tls.as_ref()
    }

    /// The configuration for a single node, without the cluster.
    #[cfg(feature = "redis")]
    pub(crate) fn only(&self, node: &str) -> Option<Self> {
        let (host, port) = node.rsplit_once(':')?;
        let nodes = vec![(host.to_owned(), port.parse().ok()?)];

        let mut alone = Self {
            scheme: Scheme::Redis,
            nodes,
            path: None,
            sentinel: None,
            ..self.clone()
        };

        if let Some(tls) = &mut alone.tls {
            // The node's certificate may contain the name of the cluster instead.
            tls.hosts = self.nodes.iter().map(|(host, _)| host.clone()).collect();
        }
        Some(alone)
    }

    /// The nodes, as `host:port`.
    #[cfg(any(feature = "kafka", feature = "scylla", feature = "postgres"))]
    pub(crate) fn addresses(&self) -> impl Iterator<Item = String> {
        self.nodes.iter().map(|(host, port)| format!("{host}:{port}"))
    }

    /// The database number, the keyspace or the database.
    #[cfg(any(feature = "redis", feature = "scylla", feature = "postgres"))]
    pub(crate) fn path(&self) -> Option<&str> {
        self.path.as_deref()
    }

    pub(crate) fn connect_deadline(&self) -> Duration {
        self.connect_timeout.min(LONGEST)
    }

    pub(crate) fn request_deadline(&self) -> Duration {
        self.request_timeout.unwrap_or(TIMEOUT).min(LONGEST)
    }

    /// The same, if it was set explicitly.
    #[cfg(feature = "kafka")]
    pub(crate) fn chosen_deadline(&self) -> Option<Duration> {
        self.request_timeout.map(|time| time.min(LONGEST))
    }
}

impl FromStr for Config {
    type Err = Error;

    fn from_str(url: &str) -> Result<Self> {
        Self::parse(url)
    }
}

#[cfg(feature = "redis")]
impl Sentinel {
    /// User and password, if the sentinels require a login.
    pub(crate) fn login(&self) -> Option<(&str, &str)> {
        (!self.password.is_empty()).then_some((&*self.user, &*self.password))
    }
}

/// The URL without user, password and options.
impl fmt::Display for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [(socket, SOCKET)] = &self.nodes[..] {
            write!(f, "unix://{socket}")?;
            return self
                .path
                .as_ref()
                .map_or(Ok(()), |database| write!(f, "?db={database}"));
        }

        let scheme = if self.sentinel.is_some() {
            "redis-sentinel"
        } else {
            self.scheme.as_str()
        };

        match &self.tls {
            Some(_) if self.scheme == Scheme::Kafka => write!(f, "{scheme}+ssl://")?,
            Some(_) => write!(f, "{}://", scheme.replacen("redis", "rediss", 1))?,
            None => write!(f, "{scheme}://")?,
        }

        for (i, (host, port)) in self.nodes.iter().enumerate() {
            write!(f, "{}{host}:{port}", if i == 0 { "" } else { "," })?;
        }

        self.sentinel
            .as_ref()
            .map_or(Ok(()), |sentinel| write!(f, "/{}", sentinel.master))?;
        self.path.as_ref().map_or(Ok(()), |path| write!(f, "/{path}"))
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("url", &format_args!("{self}"))
            .field("login", &self.login.as_ref().map(|_| "hidden"))
            .field("tls", &self.tls)
            .field("sasl", &self.sasl)
            .field("connect_timeout", &self.connect_timeout)
            .field("request_timeout", &self.request_timeout.unwrap_or(TIMEOUT))
            .finish()
    }
}

/// How the URL names the server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Addressing {
    Direct,
    Sentinels,
    Socket,
}

/// The port of a socket, which has none.
const SOCKET: u16 = 0;

/// The kind of server for the scheme of a URL.
fn scheme_of(text: &str) -> Option<(Scheme, Addressing, Option<TlsFiles>)> {
    let text = text.to_ascii_lowercase().replacen("valkey", "redis", 1);
    if matches!(&*text, "unix" | "redis+unix") {
        return Some((Scheme::Redis, Addressing::Socket, None));
    }

    let (text, tls) = match text.strip_prefix("rediss") {
        Some(rest) => (format!("redis{rest}"), Some(TlsFiles::default())),
        None => (text, None),
    };

    if text == "kafka+ssl" {
        return Some((Scheme::Kafka, Addressing::Direct, Some(TlsFiles::default())));
    }

    if text == "redis-sentinel" {
        return Some((Scheme::Redis, Addressing::Sentinels, tls));
    }

    let scheme = Scheme::ALL
        .into_iter()
        .find(|known| known.as_str() == text && *known != Scheme::Postgres)?;
    Some((scheme, Addressing::Direct, tls))
}

/// Parses `host`, `host:port` or `[ipv6]:port`. An IPv6 address keeps its brackets.
fn parse_node(node: &str, default_port: u16) -> Option<(String, u16)> {
    let ipv6_end = node.rfind(']').map_or(0, |end| end + 1);
    let (host, port) = match node[ipv6_end..].find(':') {
        Some(colon) => (
            &node[..ipv6_end + colon],
            node[ipv6_end + colon + 1..].parse().ok()?,
        ),
        None => (node, default_port),
    };

    let good = !host.is_empty()
        && port != 0
        && !host.contains(['/', ' '])
        && host.starts_with('[') == host.ends_with(']');
    good.then(|| (host.to_owned(), port))
}

/// Decodes percent-encoding.
pub(crate) fn decode(text: &str) -> Option<String> {
    let mut bytes = text.bytes();
    let mut decoded = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            decoded.push(byte);
            continue;
        }
        let mut digit = || char::from(bytes.next()?).to_digit(16);
        decoded.push(u8::try_from(digit()? * 16 + digit()?).ok()?);
    }

    String::from_utf8(decoded).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read() {
        let check = |url: &str, shown: &str| assert_eq!(Config::parse(url).unwrap().to_string(), shown);
        check("redis://localhost", "redis://localhost:6379");
        check("redis://h:1/3", "redis://h:1/3");
        check("redis-cluster://a:1,b", "redis-cluster://a:1,b:6379");
        check("rediss://h/3?ca=/x.pem", "rediss://h:6379/3");
        check("rediss-cluster://h:1?cert=/c&key=/k", "rediss-cluster://h:1");
        check("redis://h?timeout=50ms&connect_timeout=2s", "redis://h:6379");
        check("valkey://h/3", "redis://h:6379/3");
        check("Redis://Host", "redis://Host:6379");
        check("valkeys-cluster://h", "rediss-cluster://h:6379");
        check("redis://h?db=3", "redis://h:6379/3");
        check(
            "unix:///run/my%20redis.sock?db=3",
            "unix:///run/my redis.sock?db=3",
        );
        check("valkey+unix://:hush@/run/redis.sock", "unix:///run/redis.sock");
        check("redis-sentinel://a,b:1/main", "redis-sentinel://a:26379,b:1/main");
        check(
            "rediss-sentinel://u:p@a/main/3?sentinel_password=s",
            "rediss-sentinel://a:26379/main/3",
        );
        check("kafka://[::1]:5,[::2]", "kafka://[::1]:5,[::2]:9092");
        check(
            "kafka+ssl://u:p@h?ca=/x.pem&sasl=scram-sha-256",
            "kafka+ssl://h:9092",
        );
        check(
            "scylla://127.0.0.2,127.0.0.3:9/ks",
            "scylla://127.0.0.2:9042,127.0.0.3:9/ks",
        );
        check(
            "postgresql://u:p@a,b:1/shop?sslmode=require&channel_binding=require",
            "postgres://a:5432,b:1/shop",
        );
        check(
            "postgres://%2Frun%2Fpostgresql?schema=shop&max_connections=3",
            "postgres://%2Frun%2Fpostgresql:5432",
        );
    }

    #[test]
    fn malformed_urls_are_told_without_their_secrets() {
        for url in [
            "",
            "localhost:6379",
            "http://u:secret@h",
            "redis://",
            "redis://u:secret@",
            "redis://u:secret@h:port",
            "redis://u:secret@h:0",
            "redis://u:secret@a,b",
            "redis://u:secret@h/db",
            "redis://u:secret%zz@h",
            "redis://u:secret@h?base=1",
            "redis://u:secret?x@h",
            "redis://u:secret@h?timeout=5",
            "redis://u:secret@h?client_name=a%20b",
            "redis://u:secret@h?sentinel_password=secret",
            "redis://u:secret@h?server_name=h",
            "redis://u:secret@h?datacenter=d",
            "redis-cluster://u:secret@h?db=1",
            "redis-sentinel://u:secret@h",
            "redis-sentinel://u:secret@h/main/x",
            "unix://u:secret@run/redis.sock",
            "unix://u:secret@",
            "redis://u:secret@h?timeout=0ms",
            "redis://u:secret@h?timeout",
            "redis://u:secret@h?ca=/x",
            "rediss://u:secret@h?cert=/x",
            "rediss://u:secret@h?ca=",
            "rediss-kafka://u:secret@h",
            "redis-cluster://u:secret@h/1",
            "kafka://u:secret@h?sasl=gssapi",
            "kafka://h?sasl=plain",
            "redis://u:secret@h?sasl=plain",
            "kafka://h?ca=/x",
            "kafka://h/topic",
            "scylla://u:secret@h/a-b",
            "scylla://u:secret@[::1",
            "postgres",
        ] {
            let error = Config::parse(url).expect_err(url);
            assert_eq!(error.kind(), ErrorKind::Config, "{url}");
            assert!(!format!("{error}{error:?}").contains("secret"), "{url}: {error}");
        }
    }

    #[test]
    fn options_are_read() {
        let config = Config::parse("redis://h?timeout=50ms&connect_timeout=2s").unwrap();
        let times = (config.request_timeout, config.connect_timeout);
        assert_eq!(times, (Some(Duration::from_millis(50)), Duration::from_secs(2)));

        let config = Config::parse("redis://h?timeout=1.5s&connect_timeout=2min").unwrap();
        let times = (config.request_timeout, config.connect_timeout);
        assert_eq!(
            times,
            (Some(Duration::from_millis(1_500)), Duration::from_secs(120))
        );

        let files = Config::parse("rediss://h?ca=/a%20b.pem&cert=/c&key=/k")
            .unwrap()
            .tls
            .unwrap();
        let path = |path: &str| Some(PathBuf::from(path));

        assert_eq!(
            (files.ca, files.cert, files.key),
            (path("/a b.pem"), path("/c"), path("/k"))
        );
        assert_eq!(
            Config::parse("rediss://h").unwrap().tls,
            Some(TlsFiles::default())
        );
        assert_eq!(Config::parse("redis://h").unwrap().tls, None);

        let config =
            Config::parse("postgres://h?sslrootcert=/x&sslmode=verify-full&connect_timeout=10").unwrap();
        assert_eq!(
            (config.tls.unwrap().ca, config.connect_timeout),
            (path("/x"), Duration::from_secs(10))
        );
        assert_eq!(Config::parse("postgres://h?sslmode=disable").unwrap().tls, None);
    }

    #[test]
    fn logins_are_decoded_and_never_shown() {
        let config = Config::parse("redis://us%40er:p%3Ass%2fw%25rd@h").unwrap();
        assert_eq!(config.login, Some(("us@er".into(), "p:ss/w%rd".into())));

        let password_only = Config::parse("redis://:hush@h").unwrap();
        assert_eq!(password_only.login, Some((String::new(), "hush".into())));

        // If it were sent as a user name, it would appear in the log of the server.
        assert_eq!(Config::parse("redis://hush@h").unwrap(), password_only);
        let user_only = |url| Config::parse(url).unwrap().login;
        assert_eq!(user_only("redis://ann:@h"), Some(("ann".into(), String::new())));
        assert_eq!(user_only("scylla://ann@h"), Some(("ann".into(), String::new())));

        for (config, secrets) in [(config, ["us@er", "ss/w"]), (password_only, ["hush", "hush"])] {
            let shown = format!("{config} {config:?}");
            assert!(secrets.iter().all(|secret| !shown.contains(secret)), "{shown}");
        }
    }
}
