//! The databases behind a cache.

use bench::{Ceiling, RunArgs, Usage};
use binkit::{Backend, LoadRun, Location, Target, TargetBuilder};
use clap::{
    ValueEnum,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};

#[cfg(feature = "scylla")]
pub mod scylla;

/// The number of concurrent requests that fill, check or clean up a table.
pub const IN_FLIGHT: usize = 128;

/// The flags that choose the database.
#[derive(clap::Args, Debug)]
pub struct DatabaseArgs {
    /// Where rows are stored
    #[arg(id = "db", long = "db", value_name = "DB", default_value = "memory", value_parser = parser())]
    pub kind: Backend,
    /// URL of the database, for CQL with its keyspace. Runs on CQL reuse the same table, so give each
    /// concurrent run its own keyspace [default: the one that scripts/backends starts]
    #[arg(id = "db_url", long = "db-url", value_name = "URL", value_parser = bench::parse_backend)]
    url: Option<String>,
}

impl DatabaseArgs {
    /// Checks that `binary` can keep its entries in `store`, and its rows in this database.
    ///
    /// # Errors
    ///
    /// Returns one line for the user.
    pub fn check(&self, binary: &str, store: Backend) -> Result<(), String> {
        let mistake = match (store, self.kind) {
            (Backend::Kafka, _) => {
                "kafka cannot store entries, since a log has no look-up by key; use --backend redis"
            }
            (Backend::Scylla, _) => "scylla is a database here, not a store of entries; use --db scylla",
            (_, Backend::Redis) => {
                "redis stores entries here, and cannot be the database; use --backend redis"
            }
            (_, Backend::Kafka) => {
                "kafka cannot be the database, since a log has no look-up by key; use --db memory"
            }
            (_, db) => return db.require(binary, &format!("--db {db}")),
        };
        Err(mistake.to_owned())
    }

    /// Describes the connection of `binary` to the database.
    pub fn target(&self, binary: &'static str, run: &RunArgs) -> TargetBuilder {
        Target::builder(binary, &Location::new(self.kind, self.url.clone()))
            .progress(run.progress())
            .url_flag("--db-url")
    }

    /// Tells the user how to get a `binary` that has this database.
    #[must_use]
    pub fn not_built_in(&self, binary: &str) -> Usage {
        self.kind.not_built_in(binary, &format!("--db {}", self.kind))
    }
}

/// Parses `--db`. It also takes the servers that [`DatabaseArgs::check`] refuses, so that users get the reason.
fn parser() -> impl TypedValueParser<Value = Backend> {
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
