//! Runs the benchmark in PostgreSQL. The report compares it with a *ceiling*: the throughput of bare
//! statements on the same server.

use std::time::Duration;

use backends::{
    ErrorKind, Postgres,
    tokio_postgres_0_7::{Value, tokio_postgres::types::Type},
};
use bench::{ExitStatus, Label, Rng};
use binkit::{Ceiling, Part, servers};
use cqrs::PostgresStore;

use crate::run::RunSettings;

/// Removing millions of events takes a while.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) fn drive(settings: &RunSettings<'_>) -> anyhow::Result<ExitStatus> {
    let shop = &settings.args.shop;
    let runtime = &settings.runtime;
    let config = shop
        .backend
        .config(shop.url.as_deref())?
        .request_timeout(REQUEST_TIMEOUT);
    let postgres = runtime.block_on(Postgres::connect(&config))?;
    let name = servers::run_name("cqrs");
    let store = runtime.block_on(PostgresStore::open_with_shards(
        postgres.clone(),
        &name,
        shop.shards,
    ))?;

    // `Vec::new` stands for the facts about the server's memory, of which there are none here. An error is
    // returned only after the store has been removed.
    let status = ceiling(settings, &postgres, &name)
        .and_then(|ceiling| settings.measure_stored(store.clone(), ceiling, &Vec::new));
    runtime.block_on(store.remove())?;
    status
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
fn ceiling(settings: &RunSettings<'_>, postgres: &Postgres, name: &str) -> anyhow::Result<Ceiling> {
    let table = format!("patterns.\"{name}\"");
    let run = |sql: String| settings.runtime.block_on(postgres.query("bare", &sql, &[]));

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

            return binkit::alone(
                &settings.config,
                Label::new(
                    "server",
                    "bare SELECT on the same server, as the user may not create a table",
                ),
                rows,
            );
        }
        created => created?,
    };

    let rows = Rows {
        postgres: postgres.clone(),
        statement: format!("INSERT INTO {table} VALUES ($1, $2)"),
    };
    let ceiling = binkit::alone(
        &settings.config,
        Label::new("server", "bare INSERT on the same server"),
        rows,
    );

    run(format!("DROP TABLE {table}"))?;
    ceiling
}
