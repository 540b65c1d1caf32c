//! The event store in a temporary keyspace of ScyllaDB or Cassandra, and its *ceiling*:
//! the throughput of bare writes to the same server.

use std::sync::Arc;

use ::scylla::{client::session::Session, statement::prepared::PreparedStatement};
use backends::{__private::cql, Cql};
use bench::{Config, Label, Rng};
use binkit::{Ceiling, Part, Target};
use cqrs::CqlStore;

use crate::opened::Opened;

pub(crate) fn open(target: &Target, cql: &Cql, config: &Config, shards: u32) -> anyhow::Result<Opened> {
    let ceiling = ceiling(target, cql, config)?;
    let store = target.block_on(CqlStore::open_with_shards(cql.clone(), "shop", shards))?;
    Ok((Arc::new(store), ceiling))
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
        cql::execute_unpaged(&self.session, &self.insert, (key, &[0_u8; 32][..]))
            .await
            .is_ok()
    }
}

fn ceiling(target: &Target, cql: &Cql, config: &Config) -> anyhow::Result<Ceiling> {
    let rows = target.block_on(async {
        let table = cql
            .table("ceiling", "bare", "(key bigint PRIMARY KEY, row blob)")
            .await?;
        let session = cql.session()?;
        let insert = format!("INSERT INTO {table} (key, row) VALUES (?, ?)");
        let insert = cql::prepare(&session, insert.into()).await?;

        anyhow::Ok(Rows { session, insert })
    })?;

    let label = Label::new("server", "bare INSERT on the same server");
    binkit::alone(config, label, rows)
}
