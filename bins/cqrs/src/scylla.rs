//! Runs the benchmark in a temporary keyspace of ScyllaDB or Cassandra, and measures the limit of the server.

use std::{sync::Arc, time::Duration};

use ::scylla::{client::session::Session, statement::prepared::PreparedStatement};
use backends::Cql;
use bench::{Ceiling, ExitStatus, Rng};
use binkit::{Part, keyspace::OwnKeyspace, servers};
use cqrs::CqlStore;

use crate::drive::RunSettings;

/// Creating a table is slow on a busy server.
const PATIENCE: Duration = Duration::from_secs(30);

pub(crate) fn drive(setting: &RunSettings<'_>) -> anyhow::Result<ExitStatus> {
    let shop = &setting.args.shop;
    let runtime = &setting.runtime;
    let url = shop.url.as_deref().unwrap_or_else(|| shop.backend.url());
    let keyspace = runtime.block_on(OwnKeyspace::make(url, "cqrs"))?;
    let config = servers::config("--url", keyspace.url())?.request_timeout(PATIENCE);

    let status = runtime
        .block_on(Cql::connect(&config))
        .map_err(Into::into)
        .and_then(|cql| {
            let ceiling = ceiling(setting, &cql)?;
            let store = runtime.block_on(CqlStore::sized(cql, "shop", shop.shards))?;
            setting.measure_stored(store, ceiling, &Vec::new)
        });

    runtime.block_on(keyspace.remove())?;
    status
}

/// Rows of the size of an event, each written separately.
struct Rows(Arc<Session>, PreparedStatement);

impl Part for Rows {
    type Input = i64;

    fn input(&self, rng: &mut Rng) -> i64 {
        rng.next_u64().cast_signed()
    }

    async fn op(&self, key: &i64) -> bool {
        self.0
            .execute_unpaged(&self.1, (key, &[0_u8; 32][..]))
            .await
            .is_ok()
    }
}

fn ceiling(setting: &RunSettings<'_>, cql: &Cql) -> anyhow::Result<Ceiling> {
    let rows = setting.runtime.block_on(async {
        let table = cql
            .table("ceiling", "bare", "(key bigint PRIMARY KEY, row blob)")
            .await?;
        let session = cql.session()?;
        let insert = session
            .prepare(format!("INSERT INTO {table} (key, row) VALUES (?, ?)"))
            .await?;

        anyhow::Ok(Rows(session, insert))
    })?;

    binkit::alone(&setting.config, "bare INSERT on the same server", rows)
}
