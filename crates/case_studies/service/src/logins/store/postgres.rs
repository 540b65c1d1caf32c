//! Logouts in PostgreSQL.

use backends::{
    __private::postgres::{Value, column, migration, tokio_postgres::types::Type},
    BoxFuture, Postgres, Result,
};

use super::{Entry, Store, oldest_needed};
use crate::Access;

/// Released entries never change.
const MIGRATIONS: &[&str] = &[r#"
-- The logouts of the services. `at` is in seconds since 1970.
CREATE TABLE patterns.logins1 (
    name text COLLATE "C" NOT NULL,
    at bigint NOT NULL,
    entry text COLLATE "C" NOT NULL,
    PRIMARY KEY (name, at, entry)
);
"#];

impl Access {
    /// The SQL that creates the table of [`store_logins`](Self::store_logins) in `schema`, by default `patterns`,
    /// for your own migrations.
    #[must_use]
    pub fn postgres_migration(schema: &str) -> String {
        migration(schema, "logins", MIGRATIONS)
    }
}

#[derive(Debug)]
pub(super) struct PostgresStore {
    postgres: Postgres,
    name: String,
}

impl PostgresStore {
    pub(super) async fn open(postgres: &Postgres, name: &str) -> Result<Self> {
        postgres.migrate("logins", MIGRATIONS).await?;
        Ok(Self {
            postgres: postgres.clone(),
            name: name.to_owned(),
        })
    }
}

impl Store for PostgresStore {
    fn add(&self, entry: Entry) -> BoxFuture<'_, Result<()>> {
        const ADD: &str = "WITH expired AS (DELETE FROM patterns.logins1 WHERE name = $1 AND at < $2)
            INSERT INTO patterns.logins1 VALUES ($1, $3, $4) ON CONFLICT DO NOTHING";

        Box::pin(async move {
            let values: [Value<'_>; 4] = [
                (&self.name, Type::TEXT),
                (&oldest_needed(), Type::INT8),
                (&entry.at.cast_signed(), Type::INT8),
                (&entry.text(), Type::TEXT),
            ];
            self.postgres
                .query("store a logout", ADD, &values)
                .await
                .map(drop)
        })
    }

    fn read(&self, since: u64) -> BoxFuture<'_, Result<Vec<Entry>>> {
        const OP: &str = "read logouts";
        const READ: &str = "SELECT entry FROM patterns.logins1 WHERE name = $1 AND at >= $2";

        Box::pin(async move {
            let values: [Value<'_>; 2] = [(&self.name, Type::TEXT), (&since.cast_signed(), Type::INT8)];
            let rows = self.postgres.query(OP, READ, &values).await?;
            rows.iter()
                .map(|row| Entry::parse("postgres", column(OP, row, 0)?))
                .collect()
        })
    }
}
