//! Removes the links of a load test from its server.
//!
//! A store only marks a link as removed, so that its code is never given out again. This module therefore
//! deletes the keys and rows themselves, and knows version 1 of the stored layout.

use backends::{Config, Redis, Scheme, redis_1::Batch};

/// Deletes all that a load test has stored under `name`. The tables remain, since other stores use them.
pub(crate) async fn remove(server: &Config, name: &str) -> anyhow::Result<()> {
    match server.scheme() {
        Scheme::Redis | Scheme::RedisCluster => from_redis(server, name).await,
        #[cfg(feature = "postgres")]
        Scheme::Postgres => from_postgres(server, name).await,
        #[cfg(feature = "scylla")]
        Scheme::Scylla => from_cql(server, name).await,
        // No store can be opened on any other server.
        _ => Ok(()),
    }
}

async fn from_redis(server: &Config, name: &str) -> anyhow::Result<()> {
    let redis = Redis::connect(server).await?;

    // The links have no hash tag, and the settings have one.
    for prefix in [format!("{name}:links1"), format!("{{{name}}}:links1")] {
        let mut scan = redis.scan(prefix.as_bytes()).await?;
        while let Some(keys) = scan.next().await? {
            let mut unlink = Batch::with_capacity(keys.len());
            for key in &keys {
                unlink.push_filled(&[b"UNLINK"], key.len(), |out| out.extend(key));
            }

            for reply in redis.connection()?.send("remove", &unlink).await {
                reply?;
            }
        }
    }

    Ok(())
}

#[cfg(feature = "postgres")]
async fn from_postgres(server: &Config, name: &str) -> anyhow::Result<()> {
    use std::time::Duration;

    use backends::{Postgres, tokio_postgres_0_7::tokio_postgres::types::Type};

    /// Deleting millions of rows takes a while.
    const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

    let postgres = Postgres::connect(&server.clone().request_timeout(REQUEST_TIMEOUT)).await?;
    let delete = "WITH removed AS (DELETE FROM patterns.short_stores1 WHERE name = $1 RETURNING store)
        DELETE FROM patterns.short_links1 WHERE store IN (SELECT store FROM removed)";
    postgres.query("remove", delete, &[(&name, Type::TEXT)]).await?;
    Ok(())
}

#[cfg(feature = "scylla")]
async fn from_cql(server: &Config, name: &str) -> anyhow::Result<()> {
    /// The tables that a load test writes, with the columns of their partition keys.
    const TABLES: [(&str, &[&str]); 6] = [
        ("short1_links", &["name", "code"]),
        ("short1_details", &["name", "code"]),
        ("short1_urls", &["name", "owner", "url"]),
        ("short1_owners", &["name", "owner", "part"]),
        ("short1_parts", &["name", "kind", "key"]),
        ("short1_stores", &["name"]),
    ];

    let cql = backends::Cql::connect(server).await?;
    for (table, key_columns) in TABLES {
        Box::pin(delete_partitions(&cql, table, key_columns, name)).await?;
    }
    Ok(())
}

/// Deletes the partitions of `table` whose key begins with `name`. CQL cannot select by a part of a partition
/// key, so this reads the keys of all partitions.
#[cfg(feature = "scylla")]
async fn delete_partitions(
    cql: &backends::Cql,
    table: &str,
    key_columns: &[&str],
    name: &str,
) -> anyhow::Result<()> {
    use std::ops::ControlFlow;

    use backends::scylla_1::prepare;
    use scylla::{
        response::PagingState,
        value::{CqlValue, Row},
    };

    /// Also the most deletions in flight.
    const PAGE_SIZE: i32 = 256;

    let session = cql.session()?;
    let select = format!("SELECT DISTINCT {} FROM {table}", key_columns.join(", "));
    let mut select = prepare(&session, "remove", select).await?;
    select.set_page_size(PAGE_SIZE);
    let delete = format!("DELETE FROM {table} WHERE {} = ?", key_columns.join(" = ? AND "));
    let delete = prepare(&session, "remove", delete).await?;

    let own_name = Some(CqlValue::Text(name.to_owned()));
    let mut position = PagingState::start();
    loop {
        let (page, next) = session.execute_single_page(&select, (), position).await?;

        let mut deletions = tokio::task::JoinSet::new();
        for Row { columns } in backends::scylla_1::rows("remove", Ok(page))? {
            if columns.first() == Some(&own_name) {
                let cql = cql.clone();
                let delete = delete.clone();
                deletions.spawn(async move { cql.write("remove", &delete, columns).await });
            }
        }
        while let Some(deleted) = deletions.join_next().await {
            deleted??;
        }

        match next.into_paging_control_flow() {
            ControlFlow::Continue(next) => position = next,
            ControlFlow::Break(()) => return Ok(()),
        }
    }
}
