//! Reads and checks one row of an imported CSV file. Its cells are found by the role of their column, such as
//! `TARGET` for the URL. A *name* is a path that the row wants for its short URL.
//!
//! `Row::get` returns the text of a cell. `Row::value` returns `None` instead if that is empty or `NULL`.

use std::{
    cell::OnceCell,
    collections::{HashMap, HashSet},
    sync::Arc,
};

use clock::Time;
use jiff::Timestamp;
use service::{PublicUrl, quote};
use table::{LineError, Row, Table};

use super::columns::{
    ACTIVE, BANNED, BOTS, CLICKS, CODE, CREATED, DISABLED, EXPIRES, MAX_CLICKS, OWNER, PASSES_QUERY,
    PASSWORD, SHORT_URL, STATUS, TARGET, TITLE, VALID_SINCE,
};
use super::plan::PlannedLink;
use crate::{
    Code, CreateError, Shortener,
    details::{MAX_TITLE_CHARS, normalize_title},
    http::refuse_loop,
    system::{from_seconds, seconds},
    words::is_route,
};

/// The highest number of clicks on an imported link. Sums of such numbers fit into every store.
pub(super) const MAX_IMPORTED_CLICKS: u64 = 1_000_000_000_000;

const SECS_PER_DAY: u64 = 86_400;

/// The values in a column `status` that mean that a link works, and that it does not.
const ACTIVE_STATUSES: [&str; 7] = ["active", "enabled", "live", "ok", "published", "true", "1"];
const INACTIVE_STATUSES: [&str; 11] = [
    "inactive",
    "disabled",
    "deleted",
    "removed",
    "blocked",
    "banned",
    "suspended",
    "paused",
    "expired",
    "false",
    "0",
];

/// The contents of a valid row.
#[derive(Debug)]
pub(super) struct LinkRow {
    /// The link without a name.
    pub(super) link: PlannedLink,
    /// The names that lead to the URL; it gets a new code if there are none.
    pub(super) names: Vec<Code>,
    /// What the link does not keep of the row.
    pub(super) warnings: Vec<String>,
}

/// Reads the rows of one file.
pub(super) struct RowReader<'a> {
    pub(super) table: &'a Table<'a>,
    /// The result of [`find_null_names`]. It takes a pass over the file, which few files need.
    pub(super) null_names: OnceCell<Vec<Code>>,
    pub(super) shortener: &'a Shortener,
    pub(super) public_url: &'a PublicUrl,
    pub(super) now: Time,
    /// In an export of this service, `NULL` is a name or a title like any other. Elsewhere it means "empty".
    pub(super) is_own_export: bool,
    /// The owner of all links, or `None` if each row names its own.
    pub(super) owner: Option<Arc<str>>,
    /// The number of cells in most rows, if a row with more may have been split within its URL.
    pub(super) usual_width: Option<usize>,
    /// Whether nothing explains a cell that follows the URL.
    pub(super) has_cells_after_target: bool,
    /// The column that goes before others with a title.
    pub(super) title_position: Option<usize>,
    /// The position of the column of URLs, from 0.
    pub(super) target_position: usize,
}

impl RowReader<'_> {
    /// Reads a row, or says why it cannot be imported.
    pub(super) fn read(&self, row: &Row<'_>) -> Result<LinkRow, LineError> {
        let mut warnings = Vec::new();
        self.check_split_url(row)?;

        let url = self.url(row)?;
        let names = self.names(row)?;
        self.check_restrictions(row)?;

        // A status that means "inactive" was refused above. One that is in neither list is only a warning.
        if let Some(status) = row.value(STATUS)
            && !ACTIVE_STATUSES.contains(&&*status.to_lowercase())
        {
            warnings.push(format!(
                "the status {} is unknown and ignored; the link is imported as active",
                quote(status)
            ));
        }

        let link = PlannedLink {
            line: row.line(),
            name: None,
            existing: None,
            owner: self.owner.clone().unwrap_or_else(|| row.get(OWNER).into()),
            url: url.into(),
            title: self.title(row, &mut warnings).into(),
            created: self.created(row, &mut warnings),
            expires: expiry(row)?,
            passes_query: row.boolean(PASSES_QUERY)?.unwrap_or(false),
            clicks: click_count(row, CLICKS)?,
            bots: click_count(row, BOTS)?,
        };
        Ok(LinkRow {
            link,
            names,
            warnings,
        })
    }

    /// Refuses what may be a comma in a URL without quotation marks, as in `https://example.com/@52.5,13.4`. The
    /// link would lead to the part before it.
    fn check_split_url(&self, row: &Row<'_>) -> Result<(), LineError> {
        let after_url = self.target_position + 1;
        let is_unexplained = self.has_cells_after_target && !row.cell(after_url).is_empty();

        // If rows usually end with the URL, further cells are the rest of it. Otherwise they may be a title. But
        // if the row ends with what could be a name, a comma in the URL may have moved that name to the right.
        let is_shifted = self.usual_width.is_some_and(|usual| {
            let has_extra_cells = (usual..row.width()).any(|position| !row.cell(position).is_empty());
            has_extra_cells && (usual == after_url || Code::new(row.cell(row.width() - 1)).is_some())
        });

        let remedy = match (is_shifted, is_unexplained) {
            (true, _) => "add a header that names all columns".to_owned(),
            (_, true) => {
                format!("confirm that the URL is complete with the option columns target:{after_url}")
            }
            _ => return Ok(()),
        };
        Err(row.error(format!(
            "this row has extra cells after its URL, so the URL may have been cut at a comma; put \
             it in quotation marks, or {remedy}"
        )))
    }

    fn url(&self, row: &Row<'_>) -> Result<String, LineError> {
        let url = row.value(TARGET).ok_or_else(|| row.error("there is no URL"))?;
        if url.contains(char::is_control) {
            return Err(row.error("the URL has a line break or another control character"));
        }

        let to_line_error = |error: CreateError| row.error(error.to_string());
        let target = self.shortener.target(url).map_err(to_line_error)?;
        refuse_loop(self.public_url, &target).map_err(to_line_error)?;
        Ok(target.as_str().to_owned())
    }

    /// The name of the row, and the paths of its short URLs.
    fn names(&self, row: &Row<'_>) -> Result<Vec<Code>, LineError> {
        /// A row with more names suggests that the file was misread.
        const MAX_NAMES: usize = 100;

        let main_name = self.text(row, CODE).trim_matches('/');
        let paths = row
            .all(SHORT_URL)
            .flat_map(|cell| cell.split([',', ';', '|', ' ', '\n']))
            .map(path_of)
            // Skip a short URL that only repeats the main name, even below a directory, as
            // `example.com/go/sale` does for `sale`.
            .filter(|path| path.rsplit('/').next() != Some(main_name));

        let mut names = Vec::new();
        for text in std::iter::once(main_name)
            .chain(paths)
            .filter(|text| !text.is_empty())
        {
            let name = parse_name(text).map_err(|message| row.error(message))?;
            if !names.contains(&name) {
                names.push(name);
            }
            if names.len() > MAX_NAMES {
                return Err(row.error(format!("the link has more than {MAX_NAMES} names")));
            }
        }

        if names.is_empty()
            && let Some(null) = null_as_code(row)
        {
            let null_names = self.null_names.get_or_init(|| find_null_names(self.table));
            if null_names.contains(&null) {
                names.push(null);
            }
        }

        Ok(names)
    }

    /// Refuses a link that the other service restricts: here, anyone could follow it at any time.
    fn check_restrictions(&self, row: &Row<'_>) -> Result<(), LineError> {
        // The column has either the password itself, or a flag that says whether there is one. So every value
        // but "false" means a password.
        let has_password = row.value(PASSWORD).is_some() && !matches!(row.boolean(PASSWORD), Ok(Some(false)));
        let is_status_off = INACTIVE_STATUSES.contains(&&*row.get(STATUS).to_lowercase());
        let starts_later = row
            .time(VALID_SINCE)?
            .and_then(to_time)
            .is_some_and(|start| start > self.now);

        let reason = if has_password {
            "has a password, and would be unprotected if imported"
        } else if row.booleans(BANNED)?.contains(&true) {
            "is banned, and would work again if imported"
        } else if is_status_off
            || row.booleans(DISABLED)?.contains(&true)
            || row.booleans(ACTIVE)?.contains(&false)
        {
            "is not active, and would work again if imported"
        } else if row.integer(MAX_CLICKS)?.is_some_and(|limit| limit > 0) {
            "has a limit of clicks, which would no longer apply if imported"
        } else if starts_later {
            "starts in the future, and would work immediately if imported"
        } else {
            return Ok(());
        };

        Err(row.error(format!("the link {reason}")))
    }

    /// The title in the main column, or else the first that is not empty.
    fn title(&self, row: &Row<'_>, warnings: &mut Vec<String>) -> String {
        let main = self.title_position.map(|position| row.cell(position));
        let text = row.all(TITLE).find(|title| Some(*title) == main);
        let text = text.unwrap_or_else(|| self.text(row, TITLE));
        if let Some(other) = row.all(TITLE).find(|other| *other != text) {
            warnings.push(format!("a link has one title, so {} is not kept", quote(other)));
        }

        let title = normalize_title(text);

        // `normalize_title` also collapses white space, so a long text was cut only if the result is at the
        // limit.
        if title.chars().count() == MAX_TITLE_CHARS && text.chars().count() > MAX_TITLE_CHARS {
            warnings.push(format!("the title is cut to {MAX_TITLE_CHARS} characters"));
        }
        title
    }

    /// The creation time. A link works without it, so a time that cannot be used is only a warning.
    fn created(&self, row: &Row<'_>, warnings: &mut Vec<String>) -> Option<Time> {
        let reason = match row.time(CREATED) {
            Ok(None) => return None,
            Ok(Some(timestamp)) => match to_time(timestamp) {
                Some(time) if time <= self.now => return Some(time),
                _ => format!("{} is in the future or before 1970", quote(row.get(CREATED))),
            },
            Err(error) => error.message().to_owned(),
        };

        warnings.push(format!(
            "the link is dated today because its creation date cannot be used: {reason}"
        ));
        None
    }

    /// The text of the cell with the role `column`. `NULL` counts as empty, except in an export of this
    /// service.
    fn text<'r>(&self, row: &'r Row<'_>, column: &str) -> &'r str {
        if self.is_own_export {
            row.get(column)
        } else {
            row.value(column).unwrap_or_default()
        }
    }
}

/// The spellings of `NULL` that may be names. Names are unique, so one that several links have is a missing value.
/// If only one link has it, it does no harm as a name, while a new code could break a short URL.
fn find_null_names(table: &Table<'_>) -> Vec<Code> {
    let mut first_links = HashMap::new();
    let mut repeated = HashSet::new();

    for row in table.rows().flatten() {
        let Some(null) = null_as_code(&row) else { continue };
        let link = [TARGET, EXPIRES].map(|column| row.get(column).to_owned());
        if *first_links.entry(null).or_insert_with(|| link.clone()) != link {
            repeated.insert(null);
        }
    }

    first_links
        .into_keys()
        .filter(|null| !repeated.contains(null))
        .collect()
}

/// The `NULL` of a row that has no other code, and no short URL.
fn null_as_code(row: &Row<'_>) -> Option<Code> {
    let has_name = row.value(CODE).is_some() || row.value(SHORT_URL).is_some();
    if has_name { None } else { Code::new(row.get(CODE)) }
}

/// The path of a short URL such as `bit.ly/sale` or `["https://example.com/sale"]`. A text without a slash is
/// a path already.
fn path_of(short_url: &str) -> &str {
    let url = short_url.trim_matches(['[', ']', '"', '\'']);
    let url = url.split_once("://").map_or(url, |(_, rest)| rest);
    let path = url.split_once('/').map_or(url, |(_, path)| path);
    path.split(['?', '#'])
        .next()
        .unwrap_or_default()
        .trim_matches('/')
}

fn parse_name(text: &str) -> Result<Code, String> {
    if is_route(text) {
        return Err(format!(
            "the name {text} is the path of a page here, so it cannot be used for a link"
        ));
    }

    Code::new(text).ok_or_else(|| {
        format!(
            "the name {} has more than 31 characters, or characters other than ASCII letters, digits, - and _",
            quote(text)
        )
    })
}

fn expiry(row: &Row<'_>) -> Result<Option<Time>, LineError> {
    let Some(timestamp) = row.time(EXPIRES)? else {
        return Ok(None);
    };

    let Some(time) = to_time(timestamp) else {
        let text = quote(row.get(EXPIRES));
        return Err(row.error(format!("the expiry time {text} is before 1970")));
    };

    // A link that is valid until a day works through that day.
    let is_whole_day = seconds(time).is_multiple_of(SECS_PER_DAY) && !has_time_of_day(row.get(EXPIRES));
    Ok(Some(if is_whole_day {
        from_seconds(seconds(time) + SECS_PER_DAY)
    } else {
        time
    }))
}

/// Whether a cell with a time says more than a date, which has no colon and at most eight digits.
fn has_time_of_day(cell: &str) -> bool {
    cell.contains(':') || cell.bytes().filter(u8::is_ascii_digit).count() > 8
}

fn click_count(row: &Row<'_>, column: &'static str) -> Result<u64, LineError> {
    let count = row.integer(column)?.unwrap_or(0);

    match u64::try_from(count) {
        Ok(count) if count <= MAX_IMPORTED_CLICKS => Ok(count),
        _ => Err(row.error(format!("{} is not a number of clicks", quote(row.get(column))))),
    }
}

/// Converts to whole seconds, as links store them; `None` for the first day of 1970 or earlier, which is how
/// programs write a date that they do not have.
fn to_time(timestamp: Timestamp) -> Option<Time> {
    let seconds = u64::try_from(timestamp.as_second()).ok()?;
    (seconds >= SECS_PER_DAY).then(|| from_seconds(seconds))
}
