//! The databases behind a cache.

use bench::Ceiling;
use binkit::{Backend, LoadRun, Target};
use clap::{
    ValueEnum,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};

#[cfg(feature = "scylla")]
pub mod scylla;

/// The number of concurrent requests that fill, check or clean up a table.
pub const IN_FLIGHT: usize = 128;

/// Parses `--db`. It also takes the servers that [`check`] refuses, so that users get the reason.
pub fn parser() -> impl TypedValueParser<Value = Backend> {
    let databases = ["memory", "scylla", "scylla-cluster", "postgres"].map(PossibleValue::new);
    let refused = ["redis", "kafka"].map(|name| PossibleValue::new(name).hide(true));

    let ignore_case = true;
    PossibleValuesParser::new(databases.into_iter().chain(refused))
        .try_map(move |name| Backend::from_str(&name, ignore_case))
}

/// Measures the ceiling of the database `db`, unless the run has a server that its reads reach first.
///
/// # Errors
///
/// Returns the errors of [`Target::ceiling`].
pub fn ceiling(db: &Target, run: &LoadRun<'_>) -> anyhow::Result<Option<Ceiling>> {
    match run.target.server() {
        Ok(_) => Ok(None),
        Err(_) => db.ceiling(&run.config, run.batch),
    }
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
