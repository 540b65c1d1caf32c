//! Deletes the links of a load test from ScyllaDB or Cassandra.

use std::ops::ControlFlow;

use ::scylla::{
    response::PagingState,
    value::{CqlValue, Row},
};
use backends::{
    __private::cql,
    Config, Cql,
    scylla_1::{prepare, rows},
};

pub(crate) async fn remove(server: &Config, name: &str) -> anyhow::Result<()> {
    /// The tables that a load test writes, with the columns of their partition keys.
    const TABLES: [(&str, &[&str]); 6] = [
        ("short1_links", &["name", "code"]),
        ("short1_details", &["name", "code"]),
        ("short1_urls", &["name", "owner", "url"]),
        ("short1_owners", &["name", "owner", "part"]),
        ("short1_parts", &["name", "kind", "key"]),
        ("short1_stores", &["name"]),
    ];

    let cql = Cql::connect(server).await?;
    for (table, key_columns) in TABLES {
        Box::pin(delete_partitions(&cql, table, key_columns, name)).await?;
    }
    Ok(())
}

/// Deletes the partitions of `table` whose key begins with `name`. CQL cannot select by a part of a partition
/// key, so this reads the keys of all partitions.
async fn delete_partitions(cql: &Cql, table: &str, key_columns: &[&str], name: &str) -> anyhow::Result<()> {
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
        let (page, next) = cql::execute_single_page(&session, &select, (), position).await?;

        let mut deletions = tokio::task::JoinSet::new();
        for Row { columns } in rows("remove", Ok(page))? {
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
