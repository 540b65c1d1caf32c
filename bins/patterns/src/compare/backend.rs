//! The backends of a comparison, and the syntax of `--backend memory,redis,postgres://host/db`.

use std::str::FromStr;

use backends::Config;
pub(super) use binkit::Backend as Kind;
use clap::ValueEnum;

/// The kinds that can be compared. Copies in front of Redis are a variant of the cache instead.
fn kinds() -> impl Iterator<Item = Kind> {
    let all = Kind::value_variants().iter().copied();
    all.filter(|kind| *kind != Kind::Tiered)
}

fn kind_named(name: &str) -> Option<Kind> {
    kinds().find(|kind| kind.to_string().eq_ignore_ascii_case(name))
}

/// The names of `kinds`, separated by commas.
pub(super) fn names(kinds: impl Iterator<Item = Kind>) -> String {
    let names: Vec<_> = kinds.map(|kind| kind.to_string()).collect();
    names.join(", ")
}

/// For a cluster, the kind of a single server of the same product.
pub(super) const fn single_server(kind: Kind) -> Option<Kind> {
    match kind {
        Kind::RedisCluster => Some(Kind::Redis),
        Kind::KafkaCluster => Some(Kind::Kafka),
        Kind::ScyllaCluster => Some(Kind::Scylla),
        _ => None,
    }
}

/// Whether it is a database that can hold the rows behind a cache.
pub(super) const fn is_database(kind: Kind) -> bool {
    matches!(kind, Kind::Scylla | Kind::ScyllaCluster | Kind::Postgres)
}

/// One entry of `--backend`.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Backend {
    pub(super) kind: Kind,
    /// The URL, if the user has given one. It may contain a password, so it is never shown.
    pub(super) url: Option<String>,
    /// What the table shows: the name of the kind, or the URL without its login.
    pub(super) label: String,
}

impl From<Kind> for Backend {
    fn from(kind: Kind) -> Self {
        Self {
            kind,
            url: None,
            label: kind.to_string(),
        }
    }
}

impl FromStr for Backend {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.contains("://") {
            // The text is not quoted, since it may be a part of a mistyped URL with a password.
            let unknown = format!("an entry is neither a URL nor one of {}", names(kinds()));
            return kind_named(text).map(Self::from).ok_or(unknown);
        }

        let config = Config::parse(text).map_err(|error| error.to_string())?;

        Ok(Self {
            kind: Kind::of(&config).ok_or_else(|| format!("{config} cannot be compared"))?,
            url: Some(text.to_owned()),
            label: config.to_string(),
        })
    }
}

/// The value of `--backend`.
pub(super) enum BackendList {
    /// Every backend that a pattern has.
    All,
    /// These backends, in this order.
    Listed(Vec<Backend>),
}

impl FromStr for BackendList {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        if list.eq_ignore_ascii_case("all") {
            return Ok(Self::All);
        }

        let mut backends: Vec<Backend> = Vec::new();
        for (index, entry) in split_entries(list).iter().enumerate() {
            let backend = match entry.parse::<Backend>() {
                Ok(backend) => backend,
                Err(_) if entry.contains("://") && may_split_password(list) => {
                    let number = index + 1;
                    return Err(format!(
                        "entry {number} is not a valid URL; pass it on its own to see why, and write a comma in a password as %2C"
                    ));
                }
                Err(error) => return Err(error),
            };

            if backends.iter().any(|earlier| earlier.label == backend.label) {
                return Err(format!("{} is listed twice", backend.label));
            }
            backends.push(backend);
        }

        Ok(Self::Listed(backends))
    }
}

/// Splits at commas, except at those in the login or between the hosts of a URL: what follows a URL belongs
/// to it, unless it is another URL, or the name of a backend after the login.
fn split_entries(list: &str) -> Vec<String> {
    let parts: Vec<_> = list.split(',').map(str::trim).collect();

    let mut entries: Vec<String> = Vec::new();
    for (index, &part) in parts.iter().enumerate() {
        let mut until_next_url = parts[index..].iter().take_while(|later| !later.contains("://"));
        let is_in_login = until_next_url.any(|later| later.contains('@'));
        let begins_entry = part.contains("://") || (kind_named(part).is_some() && !is_in_login);

        match entries.last_mut() {
            Some(url) if url.contains("://") && !begins_entry => {
                url.push(',');
                url.push_str(part);
            }
            _ => entries.push(part.to_owned()),
        }
    }

    entries
}

/// Whether what looks like a further URL may be a part of a password. The error about a URL that was cut
/// there would quote a piece of the password as its host.
fn may_split_password(list: &str) -> bool {
    list.matches("://").count() > 1 && (list.contains('@') || list.contains("password="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_separate_backends_but_not_the_hosts_of_a_url() {
        assert_eq!(
            split_entries("memory,kafka://a:1,b:2,Redis,redis-cluster://c,d"),
            ["memory", "kafka://a:1,b:2", "Redis", "redis-cluster://c,d"]
        );
    }

    #[test]
    fn neither_labels_nor_errors_show_a_password() {
        let backend: Backend = "redis://ann:secret@host:1".parse().unwrap();
        assert_eq!(backend.kind, Kind::Redis);
        assert_eq!(backend.label, "redis://host:1");

        for wrong in ["redsi://ann:secret@host", "ann:secret@host", "memory,memory", ""] {
            let error = wrong.parse::<BackendList>().err().unwrap();
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
