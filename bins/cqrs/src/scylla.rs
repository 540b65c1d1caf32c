//! Runs the benchmark in a temporary keyspace of ScyllaDB or Cassandra. First measures the *ceiling* of the
//! server, which the report shows for comparison: the throughput of plain inserts.

use std::{sync::Arc, time::Duration};

use ::scylla::{client::session::Session, statement::prepared::PreparedStatement};
use backends::Cql;
use bench::{ExitStatus, Label, Rng};
use binkit::{Ceiling, Part, keyspace::OwnKeyspace, servers};
use cqrs::CqlStore;

use crate::run::RunSettings;

/// Creating a table is slow on a busy server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn drive(settings: &RunSettings<'_>) -> anyhow::Result<ExitStatus> {
    let shop = &settings.args.shop;
    let runtime = &settings.runtime;
    let url = shop.url.as_deref().unwrap_or_else(|| shop.backend.url());
    let keyspace = runtime.block_on(OwnKeyspace::make(url, "cqrs"))?;
    let config = servers::config("--url", keyspace.url())?.request_timeout(REQUEST_TIMEOUT);

    let status = runtime
        .block_on(Cql::connect(&config))
        .map_err(Into::into)
        .and_then(|cql| {
            let ceiling = ceiling(settings, &cql)?;
            let store = runtime.block_on(CqlStore::open_with_shards(cql, "shop", shop.shards))?;
            // The last argument reports the memory of the server, which is not measured here.
            settings.measure_stored(store, ceiling, &Vec::new)
        });

    // The keyspace is removed even if the run has failed.
    runtime.block_on(keyspace.remove())?;
    status
}

/// Rows of the size of an event, each written separately.
struct Rows {
    session: Arc<Session>,
    insert: PreparedStatement,
}

impl Part for Rows {
    type Input = i64;

    fn input(&self, rng: &mut Rng) -> i64 {
        rng.next_u64().cast_signed()
    }

    async fn op(&self, key: &i64) -> bool {
        self.session
            .execute_unpaged(&self.insert, (key, &[0_u8; 32][..]))
            .await
            .is_ok()
    }
}

fn ceiling(settings: &RunSettings<'_>, cql: &Cql) -> anyhow::Result<Ceiling> {
    let rows = settings.runtime.block_on(async {
        let table = cql
            .table("ceiling", "bare", "(key bigint PRIMARY KEY, row blob)")
            .await?;
        let session = cql.session()?;
        let insert = session
            .prepare(format!("INSERT INTO {table} (key, row) VALUES (?, ?)"))
            .await?;

        anyhow::Ok(Rows { session, insert })
    })?;

    binkit::alone(
        &settings.config,
        Label::new("server", "bare INSERT on the same server"),
        rows,
    )
}
