//! Creates a link in SQLite, within one write transaction.
//!
//! Every link gets the next number, which is its code unless it has an alias. A link is *shared* if it has
//! neither an alias nor an expiry: its owner gets it again for the same URL.

use backends::rusqlite_0_39::rusqlite::{self, Connection, OptionalExtension, params};
use clock::Time;

use super::rows::{invalid_code, unsigned};
use crate::{Code, Created, IdempotencyKey, Numbering, backend::NewLink, system::seconds, words::is_barred};

/// The contents of a new link, owned for the writer thread.
pub(super) struct OwnedNewLink {
    owner: String,
    url: String,
    alias: Option<Code>,
    expires: Option<u64>,
    is_shared: bool,
    /// In seconds since 1970, as `expires` is.
    now: u64,
    /// The idempotency key, and the digest of the request.
    request: Option<(String, i64)>,
}

impl OwnedNewLink {
    pub(super) fn new(new: &NewLink<'_>, now: Time) -> Self {
        Self {
            owner: new.owner.to_owned(),
            url: new.target.as_str().to_owned(),
            alias: new.alias,
            expires: new.expires.map(seconds),
            is_shared: new.is_shared(),
            now: seconds(now),
            request: new
                .request
                .map(|request| (request.key.to_owned(), request.digest.cast_signed())),
        }
    }

    /// Creates the link, or repeats the response to an earlier request with the same idempotency key. `None`
    /// if no code is left.
    pub(super) fn create_once(
        &self,
        connection: &Connection,
        numbering: Numbering,
    ) -> rusqlite::Result<Option<Created>> {
        let Some((key, digest)) = &self.request else {
            return self.create(connection, numbering);
        };

        // Delete expired responses first, so that their keys count as new.
        let expired_up_to = self.now.saturating_sub(IdempotencyKey::RETENTION_SECS);
        let mut delete = connection.prepare_cached("DELETE FROM short_requests WHERE at <= ?1")?;
        delete.execute([expired_up_to.cast_signed()])?;

        if let Some(earlier) = self.find_response(connection, key, *digest)? {
            return Ok(Some(earlier));
        }

        let created = self.create(connection, numbering)?;
        if let Some(response) = created {
            self.store_response(connection, key, *digest, response)?;
        }
        Ok(created)
    }

    /// The response to an earlier request of the owner with this idempotency key.
    fn find_response(
        &self,
        connection: &Connection,
        key: &str,
        digest: i64,
    ) -> rusqlite::Result<Option<Created>> {
        let sql = "SELECT code, digest = ?3, is_new FROM short_requests WHERE owner = ?1 AND key = ?2";
        let mut select = connection.prepare_cached(sql)?;

        let response = select.query_row(params![self.owner, key, digest], |row| {
            let code = Code::new(row.get_ref(0)?.as_str()?).ok_or_else(|| invalid_code(0))?;
            let has_same_digest = row.get(1)?;
            let was_new = row.get(2)?;
            Ok(Created::replayed(code, has_same_digest, was_new))
        });
        response.optional()
    }

    /// Stores the response to a request with an idempotency key, unless the request was refused.
    fn store_response(
        &self,
        connection: &Connection,
        key: &str,
        digest: i64,
        response: Created,
    ) -> rusqlite::Result<()> {
        let Some(code) = response.code() else {
            return Ok(());
        };
        let is_new = matches!(response, Created::New(_));

        // The columns are `owner`, `key`, `digest`, `code`, `is_new` and `at`.
        let sql = "INSERT INTO short_requests VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
        let row = params![
            self.owner,
            key,
            digest,
            code.as_str(),
            is_new,
            self.now.cast_signed()
        ];
        connection.prepare_cached(sql)?.execute(row).map(drop)
    }

    /// Creates the link or finds the same one, without regard to an idempotency key. `None` if no code is
    /// left.
    fn create(&self, connection: &Connection, numbering: Numbering) -> rusqlite::Result<Option<Created>> {
        if let Some(alias) = &self.alias {
            return self.create_with_alias(connection, numbering, alias);
        }

        if self.is_shared
            && let Some(number) = self.find_shared(connection)?
        {
            return Ok(numbering.code(number).map(Created::Same));
        }

        self.insert(connection, numbering)
    }

    /// The number of the shared link that the owner has for this URL.
    fn find_shared(&self, connection: &Connection) -> rusqlite::Result<Option<u64>> {
        let sql = "SELECT number FROM short_links WHERE owner = ?1 AND url = ?2 AND is_shared";
        let number = connection
            .prepare_cached(sql)?
            .query_row(params![self.owner, self.url], |row| unsigned(row, 0));
        number.optional()
    }

    /// Creates a link with an alias. If the alias has a link already, that counts as the same one only if it
    /// has this owner and URL, is not removed, and neither of the two expires.
    fn create_with_alias(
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
        let next = next_number(connection)?;
        if numbering.number(alias).is_some_and(|number| number < next) {
            return Ok(Some(Created::AliasTaken));
        }
        self.insert(connection, numbering)
    }

    /// Inserts the link under the next number whose code is neither an alias nor offensive; `None` if no
    /// number is left.
    fn insert(&self, connection: &Connection, numbering: Numbering) -> rusqlite::Result<Option<Created>> {
        let mut select_alias = connection.prepare_cached("SELECT 1 FROM short_links WHERE alias = ?1")?;
        let mut number = next_number(connection)?;
        let code = loop {
            let Some(code) = numbering.code(number) else {
                return Ok(None);
            };

            if !is_barred(&code) && !select_alias.exists([code.as_str()])? {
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
fn next_number(connection: &Connection) -> rusqlite::Result<u64> {
    let sql = "SELECT coalesce(max(number) + 1, 0) FROM short_links";
    connection
        .prepare_cached(sql)?
        .query_row([], |row| unsigned(row, 0))
}
