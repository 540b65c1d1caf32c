//! Links in a directory of this machine, in SQLite. [`schema`] has the tables.
//!
//! Each operation is a closure that [`Disk`] runs on a thread of its own, a write in one transaction. The
//! closures therefore own their arguments.
//!
//! Each link has a *number*, of which its code is made unless it has an *alias*, and a *position* in the order of
//! creation. The two differ only for a [spare number](crate::rewind). A link `is_shared` if every request of its owner for its URL gets it. A removed link keeps its
//! row, so that its code is not given out again.

use std::sync::Arc;

use backends::{__private::disk::rusqlite::params, Disk, Result};
use clock::Time;

use self::{
    create::{Numbers, OwnedNewLink},
    rows::{Cursor, LIST, SELECT_LINK, TITLE, URL, find, number_of, parse_code, parse_detailed, parse_link},
    schema::{ADDITIONS, MIGRATIONS},
};
use super::{
    ClickTotals, Clicks, Code, Created, DetailedLink, Key, Link, Numbering,
    backend::{Batch, Capability, Change, ClickCounts, ClickStore, ImportedLink, NewLink, Store},
    details::Pattern,
    rewind::SpareNumbers,
    store::full,
};

mod clicks;
mod create;
mod rows;
mod schema;

/// The number of links that a search reads from one snapshot. A long read would let the write-ahead log grow.
const SEARCH_PAGE_SIZE: usize = 256;

/// Stores links in a directory of this machine. Acknowledged writes survive `kill -9` and a power cut.
///
/// Codes are scattered by a key that is created with the directory and stored in it. Several processes may
/// share a directory. Every look-up reads the disk; put a [`Cached`](super::Cached) in front of it.
#[derive(Clone, Debug)]
pub struct DiskStore {
    disk: Disk,
    numbering: Numbering,
    spare_numbers: Arc<SpareNumbers>,
}

impl DiskStore {
    /// Opens the links in a directory, which other patterns may use too.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// [`Unsupported`](backends::ErrorKind::Unsupported) if a newer release has written the directory;
    /// otherwise if it cannot be read or written.
    pub async fn open(disk: Disk) -> Result<Self> {
        disk.migrate("url_shortener", MIGRATIONS).await?;
        disk.migrate("url_shortener_additions", ADDITIONS).await?;

        // The key turns the numbers of links into codes, so it must never change. The new one is stored only
        // if there is none yet.
        let new_key = Key::random().to_bytes();
        let key = disk.write("open", move |connection| {
            connection.execute("INSERT OR IGNORE INTO short_key VALUES (1, ?1)", [new_key])?;
            connection.query_row("SELECT key FROM short_key", [], |row| row.get(0))
        });
        let numbering = Numbering::Scattered(Key::from_bytes(key.await?));

        Ok(Self {
            disk,
            numbering,
            spare_numbers: Arc::new(SpareNumbers::new()),
        })
    }

    /// The source of numbers for one transaction.
    fn numbers(&self) -> Numbers {
        Numbers::new(self.numbering, Arc::clone(&self.spare_numbers))
    }
}

impl Store for DiskStore {
    fn capability(&self) -> Capability {
        Capability::new("disk").durable()
    }

    async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        let numbers = self.numbers();
        let new = OwnedNewLink::new(new, now);

        let created = self
            .disk
            .write("create", move |connection| new.create_once(connection, numbers));
        // `None` means that the store has no code left.
        created.await?.ok_or_else(|| full("disk"))
    }

    async fn import(&self, links: &[ImportedLink<'_>]) -> Result<Vec<Created>> {
        let numbers = self.numbers();
        let links: Vec<_> = links.iter().map(OwnedNewLink::imported).collect();

        let created = self.disk.write("import", move |connection| {
            create::create_all(connection, numbers, &links)
        });
        created.await?.ok_or_else(|| full("disk"))
    }

    async fn find(&self, code: &Code) -> Result<Option<Arc<Link>>> {
        Ok(self
            .find_detailed(code)
            .await?
            .map(|found| Arc::clone(&found.link)))
    }

    async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        let code = *code;
        let numbering = self.numbering;
        let owner = owner.to_owned();

        let removed = self.disk.write("remove", move |connection| {
            let Some(number) = number_of(connection, numbering, &code)? else {
                return Ok(false);
            };

            let sql = "UPDATE short_links SET url = '', title = '', is_shared = 0, is_removed = 1
                WHERE number = ?1 AND owner = ?2 AND NOT is_removed";
            let changed_rows = connection
                .prepare_cached(sql)?
                .execute(params![number.cast_signed(), owner])?;
            let is_removed = changed_rows > 0;

            if is_removed {
                clicks::delete(connection, &code)?;
            }
            Ok(is_removed)
        });

        removed.await
    }

    async fn list(&self, owner: &str, after: Option<&Code>, limit: usize) -> Result<Vec<Arc<Link>>> {
        let owner = owner.to_owned();
        let after = after.copied();
        let numbering = self.numbering;
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);

        let links = self.disk.read("list", move |connection| {
            let Some(cursor) = Cursor::after(connection, numbering, after.as_ref())? else {
                return Ok(Vec::new());
            };

            let mut statement = connection.prepare_cached(&format!("{SELECT_LINK} {LIST} LIMIT ?4"))?;
            let links = statement
                .query_map(params![owner, cursor.position, cursor.number, limit], |row| {
                    parse_link(row, numbering)
                })?;

            links.collect()
        });

        links.await
    }

    async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        let code = *code;
        let numbering = self.numbering;

        self.disk
            .read("find", move |connection| find(connection, numbering, &code))
            .await
    }

    async fn find_many(&self, codes: &[Code]) -> Result<Vec<Option<Arc<DetailedLink>>>> {
        let codes = codes.to_vec();
        let numbering = self.numbering;

        let found = self.disk.read("find", move |connection| {
            // Without a transaction, each statement would lock and unlock the file.
            let snapshot = connection.unchecked_transaction()?;
            codes
                .iter()
                .map(|code| find(&snapshot, numbering, code))
                .collect()
        });

        found.await
    }

    async fn change(&self, code: &Code, owner: &str, change: &Change<'_>) -> Result<bool> {
        let code = *code;
        let numbering = self.numbering;
        let owner = owner.to_owned();
        let url = change.target.map(|target| target.as_str().to_owned());
        let title = change.title.map(str::to_owned);
        let passes_query = change.passes_query;

        let changed = self.disk.write("change", move |connection| {
            let Some(number) = number_of(connection, numbering, &code)? else { return Ok(false) };

            // A value that is NULL leaves its column unchanged. A link that gets another URL stops being
            // shared, so that requests for the old URL no longer get it.
            let sql = "UPDATE short_links SET is_shared = is_shared AND url = coalesce(?3, url),
                url = coalesce(?3, url), title = coalesce(?4, title), passes_query = coalesce(?5, passes_query)
                WHERE number = ?1 AND owner = ?2 AND NOT is_removed";
            let values = params![number.cast_signed(), owner, url, title, passes_query];
            Ok(connection.prepare_cached(sql)?.execute(values)? > 0)
        });

        changed.await
    }

    /// Deletes the row that a removed link has left, so that its alias can be used again.
    async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        let alias = *alias;
        let owner = owner.to_owned();

        let freed = self.disk.write("free", move |connection| {
            let sql = "DELETE FROM short_links WHERE alias = ?1 AND owner = ?2 AND is_removed";
            let deleted_rows = connection
                .prepare_cached(sql)?
                .execute([alias.as_str(), &owner])?;
            let is_freed = deleted_rows > 0;

            if is_freed {
                // Clicks may have arrived after the link was removed.
                clicks::delete(connection, &alias)?;
            }

            Ok(is_freed)
        });

        freed.await
    }

    async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        limit: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        let owner = owner.to_owned();
        let after = after.copied();
        let numbering = self.numbering;
        let pattern = Pattern::new(text);

        let found = self.disk.read("search", move |connection| {
            let Some(cursor) = Cursor::after(connection, numbering, after.as_ref())? else {
                return Ok(Vec::new());
            };

            let mut statement = connection.prepare_cached(&format!("{SELECT_LINK} {LIST}"))?;
            let mut rows = statement.query(params![owner, cursor.position, cursor.number])?;
            let mut found = Vec::new();
            let mut scanned = 0;

            while found.len() < limit
                && let Some(row) = rows.next()?
            {
                let url = row.get_ref(URL)?.as_str()?;
                let title = row.get_ref(TITLE)?.as_str()?;

                if pattern.is_in(url, title, || parse_code(row, numbering).ok()) {
                    found.push(parse_detailed(row, numbering)?);
                }

                scanned += 1;
                if scanned % SEARCH_PAGE_SIZE == 0 {
                    let cursor = Cursor::of(row)?;
                    drop(rows);
                    rows = statement.query(params![owner, cursor.position, cursor.number])?;
                }
            }

            Ok(found)
        });

        found.await
    }

    async fn owners(&self) -> Result<Vec<Box<str>>> {
        let owners = self.disk.read("owners", |connection| {
            // Each step finds the next owner in the index, where `DISTINCT` would read every link.
            let sql = "WITH RECURSIVE owners (name) AS (
                    SELECT min(owner) FROM short_links WHERE NOT is_removed
                    UNION ALL
                    SELECT (SELECT min(owner) FROM short_links WHERE NOT is_removed AND owner > name)
                    FROM owners WHERE name IS NOT NULL
                ) SELECT name FROM owners WHERE name IS NOT NULL";
            let mut select = connection.prepare_cached(sql)?;
            select.query_map([], |row| row.get(0))?.collect()
        });

        owners.await
    }

    async fn reassign(&self, from: &str, to: &str) -> Result<u64> {
        let from = from.to_owned();
        let to = to.to_owned();

        let moved = self.disk.write("reassign", move |connection| {
            // The links stop being shared, since the new owner may already have a shared link for the same
            // URL.
            let sql = "UPDATE short_links SET owner = ?2, is_shared = 0 WHERE owner = ?1 AND NOT is_removed";
            connection.prepare_cached(sql)?.execute([&from, &to])
        });

        Ok(moved.await? as u64)
    }

    fn identity(&self) -> Option<u32> {
        None
    }

    async fn health(&self) -> Result<()> {
        self.disk.health().await
    }

    async fn close(&self) -> Result<()> {
        self.disk.close().await;
        Ok(())
    }
}

impl ClickStore for DiskStore {
    async fn add(&self, batch: &Batch) -> Result<()> {
        let batch = batch.clone();
        self.disk
            .write("add clicks", move |connection| clicks::add(connection, &batch))
            .await
    }

    async fn clicks(&self, code: &Code, hour: u32) -> Result<Vec<Clicks>> {
        let code = *code;
        self.disk
            .read("clicks", move |connection| {
                clicks::of_link(connection, &code, hour)
            })
            .await
    }

    async fn click_counts(&self, codes: &[Code]) -> Result<Vec<ClickCounts>> {
        let codes = codes.to_vec();
        self.disk
            .read("clicks", move |connection| clicks::counts(connection, &codes))
            .await
    }

    async fn totals(&self) -> Result<ClickTotals> {
        self.disk.read("totals", clicks::totals).await
    }
}
