//! Parses the URLs of Redis, Kafka and CQL: `scheme://[user:password@]host[:port],..[/path][?options]`.
//!
//! [`Config`] lists the schemes and options. No message repeats a part that may belong to a password.

use std::time::Duration;

use super::{Config, Sasl, Scheme, Sentinel, TlsFiles, Translation, UNIX_SOCKET_PORT, kafka};
use crate::{
    __private::{excerpt, quote, without_brackets},
    Error, ErrorKind,
    text::parse_duration,
};

/// The default port of a Redis Sentinel.
const SENTINEL_PORT: u16 = 26_379;

/// What the text before `://` says.
struct UrlScheme {
    scheme: Scheme,
    addressing: Addressing,
    is_encrypted: bool,
}

/// How the URL names the server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Addressing {
    Direct,
    /// By Redis Sentinels, which know the address of the master.
    Sentinels,
    /// By the path of a Unix socket.
    Socket,
}

/// Parses the URL of any server but PostgreSQL.
pub(super) fn parse(url: &str) -> crate::Result<Config> {
    // Without `://`, the whole text is taken as the scheme, and nothing follows it.
    let (scheme, rest) = url.split_once("://").unwrap_or((url, ""));
    let Some(UrlScheme {
        scheme,
        addressing,
        is_encrypted,
    }) = parse_scheme(scheme)
    else {
        let known = Scheme::ALL
            .map(|scheme| format!("{}://", scheme.as_str()))
            .join(", ");
        let text =
            format!("unknown scheme: the url does not begin with one of {known}, redis-sentinel://, unix://");
        return Err(Error::new(ErrorKind::Config, "backends", "parse", text));
    };

    let mut config = Config::empty(scheme);
    config.tls = is_encrypted.then(TlsFiles::default);
    config.sentinel = (addressing == Addressing::Sentinels).then(Sentinel::default);

    match parse_after_scheme(&mut config, addressing, rest) {
        Ok(()) => Ok(config),
        Err(text) => Err(Error::new(ErrorKind::Config, scheme.as_str(), "parse", text)),
    }
}

/// Fills `config` from what follows `://`.
fn parse_after_scheme(config: &mut Config, addressing: Addressing, text: &str) -> Result<(), String> {
    if text.contains('#') {
        return Err("the url must not contain #; in a password, write it as %23".into());
    }

    let (text, options) = text.split_once('?').unwrap_or((text, ""));
    // An `@` after the `?` suggests that the `?` is part of a password. An error about the options would then
    // show the rest of that password.
    if options.contains('@') {
        return Err("user or password is not percent-encoded".into());
    }
    for option in options.split('&').filter(|option| !option.is_empty()) {
        set_option(config, option)?;
    }
    if let Some(tls) = &config.tls
        && tls.cert.is_some() != tls.key.is_some()
    {
        return Err("the options cert and key must be set together".into());
    }

    let location = match text.rsplit_once('@') {
        Some((login, location)) => {
            config.login = Some(parse_login(config.scheme, login)?);
            location
        }
        None => text,
    };

    if addressing == Addressing::Socket {
        set_socket(config, location)?;
    } else {
        set_nodes_and_path(config, location)?;
    }

    check_consistency(config, addressing)
}

/// Refuses parts of a URL that do not fit together.
fn check_consistency(config: &Config, addressing: Addressing) -> Result<(), String> {
    let is_single_redis = config.scheme == Scheme::Redis && addressing == Addressing::Direct;
    if is_single_redis && config.nodes.len() > 1 {
        return Err(
            "the url has several hosts: use redis-cluster:// for a cluster, or redis-sentinel:// for sentinels".into(),
        );
    }
    if let Some(path) = &config.path
        && !is_valid_path(config.scheme, path)
    {
        return Err("the path after the hosts is not a valid database number or keyspace".into());
    }
    if config.sasl.is_some() && config.login.is_none() {
        return Err("the option sasl needs a user and a password".into());
    }
    Ok(())
}

/// Applies one `name=value`.
fn set_option(config: &mut Config, option: &str) -> Result<(), String> {
    let (name, value) = option.split_once('=').unwrap_or((option, ""));
    let value = decode(value).filter(|value| !value.is_empty());
    let value = value.ok_or_else(|| format!("the option {} has no value", excerpt(name)))?;

    let scheme = config.scheme;
    // CQL has no customary scheme for TLS, so an option of TLS is enough to ask for it.
    if scheme == Scheme::Scylla && matches!(name, "ca" | "cert" | "key" | "server_name") {
        config.tls.get_or_insert_default();
    }

    // `tls` and `sentinel` are present only if the scheme of the URL uses them.
    match (name, &mut config.tls, &mut config.sentinel) {
        ("timeout", ..) => config.request_timeout = Some(parse_timeout(name, &value)?),
        ("connect_timeout", ..) => config.connect_timeout = parse_timeout(name, &value)?,
        ("durable", ..) => config.accepts_losses = !parse_bool(name, &value)?,
        ("client_name", ..) if is_redis(scheme) => {
            // Servers refuse other characters.
            if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err("the option client_name must be printable ASCII".into());
            }
            config.client_name = Some(value);
        }
        ("db", ..) if scheme == Scheme::Redis => config.path = Some(value),
        ("datacenter", ..) if scheme == Scheme::Scylla => config.datacenter = Some(value),
        ("sync_index", ..) if scheme == Scheme::Scylla => config.sync_index = Some(parse_bool(name, &value)?),
        ("translate", ..) if scheme == Scheme::Scylla => add_translations(config, &value)?,
        ("sasl", ..) if scheme == Scheme::Kafka => config.sasl = Some(parse_sasl(&value)?),
        ("sentinel_user", _, Some(sentinel)) => sentinel.user = value,
        ("sentinel_password", _, Some(sentinel)) => sentinel.password = value,
        ("server_name", Some(tls), _) if scheme != Scheme::Kafka => tls.server_name = Some(value),
        ("ca", Some(tls), _) => tls.ca = Some(value.into()),
        ("cert", Some(tls), _) => tls.cert = Some(value.into()),
        ("key", Some(tls), _) => tls.key = Some(value.into()),
        ("ca" | "cert" | "key" | "server_name", None, _) => {
            let schemes = "rediss://, rediss-cluster:// or kafka+ssl://";
            return Err(format!("the option {name} is for tls: use {schemes}"));
        }
        (_, tls, _) if scheme == Scheme::Kafka && kafka::is_setting(name) => {
            let name = kafka::check_setting(name, tls.is_some())?;
            config.driver_settings.push((name.to_owned(), value));
        }
        _ => {
            let known = option_names(scheme);
            return Err(format!(
                "unknown option {} for this kind of url: the options are {known}",
                quote(name)
            ));
        }
    }
    Ok(())
}

/// The options that the error about an unknown option lists.
fn option_names(scheme: Scheme) -> &'static str {
    match scheme {
        Scheme::Redis | Scheme::RedisCluster => {
            "timeout, connect_timeout, durable, ca, cert, key, server_name, client_name, db, sentinel_user, \
             sentinel_password"
        }
        Scheme::Kafka => {
            "timeout, connect_timeout, durable, ca, cert, key, sasl, and the settings of librdkafka"
        }
        _ => {
            "timeout, connect_timeout, durable, ca, cert, key, server_name, datacenter, translate, sync_index"
        }
    }
}

fn parse_timeout(option: &str, value: &str) -> Result<Duration, String> {
    let timeout = parse_duration(value).ok().filter(|timeout| !timeout.is_zero());
    timeout.ok_or_else(|| format!("the option {option} is not a duration such as 50ms or 2s"))
}

fn parse_bool(option: &str, value: &str) -> Result<bool, String> {
    let parsed = value.to_ascii_lowercase().parse();
    parsed.map_err(|_| format!("the option {option} must be true or false"))
}

fn parse_sasl(value: &str) -> Result<Sasl, String> {
    let sasl = Sasl::ALL
        .into_iter()
        .find(|sasl| sasl.as_str().eq_ignore_ascii_case(value));
    sasl.ok_or_else(|| "sasl must be plain, scram-sha-256 or scram-sha-512".into())
}

/// Adds rules of the form `IP=HOST:PORT`, separated by commas.
fn add_translations(config: &mut Config, rules: &str) -> Result<(), String> {
    for rule in rules.split(',') {
        let parsed = parse_translation(rule);
        let rule = parsed
            .ok_or("the option translate must be REPORTED_IP=HOST:PORT, like 10.0.0.5=localhost:9043")?;

        if config
            .translations
            .iter()
            .any(|other| other.reported == rule.reported)
        {
            return Err(format!(
                "the option translate has two rules for {}",
                rule.reported
            ));
        }
        config.translations.push(rule);
    }
    Ok(())
}

fn parse_translation(rule: &str) -> Option<Translation> {
    let (reported, target) = rule.split_once('=')?;
    let (host, port) = parse_node(target, Scheme::Scylla.default_port())?;

    Some(Translation {
        reported: without_brackets(reported).parse().ok()?,
        target: format!("{host}:{port}"),
    })
}

/// Parses `user:password`.
fn parse_login(scheme: Scheme, login: &str) -> Result<(String, String), String> {
    // For Redis, a single word is a password, as in its own tools: a secret must not be treated as a user
    // name.
    let single_word = if is_redis(scheme) {
        ("", login)
    } else {
        (login, "")
    };
    let (user, password) = login.split_once(':').unwrap_or(single_word);

    decode(user)
        .zip(decode(password))
        .ok_or_else(|| "user or password is not percent-encoded utf-8".into())
}

/// Makes the path of a Unix socket, such as `/run/redis.sock`, the only node. Its port is a placeholder.
fn set_socket(config: &mut Config, location: &str) -> Result<(), String> {
    let path = decode(location).filter(|path| path.starts_with('/') && path.len() > 1);
    let path = path.ok_or("a socket needs an absolute path: unix:///run/redis.sock")?;
    config.nodes = vec![(path, UNIX_SOCKET_PORT)];
    Ok(())
}

/// Applies `host:port,../path`, or with sentinels `host:port,../master/path`.
fn set_nodes_and_path(config: &mut Config, location: &str) -> Result<(), String> {
    let (nodes, mut path) = location.split_once('/').unwrap_or((location, ""));
    let mut default_port = config.scheme.default_port();

    if let Some(sentinel) = &mut config.sentinel {
        let (master, database) = path.split_once('/').unwrap_or((path, ""));
        let master = decode(master).filter(|master| !master.is_empty());
        sentinel.master = master.ok_or("the master name is missing: use redis-sentinel://host/master")?;
        path = database;
        default_port = SENTINEL_PORT;
    }

    for node in nodes.split(',') {
        let parsed = parse_node(node, default_port);
        let parsed = parsed.ok_or_else(|| invalid_node_message(node, config.login.is_some()))?;
        config.nodes.push(parsed);
    }

    // The path takes precedence over the option `db`.
    if !path.is_empty() {
        config.path = Some(path.to_owned());
    }
    Ok(())
}

/// Without a login, what follows a colon is left out. It is a password if the URL was cut before its `@`, as
/// by a space.
fn invalid_node_message(node: &str, has_login: bool) -> String {
    match node.split_once(':') {
        Some((host, _)) if !has_login => {
            let host = excerpt(host);
            format!(
                "invalid host or port: \"{host}:..\"; the port must be a number from 1 to 65535, and is hidden \
                 in case it is part of a password; in a password, write a space as %20"
            )
        }
        _ => format!("invalid host or port: {}", quote(node)),
    }
}

/// Whether `path` is a database number of Redis, or a keyspace of CQL. Other servers take no path.
fn is_valid_path(scheme: Scheme, path: &str) -> bool {
    match scheme {
        Scheme::Redis => path.parse::<u16>().is_ok(),
        Scheme::Scylla => path
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_'),
        _ => false,
    }
}

fn is_redis(scheme: Scheme) -> bool {
    matches!(scheme, Scheme::Redis | Scheme::RedisCluster)
}

/// Parses what precedes `://`.
fn parse_scheme(text: &str) -> Option<UrlScheme> {
    // Each Redis scheme may be spelled with `valkey` instead.
    let name = text.to_ascii_lowercase().replacen("valkey", "redis", 1);

    let (scheme, addressing) = match &*name {
        "redis" | "rediss" => (Scheme::Redis, Addressing::Direct),
        "redis-cluster" | "rediss-cluster" => (Scheme::RedisCluster, Addressing::Direct),
        "redis-sentinel" | "rediss-sentinel" => (Scheme::Redis, Addressing::Sentinels),
        "unix" | "redis+unix" => (Scheme::Redis, Addressing::Socket),
        "kafka" | "kafka+ssl" => (Scheme::Kafka, Addressing::Direct),
        "scylla" | "scylla+ssl" => (Scheme::Scylla, Addressing::Direct),
        _ => return None,
    };

    Some(UrlScheme {
        scheme,
        addressing,
        is_encrypted: name.starts_with("rediss") || name.ends_with("+ssl"),
    })
}

/// Parses `host`, `host:port` or `[ipv6]:port`. An IPv6 address keeps its brackets.
fn parse_node(node: &str, default_port: u16) -> Option<(String, u16)> {
    // The colons of an IPv6 address do not begin the port.
    let ipv6_end = node.rfind(']').map_or(0, |bracket| bracket + 1);
    let colon = node[ipv6_end..].find(':').map(|index| ipv6_end + index);
    let (host, port) = match colon {
        Some(colon) => (&node[..colon], node[colon + 1..].parse().ok()?),
        None => (node, default_port),
    };

    (is_valid_host(host) && port != 0).then(|| (host.to_owned(), port))
}

fn is_valid_host(host: &str) -> bool {
    if host.is_empty() || host.contains(['/', ' ']) {
        return false;
    }
    // An IPv6 address has both brackets, and any other host has neither.
    host.starts_with('[') == host.ends_with(']')
}

/// Decodes percent-encoding; `None` for a malformed escape, or if the result is not UTF-8.
pub(crate) fn decode(text: &str) -> Option<String> {
    let mut bytes = text.bytes();
    let mut decoded = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            decoded.push(byte);
            continue;
        }

        let high = char::from(bytes.next()?).to_digit(16)?;
        let low = char::from(bytes.next()?).to_digit(16)?;
        decoded.push(u8::try_from(high * 16 + low).ok()?);
    }

    String::from_utf8(decoded).ok()
}
