//! Links in PostgreSQL.
//!
//! `postgres/links1.sql` has the tables, and the functions that create a link and add a batch of clicks;
//! every write is one statement. Several stores share the tables, so the first argument of each statement is
//! the number of the store. The column `place` is the position of a link in the order of creation. A link
//! `is_shared` if every request of its owner for its URL gets it.
//!
//! Look-ups by code and owner say `store = (SELECT $1)`. The planner expects no rows for a store that
//! is newer than its statistics, and might otherwise take an index that makes it read all links. For the same
//! reason they say `is_removed = (SELECT false)`, which rules out the partial index of an owner's links.

use std::{ops::Range, sync::Arc};

use backends::{
    __private::postgres::{
        Value, catch_up_sequence, column, migration, query_prepared,
        tokio_postgres::{Row, types::Type},
    },
    Error, ErrorKind, Postgres, Result,
    text::check_name,
};
use clock::Time;
use tokio::sync::Mutex;

use self::batches::Batches;
use super::{
    ClickTotals, Clicks, Code, Created, DetailedLink, Details, IdempotencyKey, Key, Link, Numbering,
    Referrer, Target,
    backend::{Batch, Capability, Change, ClickCounts, ClickStore, ImportedLink, NewLink, Store},
    details::Pattern,
    rewind::{SpareNumbers, is_ahead, lowest_number},
    store::full,
    system::{from_seconds, seconds},
    words::is_barred,
};

mod batches;
mod bulk;

const BACKEND: &str = "postgres";
/// How many numbers for codes a process takes at once. Those that it does not use are lost.
const NUMBERS_PER_RANGE: u64 = 256;
/// The number of links that a search reads at once, since few of them may match.
const SEARCH_PAGE_SIZE: usize = 1_000;

/// The tables and functions. Released entries never change.
const MIGRATIONS: &[&str] = &[include_str!("postgres/links1.sql")];

/// The last column of a statement that may find its work done. That work may be of a call whose commit no
/// synchronous standby has confirmed. A commit waits for the standbys only if it has written, so a statement
/// that has not locks the row of the store, in a mode that blocks no other.
const WAIT_FOR_STANDBYS: &str = "CASE WHEN pg_current_xact_id_if_assigned() IS NULL
    THEN (SELECT 1 FROM patterns.short_stores1 WHERE store = $1 FOR KEY SHARE) END";

/// The results of the SQL function `short_create1`.
mod outcome {
    pub(super) const NEW: i32 = 0;
    pub(super) const SAME: i32 = 1;
    pub(super) const ALIAS_TAKEN: i32 = 2;
    pub(super) const REQUEST_DIFFERS: i32 = 3;
    /// Another link has the generated code, for example as its alias.
    pub(super) const CODE_IN_USE: i32 = 4;
}

/// Stores links in PostgreSQL, for any number of processes.
///
/// Codes are scattered by a key that is created with the store. Every look-up is a round trip; put a `Cached`
/// in front of it.
///
/// Removing a link while its clicks are being stored can deadlock. The statement is then retried, after
/// `deadlock_timeout` (1 s by default).
#[derive(Clone, Debug)]
pub struct PostgresStore {
    postgres: Postgres,
    /// The number of the store, with which the key of every row begins.
    store_id: i32,
    numbering: Numbering,
    /// Numbers for codes that this process has reserved, and not used yet.
    numbers: Arc<Mutex<Range<u64>>>,
    spare_numbers: Arc<SpareNumbers>,
    batches: Batches,
}

impl PostgresStore {
    /// Opens the links `name`, and creates the tables if they do not exist.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the name has characters other than letters, digits, dots, dashes,
    /// colons and underscores; otherwise if the server is not available.
    pub async fn open(postgres: Postgres, name: &str) -> Result<Self> {
        check_name("a store", name).map_err(|text| Error::new(ErrorKind::Invalid, BACKEND, "open", text))?;
        postgres.migrate("url_shortener", MIGRATIONS).await?;
        catch_up_sequence(&postgres, "patterns.short_stores1", "store", None).await?;
        catch_up_sequence(&postgres, "patterns.short_links1", "place", None).await?;

        let insert = "INSERT INTO patterns.short_stores1 (name, key) VALUES ($1, $2) ON CONFLICT DO NOTHING";
        let key = &Key::random().to_bytes()[..];
        postgres
            .query("open", insert, &[(&name, Type::TEXT), (&key, Type::BYTEA)])
            .await?;

        // The store may have existed, with another key.
        let select = "SELECT store, key FROM patterns.short_stores1 WHERE name = $1";
        let rows = postgres
            .query("open", select, &[(&name, Type::TEXT)])
            .await
            .map_err(Error::mark_idempotent)?;
        let row = first_row("open", &rows)?;
        let key = column::<&[u8]>("open", row, 1)?.try_into();
        let key = key.map_err(|_| Error::unexpected_reply(BACKEND, "open"))?;

        let store_id = column("open", row, 0)?;
        Ok(Self {
            batches: Batches::new(postgres.clone(), store_id),
            store_id,
            postgres,
            numbering: Numbering::Scattered(Key::from_bytes(key)),
            numbers: Arc::default(),
            spare_numbers: Arc::new(SpareNumbers::new()),
        })
    }

    /// The SQL that creates the tables and functions in `schema`, by default `patterns`, for your own
    /// migrations.
    #[must_use]
    pub fn migration(schema: &str) -> String {
        migration(schema, "url_shortener", MIGRATIONS)
    }

    /// Runs a statement whose first argument is the number of the store. `op` names the operation in errors.
    async fn query(&self, op: &'static str, sql: &str, other_values: &[Value<'_>]) -> Result<Vec<Row>> {
        let store: [Value<'_>; 1] = [(&self.store_id, Type::INT4)];
        self.postgres
            .query(op, sql, &[&store, other_values].concat())
            .await
    }

    /// Like [`query`](Self::query), for a frequent statement that finds its rows by an index.
    async fn query_prepared(
        &self,
        op: &'static str,
        sql: &str,
        other_values: &[Value<'_>],
    ) -> Result<Vec<Row>> {
        let store: [Value<'_>; 1] = [(&self.store_id, Type::INT4)];
        query_prepared(&self.postgres, op, sql, &[&store, other_values].concat()).await
    }

    /// Executes a `WITH` clause, and returns the number of rows of its part `changed`.
    async fn count_changed(&self, op: &'static str, with: &str, other_values: &[Value<'_>]) -> Result<u64> {
        let sql = format!("{with} SELECT count(*), {WAIT_FOR_STANDBYS} FROM changed");
        let rows = self.query(op, &sql, other_values).await?;
        Ok(column::<i64>(op, first_row(op, &rows)?, 0)?.unsigned_abs())
    }

    /// Runs a read-only statement like [`query`](Self::query), and marks its errors as safe to retry.
    async fn select(&self, op: &'static str, sql: &str, other_values: &[Value<'_>]) -> Result<Vec<Row>> {
        self.query(op, sql, other_values)
            .await
            .map_err(Error::mark_idempotent)
    }

    /// Identifies these links among all others, including those with the same name on another server.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.numbering.id()
    }

    /// The next code that is not offensive; `None` if all are given out.
    async fn next_code(&self) -> Result<Option<Code>> {
        // Held over the round trip, so that concurrent calls take one range.
        let mut numbers = self.numbers.lock().await;
        loop {
            let Some(number) = numbers.next() else {
                *numbers = self.reserve_numbers(numbers.end).await?;
                continue;
            };

            if is_ahead(number) {
                let (_, code) = self.spare_numbers.take(self.numbering);
                return Ok(Some(code));
            }

            let Some(code) = self.numbering.code(number) else {
                return Ok(None);
            };
            if !is_barred(&code) {
                return Ok(Some(code));
            }
        }
    }

    /// Calls `short_create1` for one link, and returns its result.
    async fn create_alone(&self, code: Code, new: &NewLink<'_>, now: Time) -> Result<Row> {
        let request = new.request.map(|request| request.key);
        let digest = new.request.map_or(0, |request| request.digest.cast_signed());

        // `$1` is the store. Then: the code, whether it is an alias, the owner, the URL, the expiry,
        // whether the link is shared, the time, and the idempotency key with its digest and retention.
        // Times are seconds.
        let values: [Value<'_>; 10] = [
            (&code.as_str(), Type::TEXT),
            (&new.alias.is_some(), Type::BOOL),
            (&new.owner, Type::TEXT),
            (&new.target.as_str(), Type::TEXT),
            (
                &new.expires.map(|expires| seconds(expires).cast_signed()),
                Type::INT8,
            ),
            (&new.is_shared(), Type::BOOL),
            (&seconds(now).cast_signed(), Type::INT8),
            (&request, Type::TEXT),
            (&digest, Type::INT8),
            (&IdempotencyKey::RETENTION_SECS.cast_signed(), Type::INT8),
        ];

        let sql = format!(
            "SELECT outcome, code, {WAIT_FOR_STANDBYS}
             FROM patterns.short_create1($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)"
        );
        let mut rows = self.query_prepared("create", &sql, &values).await?;
        rows.pop()
            .ok_or_else(|| Error::unexpected_reply(BACKEND, "create"))
    }

    /// Reserves a range of numbers that no other process gets. It does not begin before `previous_end`, even if a
    /// failover has lost the previous reservation.
    async fn reserve_numbers(&self, previous_end: u64) -> Result<Range<u64>> {
        let sql = "UPDATE patterns.short_stores1 SET next = greatest(next, $3) + $2 WHERE store = $1 RETURNING next";
        let count = NUMBERS_PER_RANGE.cast_signed();
        let lowest = lowest_number().max(previous_end).cast_signed();
        let values: [Value<'_>; 2] = [(&count, Type::INT8), (&lowest, Type::INT8)];
        let rows = self.query("create", sql, &values).await?;

        // The statement returns the counter after the increase, which is the end of the range.
        let end = column::<i64>("create", first_row("create", &rows)?, 0)?.unsigned_abs();
        Ok(end.saturating_sub(NUMBERS_PER_RANGE)..end)
    }

    /// Links of an owner whose position in the order of creation is below `before`: the newest first, each
    /// with that position.
    async fn page(&self, owner: &str, before: i64, limit: usize) -> Result<Vec<(i64, Arc<DetailedLink>)>> {
        let sql = format!(
            "{SELECT_LINK}, place FROM patterns.short_links1
             WHERE store = $1 AND owner = $2 AND place < $3 AND NOT is_removed ORDER BY place DESC LIMIT $4"
        );
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        let values: [Value<'_>; 3] = [(&owner, Type::TEXT), (&before, Type::INT8), (&limit, Type::INT8)];
        let rows = self.select("list", &sql, &values).await?;

        rows.iter()
            // `place` follows the eight columns of `SELECT_LINK`.
            .map(|row| Ok((column("list", row, 8)?, parse_link("list", row)?)))
            .collect()
    }

    /// The position below which a list continues after the link `after`; `None` if there is no such link.
    async fn position_of(&self, owner: &str, after: Option<&Code>) -> Result<Option<i64>> {
        let Some(code) = after else {
            return Ok(Some(i64::MAX));
        };

        let sql =
            "SELECT place FROM patterns.short_links1 WHERE store = (SELECT $1) AND code = $2 AND owner = $3";
        let values: [Value<'_>; 2] = [(&code.as_str(), Type::TEXT), (&owner, Type::TEXT)];
        let rows = self.select("list", sql, &values).await?;
        rows.first().map(|row| column("list", row, 0)).transpose()
    }
}

/// The row of a statement that always returns one.
fn first_row<'a>(op: &'static str, rows: &'a [Row]) -> Result<&'a Row> {
    rows.first().ok_or_else(|| Error::unexpected_reply(BACKEND, op))
}

/// The columns that [`parse_link`] reads.
const SELECT_LINK: &str = "SELECT code, url, owner, created, expires, is_removed, title, passes_query";

fn parse_link(op: &'static str, row: &Row) -> Result<Arc<DetailedLink>> {
    let time = |seconds: i64| from_seconds(seconds.unsigned_abs());
    let link = Arc::new(Link {
        code: parse_code(op, row, 0)?,
        url: column::<&str>(op, row, 1)?.into(),
        owner: column::<&str>(op, row, 2)?.into(),
        created: time(column(op, row, 3)?),
        expires: column::<Option<i64>>(op, row, 4)?.map(time),
        is_removed: column(op, row, 5)?,
    });

    let details = Details {
        title: column::<&str>(op, row, 6)?.into(),
        passes_query: column(op, row, 7)?,
    };
    Ok(Arc::new(DetailedLink { link, details }))
}

fn parse_code(op: &'static str, row: &Row, index: usize) -> Result<Code> {
    Code::new(column(op, row, index)?).ok_or_else(|| Error::unexpected_reply(BACKEND, op))
}

fn parse_clicks(row: &Row) -> Result<Clicks> {
    Ok(Clicks {
        hour: column::<i64>("clicks", row, 0)? as u32,
        referrer: Referrer::from_stored(column("clicks", row, 1)?),
        clicks: column::<i64>("clicks", row, 2)?.unsigned_abs(),
    })
}

impl Store for PostgresStore {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND).durable()
    }

    async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        loop {
            let code = match new.alias {
                Some(alias) => alias,
                None => self.next_code().await?.ok_or_else(|| full(BACKEND))?,
            };

            let row = &match self.batches.create(code, new, now).await? {
                Some(row) => row,
                None => self.create_alone(code, new, now).await?,
            };
            return Ok(match column::<i32>("create", row, 0)? {
                outcome::NEW => Created::New(parse_code("create", row, 1)?),
                outcome::SAME => Created::Same(parse_code("create", row, 1)?),
                outcome::ALIAS_TAKEN => Created::AliasTaken,
                outcome::REQUEST_DIFFERS => Created::RequestDiffers,
                outcome::CODE_IN_USE => {
                    self.spare_numbers.move_elsewhere();
                    continue;
                }
                _ => return Err(Error::unexpected_reply(BACKEND, "create")),
            });
        }
    }

    async fn import(&self, links: &[ImportedLink<'_>]) -> Result<Vec<Created>> {
        bulk::import(self, links).await
    }

    async fn find(&self, code: &Code) -> Result<Option<Arc<Link>>> {
        Ok(self
            .find_detailed(code)
            .await?
            .map(|found| Arc::clone(&found.link)))
    }

    /// Erases the URL, the title and the clicks. The row stays, so that its code or alias remains taken.
    async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        let with = "WITH changed AS (
                UPDATE patterns.short_links1 SET url = '', title = '', is_shared = false, is_removed = true
                WHERE store = (SELECT $1) AND code = $2 AND owner = $3 AND is_removed = (SELECT false) RETURNING code
            ), clicks AS (DELETE FROM patterns.short_clicks1 WHERE store = $1 AND code = $2 AND EXISTS (SELECT FROM changed))";

        let values: [Value<'_>; 2] = [(&code.as_str(), Type::TEXT), (&owner, Type::TEXT)];
        Ok(self.count_changed("remove", with, &values).await? > 0)
    }

    async fn list(&self, owner: &str, after: Option<&Code>, limit: usize) -> Result<Vec<Arc<Link>>> {
        let Some(before) = self.position_of(owner, after).await? else {
            return Ok(Vec::new());
        };

        let page = self.page(owner, before, limit).await?;
        Ok(page
            .into_iter()
            .map(|(_, found)| Arc::clone(&found.link))
            .collect())
    }

    async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        let sql = format!("{SELECT_LINK} FROM patterns.short_links1 WHERE store = $1 AND code = $2");
        let rows = self
            .query_prepared("find", &sql, &[(&code.as_str(), Type::TEXT)])
            .await
            .map_err(Error::mark_idempotent)?;
        rows.first().map(|row| parse_link("find", row)).transpose()
    }

    async fn find_many(&self, codes: &[Code]) -> Result<Vec<Option<Arc<DetailedLink>>>> {
        bulk::find_many(self, codes).await
    }

    async fn change(&self, code: &Code, owner: &str, change: &Change<'_>) -> Result<bool> {
        // A null argument keeps the stored value. A link that gets another URL is no longer shared.
        let sql = "UPDATE patterns.short_links1 SET is_shared = is_shared AND url = coalesce($4, url), url = coalesce($4, url),
                title = coalesce($5, title), passes_query = coalesce($6, passes_query)
             WHERE store = (SELECT $1) AND code = $2 AND owner = $3 AND is_removed = (SELECT false) RETURNING 1";

        let values: [Value<'_>; 5] = [
            (&code.as_str(), Type::TEXT),
            (&owner, Type::TEXT),
            (&change.target.map(Target::as_str), Type::TEXT),
            (&change.title, Type::TEXT),
            (&change.passes_query, Type::BOOL),
        ];
        Ok(!self.query("change", sql, &values).await?.is_empty())
    }

    /// Deletes the row of a removed link with this alias, so that the alias can be used again.
    async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        let with = "WITH changed AS (
                DELETE FROM patterns.short_links1 WHERE store = (SELECT $1) AND code = $2 AND owner = $3 AND is_alias AND is_removed RETURNING code
            ), clicks AS (DELETE FROM patterns.short_clicks1 WHERE store = $1 AND code = $2 AND EXISTS (SELECT FROM changed))";
        let values: [Value<'_>; 2] = [(&alias.as_str(), Type::TEXT), (&owner, Type::TEXT)];
        Ok(self.count_changed("free", with, &values).await? > 0)
    }

    async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        limit: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        let pattern = Pattern::new(text);
        let mut found = Vec::new();
        // An empty text matches every link, so no more than `limit` have to be read.
        let page_size = if text.trim().is_empty() {
            limit
        } else {
            SEARCH_PAGE_SIZE
        };

        // The pattern is matched in this process, so the owner's links are read page by page until enough
        // match.
        let mut before = self.position_of(owner, after).await?;
        while found.len() < limit
            && let Some(start) = before
        {
            let page = self.page(owner, start, page_size).await?;
            before = page.last().map(|(position, _)| *position);
            let matching = page
                .into_iter()
                .map(|(_, link)| link)
                .filter(|link| pattern.matches(link));

            found.extend(matching.take(limit - found.len()));
        }

        Ok(found)
    }

    async fn owners(&self) -> Result<Vec<Box<str>>> {
        // Each step finds the next owner in the index, where `DISTINCT` would read every link.
        let sql = "WITH RECURSIVE owners (name) AS (
                (SELECT owner FROM patterns.short_links1 WHERE store = $1 AND NOT is_removed ORDER BY owner LIMIT 1)
                UNION ALL
                SELECT (SELECT owner FROM patterns.short_links1 WHERE store = $1 AND NOT is_removed AND owner > name
                    ORDER BY owner LIMIT 1)
                FROM owners WHERE name IS NOT NULL
            ) SELECT name FROM owners WHERE name IS NOT NULL";
        let rows = self.select("owners", sql, &[]).await?;
        rows.iter()
            .map(|row| Ok(column::<&str>("owners", row, 0)?.into()))
            .collect()
    }

    async fn reassign(&self, from: &str, to: &str) -> Result<u64> {
        let with = "WITH changed AS (
                UPDATE patterns.short_links1 SET owner = $3, is_shared = false
                WHERE store = $1 AND owner = $2 AND NOT is_removed RETURNING 1
            )";
        self.count_changed("reassign", with, &[(&from, Type::TEXT), (&to, Type::TEXT)])
            .await
    }

    fn identity(&self) -> Option<u32> {
        Some(self.id())
    }

    async fn health(&self) -> Result<()> {
        self.postgres.health().await
    }

    async fn close(&self) -> Result<()> {
        self.batches.close();
        self.postgres.close().await;
        Ok(())
    }
}

impl ClickStore for PostgresStore {
    async fn add(&self, batch: &Batch) -> Result<()> {
        let sums = [batch.offered, batch.counted(), batch.dropped].map(u64::cast_signed);
        let other = Referrer::other();

        // The function takes the rows as one array for each column.
        let rows = &batch.clicks;
        let codes: Vec<&str> = rows.iter().map(|(click, _)| click.code.as_str()).collect();
        let hours: Vec<i64> = rows.iter().map(|(click, _)| click.hour.into()).collect();
        let referrers: Vec<&str> = rows.iter().map(|(click, _)| click.referrer.as_str()).collect();
        let limited: Vec<bool> = rows
            .iter()
            .map(|(click, _)| click.referrer.is_limited())
            .collect();
        let counts: Vec<i64> = rows.iter().map(|(_, count)| count.cast_signed()).collect();

        // The writer and the number identify the batch, so that a repeated batch counts once. The store
        // remembers the last `REMEMBERED` batches of each writer for that. The last two values limit the
        // referrers of an hour: clicks beyond the maximum count under `other`. That applies only to the rows
        // marked in `limited`.
        let values: [Value<'_>; 12] = [
            (&batch.writer.cast_signed(), Type::INT8),
            (&batch.number.cast_signed(), Type::INT8),
            (&batch.is_last, Type::BOOL),
            (&Batch::REMEMBERED.cast_signed(), Type::INT8),
            (&&sums[..], Type::INT8_ARRAY),
            (&codes, Type::TEXT_ARRAY),
            (&hours, Type::INT8_ARRAY),
            (&referrers, Type::TEXT_ARRAY),
            (&limited, Type::BOOL_ARRAY),
            (&counts, Type::INT8_ARRAY),
            (&other.as_str(), Type::TEXT),
            (&(Referrer::MAX_PER_HOUR as i32), Type::INT4),
        ];

        let sql = "SELECT patterns.short_add1($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13)";
        self.query_prepared("add clicks", sql, &values).await.map(drop)
    }

    async fn clicks(&self, code: &Code, hour: u32) -> Result<Vec<Clicks>> {
        let sql = "SELECT hour, referrer, clicks FROM patterns.short_clicks1
             WHERE store = $1 AND code = $2 AND hour >= $3 ORDER BY hour, referrer";
        let values: [Value<'_>; 2] = [(&code.as_str(), Type::TEXT), (&i64::from(hour), Type::INT8)];
        let rows = self.select("clicks", sql, &values).await?;

        rows.iter().map(parse_clicks).collect()
    }

    async fn click_counts(&self, codes: &[Code]) -> Result<Vec<ClickCounts>> {
        bulk::click_counts(self, codes).await
    }

    async fn totals(&self) -> Result<ClickTotals> {
        // The fourth column counts the writers that have not sent their last batch.
        let sql = "SELECT offered, counted, dropped,
                (SELECT count(DISTINCT writer) FROM patterns.short_batches1 WHERE store = $1 AND NOT is_last)
             FROM patterns.short_totals1 WHERE store = $1";

        let rows = self.select("totals", sql, &[]).await?;
        let Some(row) = rows.first() else {
            return Ok(ClickTotals::default());
        };

        let number = |index| column::<i64>("totals", row, index).map(i64::unsigned_abs);
        Ok(ClickTotals {
            offered: number(0)?,
            counted: number(1)?,
            dropped: number(2)?,
            // Clicks wait in the queue of the `Shortener`, which adds their number.
            waiting: 0,
            open_writers: number(3)?,
        })
    }
}
