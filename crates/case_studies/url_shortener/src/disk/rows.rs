//! Reads links from the table `short_links`. The key of a row is the number of the link. Its code is the
//! alias in the row or, if there is none, what [`Numbering`] makes of the number.

use std::sync::Arc;

use backends::__private::disk::rusqlite::{self, Connection, OptionalExtension, Row};

use crate::{Code, DetailedLink, Details, Link, Numbering, system::from_seconds};

/// The beginning of a query whose rows [`parse_link`] and [`parse_detailed`] read.
pub(super) const SELECT_LINK: &str = "SELECT number, alias, url, owner, created, expires, is_removed, title, passes_query, position FROM short_links";

/// The end of a query for the links of the owner `?1` that follow the [`Cursor`] in `?2` and `?3`. The number breaks ties,
/// because a process of 0.2 does not know which positions are taken.
pub(super) const LIST: &str =
    "WHERE owner = ?1 AND NOT is_removed AND position <= ?2 AND (position < ?2 OR number < ?3)
    ORDER BY position DESC, number DESC";

// The positions of the columns in that query.
const NUMBER: usize = 0;
const ALIAS: usize = 1;
pub(super) const URL: usize = 2;
const OWNER: usize = 3;
const CREATED: usize = 4;
const EXPIRES: usize = 5;
const IS_REMOVED: usize = 6;
pub(super) const TITLE: usize = 7;
const PASSES_QUERY: usize = 8;
const POSITION: usize = 9;

/// The link behind which a list continues. Lists go from new to old.
#[derive(Clone, Copy)]
pub(super) struct Cursor {
    pub(super) position: i64,
    pub(super) number: i64,
}

impl Cursor {
    /// The cursor behind the link `after`, or before all links. `None` if there is no such link.
    pub(super) fn after(
        connection: &Connection,
        numbering: Numbering,
        after: Option<&Code>,
    ) -> rusqlite::Result<Option<Self>> {
        match after {
            Some(code) => read_link(connection, numbering, code, Self::of),
            None => Ok(Some(Self {
                position: i64::MAX,
                number: i64::MAX,
            })),
        }
    }

    pub(super) fn of(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            position: row.get(POSITION)?,
            number: row.get(NUMBER)?,
        })
    }
}

/// The link that `code` leads to, even if it was removed.
pub(super) fn find(
    connection: &Connection,
    numbering: Numbering,
    code: &Code,
) -> rusqlite::Result<Option<Arc<DetailedLink>>> {
    read_link(connection, numbering, code, |row| parse_detailed(row, numbering))
}

/// Parses the row of the link that `code` leads to.
fn read_link<T>(
    connection: &Connection,
    numbering: Numbering,
    code: &Code,
    parse: impl FnOnce(&Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Option<T>> {
    let Some(number) = number_of(connection, numbering, code)? else {
        return Ok(None);
    };

    let mut select = connection.prepare_cached(&format!("{SELECT_LINK} WHERE number = ?1"))?;
    select.query_row([number.cast_signed()], parse).optional()
}

pub(super) fn parse_detailed(row: &Row<'_>, numbering: Numbering) -> rusqlite::Result<Arc<DetailedLink>> {
    let link = parse_link(row, numbering)?;
    let details = Details {
        title: row.get(TITLE)?,
        passes_query: row.get(PASSES_QUERY)?,
    };
    Ok(Arc::new(DetailedLink { link, details }))
}

pub(super) fn parse_link(row: &Row<'_>, numbering: Numbering) -> rusqlite::Result<Arc<Link>> {
    let expires: Option<i64> = row.get(EXPIRES)?;

    Ok(Arc::new(Link {
        code: parse_code(row, numbering)?,
        url: row.get(URL)?,
        owner: row.get(OWNER)?,
        created: from_seconds(unsigned(row, CREATED)?),
        expires: expires.map(|expires| from_seconds(expires.cast_unsigned())),
        is_removed: row.get(IS_REMOVED)?,
    }))
}

/// The alias of the link in a row, or the code of its number.
pub(super) fn parse_code(row: &Row<'_>, numbering: Numbering) -> rusqlite::Result<Code> {
    let code = match row.get_ref(ALIAS)?.as_str_or_null()? {
        Some(alias) => Code::new(alias),
        None => numbering.code(unsigned(row, NUMBER)?),
    };
    code.ok_or_else(|| invalid_code(NUMBER))
}

/// The error for a column whose value gives no code.
pub(super) const fn invalid_code(column: usize) -> rusqlite::Error {
    rusqlite::Error::IntegralValueOutOfRange(column, i64::MAX)
}

/// Converts a signed SQL integer. All values here are below 2^63.
pub(super) fn unsigned(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    row.get(column).map(i64::cast_unsigned)
}

/// The number of the link that `code` leads to.
pub(super) fn number_of(
    connection: &Connection,
    numbering: Numbering,
    code: &Code,
) -> rusqlite::Result<Option<u64>> {
    // A text that looks like a generated code may still be an alias.
    if let Some(number) = number_of_generated(connection, numbering, code)? {
        return Ok(Some(number));
    }

    let mut select = connection.prepare_cached("SELECT number FROM short_links WHERE alias = ?1")?;
    select
        .query_row([code.as_str()], |row| unsigned(row, 0))
        .optional()
}

/// The number of the link for which `code` was generated.
pub(super) fn number_of_generated(
    connection: &Connection,
    numbering: Numbering,
    code: &Code,
) -> rusqlite::Result<Option<u64>> {
    let Some(number) = numbering.number(code) else {
        return Ok(None);
    };

    let sql = "SELECT 1 FROM short_links WHERE number = ?1 AND alias IS NULL";
    let exists = connection.prepare_cached(sql)?.exists([number.cast_signed()])?;
    Ok(exists.then_some(number))
}
