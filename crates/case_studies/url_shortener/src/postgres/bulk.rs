//! Creates and reads many links in one statement, for imports and exports.
//!
//! The statements that read look each code up in a lateral subquery, which the planner cannot merge into a
//! join. Without statistics for a new store, a join might read all of its rows for every batch.

use std::{collections::HashSet, sync::Arc};

use backends::{
    __private::postgres::{
        Value, column,
        tokio_postgres::{Row, types::Type},
    },
    Error, Result,
};

use super::{BACKEND, PostgresStore, SELECT_LINK, WAIT_FOR_STANDBYS, first_row, parse_link};
use crate::{
    Code, Created, DetailedLink,
    backend::{ClickCounts, ImportedLink, Store},
    store::full,
    system::seconds,
};

pub(super) async fn import(store: &PostgresStore, links: &[ImportedLink<'_>]) -> Result<Vec<Created>> {
    let mut codes = Vec::with_capacity(links.len());
    for link in links {
        codes.push(match link.alias {
            Some(alias) => alias,
            None => store.next_code().await?.ok_or_else(|| full(BACKEND))?,
        });
    }

    let inserted = insert(store, links, &codes).await?;
    let aliases = links.iter().filter_map(|link| link.alias);
    let held_aliases: Vec<Code> = aliases.filter(|alias| !inserted.contains(alias)).collect();
    let mut holders = find_many(store, &held_aliases).await?.into_iter();

    let mut outcomes = Vec::with_capacity(links.len());
    for (link, code) in links.iter().zip(codes) {
        outcomes.push(if inserted.contains(&code) {
            Created::New(code)
        } else if link.alias.is_none() {
            create_alone(store, link).await?
        } else {
            match holders.next().flatten() {
                Some(holder) if link.as_new().is_satisfied_by(&holder.link, link.created) => {
                    Created::Same(code)
                }
                _ => Created::AliasTaken,
            }
        });
    }
    Ok(outcomes)
}

pub(super) async fn find_many(
    store: &PostgresStore,
    codes: &[Code],
) -> Result<Vec<Option<Arc<DetailedLink>>>> {
    let sql = format!(
        "SELECT l.*, c.position FROM unnest($2) WITH ORDINALITY c (wanted, position),
            LATERAL ({SELECT_LINK} FROM patterns.short_links1 WHERE store = (SELECT $1) AND code = c.wanted LIMIT 1) l"
    );

    let mut found = vec![None; codes.len()];
    for row in select_by_codes(store, "find", &sql, codes).await? {
        *slot_for("find", &row, &mut found)? = Some(parse_link("find", &row)?);
    }
    Ok(found)
}

pub(super) async fn click_counts(store: &PostgresStore, codes: &[Code]) -> Result<Vec<ClickCounts>> {
    let sql = "SELECT s.*, c.position FROM unnest($2) WITH ORDINALITY c (wanted, position),
        LATERAL (SELECT referrer, sum(clicks)::bigint FROM patterns.short_clicks1
            WHERE store = (SELECT $1) AND code = c.wanted GROUP BY referrer) s";

    let mut counts = vec![ClickCounts::default(); codes.len()];
    for row in select_by_codes(store, "clicks", sql, codes).await? {
        let clicks = column::<i64>("clicks", &row, 1)?.unsigned_abs();
        slot_for("clicks", &row, &mut counts)?.add(column("clicks", &row, 0)?, clicks);
    }
    Ok(counts)
}

/// Inserts links under `codes`, in order, and returns the codes of the new rows. A link is left out if its code
/// is in use, or if it is shared and the owner has its URL already.
async fn insert(store: &PostgresStore, links: &[ImportedLink<'_>], codes: &[Code]) -> Result<HashSet<Code>> {
    let to_column = |time| seconds(time).cast_signed();
    let codes: Vec<&str> = codes.iter().map(Code::as_str).collect();
    let owners: Vec<&str> = links.iter().map(|link| link.owner).collect();
    let urls: Vec<&str> = links.iter().map(|link| link.target.as_str()).collect();
    let created: Vec<i64> = links.iter().map(|link| to_column(link.created)).collect();
    let expires: Vec<Option<i64>> = links.iter().map(|link| link.expires.map(to_column)).collect();
    let is_alias: Vec<bool> = links.iter().map(|link| link.alias.is_some()).collect();
    let is_shared: Vec<bool> = links.iter().map(|link| link.as_new().is_shared()).collect();
    let titles: Vec<&str> = links.iter().map(|link| link.title).collect();
    let passes_query: Vec<bool> = links.iter().map(|link| link.passes_query).collect();

    let values: [Value<'_>; 9] = [
        (&codes, Type::TEXT_ARRAY),
        (&owners, Type::TEXT_ARRAY),
        (&urls, Type::TEXT_ARRAY),
        (&created, Type::INT8_ARRAY),
        (&expires, Type::INT8_ARRAY),
        (&is_alias, Type::BOOL_ARRAY),
        (&is_shared, Type::BOOL_ARRAY),
        (&titles, Type::TEXT_ARRAY),
        (&passes_query, Type::BOOL_ARRAY),
    ];

    // `url_hash` is computed as in the function `short_create1`.
    let columns = "code, owner, url, created, expires, is_alias, is_shared, title, passes_query";
    let sql = format!(
        "WITH inserted AS (
            INSERT INTO patterns.short_links1 (store, url_hash, {columns})
            SELECT $1, sha256(convert_to(url, 'UTF8')), {columns}
            FROM unnest($2, $3, $4, $5, $6, $7, $8, $9, $10) WITH ORDINALITY l ({columns}, position)
            ORDER BY position ON CONFLICT DO NOTHING RETURNING code
        ) SELECT coalesce(array_agg(code), '{{}}'), {WAIT_FOR_STANDBYS} FROM inserted"
    );

    let rows = store.query("import", &sql, &values).await?;
    let inserted: Vec<&str> = column("import", first_row("import", &rows)?, 0)?;
    Ok(inserted.into_iter().filter_map(Code::new).collect())
}

/// Finds the owner's link for the URL or, if the generated code was in use, creates it under another code.
async fn create_alone(store: &PostgresStore, link: &ImportedLink<'_>) -> Result<Created> {
    let created = store.create(&link.as_new(), link.created).await?;
    if let Created::New(code) = created
        && let Some(details) = link.details()
    {
        store.change(&code, link.owner, &details).await?;
    }
    Ok(created)
}

/// Runs a read-only statement whose second argument is the array of `codes`.
async fn select_by_codes(
    store: &PostgresStore,
    op: &'static str,
    sql: &str,
    codes: &[Code],
) -> Result<Vec<Row>> {
    if codes.is_empty() {
        return Ok(Vec::new());
    }

    let codes: Vec<&str> = codes.iter().map(Code::as_str).collect();
    let rows = store.query_prepared(op, sql, &[(&codes, Type::TEXT_ARRAY)]).await;
    rows.map_err(Error::mark_idempotent)
}

/// The element of `results` that a row belongs to. Its last column has the position of its code, from 1.
fn slot_for<'a, T>(op: &'static str, row: &Row, results: &'a mut [T]) -> Result<&'a mut T> {
    let position: i64 = column(op, row, row.len().saturating_sub(1))?;
    let index = usize::try_from(position)
        .ok()
        .and_then(|position| position.checked_sub(1));
    index
        .and_then(|index| results.get_mut(index))
        .ok_or_else(|| Error::unexpected_reply(BACKEND, op))
}
