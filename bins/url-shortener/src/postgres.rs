//! Deletes the links of a load test from PostgreSQL.

use std::time::Duration;

use backends::{Config, Postgres, tokio_postgres_0_7::tokio_postgres::types::Type};

pub(crate) async fn remove(server: &Config, name: &str) -> anyhow::Result<()> {
    /// Deleting millions of rows takes a while.
    const REQUEST_TIMEOUT: Duration = Duration::from_mins(10);

    let postgres = Postgres::connect(&server.clone().request_timeout(REQUEST_TIMEOUT)).await?;
    let delete = "WITH removed AS (DELETE FROM patterns.short_stores1 WHERE name = $1 RETURNING store)
        DELETE FROM patterns.short_links1 WHERE store IN (SELECT store FROM removed)";
    postgres.query("remove", delete, &[(&name, Type::TEXT)]).await?;
    Ok(())
}
