//! Links on ScyllaDB and Cassandra. Feature `scylla`.
//!
//! The tables of the keyspace. Every key includes the name of the store, so any number of stores can share
//! the tables:
//!
//! | table | key | holds | written by |
//! |---|---|---|---|
//! | `short1_stores` | name | the key that scatters codes, and the next number | transactions |
//! | `short1_links` | name, code | a link: owner, URL, number, times, whether it was removed | transactions |
//! | `short1_details` | name, code | the title of a link, and whether it passes on queries | plain writes; the last one wins |
//! | `short1_urls` | name, owner, URL | the code that an owner has for a URL | transactions |
//! | `short1_requests` | name, owner, key of the request | the answer to the request, for two days | transactions |
//! | `short1_owners` | name, owner, part; number | the codes of an owner, the newest first | plain writes, timestamps 1 and 2 |
//! | `short1_parts` | name, kind, key; part | the partitions of an owner's links, or of a link's clicks | plain writes, timestamp 1 |
//! | `short1_clicks` | name, code, part; hour, writer | the clicks of a writer and hour, by referrer | plain writes, timestamp by batch |
//! | `short1_writers` | name; writer | the totals of a writer; static: the sum over ended writers | both, see below |
//!
//! # Why nothing is lost or duplicated
//!
//! - Processes take numbers in ranges, and use each range for a second at most, so numbers grow with time
//!   across all processes. Unused numbers are gaps.
//! - A link is created in three steps: claim its code, claim the URL for the owner, and list the link. A
//!   process that dies after the first step leaves a code that was never returned to a caller. If it dies
//!   after the second, the next request for the URL finds the link and lists it. A process that finds the URL
//!   claimed by another deletes its own code.
//! - A link is removed in three steps too: free the URL, disable the link, and remove it from the list.
//! - Each transaction marks its row with a unique number. If its answer is lost, it is repeated, and the row
//!   shows whether it was applied.
//! - A link gets another URL in two steps: free the old URL, and write the new one.
//! - An alias that becomes available again keeps its partitions: only the rows of clicks are deleted, each at
//!   the timestamp of its last batch, so that they do not hide later ones. For an alias that an earlier
//!   release has removed, this holds once the database has purged its tombstones, after `gc_grace_seconds`.
//! - No cell is written both by transactions and by plain writes, and plain writes set their own timestamps,
//!   so the clocks of clients and servers do not matter. A list entry is written at timestamp 1 and deleted
//!   at 2, so it cannot come back.
//! - Partitions are bounded: one holds the links of an owner from a range of 4 million numbers, or the clicks
//!   on a link in 30 days.
//!
//! # Clicks
//!
//! A row holds everything that one writer has counted in an hour, and the number of the last batch that it
//! includes. The batches of a writer arrive in order, so a row after a batch is the same whichever process
//! adds the batch, and however often. The row is written with the number of the batch as its timestamp, so an
//! earlier state never replaces a later one, and no transaction is needed. A transaction adds up the writers
//! that have ended and deletes their rows; a batch that is repeated more than a month later would count again
//! in the totals.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use ::scylla::{
    serialize::row::SerializeRow,
    statement::prepared::PreparedStatement,
    value::{CqlTimestamp, MaybeUnset},
};
use backends::{Cql, Error, ErrorKind, Result, Retry, text::check_name};
use clock::Time;
use tokio::sync::Mutex;

use super::{
    Capability, Change, Code, Created, DetailedLink, Details, Key, Link, NewLink, Numbering, Request, Store,
    Target,
    details::Pattern,
    store::full,
    system::{from_seconds, seconds},
    words::is_barred,
};

mod clicks;
mod numbers;
mod tables;

use numbers::Range;
use tables::Statements;

const BACKEND: &str = "scylla";
/// How often a transaction is attempted if its answer is lost.
const ATTEMPTS: usize = 4;
/// The range of link numbers of an owner that share a partition.
const PART: u64 = 1 << 22;
/// The most links that one statement reads; ScyllaDB accepts no more keys.
const AT_ONCE: usize = 100;

/// Stores links in ScyllaDB or Cassandra, for any number of processes. Clones share the connection.
///
/// Creating a link takes two transactions, and one more each second to take numbers. A process that dies in
/// between may leave a code that was never returned to a caller. Acknowledged writes are on a majority of the
/// replicas. Every look-up asks the server; put a `Cached` in front of it.
///
/// The keyspace must allow transactions: if ScyllaDB refuses them for tablets, create it
/// `WITH tablets = {'enabled': false}`.
#[derive(Clone)]
pub struct CqlStore(Arc<Inner>);

struct Inner {
    cql: Cql,
    name: Box<str>,
    numbering: Numbering,
    statements: Statements,
    range: Mutex<Range>,
    /// Locks by owner and URL, so that requests of one process for the same link do not compete in the
    /// database.
    locks: Box<[Mutex<()>]>,
    hasher: RandomState,
}

/// A link as it is stored.
struct Stored {
    link: Link,
    number: u64,
}

/// Code, owner, URL, number, creation time, expiry, and whether the link was removed.
type Row = (
    String,
    String,
    String,
    i64,
    CqlTimestamp,
    Option<CqlTimestamp>,
    Option<bool>,
);

/// The title of a link, and whether it passes on queries.
type DetailsRow = (Option<String>, Option<bool>);

fn details((title, passes_query): DetailsRow) -> Details {
    Details {
        title: title.unwrap_or_default().into(),
        passes_query: passes_query == Some(true),
    }
}

impl Stored {
    fn read(op: &'static str, (code, owner, url, number, created, expires, is_removed): Row) -> Result<Self> {
        let link = Link {
            code: Code::new(&code).ok_or_else(|| Error::unlike(BACKEND, op))?,
            url: url.into(),
            owner: owner.into(),
            created: time(created),
            expires: expires.map(time),
            is_removed: is_removed == Some(true),
        };

        Ok(Self {
            link,
            number: number.cast_unsigned(),
        })
    }
}

impl CqlStore {
    /// Opens the links with this name in the keyspace of `cql`, and creates missing tables. Codes are
    /// scattered by a key that is created with the first link and stays in the database.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// `Invalid` if the name has characters other than letters, digits, dots, dashes, colons and underscores;
    /// otherwise the errors of the connection.
    pub async fn open(cql: Cql, name: &str) -> Result<Self> {
        check_name("links", name).map_err(|text| Error::new(ErrorKind::Invalid, BACKEND, "open", text))?;

        let mut inner = Inner {
            statements: Box::pin(Statements::new(&cql)).await?,
            cql,
            name: name.into(),
            numbering: Numbering::Sequential,
            range: Mutex::default(),
            locks: (0..1_024).map(|_| Mutex::default()).collect(),
            hasher: RandomState::new(),
        };

        let new = Key::random().to_bytes().to_vec();
        let find = async || {
            inner
                .cql
                .row::<(Vec<u8>,)>("open", &inner.statements.key, (name,))
                .await
        };

        let key = match find().await? {
            Some(key) => Some(key),
            None => {
                inner
                    .transact("open", &inner.statements.begin, (name, new))
                    .await?;
                find().await?
            }
        };

        let key = key
            .and_then(|(key,)| key.try_into().ok())
            .ok_or_else(|| Error::unlike(BACKEND, "open"))?;
        inner.numbering = Numbering::Scattered(Key::from_bytes(key));
        Ok(Self(Arc::new(inner)))
    }

    /// Identifies these links among all others, including those with the same name on another server.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.0.numbering.id()
    }
}

impl Inner {
    /// Returns whether a transaction was applied. It is repeated if its answer is lost, so `false` may also
    /// mean that the first attempt was applied: the row shows which.
    async fn transact(
        &self,
        op: &'static str,
        statement: &PreparedStatement,
        values: impl SerializeRow,
    ) -> Result<bool> {
        let mut attempts = 1;
        loop {
            match self.cql.transact(op, statement, &values).await {
                Err(error) if error.retry() == Retry::Ambiguous && attempts < ATTEMPTS => attempts += 1,
                // An earlier attempt may have been applied.
                Err(error) if attempts > 1 => return Err(error.with_retry(Retry::Ambiguous)),
                done => return done,
            }
        }
    }

    /// Creates a link under its alias, or under the first number whose code is neither taken nor offensive.
    async fn put(&self, new: &NewLink<'_>, now: Time) -> Result<(Created, u64)> {
        let expires = set(new.expires.map(timestamp));
        loop {
            let number = self.number(now).await?;
            let code = match new.alias {
                Some(alias) => alias,
                None => self.numbering.code(number).ok_or_else(|| full(BACKEND))?,
            };

            if new.alias.is_none() && is_barred(&code) {
                continue;
            }

            let url = new.target.as_str();
            let at = timestamp(now);

            let row = (
                &*self.name,
                code.as_str(),
                new.owner,
                url,
                number.cast_signed(),
                at,
                &expires,
            );

            if self.transact("create", &self.statements.put, row).await? {
                return Ok((Created::New(code), number));
            }

            let Some(Stored { link, number: other }) = self.find(&code).await? else {
                continue;
            };

            if other == number {
                return Ok((Created::New(code), number));
            }

            if new.alias.is_some() {
                let is_same = new.is_made(&link, now);
                return Ok((
                    if is_same {
                        Created::Same(code)
                    } else {
                        Created::AliasTaken
                    },
                    other,
                ));
            }
        }
    }

    /// Deletes a link whose code was not returned to any caller. If that fails, the link works, but its code
    /// remains unknown.
    async fn undo(&self, code: &Code, number: u64) {
        let _ = self
            .transact(
                "create",
                &self.statements.undo,
                (&*self.name, code.as_str(), number.cast_signed()),
            )
            .await;
    }

    /// Returns the shared link of an owner and URL, and creates it if necessary.
    async fn share(&self, new: &NewLink<'_>, now: Time) -> Result<(Created, u64)> {
        if let Some(same) = self.claimed(new).await? {
            return Ok(same);
        }

        let lane =
            &self.locks[self.hasher.hash_one((new.owner, new.target.as_str())) as usize % self.locks.len()];
        let _turn = match lane.try_lock() {
            Ok(turn) => turn,
            Err(_) => {
                let turn = lane.lock().await;
                if let Some(same) = self.claimed(new).await? {
                    return Ok(same);
                }
                turn
            }
        };

        let (created, number) = self.put(new, now).await?;
        let Some(code) = created.code() else {
            return Ok((created, number));
        };

        let row = (&*self.name, new.owner, new.target.as_str(), code.as_str());
        loop {
            if self.transact("create", &self.statements.claim, row).await? {
                return Ok((created, number));
            }

            match self.claimed(new).await? {
                Some((same, _)) if same.code() == Some(code) => return Ok((created, number)),
                Some(same) => {
                    self.undo(&code, number).await;
                    return Ok(same);
                }
                // Another link claimed the URL first, and was removed since.
                None => {}
            }
        }
    }

    /// The code that an owner has for a URL, and its number.
    async fn claimed(&self, new: &NewLink<'_>) -> Result<Option<(Created, u64)>> {
        let key = (&*self.name, new.owner, new.target.as_str());
        let Some((code,)) = self
            .cql
            .row::<(String,)>("create", &self.statements.claimed, key)
            .await?
        else {
            return Ok(None);
        };

        let code =
            Code::new(&code).and_then(|code| Some((Created::Same(code), self.numbering.number(&code)?)));
        code.map(Some).ok_or_else(|| Error::unlike(BACKEND, "create"))
    }

    /// The earlier answer to a request, and its time.
    async fn answered(
        &self,
        owner: &str,
        request: &Request<'_>,
        now: Time,
    ) -> Result<(Option<Created>, Option<i64>)> {
        let key = (&*self.name, owner, request.key);
        let found = self
            .cql
            .row::<(i64, String, bool, i64)>("create", &self.statements.answered, key)
            .await?;

        let Some((digest, code, is_new, at)) = found else {
            return Ok((None, None));
        };

        if seconds(now).saturating_sub(at.cast_unsigned()) >= Request::KEPT {
            return Ok((None, Some(at)));
        }

        let code = Code::new(&code).ok_or_else(|| Error::unlike(BACKEND, "create"))?;
        let created = match (digest == request.digest.cast_signed(), is_new) {
            (false, _) => Created::RequestDiffers,
            (true, true) => Created::New(code),
            (true, false) => Created::Same(code),
        };

        Ok((Some(created), Some(at)))
    }

    /// Stores the answer to a request; returns the earlier answer if there is one.
    async fn answer(
        &self,
        owner: &str,
        request: &Request<'_>,
        now: Time,
        (created, code): (Created, Code),
    ) -> Result<Created> {
        loop {
            let (before, at) = self.answered(owner, request, now).await?;
            if let Some(before) = before {
                return Ok(before);
            }

            let is_new = matches!(created, Created::New(_));
            let digest = request.digest.cast_signed();
            let now = seconds(now).cast_signed();

            let row = (
                digest,
                code.as_str(),
                is_new,
                now,
                &*self.name,
                owner,
                request.key,
                at,
            );

            if self.transact("create", &self.statements.answer, row).await? {
                return Ok(created);
            }
        }
    }

    async fn find(&self, code: &Code) -> Result<Option<Stored>> {
        let found = self
            .cql
            .row::<Row>("find", &self.statements.link, (&*self.name, code.as_str()))
            .await?;
        found.map(|row| Stored::read("find", row)).transpose()
    }

    /// The existing links among `codes`, in any order.
    async fn find_all(&self, codes: &[&str]) -> Result<Vec<Stored>> {
        let mut links = Vec::with_capacity(codes.len());
        for codes in codes.chunks(AT_ONCE) {
            let rows = self
                .cql
                .rows::<Row>("list", &self.statements.links, (&*self.name, codes))
                .await?;

            for row in rows {
                links.push(Stored::read("list", row)?);
            }
        }

        Ok(links)
    }

    /// Lists a link among those of its owner.
    async fn show(&self, owner: &str, code: &Code, number: u64) -> Result<()> {
        let part = (number / PART).cast_signed();
        let number = number.cast_signed();

        tokio::try_join!(
            self.cql.write(
                "create",
                &self.statements.show,
                (&*self.name, owner, part, number, code.as_str())
            ),
            self.cql.write(
                "create",
                &self.statements.add_part,
                (&*self.name, OWNER, owner, part)
            ),
        )?;

        Ok(())
    }

    /// Lists the link from the answer to a request: the process that created it may have died before it did
    /// so.
    async fn show_again(&self, owner: &str, answer: Created) -> Result<Created> {
        if let Some(code) = answer.code()
            && let Some(Stored { link, number }) = self.find(&code).await?
            && !link.is_removed
            && *link.owner == *owner
        {
            self.show(owner, &code, number).await?;
        }

        Ok(answer)
    }
}

/// The kinds of partitions in `short1_parts`.
const OWNER: &str = "owner";
const CLICKS: &str = "clicks";

impl Store for CqlStore {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND).durable()
    }

    async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        let inner = &*self.0;
        if let Some(request) = &new.request
            && let (Some(before), _) = inner.answered(new.owner, request, now).await?
        {
            return inner.show_again(new.owner, before).await;
        }

        let (mut created, number) = if new.is_shared() {
            inner.share(new, now).await?
        } else {
            inner.put(new, now).await?
        };

        let Some(code) = created.code() else {
            return Ok(created);
        };

        if let Some(request) = &new.request {
            let answer = inner.answer(new.owner, request, now, (created, code)).await?;
            if answer.code() != Some(code) && matches!(created, Created::New(_)) && !new.is_shared() {
                // The same request was answered elsewhere first.
                inner.undo(&code, number).await;
                return inner.show_again(new.owner, answer).await;
            }

            created = answer;
        }

        // This applies to an existing link too: the process that created it may have died before it listed
        // it.
        inner.show(new.owner, &code, number).await?;
        Ok(created)
    }

    async fn find(&self, code: &Code) -> Result<Option<Arc<Link>>> {
        Ok(self.0.find(code).await?.map(|stored| Arc::new(stored.link)))
    }

    async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        let inner = &*self.0;
        let name = &*self.0.name;

        let Some(Stored { link, number }) = inner.find(code).await? else {
            return Ok(false);
        };

        if *link.owner != *owner {
            return Ok(false);
        }

        let mut is_removed = false;
        if !link.is_removed {
            // Free the URL first. Otherwise, a request for it could get a code that leads nowhere.
            let claim = (name, owner, &*link.url, code.as_str());
            inner.transact("remove", &inner.statements.release, claim).await?;
            let key = (name, code.as_str(), owner);
            is_removed = inner
                .cql
                .transact("remove", &inner.statements.remove, key)
                .await?;
        }

        // This applies to a removed link too: the process that removed it may have died before this step.
        let part = (number / PART).cast_signed();
        let number = number.cast_signed();
        inner
            .cql
            .write("remove", &inner.statements.hide, (name, owner, part, number))
            .await?;

        if let Some(details) = &inner.statements.details {
            inner
                .cql
                .write("remove", &details.remove, (name, code.as_str()))
                .await?;
        }

        if inner.numbering.code(number.cast_unsigned()) == Some(*code) {
            inner.forget(code).await?;
        } else {
            self.0.forget_alias(code).await?;
        }

        Ok(is_removed)
    }

    async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        let inner = &*self.0;
        let key = (&*inner.name, code.as_str());

        let (found, row) = tokio::try_join!(inner.find(code), async {
            match &inner.statements.details {
                Some(details) => inner.cql.row::<DetailsRow>("find", &details.one, key).await,
                None => Ok(None),
            }
        })?;

        let Some(Stored { link, .. }) = found else {
            return Ok(None);
        };

        let details = row.filter(|_| !link.is_removed).map(details).unwrap_or_default();
        Ok(Some(Arc::new(DetailedLink {
            link: Arc::new(link),
            details,
        })))
    }

    async fn change(&self, code: &Code, owner: &str, change: &Change<'_>) -> Result<bool> {
        let inner = &*self.0;
        let name = &*self.0.name;

        let found = inner.find(code).await?.map(|stored| stored.link);
        let Some(link) = found.filter(|link| *link.owner == *owner && !link.is_removed) else {
            return Ok(false);
        };

        if let Some(url) = change.target.map(Target::as_str).filter(|url| **url != *link.url) {
            // Free the old URL first. Otherwise, a request for it could get a code that leads to the new one.
            let claim = (name, owner, &*link.url, code.as_str());
            inner.transact("change", &inner.statements.release, claim).await?;

            if !inner
                .transact(
                    "change",
                    &inner.statements.change,
                    (url, name, code.as_str(), owner),
                )
                .await?
            {
                return Ok(false);
            }
        }

        if change.title.is_some() || change.passes_query.is_some() {
            let Some(details) = &inner.statements.details else {
                let text = "the table short1_details is missing, and this user may not create it";
                return Err(Error::new(ErrorKind::Unsupported, BACKEND, "change", text));
            };

            let title = set(change.title);
            let passes_query = set(change.passes_query);
            let row = (name, code.as_str(), title, passes_query);
            inner.cql.write("change", &details.add, row).await?;
        }

        Ok(true)
    }

    async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        let inner = &*self.0;
        let Some(Stored { link, number }) = inner.find(alias).await? else {
            return Ok(false);
        };

        if !link.is_removed || *link.owner != *owner || inner.numbering.code(number) == Some(*alias) {
            return Ok(false);
        }

        // The process that removed the link may have died before it did so.
        self.remove(alias, owner).await?;
        let row = (&*inner.name, alias.as_str(), number.cast_signed());
        inner.transact("free", &inner.statements.undo, row).await
    }

    async fn list(&self, owner: &str, after: Option<&Code>, most: usize) -> Result<Vec<Arc<Link>>> {
        let inner = &*self.0;
        let name = &*self.0.name;

        let mut last = i64::MAX;
        if let Some(after) = after {
            let Some(stored) = inner.find(after).await? else {
                return Ok(Vec::new());
            };
            last = stored.number.cast_signed();
        }

        let mut links = Vec::new();
        let newest = last / PART.cast_signed();
        let parts = inner
            .cql
            .rows::<(i64,)>("list", &inner.statements.parts_to, (name, OWNER, owner, newest))
            .await?;

        for (part,) in parts {
            while links.len() < most {
                let wanted = i32::try_from((most - links.len()).min(1_000)).unwrap_or(1_000);
                let key = (name, owner, part, last, wanted);
                let page = inner
                    .cql
                    .rows::<(i64, String)>("list", &inner.statements.owned, key)
                    .await?;
                let Some((number, _)) = page.last() else { break };

                last = *number;
                let codes: Vec<&str> = page.iter().map(|(_, code)| &**code).collect();

                let found = inner
                    .find_all(&codes)
                    .await?
                    .into_iter()
                    .map(|stored| stored.link);

                let mut found: HashMap<Code, Link> = found.map(|link| (link.code, link)).collect();
                let in_order = codes.iter().filter_map(|code| found.remove(&Code::new(code)?));

                // Some links may have been removed just now.
                links.extend(in_order.filter(|link| !link.is_removed).map(Arc::new));
            }
        }

        Ok(links)
    }

    async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        most: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        let inner = &*self.0;
        let pattern = Pattern::new(text);

        // Few links of a page may match.
        let size = if text.trim().is_empty() {
            most
        } else {
            most.max(1_000)
        };

        let mut last = after.copied();
        let mut found = Vec::new();
        while found.len() < most {
            let page = self.list(owner, last.as_ref(), size).await?;
            let Some(end) = page.last() else { break };
            last = Some(end.code);

            let mut known = HashMap::new();
            for links in page.chunks(AT_ONCE) {
                let Some(statements) = &inner.statements.details else {
                    break;
                };

                let codes: Vec<&str> = links.iter().map(|link| link.code.as_str()).collect();
                let key = (&*inner.name, codes);
                type Row = (String, Option<String>, Option<bool>);

                let rows = inner.cql.rows::<Row>("search", &statements.each, key).await?;
                known.extend(
                    rows.into_iter()
                        .map(|(code, title, passes)| (code, details((title, passes)))),
                );
            }

            let page = page.into_iter().map(|link| {
                let details = known.remove(link.code.as_str()).unwrap_or_default();
                DetailedLink { link, details }
            });

            found.extend(
                page.filter(|one| pattern.matches(one))
                    .take(most - found.len())
                    .map(Arc::new),
            );
        }

        Ok(found)
    }

    fn identity(&self) -> Option<u32> {
        Some(self.id())
    }

    async fn health(&self) -> Result<()> {
        self.0.cql.health().await
    }

    async fn close(&self) -> Result<()> {
        self.0.cql.close().await;
        Ok(())
    }
}

fn set<T>(value: Option<T>) -> MaybeUnset<T> {
    value.map_or(MaybeUnset::Unset, MaybeUnset::Set)
}

fn timestamp(time: Time) -> CqlTimestamp {
    CqlTimestamp(seconds(time).cast_signed().saturating_mul(1_000))
}

fn time(timestamp: CqlTimestamp) -> Time {
    from_seconds(timestamp.0.cast_unsigned() / 1_000)
}

backends::impl_debug!(CqlStore {
    cql: 0.cql,
    name: 0.name
});
