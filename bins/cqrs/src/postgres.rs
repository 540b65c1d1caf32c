//! The event store in PostgreSQL, and its *ceiling*:
//! the throughput of bare writes to the same server.

use std::sync::Arc;

use backends::{
    ErrorKind, Postgres,
    tokio_postgres_0_7::{Value, tokio_postgres::types::Type},
};
use bench::{Config, Label, Rng};
use binkit::{Ceiling, Part, Target};
use cqrs::PostgresStore;

use crate::opened::Opened;

pub(crate) fn open(
    target: &Target,
    postgres: &Postgres,
    config: &Config,
    shards: u32,
) -> anyhow::Result<Opened> {
    let store = target.block_on(PostgresStore::open_with_shards(
        postgres.clone(),
        target.name(),
        shards,
    ))?;
    let to_remove = store.clone();
    target.defer(async move { to_remove.remove().await });

    let ceiling = ceiling(target, postgres, config)?;
    Ok((Arc::new(store), ceiling))
}

/// Rows of the size of an event, each in a statement of its own.
struct Rows {
    postgres: Postgres,
    statement: String,
}

impl Part for Rows {
    type Input = i64;

    fn input(&self, rng: &mut Rng) -> i64 {
        rng.next_u64().cast_signed()
    }

    async fn op(&self, key: &i64) -> bool {
        let values: [Value<'_>; 2] = [(key, Type::INT8), (&&[b'x'; 32][..], Type::BYTEA)];
        self.postgres
            .query("bare", &self.statement, &values)
            .await
            .is_ok()
    }
}

/// Measures plain inserts into a temporary table: a throughput to compare the run with.
fn ceiling(target: &Target, postgres: &Postgres, config: &Config) -> anyhow::Result<Ceiling> {
    let name = target.name();
    let table = format!("patterns.\"{name}\"");
    let run = |sql: String| target.block_on(postgres.query("bare", &sql, &[]));

    match run(format!(
        "CREATE TABLE {table} (key bigint PRIMARY KEY, row bytea)"
    )) {
        // The user may lack the right to `CREATE`, as a service usually does. Plain round trips are measured
        // instead.
        Err(error) if error.kind() == ErrorKind::Config => {
            let rows = Rows {
                postgres: postgres.clone(),
                statement: "SELECT $1, $2".into(),
            };

            let label = Label::new(
                "server",
                "bare SELECT on the same server, as the user may not create a table",
            );
            return binkit::alone(config, label, rows);
        }
        created => created?,
    };

    let rows = Rows {
        postgres: postgres.clone(),
        statement: format!("INSERT INTO {table} VALUES ($1, $2)"),
    };
    let label = Label::new("server", "bare INSERT on the same server");
    let ceiling = binkit::alone(config, label, rows);

    run(format!("DROP TABLE {table}"))?;
    ceiling
}
