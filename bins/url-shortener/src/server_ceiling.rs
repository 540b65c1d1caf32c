//! Measures the *ceiling* of a server: its throughput for the simplest request, which the report shows beside
//! that of the store.

use bench::{Ceiling, Config};
use binkit::{Runtime, servers};

/// Measures the server at `url` with the concurrency of a run, in single requests a second.
///
/// Returns `None` if `url` does not name one server or cluster, or names a Redis that needs TLS or a login.
#[cfg_attr(
    not(any(feature = "postgres", feature = "scylla")),
    expect(
        unused_variables,
        clippy::match_single_binding,
        reason = "no database is built in"
    )
)]
pub(crate) fn measure(url: &str, config: &Config, runtime: &Runtime) -> anyhow::Result<Option<Ceiling>> {
    let Ok(server) = servers::config("--url", url) else {
        return Ok(None);
    };

    match server.scheme() {
        #[cfg(feature = "postgres")]
        backends::Scheme::Postgres => {
            let postgres = runtime.block_on(backends::Postgres::connect(&server))?;
            BareSelect::Postgres(postgres).measure(config).map(Some)
        }
        #[cfg(feature = "scylla")]
        backends::Scheme::Scylla => {
            let cql = runtime.block_on(backends::Cql::connect(&server))?;
            BareSelect::Cql(cql).measure(config).map(Some)
        }
        _ => Ok(servers::redis_ceiling(&server, config.concurrency, 1)),
    }
}

/// A `SELECT` that does no work.
#[cfg(any(feature = "postgres", feature = "scylla"))]
enum BareSelect {
    #[cfg(feature = "postgres")]
    Postgres(backends::Postgres),
    #[cfg(feature = "scylla")]
    Cql(backends::Cql),
}

#[cfg(any(feature = "postgres", feature = "scylla"))]
impl BareSelect {
    fn measure(self, config: &Config) -> anyhow::Result<Ceiling> {
        binkit::alone(config, "bare SELECT on the same server", self)
    }
}

#[cfg(any(feature = "postgres", feature = "scylla"))]
impl binkit::Part for BareSelect {
    type Input = ();

    fn input(&self, _: &mut bench::Rng) {}

    async fn op(&self, (): &()) -> bool {
        match self {
            #[cfg(feature = "postgres")]
            Self::Postgres(postgres) => postgres.query("bare", "SELECT 1", &[]).await.is_ok(),
            #[cfg(feature = "scylla")]
            Self::Cql(cql) => {
                let select = "SELECT key FROM system.local WHERE key = 'local'";
                match cql.session() {
                    Ok(session) => session.query_unpaged(select, ()).await.is_ok(),
                    Err(_) => false,
                }
            }
        }
    }
}
