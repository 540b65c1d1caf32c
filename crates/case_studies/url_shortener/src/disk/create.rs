//! Creates links in SQLite, within one write transaction.
//!
//! Every link gets the next number or a [spare](crate::rewind) one, which is its code unless it has an alias. A link is *shared* if it has
//! neither an alias nor an expiry: its owner gets it again for the same URL.

use std::sync::Arc;

use backends::__private::disk::rusqlite::{self, Connection, OptionalExtension, params};
use clock::Time;

use super::rows::{invalid_code, number_of_generated, unsigned};
use crate::{
    Code, Created, IdempotencyKey, Numbering,
    backend::{ImportedLink, NewLink},
    rewind::{SpareNumbers, is_ahead, lowest_number},
    system::seconds,
    words::is_barred,
};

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
    title: String,
    passes_query: bool,
}

/// Creates links in this order. `None` if no code is left for one of them.
pub(super) fn create_all(
    connection: &Connection,
    mut numbers: Numbers,
    links: &[OwnedNewLink],
) -> rusqlite::Result<Option<Vec<Created>>> {
    links
        .iter()
        .map(|link| link.create(connection, &mut numbers))
        .collect()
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
            title: String::new(),
            passes_query: false,
        }
    }

    pub(super) fn imported(link: &ImportedLink<'_>) -> Self {
        Self {
            title: link.title.to_owned(),
            passes_query: link.passes_query,
            ..Self::new(&link.as_new(), link.created)
        }
    }

    /// Creates the link, or repeats the response to an earlier request with the same idempotency key. `None`
    /// if no code is left.
    pub(super) fn create_once(
        &self,
        connection: &Connection,
        mut numbers: Numbers,
    ) -> rusqlite::Result<Option<Created>> {
        let Some((key, digest)) = &self.request else {
            return self.create(connection, &mut numbers);
        };

        // Delete expired responses first, so that their keys count as new.
        let expired_up_to = self.now.saturating_sub(IdempotencyKey::RETENTION_SECS);
        let mut delete = connection.prepare_cached("DELETE FROM short_requests WHERE at <= ?1")?;
        delete.execute([expired_up_to.cast_signed()])?;

        if let Some(earlier) = self.find_response(connection, key, *digest)? {
            return Ok(Some(earlier));
        }

        let created = self.create(connection, &mut numbers)?;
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
    fn create(&self, connection: &Connection, numbers: &mut Numbers) -> rusqlite::Result<Option<Created>> {
        if let Some(alias) = &self.alias {
            return self.create_with_alias(connection, numbers, alias);
        }

        if self.is_shared
            && let Some(number) = self.find_shared(connection)?
        {
            return Ok(numbers.numbering.code(number).map(Created::Same));
        }

        self.insert(connection, numbers)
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
        numbers: &mut Numbers,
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

        // Most numbers are skipped and never used, so only the code of a link counts as taken.
        if number_of_generated(connection, numbers.numbering, alias)?.is_some() {
            return Ok(Some(Created::AliasTaken));
        }
        self.insert(connection, numbers)
    }

    /// Inserts the link under a new number; `None` if no number is left.
    fn insert(&self, connection: &Connection, numbers: &mut Numbers) -> rusqlite::Result<Option<Created>> {
        let Some(Numbered {
            number,
            position,
            code,
        }) = numbers.take(connection, self.alias)?
        else {
            return Ok(None);
        };

        let sql = "INSERT INTO short_links (number, alias, owner, url, created, expires, is_shared, title, passes_query, counter)
            VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)";
        let row = params![
            number.cast_signed(),
            self.alias.as_ref().map(Code::as_str),
            self.owner,
            self.url,
            self.now.cast_signed(),
            self.expires.map(u64::cast_signed),
            self.is_shared,
            self.title,
            self.passes_query,
            (position != number).then_some(position.cast_signed()),
        ];

        connection.prepare_cached(sql)?.execute(row)?;
        Ok(Some(Created::New(code)))
    }
}

/// Numbers the links that one transaction creates.
pub(super) struct Numbers {
    numbering: Numbering,
    spare: Arc<SpareNumbers>,
    /// The next position; `None` until the first one is needed.
    next: Option<u64>,
}

/// What identifies a new link, and its position in lists.
struct Numbered {
    number: u64,
    position: u64,
    code: Code,
}

impl Numbers {
    pub(super) const fn new(numbering: Numbering, spare: Arc<SpareNumbers>) -> Self {
        Self {
            numbering,
            spare,
            next: None,
        }
    }

    /// Numbers a new link; `None` if no number is left. Without an `alias`, it skips the numbers whose code is an
    /// alias or offensive.
    fn take(&mut self, connection: &Connection, alias: Option<Code>) -> rusqlite::Result<Option<Numbered>> {
        let first = match self.next {
            Some(next) => next,
            None => first_free_position(connection)?,
        };

        for position in first..Numbering::CODES {
            let usable = match alias {
                Some(alias) => Some((position, alias)),
                None if is_ahead(position) => Some(self.take_spare(connection)?),
                None => self
                    .usable_code(connection, position)?
                    .map(|code| (position, code)),
            };

            if let Some((number, code)) = usable {
                self.next = Some(position + 1);
                return Ok(Some(Numbered {
                    number,
                    position,
                    code,
                }));
            }
        }
        Ok(None)
    }

    /// A spare number that no link has, and its code, which is no alias.
    fn take_spare(&self, connection: &Connection) -> rusqlite::Result<(u64, Code)> {
        let mut select =
            connection.prepare_cached("SELECT 1 FROM short_links WHERE number = ?1 OR alias = ?2")?;
        loop {
            let (number, code) = self.spare.take(self.numbering);
            if !select.exists(params![number.cast_signed(), code.as_str()])? {
                return Ok((number, code));
            }
            self.spare.move_elsewhere();
        }
    }

    fn usable_code(&self, connection: &Connection, number: u64) -> rusqlite::Result<Option<Code>> {
        let Some(code) = self.numbering.code(number).filter(|code| !is_barred(code)) else {
            return Ok(None);
        };

        let mut select_alias = connection.prepare_cached("SELECT 1 FROM short_links WHERE alias = ?1")?;
        Ok((!select_alias.exists([code.as_str()])?).then_some(code))
    }
}

/// A position above the numbers and positions of all rows, and above the numbers of rows that a restore has lost. Only
/// rows of aliases are ever deleted, and no code was made of their numbers.
fn first_free_position(connection: &Connection) -> rusqlite::Result<u64> {
    let sql = "SELECT max(
        (SELECT coalesce(max(number) + 1, 0) FROM short_links),
        (SELECT coalesce(max(counter) + 1, 0) FROM short_links WHERE counter IS NOT NULL))";
    let above_rows = connection
        .prepare_cached(sql)?
        .query_row([], |row| unsigned(row, 0))?;
    Ok(above_rows.max(lowest_number()))
}
