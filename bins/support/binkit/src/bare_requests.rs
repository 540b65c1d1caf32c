//! Measures the *ceiling* of a server: its throughput for the simplest request, which a report shows beside
//! that of the run.

use backends::Scheme;
use bench::Config;

use crate::{Ceiling, Runtime, servers};

/// Measures bare requests to `server` with the concurrency of a run, in operations a second. An operation is
/// `batch` pipelined `GET`s on Redis. On PostgreSQL and CQL it is one `SELECT`, whatever `batch` is, since
/// one statement can carry a batch.
///
/// Returns `None` for Kafka, for a database whose feature is off, and for a Redis that needs TLS.
///
/// # Errors
///
/// Returns an error if a database does not respond, or if the loop cannot be started.
#[cfg_attr(
    not(any(feature = "cql", feature = "postgres")),
    expect(unused_variables, reason = "no database is built in")
)]
pub fn bare_requests(
    server: &backends::Config,
    config: &Config,
    batch: usize,
    runtime: &Runtime,
) -> anyhow::Result<Option<Ceiling>> {
    match server.scheme() {
        Scheme::Redis | Scheme::RedisCluster => Ok(servers::redis_ceiling(server, config.concurrency, batch)),
        #[cfg(feature = "postgres")]
        Scheme::Postgres => {
            let postgres = runtime.block_on(backends::Postgres::connect(server))?;
            BareSelect::Postgres(postgres).measure(config).map(Some)
        }
        #[cfg(feature = "cql")]
        Scheme::Scylla => {
            let cql = runtime.block_on(backends::Cql::connect(server))?;
            BareSelect::Cql(cql).measure(config).map(Some)
        }
        _ => Ok(None),
    }
}

/// A `SELECT` that does no work.
#[cfg(any(feature = "cql", feature = "postgres"))]
enum BareSelect {
    #[cfg(feature = "postgres")]
    Postgres(backends::Postgres),
    #[cfg(feature = "cql")]
    Cql(backends::Cql),
}

#[cfg(any(feature = "cql", feature = "postgres"))]
impl BareSelect {
    fn measure(self, config: &Config) -> anyhow::Result<Ceiling> {
        crate::alone(
            config,
            bench::Label::new("server", "bare SELECT on the same server"),
            self,
        )
    }
}

#[cfg(any(feature = "cql", feature = "postgres"))]
impl crate::Part for BareSelect {
    type Input = ();

    fn input(&self, _: &mut bench::Rng) {}

    async fn op(&self, (): &()) -> bool {
        match self {
            #[cfg(feature = "postgres")]
            Self::Postgres(postgres) => postgres.query("bare", "SELECT 1", &[]).await.is_ok(),
            #[cfg(feature = "cql")]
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
