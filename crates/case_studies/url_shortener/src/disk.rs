//! Links in a folder of this machine. Feature `disk`.

use std::sync::Arc;

use backends::{Disk, Result, rusqlite_0_39::rusqlite};
use clock::Time;
use rusqlite::{Connection, OptionalExtension, Row, params};

use super::{
    Batch, Capability, Change, ClickStore, ClickTotals, Clicks, Code, Created, DetailedLink, Details, Key,
    Link, NewLink, Numbering, Referrer, Request, Store,
    details::Pattern,
    store::full,
    system::{from_seconds, seconds},
    words::is_barred,
};

/// The migrations, in order. Append to them, and never change an earlier one.
const STEPS: &[&str] = &[
    "
CREATE TABLE short_key (one INTEGER PRIMARY KEY CHECK (one = 1), key BLOB NOT NULL) STRICT;
CREATE TABLE short_links (
    number INTEGER PRIMARY KEY,
    alias TEXT UNIQUE,
    owner TEXT NOT NULL,
    url TEXT NOT NULL,
    created INTEGER NOT NULL,
    expires INTEGER,
    is_shared INTEGER NOT NULL,
    is_removed INTEGER NOT NULL DEFAULT 0
) STRICT;
CREATE UNIQUE INDEX short_links_shared ON short_links (owner, url) WHERE is_shared;
CREATE INDEX short_links_owner ON short_links (owner, number) WHERE NOT is_removed;
CREATE TABLE short_requests (
    owner TEXT NOT NULL,
    key TEXT NOT NULL,
    digest INTEGER NOT NULL,
    code TEXT NOT NULL,
    is_new INTEGER NOT NULL,
    at INTEGER NOT NULL,
    PRIMARY KEY (owner, key)
) STRICT, WITHOUT ROWID;
CREATE INDEX short_requests_at ON short_requests (at);
CREATE TABLE short_clicks (
    code TEXT NOT NULL,
    hour INTEGER NOT NULL,
    referrer TEXT NOT NULL,
    clicks INTEGER NOT NULL,
    PRIMARY KEY (code, hour, referrer)
) STRICT, WITHOUT ROWID;
CREATE TABLE short_click_totals (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    offered INTEGER NOT NULL,
    counted INTEGER NOT NULL,
    dropped INTEGER NOT NULL
) STRICT;
INSERT INTO short_click_totals VALUES (1, 0, 0, 0);
CREATE TABLE short_click_batches (
    writer INTEGER NOT NULL,
    number INTEGER NOT NULL,
    is_last INTEGER NOT NULL,
    PRIMARY KEY (writer, number)
) STRICT, WITHOUT ROWID;
",
    "
ALTER TABLE short_links ADD COLUMN title TEXT NOT NULL DEFAULT '';
ALTER TABLE short_links ADD COLUMN passes_query INTEGER NOT NULL DEFAULT 0;
",
];

/// Stores links in a folder of this machine. Acknowledged writes survive `kill -9` and a power cut.
///
/// Codes are scattered by a key that is created with the folder and stored in it. Several processes may share
/// a folder. Every look-up reads the disk; put a [`Cached`](super::Cached) in front of it.
#[derive(Clone, Debug)]
pub struct DiskStore {
    disk: Disk,
    numbering: Numbering,
}

impl DiskStore {
    /// Opens the links in a folder, which other patterns may use too.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// `Unsupported` if a newer release has written the folder; otherwise the errors of the disk.
    pub async fn open(disk: Disk) -> Result<Self> {
        disk.migrate("url_shortener", STEPS).await?;
        let new = Key::random().to_bytes();
        let key = disk.write("open", move |connection| {
            connection.execute("INSERT OR IGNORE INTO short_key VALUES (1, ?1)", [new])?;
            connection.query_row("SELECT key FROM short_key", [], |row| row.get(0))
        });
        let numbering = Numbering::Scattered(Key::from_bytes(key.await?));

        Ok(Self { disk, numbering })
    }
}

/// The contents of a new link, owned for the writer thread.
struct OwnedNewLink {
    owner: String,
    url: String,
    alias: Option<Code>,
    expires: Option<u64>,
    is_shared: bool,
    now: u64,
}

/// These methods run in one write transaction.
impl OwnedNewLink {
    fn create(&self, connection: &Connection, numbering: Numbering) -> rusqlite::Result<Option<Created>> {
        match &self.alias {
            Some(alias) => self.create_named(connection, numbering, alias),
            None if self.is_shared => match self.shared(connection)? {
                Some(number) => Ok(numbering.code(number).map(Created::Same)),
                None => self.insert(connection, numbering),
            },
            None => self.insert(connection, numbering),
        }
    }

    /// The number of the shared link that the owner has for this URL.
    fn shared(&self, connection: &Connection) -> rusqlite::Result<Option<u64>> {
        let sql = "SELECT number FROM short_links WHERE owner = ?1 AND url = ?2 AND is_shared";
        let number = connection
            .prepare_cached(sql)?
            .query_row(params![self.owner, self.url], |row| unsigned(row, 0));
        number.optional()
    }

    fn create_named(
        &self,
        connection: &Connection,
        numbering: Numbering,
        alias: &Code,
    ) -> rusqlite::Result<Option<Created>> {
        let sql = "SELECT owner = ?2 AND url = ?3 AND expires IS NULL AND NOT is_removed FROM short_links WHERE alias = ?1";
        let mut statement = connection.prepare_cached(sql)?;
        let is_same: Option<bool> = statement
            .query_row(params![alias.as_str(), self.owner, self.url], |row| row.get(0))
            .optional()?;

        match is_same {
            Some(true) if self.expires.is_none() => return Ok(Some(Created::Same(*alias))),
            Some(_) => return Ok(Some(Created::AliasTaken)),
            None => {}
        }

        // The alias may be the code of a number that was assigned or skipped before.
        let next = next(connection)?;
        if numbering.number(alias).is_some_and(|number| number < next) {
            return Ok(Some(Created::AliasTaken));
        }
        self.insert(connection, numbering)
    }

    /// Inserts the link under the next number whose code is neither an alias nor offensive; `None` if no
    /// number is left.
    fn insert(&self, connection: &Connection, numbering: Numbering) -> rusqlite::Result<Option<Created>> {
        let mut is_alias = connection.prepare_cached("SELECT 1 FROM short_links WHERE alias = ?1")?;
        let mut number = next(connection)?;
        let code = loop {
            let Some(code) = numbering.code(number) else {
                return Ok(None);
            };

            if !is_barred(&code) && !is_alias.exists([code.as_str()])? {
                break code;
            }
            number += 1;
        };

        let sql = "INSERT INTO short_links (number, alias, owner, url, created, expires, is_shared) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)";
        let alias = self.alias.as_ref().map(Code::as_str);

        let row = params![
            number.cast_signed(),
            alias,
            self.owner,
            self.url,
            self.now.cast_signed(),
            self.expires.map(u64::cast_signed),
            self.is_shared,
        ];

        connection.prepare_cached(sql)?.execute(row)?;
        Ok(Some(Created::New(self.alias.unwrap_or(code))))
    }
}

/// The next free number, above all rows. Only rows of aliases are ever deleted, and no code was made of their
/// numbers.
fn next(connection: &Connection) -> rusqlite::Result<u64> {
    let sql = "SELECT coalesce(max(number) + 1, 0) FROM short_links";
    connection
        .prepare_cached(sql)?
        .query_row([], |row| unsigned(row, 0))
}

/// Calls `create` once for each request key of an owner; a repetition gets the first answer.
fn once(
    connection: &Connection,
    owner: &str,
    (key, digest): (&str, i64),
    now: u64,
    create: impl FnOnce() -> rusqlite::Result<Option<Created>>,
) -> rusqlite::Result<Option<Created>> {
    let old = now.saturating_sub(Request::KEPT);
    connection
        .prepare_cached("DELETE FROM short_requests WHERE at <= ?1")?
        .execute([old.cast_signed()])?;

    let sql = "SELECT digest, code, is_new FROM short_requests WHERE owner = ?1 AND key = ?2";
    let mut statement = connection.prepare_cached(sql)?;

    let read = |row: &Row<'_>| Ok((row.get::<_, i64>(0)?, code(row, 1)?, row.get::<_, bool>(2)?));
    if let Some((other, code, is_new)) = statement.query_row([owner, key], read).optional()? {
        let created = if is_new {
            Created::New(code)
        } else {
            Created::Same(code)
        };

        return Ok(Some(if other == digest {
            created
        } else {
            Created::RequestDiffers
        }));
    }

    let created = create()?;
    if let Some(code) = created.and_then(|created| created.code()) {
        let is_new = matches!(created, Some(Created::New(_)));
        let row = params![owner, key, digest, code.as_str(), is_new, now.cast_signed()];
        connection
            .prepare_cached("INSERT INTO short_requests VALUES (?1, ?2, ?3, ?4, ?5, ?6)")?
            .execute(row)?;
    }

    Ok(created)
}

/// The query that [`link`] reads a link from.
const LINK: &str =
    "SELECT number, alias, url, owner, created, expires, is_removed, title, passes_query FROM short_links";

fn detailed(row: &Row<'_>, numbering: Numbering) -> rusqlite::Result<Arc<DetailedLink>> {
    let details = Details {
        title: row.get(7)?,
        passes_query: row.get(8)?,
    };
    Ok(Arc::new(DetailedLink {
        link: link(row, numbering)?,
        details,
    }))
}

/// The code of the link in a row, or its alias.
fn own_code(row: &Row<'_>, numbering: Numbering) -> rusqlite::Result<Code> {
    let code = match row.get_ref(1)?.as_str_or_null()? {
        Some(alias) => Code::new(alias),
        None => numbering.code(unsigned(row, 0)?),
    };
    code.ok_or(rusqlite::Error::IntegralValueOutOfRange(0, i64::MAX))
}

fn link(row: &Row<'_>, numbering: Numbering) -> rusqlite::Result<Arc<Link>> {
    Ok(Arc::new(Link {
        code: own_code(row, numbering)?,
        url: row.get(2)?,
        owner: row.get(3)?,
        created: from_seconds(unsigned(row, 4)?),
        expires: row
            .get::<_, Option<i64>>(5)?
            .map(|expires| from_seconds(expires.cast_unsigned())),
        is_removed: row.get(6)?,
    }))
}

fn code(row: &Row<'_>, column: usize) -> rusqlite::Result<Code> {
    let text = row.get_ref(column)?.as_str()?;
    Code::new(text).ok_or(rusqlite::Error::IntegralValueOutOfRange(column, i64::MAX))
}

/// The number of the link that `code` leads to.
fn number(connection: &Connection, numbering: Numbering, code: &Code) -> rusqlite::Result<Option<u64>> {
    if let Some(number) = numbering.number(code) {
        let sql = "SELECT 1 FROM short_links WHERE number = ?1 AND alias IS NULL";
        if connection.prepare_cached(sql)?.exists([number.cast_signed()])? {
            return Ok(Some(number));
        }
    }

    let sql = "SELECT number FROM short_links WHERE alias = ?1";
    connection
        .prepare_cached(sql)?
        .query_row([code.as_str()], |row| unsigned(row, 0))
        .optional()
}

/// Converts a signed SQL integer. All values here are below 2^63.
fn unsigned(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    row.get(column).map(i64::cast_unsigned)
}

/// The number of the link behind which a list continues; `None` if there is no such link.
fn start(
    connection: &Connection,
    numbering: Numbering,
    after: Option<&Code>,
) -> rusqlite::Result<Option<u64>> {
    match after {
        None => Ok(Some(Numbering::CODES)),
        Some(code) => number(connection, numbering, code),
    }
}

impl Store for DiskStore {
    fn capability(&self) -> Capability {
        Capability::new("disk").durable()
    }

    async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        let numbering = self.numbering;
        let request = new
            .request
            .map(|request| (request.key.to_owned(), request.digest.cast_signed()));

        let new = OwnedNewLink {
            owner: new.owner.to_owned(),
            url: new.target.as_str().to_owned(),
            alias: new.alias,
            expires: new.expires.map(seconds),
            is_shared: new.is_shared(),
            now: seconds(now),
        };

        let created = self.disk.write("create", move |connection| match &request {
            Some((key, digest)) => once(connection, &new.owner, (key, *digest), new.now, || {
                new.create(connection, numbering)
            }),
            None => new.create(connection, numbering),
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
            let Some(number) = number(connection, numbering, &code)? else { return Ok(false) };
            let sql = "UPDATE short_links SET url = '', title = '', is_shared = 0, is_removed = 1 WHERE number = ?1 AND owner = ?2 AND NOT is_removed";

            let is_removed = connection.prepare_cached(sql)?.execute(params![number.cast_signed(), owner])? > 0;
            if is_removed {
                connection.prepare_cached("DELETE FROM short_clicks WHERE code = ?1")?.execute([code.as_str()])?;
            }
            Ok(is_removed)
        });

        removed.await
    }

    async fn list(&self, owner: &str, after: Option<&Code>, most: usize) -> Result<Vec<Arc<Link>>> {
        let owner = owner.to_owned();
        let after = after.copied();
        let numbering = self.numbering;
        let most = i64::try_from(most).unwrap_or(i64::MAX);

        let links = self.disk.read("list", move |connection| {
            let Some(after) = start(connection, numbering, after.as_ref())? else {
                return Ok(Vec::new());
            };

            let sql = format!(
                "{LINK} WHERE owner = ?1 AND number < ?2 AND NOT is_removed ORDER BY number DESC LIMIT ?3"
            );
            let mut statement = connection.prepare_cached(&sql)?;
            let links = statement.query_map(params![owner, after.cast_signed(), most], |row| {
                link(row, numbering)
            })?;

            links.collect()
        });

        links.await
    }

    async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        let code = *code;
        let numbering = self.numbering;

        let found = self.disk.read("find", move |connection| {
            let Some(number) = number(connection, numbering, &code)? else {
                return Ok(None);
            };

            let mut statement = connection.prepare_cached(&format!("{LINK} WHERE number = ?1"))?;
            statement
                .query_row([number.cast_signed()], |row| detailed(row, numbering))
                .optional()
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
            let Some(number) = number(connection, numbering, &code)? else { return Ok(false) };
            let sql = "UPDATE short_links SET is_shared = is_shared AND url = coalesce(?3, url), url = coalesce(?3, url),
                title = coalesce(?4, title), passes_query = coalesce(?5, passes_query)
                WHERE number = ?1 AND owner = ?2 AND NOT is_removed";
            let values = params![number.cast_signed(), owner, url, title, passes_query];
            Ok(connection.prepare_cached(sql)?.execute(values)? > 0)
        });

        changed.await
    }

    async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        let alias = *alias;
        let owner = owner.to_owned();

        let freed = self.disk.write("free", move |connection| {
            let sql = "DELETE FROM short_links WHERE alias = ?1 AND owner = ?2 AND is_removed";
            let is_freed = connection
                .prepare_cached(sql)?
                .execute([alias.as_str(), &owner])?
                > 0;

            if is_freed {
                // Clicks may have arrived after the link was removed.
                connection
                    .prepare_cached("DELETE FROM short_clicks WHERE code = ?1")?
                    .execute([alias.as_str()])?;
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
        most: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        let owner = owner.to_owned();
        let after = after.copied();
        let numbering = self.numbering;
        let pattern = Pattern::new(text);

        let found = self.disk.read("search", move |connection| {
            let Some(after) = start(connection, numbering, after.as_ref())? else {
                return Ok(Vec::new());
            };

            let sql =
                format!("{LINK} WHERE owner = ?1 AND number < ?2 AND NOT is_removed ORDER BY number DESC");
            let mut statement = connection.prepare_cached(&sql)?;
            let mut rows = statement.query(params![owner, after.cast_signed()])?;
            let mut found = Vec::new();
            let fits_code = pattern.fits_code();

            while found.len() < most
                && let Some(row) = rows.next()?
            {
                let is_found = pattern.is_in(row.get_ref(2)?.as_str()?, row.get_ref(7)?.as_str()?)
                    || fits_code && pattern.is_in_code(&own_code(row, numbering)?);
                if is_found {
                    found.push(detailed(row, numbering)?);
                }
            }

            Ok(found)
        });

        found.await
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
            .write("add clicks", move |connection| add(connection, &batch))
            .await
    }

    async fn clicks(&self, code: &Code, hour: u32) -> Result<Vec<Clicks>> {
        let code = *code;
        let clicks = self.disk.read("clicks", move |connection| {
            let sql = "SELECT hour, referrer, clicks FROM short_clicks WHERE code = ?1 AND hour >= ?2 ORDER BY hour, referrer";
            let mut statement = connection.prepare_cached(sql)?;
            let clicks = statement.query_map(params![code.as_str(), hour], |row| {
                let referrer = Referrer::from_stored(row.get(1)?);
                Ok(Clicks { hour: row.get(0)?, referrer, clicks: unsigned(row, 2)? })
            })?;

            clicks.collect()
        });

        clicks.await
    }

    async fn totals(&self) -> Result<ClickTotals> {
        let totals = self.disk.read("totals", |connection| {
            let sql = "SELECT offered, counted, dropped,
                (SELECT count(DISTINCT writer) FROM short_click_batches WHERE NOT is_last) FROM short_click_totals";
            connection.prepare_cached(sql)?.query_row([], |row| {
                Ok(ClickTotals {
                    offered: unsigned(row, 0)?,
                    counted: unsigned(row, 1)?,
                    dropped: unsigned(row, 2)?,
                    waiting: 0,
                    open_writers: unsigned(row, 3)?,
                })
            })
        });

        totals.await
    }
}

fn add(connection: &Connection, batch: &Batch) -> rusqlite::Result<()> {
    let [writer, number, remembered] = [batch.writer, batch.number, Batch::REMEMBERED].map(u64::cast_signed);
    // A repeated batch that is too old to be remembered was added before.
    let sql = "SELECT 1 FROM short_click_batches WHERE writer = ?1 AND (number > ?2 AND is_last OR number > ?2 + ?3)";

    if connection
        .prepare_cached(sql)?
        .exists([writer, number, remembered])?
    {
        return Ok(());
    }

    let sql = "INSERT OR IGNORE INTO short_click_batches VALUES (?1, ?2, ?3)";
    let is_new = connection
        .prepare_cached(sql)?
        .execute(params![writer, number, batch.is_last])?
        > 0;

    if !is_new {
        return Ok(());
    }

    let first = if batch.is_last {
        number
    } else {
        number - remembered
    };

    let sql = "DELETE FROM short_click_batches WHERE writer = ?1 AND number < ?2";
    connection.prepare_cached(sql)?.execute([writer, first])?;
    let sql =
        "SELECT count(*), coalesce(max(referrer = ?3), 0) FROM short_clicks WHERE code = ?1 AND hour = ?2";
    let mut known = connection.prepare_cached(sql)?;
    let sql = "INSERT INTO short_clicks VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO UPDATE SET clicks = clicks + excluded.clicks";

    let mut insert = connection.prepare_cached(sql)?;
    for (click, count) in &batch.clicks {
        let code = click.code.as_str();
        let other = Referrer::other();
        let read = |row: &Row<'_>| Ok((unsigned(row, 0)?, row.get::<_, bool>(1)?));
        let (rows, is_known) = known.query_row(params![code, click.hour, click.referrer.as_str()], read)?;
        let is_own = is_known || rows < Referrer::MOST as u64 || !click.referrer.is_limited();
        let referrer = if is_own { &click.referrer } else { &other };
        insert.execute(params![code, click.hour, referrer.as_str(), count.cast_signed()])?;
    }

    let sql = "UPDATE short_click_totals SET offered = offered + ?1, counted = counted + ?2, dropped = dropped + ?3";
    connection
        .prepare_cached(sql)?
        .execute([batch.offered, batch.counted(), batch.dropped].map(u64::cast_signed))?;
    Ok(())
}
