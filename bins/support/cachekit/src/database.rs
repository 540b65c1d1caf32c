//! The databases behind a cache.

use binkit::Backend;
use clap::builder::TypedValueParser;

#[cfg(feature = "scylla")]
pub mod scylla;

/// The number of concurrent requests that fill, check or clean up a table.
pub const IN_FLIGHT: usize = 128;

/// Parses `--db`.
pub fn parser() -> impl TypedValueParser<Value = Backend> {
    let databases = ["memory", "scylla", "scylla-cluster", "postgres"];
    Backend::among_or(databases, ["redis", "kafka"])
}

/// Checks that `binary` can keep its entries in `store`, and its rows in `db`.
///
/// # Errors
///
/// Returns one line for the user.
pub fn check(binary: &str, store: Backend, db: Backend) -> Result<(), String> {
    let mistake = match (store, db) {
        (Backend::Kafka, _) => {
            "kafka cannot store entries, since a log has no look-up by key; use --backend redis"
        }
        (Backend::Scylla, _) => "scylla is a database here, not a store of entries; use --db scylla",
        (_, Backend::Redis) => "redis stores entries here, and cannot be the database; use --backend redis",
        (_, Backend::Kafka) => {
            "kafka cannot be the database, since a log has no look-up by key; use --db memory"
        }
        _ => return db.require(binary, &format!("--db {db}")),
    };
    Err(mistake.to_owned())
}
