//! Parses the text that names the storages of a backend, such as `./data redis://host memory:`.
//!
//! Any word could be a relative path. So words that look like a mistyped URL are refused, instead of creating
//! a directory.

use std::{path::PathBuf, str::FromStr};

use super::BACKEND;
use crate::{
    Config, Error, ErrorKind, Result, Scheme,
    config::{
        decode,
        postgres::{Env, is_keyword_string},
        process_env,
    },
};

/// Where a storage is.
#[derive(Debug, PartialEq)]
pub enum Address {
    /// In this process.
    Memory,
    /// In this directory, which need not exist.
    Directory(PathBuf),
    /// On a server.
    Server(Box<Config>),
}

impl FromStr for Address {
    type Err = Error;

    /// Parses the text of a single storage, so a path may have spaces. No error repeats the text.
    fn from_str(text: &str) -> Result<Self> {
        if is_keyword_string(text) {
            return Ok(Self::Server(Config::parse(text)?.into()));
        }
        parse_one(text, &process_env)
    }
}

/// Schemes of servers, and names that are easily taken for one.
const SERVER_WORDS: [&str; 14] = [
    "redis",
    "rediss",
    "redis-cluster",
    "redis-sentinel",
    "valkey",
    "valkeys",
    "valkey-cluster",
    "kafka",
    "scylla",
    "cassandra",
    "postgres",
    "postgresql",
    "unix",
    "localhost",
];

/// The addresses in `text`, separated by white space. No message repeats an address, which may contain a
/// password.
pub(crate) fn parse(text: &str, env: Env<'_>) -> Result<Vec<Address>> {
    if is_keyword_string(text) {
        // PostgreSQL's form `host=h dbname=shop` contains spaces, so the whole text is one address.
        return Ok(vec![Address::Server(Config::parse_with_env(text, env)?.into())]);
    }

    let addresses = text
        .split_whitespace()
        .map(|word| parse_one(word, env))
        .collect::<Result<Vec<_>>>()?;

    if addresses.is_empty() {
        return Err(config_error(
            "no storage is named: use memory:, a directory such as ./data, or redis://host",
        ));
    }

    check_distinct_kinds(&addresses)?;
    Ok(addresses)
}

/// Refuses two storages of one kind: a pattern would only ever use the first.
fn check_distinct_kinds(addresses: &[Address]) -> Result<()> {
    for (index, address) in addresses.iter().enumerate() {
        let earlier = &addresses[..index];
        if earlier.iter().all(|other| other.kind() != address.kind()) {
            continue;
        }

        let message = match address {
            Address::Memory => "memory: is listed twice",
            Address::Directory(_) => {
                "two directories are listed, but only one can be used; if the path has a space, write file:///srv/my%20data"
            }
            Address::Server(_) => {
                "two servers of one kind are listed, but only one can be used; separate a cluster's nodes with commas"
            }
        };
        return Err(config_error(message));
    }

    Ok(())
}

/// Parses one word: `memory:`, a `file:` URL, the URL of a server, or else the path of a directory.
fn parse_one(text: &str, env: Env<'_>) -> Result<Address> {
    if is_keyword_string(text) {
        return Err(config_error(
            "PostgreSQL keyword=value pairs must be the whole text of the storage setting; to list \
             other storages too, use a URL: postgres://host/database",
        ));
    }

    let lower = text.to_ascii_lowercase();
    if matches!(&*lower, "memory" | "memory:" | "memory://") {
        return Ok(Address::Memory);
    }

    if lower.starts_with("file:") {
        return parse_file_url(&text["file:".len()..]);
    }

    // A path that begins like this is never taken for a URL.
    let is_explicit_path = text.starts_with(['.', '/']);
    if text.contains("://") {
        if is_explicit_path {
            return Err(config_error(
                "a directory path cannot contain ://, and a server URL must start with a scheme such as redis://",
            ));
        }
        return Config::parse_with_env(text, env).map(|config| Address::Server(config.into()));
    }

    if !is_explicit_path {
        check_relative_path(&lower)?;
    }
    Ok(Address::Directory(text.into()))
}

/// Parses what follows `file:`.
fn parse_file_url(text: &str) -> Result<Address> {
    let encoded_path = text.strip_prefix("//").unwrap_or(text);
    match decode(encoded_path) {
        Some(path) if path.starts_with('/') => Ok(Address::Directory(path.into())),
        _ => Err(config_error(
            "the URL of a directory needs an absolute path: file:///srv/data",
        )),
    }
}

/// Refuses a lower-case word that is probably not meant as a relative path, such as `redis:6379`, `db:5432`
/// or `~/data`.
fn check_relative_path(word: &str) -> Result<()> {
    let prefix_len = word.find([':', '/']).unwrap_or(word.len());
    let (prefix, suffix) = word.split_at(prefix_len);

    // `redis`, `redis:6379` and `redis//host` are mistyped URLs, but `redis/data` is a path.
    let continues_like_url = suffix.is_empty() || suffix.starts_with(':') || suffix.starts_with("//");
    if SERVER_WORDS.contains(&prefix) && continues_like_url {
        let text = "a server needs a URL with ://, such as redis://localhost; for a directory with this name, write ./";
        return Err(config_error(&format!("{text}{prefix}")));
    }

    if suffix.starts_with(':') {
        return Err(config_error(
            "this is neither a directory nor a server URL such as redis://localhost:6379; if a directory has a colon, start it with ./",
        ));
    }

    if prefix == "~" {
        return Err(config_error(
            "only a shell expands ~: use an absolute path instead",
        ));
    }
    Ok(())
}

impl Address {
    /// The name of the storage, which is also that of its feature.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Directory(_) => "disk",
            Self::Server(config) => match config.scheme() {
                Scheme::Redis | Scheme::RedisCluster => "redis",
                Scheme::Kafka => "kafka",
                Scheme::Scylla => "scylla",
                Scheme::Postgres => "postgres",
            },
        }
    }
}

fn config_error(text: &str) -> Error {
    Error::new(ErrorKind::Config, BACKEND, "open", text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<Address>> {
        super::parse(text, &|_| None)
    }

    #[test]
    fn directories_and_servers_are_distinguished() {
        let directory = |path: &str| Address::Directory(path.into());
        let server = |url: &str| Address::Server(Config::parse_with_env(url, |_| None).unwrap().into());

        for (text, address) in [
            ("memory:", Address::Memory),
            ("Memory", Address::Memory),
            ("./data", directory("./data")),
            ("data", directory("data")),
            ("redis/data", directory("redis/data")),
            ("./redis", directory("./redis")),
            ("./a:b", directory("./a:b")),
            ("/var/lib/shop", directory("/var/lib/shop")),
            ("file:///srv/my%20data", directory("/srv/my data")),
            ("file:/srv/data", directory("/srv/data")),
            ("redis://u:p@h/2", server("redis://u:p@h/2")),
            (
                "host=h password='a b' dbname=shop",
                server("postgres://:a%20b@h/shop"),
            ),
            ("./host=h", directory("./host=h")),
            ("Redis://h", server("redis://h")),
            ("SCYLLA://h/Shop", server("scylla://h/Shop")),
        ] {
            assert_eq!(parse(text).unwrap(), [address], "{text}");
        }

        let several = parse("  scylla://db/shop\tkafka://broker\n memory: ").unwrap();
        assert_eq!(
            several.iter().map(Address::kind).collect::<Vec<_>>(),
            ["scylla", "kafka", "memory"]
        );
    }

    #[test]
    fn typing_errors_are_reported_without_secrets() {
        for (text, message) in [
            ("", "no storage is named"),
            ("redis:/u:secret@h", "with ://"),
            ("redis:u:secret@h", "with ://"),
            ("redis//u:secret@h", "with ://"),
            ("redis", "./redis"),
            ("localhost:6379", "with ://"),
            ("u:secret@h", "neither a directory"),
            ("10.0.0.1:6379", "neither a directory"),
            ("./redis://u:secret@h", "cannot contain ://"),
            ("redsi://u:secret@h", "does not begin with one of"),
            ("file://data", "absolute path"),
            ("~/data", "absolute path"),
            ("redis://a password=secret", "the whole text"),
            ("redis://h:secret", "the port must be a number"),
            ("memory: memory:", "memory: is listed twice"),
            ("./my data", "two directories"),
            ("redis://a redis-cluster://b", "two servers of one kind"),
        ] {
            let error = parse(text).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Config, "{text}");
            assert!(error.to_string().contains(message), "{text}: {error}");
            assert!(!error.to_string().contains("secret"), "{text}: {error}");
        }
    }
}
