//! Decides what each column of an imported file holds: by its name or, if that is unknown, by its content.
//!
//! The constants below are the *roles* of columns. [`Table::read`] assigns a role to each column whose header
//! is in [`COLUMNS`], and `Table::position` finds the column with a role. A file is refused if that leaves a
//! doubt about the targets or the codes, or if two columns compete for a role. The user then names the columns
//! by a [`ColumnChoice`].

use std::{collections::HashSet, net::IpAddr};

use service::quote;
use table::{Column, ColumnChoice, LineError, NULLS, Table};

use crate::Code;

/// The URL that a link leads to.
pub(super) const TARGET: &str = "target";
/// The path of the short URL, such as `sale` or `/sale/`.
pub(super) const CODE: &str = "code";
/// Whole short URLs, such as `bit.ly/sale`; a cell may have several.
pub(super) const SHORT_URL: &str = "short_url";
pub(super) const TITLE: &str = "title";
pub(super) const CREATED: &str = "created_at";
pub(super) const EXPIRES: &str = "expires_at";
pub(super) const PASSES_QUERY: &str = "passes_query";
pub(super) const CLICKS: &str = "clicks";
pub(super) const BOTS: &str = "bots";
pub(super) const OWNER: &str = "owner";

// These columns restrict who can follow a link, or when. This service has no such restrictions, so it reads
// them to refuse the rows that use one.
pub(super) const PASSWORD: &str = "password";
pub(super) const BANNED: &str = "banned";
pub(super) const DISABLED: &str = "disabled";
pub(super) const ACTIVE: &str = "active";
pub(super) const STATUS: &str = "status";
pub(super) const MAX_CLICKS: &str = "max_clicks";
pub(super) const VALID_SINCE: &str = "valid_since";

/// The roles for which the user can choose a column.
pub(super) const CHOOSABLE: [&str; 7] = [TARGET, CODE, SHORT_URL, TITLE, CREATED, EXPIRES, CLICKS];

/// The labels that leave no doubt about a role, so that two of them in one file compete.
#[rustfmt::skip]
const CLEAR_LABELS: [(&str, &[&str]); 4] = [
    (CODE, CODE_LABELS),
    (CREATED, &["created", "date created", "created date", "creation date"]),
    (EXPIRES, EXPIRY_LABELS),
    (CLICKS, CLICKS_LABELS),
];
#[rustfmt::skip]
const CODE_LABELS: &[&str] = &[
    "keyword", "short code", "slug", "slashtag", "alias", "custom back-half", "back-half", "short id",
];
/// Further labels that mean a code if no other column has one.
#[rustfmt::skip]
const LOOSE_CODE_LABELS: &[&str] = &[
    CODE, "address", "key", "path", "id", "hash", "handle", "from", "short", "shortened", "shortcut", "short name",
    "short key", "short path", "hash code", "url code", "link code", "custom code", "url slug", "custom slug",
    "url alias", "custom alias", "kürzel", "kurzcode", "kurzlink", "kurzname",
];
const TARGET_LABELS: &[&str] = &[
    "long url",
    "long link",
    "destination",
    "destination url",
    "target url",
    "original url",
    "original link",
];
const EXPIRY_LABELS: &[&str] = &[
    "expires",
    "expire in",
    "expiry",
    "expiry date",
    "expiration",
    "expiration date",
    "valid until",
];
const CLICKS_LABELS: &[&str] = &[
    "total clicks",
    "click count",
    "hits",
    "visits",
    "visit count",
    "visits count",
    "engagements",
    "total engagements",
];

/// The names that YOURLS, shlink, kutt, Bitly, Rebrandly and others give these columns.
/// Each entry is a role and its other names. With `repeated`, several columns of a file may have that role.
#[rustfmt::skip]
const COLUMNS: &[Column] = &[
    Column::new(TARGET, TARGET_LABELS),
    Column::new(CODE, &[
        "keyword", "short code", "slug", "slashtag", "alias", "custom back-half", "back-half", "short id",
        "address", "key", "path", "source",
    ]),
    Column::new(SHORT_URL, &[
        "short link", "bitlink", "custom link", "custom links", "custom bitlink", "custom bitlinks",
    ]).repeated(),
    Column::new(TITLE, &["description", "label", "note"]).repeated(),
    Column::new(CREATED, &["created", "date created", "created date", "creation date", "timestamp", "date"]),
    Column::new(EXPIRES, EXPIRY_LABELS),
    Column::new(PASSES_QUERY, &["forward query"]),
    Column::new(CLICKS, CLICKS_LABELS),
    Column::new(BOTS, &[]),
    Column::new(OWNER, &[]),
    Column::new(PASSWORD, &[]),
    Column::new(BANNED, &["is banned", "blocked"]).repeated(),
    Column::new(DISABLED, &["is disabled", "deleted", "is deleted", "inactive"]).repeated(),
    Column::new(ACTIVE, &["is active", "enabled", "is enabled"]).repeated(),
    Column::new(STATUS, &[]),
    Column::new(MAX_CLICKS, &["max visits", "click limit"]),
    Column::new(VALID_SINCE, &["valid from", "starts at"]),
    // What these three hold depends on the other columns.
    Column::new("url", &[]),
    Column::new("link", &[]),
    Column::new("name", &[]),
];

/// The number of rows or cells that decide what is usual in a file.
const SAMPLE_SIZE: usize = 1_000;
/// The most columns that are examined for a role. Otherwise a wide file would be read once for each column.
const MAX_CANDIDATES: usize = 8;

/// Opens a file, and assigns its columns. The column of owners is used only if `keep_owners` is set.
pub(super) fn open_table<'a>(
    file: &'a [u8],
    choice: &ColumnChoice,
    keep_owners: bool,
) -> Result<Table<'a>, LineError> {
    // The limit of an import is on its links, and not on its lines.
    let mut table = Table::read(file, COLUMNS, choice, u64::MAX)?;

    assign_url_and_link(&mut table, choice);
    assign_name(&mut table, choice);
    if table.position(TARGET).is_none() {
        assign_by_content(&mut table, choice)?;
    }

    if !choice.has(TARGET) {
        check_target(&table)?;
    }
    if !has_codes(&table, choice) {
        check_unused_columns(&table, choice)?;
    } else if !choice.has(CODE) {
        check_code(&table)?;
    }
    for (role, labels) in CLEAR_LABELS {
        // A column that has the name of its role is as good as chosen.
        let has_other_label = table
            .position(role)
            .is_some_and(|position| !table.has_label(position, &[role]));
        if has_other_label && !choice.has(role) {
            table.refuse_rivals(role, labels)?;
        }
    }

    // In the files of other services, `owner` names their users and not ours.
    let uses_owners = keep_owners && is_own_export(&table);
    if !uses_owners && let Some(position) = table.position(OWNER) {
        table.ignore(position);
    }

    Ok(table)
}

/// Whether this service has exported the file: no other one has these two columns.
pub(super) fn is_own_export(table: &Table<'_>) -> bool {
    table.position(PASSES_QUERY).is_some() && table.position(BOTS).is_some()
}

/// The column with the label `title`, which goes before those like `note`.
pub(super) fn main_title(table: &Table<'_>) -> Option<usize> {
    (0..table.width()).find(|position| table.has_label(*position, &[TITLE]))
}

/// The median number of cells in a row, if the file has commas between its cells and no header. A wider row
/// of such a file may have a URL with a comma, and no quotation marks around it.
pub(super) fn usual_width(table: &Table<'_>) -> Option<usize> {
    if table.has_header() || table.separator() != ',' {
        return None;
    }

    let rows = table.rows().take(SAMPLE_SIZE).flatten();
    let mut widths: Vec<usize> = rows.map(|row| row.width()).collect();
    widths.sort_unstable();

    let middle = widths.len().checked_sub(1)? / 2;
    widths.get(middle).copied()
}

/// Whether the cells after the targets have neither a label nor a role, in a file with commas between its cells.
/// They may be the rest of a URL.
pub(super) fn has_cells_after_target(table: &Table<'_>) -> bool {
    let next = table.position(TARGET).map_or(0, |target| target + 1);
    let has_label = table.header().get(next).is_some_and(|label| !label.is_empty());
    table.separator() == ',' && !has_label && table.unnamed().any(|position| position == next)
}

/// `url` or `link` is the target if no other column is. Beside a target, `link` is the short URL.
fn assign_url_and_link(table: &mut Table<'_>, choice: &ColumnChoice) {
    for name in ["url", "link"] {
        let Some(position) = table.position(name) else {
            continue;
        };

        match table.position(TARGET) {
            None => table.assign(position, TARGET),
            Some(_) if name == "link" && !choice.has(SHORT_URL) => table.assign(position, SHORT_URL),
            Some(_) => table.ignore(position),
        }
    }
}

/// `name` is the code if no other column is, or else the title.
fn assign_name(table: &mut Table<'_>, choice: &ColumnChoice) {
    let Some(position) = table.position("name") else {
        return;
    };

    if !has_codes(table, choice) && is_mostly(table, position, is_code) {
        table.assign(position, CODE);
    } else if table.position(TITLE).is_none() && !choice.has(TITLE) {
        table.assign(position, TITLE);
    } else {
        table.ignore(position);
    }
}

/// Whether it is settled where the codes are.
fn has_codes(table: &Table<'_>, choice: &ColumnChoice) -> bool {
    [CODE, SHORT_URL]
        .into_iter()
        .any(|role| table.position(role).is_some() || choice.has(role))
}

/// Refuses a file in which another column of URLs may have the targets, as in `URL,Redirect to`.
fn check_target(table: &Table<'_>) -> Result<(), LineError> {
    /// These may as well name the URL that is redirected.
    const VAGUE_LABELS: &[&str] = &["url", "link", "original url", "original link"];
    /// Parts of the labels of URLs that are not targets.
    #[rustfmt::skip]
    const OTHER_PARTS: [&str; 11] = [
        "short", "qr", "image", "icon", "logo", "thumb", "cover", "preview", "refer", "stats", "source",
    ];

    let target = table.position(TARGET);
    let is_vague = target.is_some_and(|target| table.has_label(target, VAGUE_LABELS));

    let mut rivals = Vec::new();
    let with_urls = url_columns(table);
    for (position, label) in table.header().iter().enumerate() {
        let is_other = OTHER_PARTS.iter().any(|part| label.to_lowercase().contains(part));
        let may_be_target = (is_vague && !is_other) || table.has_label(position, TARGET_LABELS);
        if may_be_target && with_urls.contains(&position) {
            rivals.push(label.as_str());
        }
    }
    table.refuse_rivals(TARGET, &rivals)
}

/// Stops the import from making new codes while an unused column may hold the old codes or short URLs.
fn check_unused_columns(table: &Table<'_>, choice: &ColumnChoice) -> Result<(), LineError> {
    const CODE_WORDS: [&str; 8] = ["code", "short", "slug", "alias", "half", "token", "kurz", "kürz"];

    let mut options = Vec::new();
    for position in table.unnamed().take(4 * MAX_CANDIDATES) {
        // Any single word is a valid code, so words do not count below a label such as `Team`.
        let label = table.header().get(position).map(|label| label.to_lowercase());
        let has_code_word = label.map(|label| CODE_WORDS.iter().any(|word| label.contains(word)));
        let words_count = has_code_word.unwrap_or(true)
            || table.has_label(position, LOOSE_CODE_LABELS)
            || (table.has_label(position, &["url"]) && !choice.has(TARGET));

        let has_paths = is_mostly(table, position, if words_count { is_path } else { is_short_link });
        if has_paths || may_have_codes(table, position, has_code_word == Some(true)) {
            let has_codes = is_mostly(table, position, is_code);
            options.push((if has_codes { CODE } else { SHORT_URL }, Some(position)));
        }
    }
    if options.is_empty() {
        return Ok(());
    }

    let reason = "an unused column may hold the links' existing short codes (to generate new codes instead, \
         leave `code:` empty)";
    options.push((CODE, None));
    Err(table.ask_among(reason, &options))
}

/// Refuses a column of codes whose label may mean something else. Any single word is a valid code, so the teams in
/// `Team,Website` would become short URLs.
fn check_code(table: &Table<'_>) -> Result<(), LineError> {
    const STATUSES: [&str; 8] = ["301", "302", "303", "304", "307", "308", "404", "410"];

    let Some(position) = table.position(CODE).filter(|_| table.has_header()) else {
        return Ok(());
    };
    // In a list of redirects, `code` is the HTTP status, and the path stands in another column.
    let mut others = table.unnamed().take(MAX_CANDIDATES);
    if is_mostly(table, position, |cell| STATUSES.contains(&cell))
        && let Some(other) = others.find(|other| is_mostly(table, *other, is_path))
    {
        return Err(table.doubt(CODE, &[position, other]));
    }

    let has_target_label = table
        .position(TARGET)
        .is_some_and(|target| table.has_label(target, &[TARGET, "destination"]));

    let is_clear = if table.has_label(position, &["name"]) {
        main_title(table).is_some() || !is_mostly(table, position, is_capitalized_word)
    } else if table.has_label(position, &["source"]) {
        // Lists of redirects have `source,target`. Elsewhere, it is where the visitors come from.
        has_target_label || is_mostly(table, position, |cell| cell.starts_with('/'))
    } else {
        table.has_label(position, CODE_LABELS) || table.has_label(position, LOOSE_CODE_LABELS)
    };

    if is_clear || table.column(position).next().is_none() {
        return Ok(());
    }
    let label = quote(&table.header()[position]);
    let reason = format!(
        "{label} may or may not hold the links' short codes (to generate new codes, leave `code:` empty)"
    );
    let options = [(CODE, Some(position)), (TITLE, Some(position)), (CODE, None)];
    Err(table.ask_among(&reason, &options))
}

/// Finds the column of URLs by its content, and the names and titles by their position beside it.
fn assign_by_content(table: &mut Table<'_>, choice: &ColumnChoice) -> Result<(), LineError> {
    let has_known_label = table.has_header();
    if !has_known_label {
        let first_row = table.rows().next().transpose()?;
        let has_url =
            first_row.is_some_and(|row| (0..row.width()).any(|position| row.cell(position).contains("://")));

        // The table has no header if it knows none of the labels. A first row without a URL is a header
        // anyway.
        if !has_url {
            table.use_first_row_as_header();
        }
    }

    let target = find_target_column(table)?;
    table.assign(target, TARGET);

    if let Some(label) = table.header().get(target)
        && label.contains('.')
        && !label.contains(' ')
        && (!has_known_label || label.contains('/'))
    {
        let message = format!(
            "{} may be a header or a URL; add a header, or https://",
            quote(label)
        );
        return Err(table.header_error(message));
    }

    // The user who names any column names all that have no known label.
    if choice.is_empty() {
        assign_beside_target(table, target);
    }

    Ok(())
}

/// Assigns the other columns of the common layouts, given the position of the column of URLs.
fn assign_beside_target(table: &mut Table<'_>, target: usize) {
    // The other one of the first two columns, if the target is one of them.
    let neighbour = match target {
        0 => 1,
        1 => 0,
        _ => return,
    };

    if table.has_header() {
        // `used` lists the columns that have a role, and the target is one of them.
        let is_neighbour_unassigned = table.used().len() == 1;
        if table.width() == 2 && is_neighbour_unassigned {
            assign_code_or_title(table, neighbour);
        }
    } else if is_yourls_table(table, target) {
        // The columns of YOURLS: keyword, URL, title, time, IP address, clicks.
        for (position, role) in [(0, CODE), (2, TITLE), (3, CREATED), (5, CLICKS)] {
            table.assign(position, role);
        }
    } else if table.width() >= 2 {
        // `url,keyword,title`, as the bulk import of YOURLS takes it, or `keyword,url,title`.
        assign_code_or_title(table, neighbour);
        // In both layouts, the title is the third column.
        if table.position(TITLE).is_none() && is_mostly(table, 2, is_text) {
            table.assign(2, TITLE);
        }
    }
}

/// The position of the only column of URLs.
fn find_target_column(table: &Table<'_>) -> Result<usize, LineError> {
    let with_urls = url_columns(table);
    match with_urls[..] {
        [position] => Ok(position),
        [] => Err(table.ask("no column has a URL in every row", TARGET, table.unnamed())),
        _ => Err(table.ask("several columns have URLs", TARGET, with_urls)),
    }
}

/// The columns that may have the targets. They have a URL in the first rows, and in most others.
fn url_columns(table: &Table<'_>) -> Vec<usize> {
    const FIRST_ROWS: usize = 100;

    let mut candidates = Vec::new();
    for row in table.rows().take(FIRST_ROWS).flatten() {
        let with_url = (0..row.width()).filter(|position| is_url(row.cell(*position)));
        candidates.extend(with_url.take(MAX_CANDIDATES));
    }

    candidates.sort_unstable();
    candidates.dedup();
    candidates.truncate(MAX_CANDIDATES);
    candidates.retain(|position| {
        // The column of short URLs has URLs too, but they are not the targets.
        table.position(SHORT_URL) != Some(*position) && is_mostly(table, *position, is_url)
    });
    candidates
}

/// Whether the columns are those of the table of YOURLS: keyword, URL, title, time, IP address, clicks.
fn is_yourls_table(table: &Table<'_>, target: usize) -> bool {
    const URL_COLUMN: usize = 1;
    const ADDRESS_COLUMN: usize = 4;

    let is_address = |cell: &str| cell.parse::<IpAddr>().is_ok();
    table.width() >= 6 && target == URL_COLUMN && is_mostly(table, ADDRESS_COLUMN, is_address)
}

/// Gives a column the first role that most of its cells fit: code, short URL or title. It may get none.
fn assign_code_or_title(table: &mut Table<'_>, position: usize) {
    if is_mostly(table, position, is_code) {
        table.assign(position, CODE);
    } else if is_mostly(table, position, is_short_link) {
        table.assign(position, SHORT_URL);
    } else if is_mostly(table, position, is_text) {
        table.assign(position, TITLE);
    }
}

/// Whether more than half of the first filled cells of a column pass a test. A few bad cells thus do not
/// change the role of the column.
fn is_mostly(table: &Table<'_>, position: usize, test: fn(&str) -> bool) -> bool {
    let cells: Vec<String> = table.column(position).take(SAMPLE_SIZE).collect();
    2 * cells.iter().filter(|cell| test(cell)).count() > cells.len()
}

/// Whether the first filled cells of a column may be codes: all are valid and distinct, and they are not evidently
/// something else. Consecutive numbers count only if the label `names_codes`.
fn may_have_codes(table: &Table<'_>, position: usize, names_codes: bool) -> bool {
    let sample = table.column(position).take(SAMPLE_SIZE);
    let cells: Vec<String> = sample.filter(|cell| !NULLS.contains(&cell.as_str())).collect();

    let mut seen = HashSet::new();
    if !cells.iter().all(|cell| is_code(cell) && seen.insert(cell)) {
        return false;
    }

    // Generated codes mix letters with digits. A word or a number says something only beside others that differ.
    let is_mixed = |cell: &String| is_text(cell) && cell.contains(|c: char| c.is_ascii_digit());
    let is_word = |cell: &String| is_text(cell) && !is_proper_name(cell);
    // Without a header, a number is more likely a count of clicks.
    let has_numbers = table.has_header()
        && cells.iter().any(|cell| cell.parse::<u64>().is_ok())
        && (names_codes || !counts_rows(&cells));

    cells.iter().any(is_mixed) || (cells.len() > 1 && (cells.iter().any(is_word) || has_numbers))
}

/// Whether the cells are consecutive numbers.
fn counts_rows(cells: &[String]) -> bool {
    let numbers: Option<Vec<u64>> = cells.iter().map(|cell| cell.parse().ok()).collect();
    numbers.is_some_and(|numbers| {
        numbers
            .array_windows()
            .all(|&[one, next]| one.abs_diff(next) == 1)
    })
}

fn is_url(cell: &str) -> bool {
    cell.split_once("://").is_some_and(|(scheme, _)| {
        scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https")
    })
}

fn is_code(cell: &str) -> bool {
    Code::new(cell.trim_matches('/')).is_some()
}

/// Whether a cell may be what is redirected: `/spring`, `spring` or a whole URL.
fn is_path(cell: &str) -> bool {
    cell.starts_with('/') || (is_text(cell) && (cell.contains('/') || is_code(cell)))
}

/// Whether a cell is a word like `Google`, as titles are and few codes.
fn is_capitalized_word(cell: &str) -> bool {
    cell.starts_with(char::is_uppercase) && cell.chars().all(char::is_alphabetic)
}

/// Whether a cell is a name like `Berlin` or `McAllen`. Any other second capital, as in `BlackFriday` or `SUMMER`, suggests
/// a code.
fn is_proper_name(cell: &str) -> bool {
    const PARTICLES: [&str; 8] = ["Mc", "Mac", "De", "Di", "Du", "La", "Le", "Van"];

    let has_one_capital =
        |word: &str| is_capitalized_word(word) && !word.chars().skip(1).any(char::is_uppercase);
    let mut after_particles = PARTICLES
        .iter()
        .filter_map(|particle| cell.strip_prefix(particle));
    has_one_capital(cell) || after_particles.any(has_one_capital)
}

/// Whether a cell looks like `/sale`, `bit.ly/sale` or `https://bit.ly/sale`.
fn is_short_link(cell: &str) -> bool {
    let cell = cell.split_once("://").map_or(cell, |(_, rest)| rest);
    cell.split_once('/').is_some_and(|(host, path)| {
        (host.is_empty() || host.contains('.')) && !host.contains(' ') && is_code(path)
    })
}

/// Whether a cell has words, unlike a date or a number.
fn is_text(cell: &str) -> bool {
    cell.contains(char::is_alphabetic)
}
