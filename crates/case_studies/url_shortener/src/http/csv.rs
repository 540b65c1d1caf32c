//! Reads the CSV files that other shorteners export, and every CSV file with a column of URLs.

use std::{net::IpAddr, str::FromStr};

use clock::Time;
use jiff::{Timestamp, civil::DateTime, tz::TimeZone};

use crate::Code;

/// A link in a file.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Row {
    pub(super) line: u64,
    pub(super) url: String,
    /// The names that lead to the URL; it gets a new code if there are none.
    pub(super) names: Vec<Code>,
    pub(super) title: String,
    pub(super) created: Option<Time>,
    pub(super) expires: Option<Time>,
    pub(super) passes_query: bool,
    pub(super) clicks: u64,
}

/// What a column holds.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Column {
    Url,
    /// A name, such as `sale` or `/sale/`.
    Name,
    /// A short URL, or several.
    ShortUrl,
    Title,
    Created,
    Expires,
    PassesQuery,
    Clicks,
    /// A password that the link asks for.
    Password,
    /// Whether the link was blocked.
    Banned,
    Other,
}

/// The names of columns without spaces, underscores and capital letters: those of YOURLS, shlink, kutt, Bitly
/// and others, and our own.
const NAMES: [(&str, Column); 57] = [
    ("longurl", Column::Url),
    ("longlink", Column::Url),
    ("destination", Column::Url),
    ("destinationurl", Column::Url),
    ("target", Column::Url),
    ("targeturl", Column::Url),
    ("originalurl", Column::Url),
    ("originallink", Column::Url),
    ("keyword", Column::Name),
    ("source", Column::Name),
    ("shortcode", Column::Name),
    ("shorturl", Column::ShortUrl),
    ("shortlink", Column::ShortUrl),
    ("shortid", Column::Name),
    ("address", Column::Name),
    ("slug", Column::Name),
    ("backhalf", Column::Name),
    ("custombackhalf", Column::Name),
    ("code", Column::Name),
    ("alias", Column::Name),
    ("key", Column::Name),
    ("path", Column::Name),
    ("bitlink", Column::ShortUrl),
    ("customlink", Column::ShortUrl),
    ("customlinks", Column::ShortUrl),
    ("custombitlink", Column::ShortUrl),
    ("custombitlinks", Column::ShortUrl),
    ("title", Column::Title),
    ("description", Column::Title),
    ("label", Column::Title),
    ("note", Column::Title),
    ("created", Column::Created),
    ("createdat", Column::Created),
    ("datecreated", Column::Created),
    ("createddate", Column::Created),
    ("creationdate", Column::Created),
    ("timestamp", Column::Created),
    ("date", Column::Created),
    ("expires", Column::Expires),
    ("expiresat", Column::Expires),
    ("expirein", Column::Expires),
    ("expirationdate", Column::Expires),
    ("validuntil", Column::Expires),
    ("passesquery", Column::PassesQuery),
    ("forwardquery", Column::PassesQuery),
    ("clicks", Column::Clicks),
    ("totalclicks", Column::Clicks),
    ("hits", Column::Clicks),
    ("visits", Column::Clicks),
    ("visitcount", Column::Clicks),
    ("visitscount", Column::Clicks),
    ("engagements", Column::Clicks),
    ("totalengagements", Column::Clicks),
    ("password", Column::Password),
    ("banned", Column::Banned),
    ("isbanned", Column::Banned),
    ("blocked", Column::Banned),
];

/// A line of a file, and what is wrong there.
pub(super) type Wrong = (u64, String);

/// How many lines above the names of the columns may have a title and the like.
const TITLES: usize = 20;

/// Reads the links of a file, in their order.
pub(super) fn read(file: &[u8]) -> Result<Vec<Row>, Wrong> {
    if file.starts_with(b"PK\x03\x04") || file.starts_with(b"\xd0\xcf\x11\xe0") {
        return Err((
            1,
            "this is a spreadsheet or an archive; save it as CSV".to_owned(),
        ));
    }

    let text = decode(file);
    let (text, first, separator) = separator(&text);
    if let Some(line) = open_quote(text, separator) {
        return Err((
            first + line,
            "a quotation mark opens here, and none closes it".to_owned(),
        ));
    }

    let mut reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(separator)
        .from_reader(text.as_bytes());

    let mut rows = Vec::new();
    for record in reader.records() {
        let record = record.map_err(|error| (first, error.to_string()))?;
        let line = first + record.position().map_or(0, |position| line_of(text, position));
        let cells: Vec<String> = record.iter().map(|cell| cell.trim().to_owned()).collect();
        if cells.iter().any(|cell| !cell.is_empty()) {
            rows.push((line, cells));
        }
    }

    let above = rows
        .iter()
        .take(TITLES)
        .take_while(|(_, cells)| !cells.iter().any(|cell| cell.contains("://")));
    let names = above
        .map(|(_, cells)| cells.iter().any(|cell| names_urls(cell)))
        .position(|has_names| has_names);

    rows.drain(..names.unwrap_or(0));
    let (columns, has_names) = columns(&rows)?;
    rows.iter()
        .skip(usize::from(has_names))
        .map(|(line, cells)| link(*line, cells, &columns))
        .collect()
}

/// The line of a record, from 0. Its position is that of the empty lines before it.
fn line_of(text: &str, position: &csv::Position) -> u64 {
    let rest = text
        .as_bytes()
        .get(position.byte() as usize..)
        .unwrap_or_default();
    let empty = rest
        .iter()
        .take_while(|byte| matches!(byte, b'\r' | b'\n'))
        .filter(|byte| **byte == b'\n');

    position.line() - 1 + empty.count() as u64
}

/// Decodes UTF-8 and UTF-16, and otherwise Windows-1252, in which older spreadsheets save.
fn decode(file: &[u8]) -> String {
    let wide = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
        char::decode_utf16(units)
            .map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER))
            .collect()
    };

    let text: String = match file {
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8_lossy(rest).into_owned(),
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        [_, 0, ..] => wide(file, u16::from_le_bytes),
        [0, _, ..] => wide(file, u16::from_be_bytes),
        _ => match str::from_utf8(file) {
            Ok(text) => text.to_owned(),
            Err(_) => file.iter().map(|byte| windows_1252(*byte)).collect(),
        },
    };

    // Lines of old files end with a carriage return alone.
    if text.contains('\n') {
        text
    } else {
        text.replace('\r', "\n")
    }
}

fn windows_1252(byte: u8) -> char {
    const SPECIAL: [char; 32] = [
        '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}',
        '\u{90}', '‘', '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
    ];

    match byte {
        0x80..=0x9f => SPECIAL[usize::from(byte - 0x80)],
        _ => char::from(byte),
    }
}

/// The rows of a file, the number of their first line, and the character between two cells: that of a line
/// `sep=;`, or the one that the first line has most often outside quotation marks. Above the names of the
/// columns, there may be text.
fn separator(text: &str) -> (&str, u64, u8) {
    const SEPARATORS: [u8; 4] = [b'|', b'\t', b';', b','];

    let (head, rest) = text.split_once('\n').unwrap_or((text, ""));
    if let Some(&[separator]) = head.trim_end().strip_prefix("sep=").map(str::as_bytes) {
        return (rest, 2, separator);
    }

    for line in text.lines().take(TITLES).take_while(|line| !line.contains("://")) {
        let divides =
            |byte: &u8| line.contains(char::from(*byte)) && line.split(char::from(*byte)).any(names_urls);
        if let Some(separator) = SEPARATORS.into_iter().find(divides) {
            return (text, 1, separator);
        }
    }

    let count = |separator: u8| {
        let mut is_quoted = false;
        let is_one = |byte: u8| {
            is_quoted ^= byte == b'"';
            !is_quoted && byte == separator
        };
        head.bytes().map(is_one).filter(|is_one| *is_one).count()
    };

    // Of equal counts, the last one is taken.
    let separator = SEPARATORS.into_iter().max_by_key(|separator| count(*separator));
    (text, 1, separator.unwrap_or(b','))
}

/// The line, from 0, of a quotation mark that is never closed. The reader would take the rest of the file for
/// one cell.
fn open_quote(text: &str, separator: u8) -> Option<u64> {
    let mut line = 0;
    let mut opened = None;
    let mut is_start = true;

    let mut bytes = text.bytes().peekable();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' if opened.is_some() && bytes.next_if_eq(&b'"').is_none() => {
                opened = None;
            }
            b'"' if is_start => opened = Some(line),
            b'\n' => line += 1,
            _ => {}
        }

        is_start = opened.is_none() && (byte == separator || byte == b'\n');
    }

    opened
}

/// The name of a column without spaces, underscores and capital letters.
fn plain(cell: &str) -> String {
    cell.chars()
        .filter(|c| c.is_alphanumeric())
        .flat_map(char::to_lowercase)
        .collect()
}

/// What a column with this plain name holds.
fn column(name: &str) -> Column {
    NAMES
        .iter()
        .find(|(known, _)| *known == name)
        .map_or(Column::Other, |(_, column)| *column)
}

/// Whether a cell is the name of a column of URLs.
fn names_urls(cell: &str) -> bool {
    let name = plain(cell);
    matches!(&*name, "url" | "link") || column(&name) == Column::Url
}

/// What the columns hold, and whether the first row has their names.
fn columns(rows: &[(u64, Vec<String>)]) -> Result<(Vec<Column>, bool), Wrong> {
    let Some((line, first)) = rows.first() else {
        return Err((1, "the file is empty".to_owned()));
    };

    let has_names = !first.iter().any(|cell| cell.contains("://"));
    let plain: Vec<String> = first.iter().map(|cell| plain(cell)).collect();

    let mut columns: Vec<Column> = plain.iter().map(|name| column(name)).collect();
    if !has_names {
        columns.fill(Column::Other);
    } else {
        // Some files have a link and its target, others the target alone.
        for name in ["url", "link"] {
            if let Some(place) = plain.iter().position(|other| other == name) {
                let has_url = columns.contains(&Column::Url);
                columns[place] = match name {
                    _ if !has_url => Column::Url,
                    "link" => Column::ShortUrl,
                    _ => Column::Other,
                };
            }
        }
    }

    if !columns.contains(&Column::Url) {
        let width = rows
            .iter()
            .map(|(_, cells)| cells.len())
            .max()
            .unwrap_or_default();

        columns.resize(width, Column::Other);
        guess(&rows[usize::from(has_names)..], &mut columns).map_err(|why| (*line, why))?;
    }

    if columns.contains(&Column::Name) {
        // The short URLs have the same names.
        columns
            .iter_mut()
            .filter(|column| **column == Column::ShortUrl)
            .for_each(|column| *column = Column::Other);
    }

    Ok((columns, has_names))
}

/// Finds the column of URLs by its content.
fn guess(rows: &[(u64, Vec<String>)], columns: &mut [Column]) -> Result<(), String> {
    let all = |place: usize, is: fn(&str) -> bool| {
        !rows.is_empty()
            && rows
                .iter()
                .all(|(_, cells)| cells.get(place).is_some_and(|cell| is(cell)))
    };

    let is_url = |cell: &str| cell.starts_with("http://") || cell.starts_with("https://");
    let is_code = |cell: &str| Code::new(cell).is_some();

    let urls: Vec<usize> = (0..columns.len()).filter(|place| all(*place, is_url)).collect();
    let &[url] = &urls[..] else {
        return Err(match urls.len() {
            0 => "no column has a URL in every row; name the column of the targets `url`".to_owned(),
            _ => "several columns have URLs; name the column of the targets `url`, and the column of the short URLs `short_url`".to_owned(),
        });
    };

    columns[url] = Column::Url;
    // The table of YOURLS without the names of its columns: keyword, URL, title, time, address, clicks.
    let is_address = |cell: &str| cell.parse::<IpAddr>().is_ok();
    if columns.len() >= 6 && url == 1 && all(0, is_code) && all(4, is_address) {
        let of_table = [
            Column::Name,
            Column::Url,
            Column::Title,
            Column::Created,
            Column::Other,
            Column::Clicks,
        ];

        columns[..6].copy_from_slice(&of_table);
    } else if columns.len() == 2 && columns[1 - url] == Column::Other && all(1 - url, is_code) {
        columns[1 - url] = Column::Name;
    }

    Ok(())
}

fn link(line: u64, cells: &[String], columns: &[Column]) -> Result<Row, Wrong> {
    let wrong = |why: String| Err((line, why));
    if cells.iter().skip(columns.len()).any(|cell| !cell.is_empty()) {
        let why = "this row has more cells than the first one; put a cell that contains the separator in quotation marks";
        return wrong(why.to_owned());
    }

    let mut row = Row {
        line,
        ..Row::default()
    };

    for (cell, column) in cells.iter().zip(columns) {
        let cell = if matches!(&**cell, "NULL" | "null" | "\\N") {
            ""
        } else {
            &**cell
        };

        let is_true = matches!(&*cell.to_ascii_lowercase(), "t" | "true" | "1" | "yes");
        match column {
            _ if cell.is_empty() => {}
            Column::Url if cell.contains(char::is_control) => {
                return wrong("the URL has a line break or another control character".to_owned());
            }
            Column::Url => row.url = cell.to_owned(),
            Column::Name => {
                name(unguarded(cell).trim_matches('/'), &mut row.names).map_err(|why| (line, why))?;
            }
            Column::ShortUrl => short_urls(cell, &mut row.names).map_err(|why| (line, why))?,
            Column::Title if row.title.is_empty() => row.title = unguarded(cell).to_owned(),
            // Many ways to write a date are ambiguous. The link is as old as the import then.
            Column::Created => row.created = time(cell),
            Column::Expires => match time(cell) {
                None => {
                    return wrong(format!("{cell:?} is not an expiry time like 2026-12-31 18:00"));
                }
                expires => row.expires = expires,
            },
            Column::PassesQuery => row.passes_query = is_true,
            Column::Clicks => match count(cell) {
                None => return wrong(format!("{cell:?} is not a number of clicks")),
                Some(clicks) => row.clicks = clicks,
            },
            Column::Password if !matches!(&*cell.to_ascii_lowercase(), "f" | "false" | "0" | "no") => {
                return wrong(
                    "the link has a password, which would no longer protect it; remove the row".to_owned(),
                );
            }
            Column::Banned if is_true => {
                return wrong("the link is banned, and would work again; remove the row".to_owned());
            }
            _ => {}
        }
    }

    if row.url.is_empty() {
        wrong("there is no URL".to_owned())
    } else {
        Ok(row)
    }
}

/// Adds the names of the short URLs in a cell, such as `bit.ly/sale` or `["https://example.com/sale"]`.
fn short_urls(cell: &str, names: &mut Vec<Code>) -> Result<(), String> {
    for url in cell.split([',', ';', '|', ' ', '\n']) {
        let url = url.trim_matches(['[', ']', '"', '\'']);
        let url = url.split_once("://").map_or(url, |(_, rest)| rest);

        let path = url.split_once('/').map_or("", |(_, path)| path);
        let path = path
            .split(['?', '#'])
            .next()
            .unwrap_or_default()
            .trim_matches('/');

        if !path.is_empty() {
            name(path, names)?;
        }
    }

    Ok(())
}

fn name(text: &str, names: &mut Vec<Code>) -> Result<(), String> {
    let code = Code::new(text).ok_or_else(|| {
        format!(
            "the name {text:?} has more than 31 characters, or characters other than letters, digits, - and _"
        )
    })?;

    if !names.contains(&code) {
        names.push(code);
    }
    Ok(())
}

/// Parses a count as people and spreadsheets write it: `1204`, `1,204`, `1.204`, `1 204` or `1204.0`.
fn count(text: &str) -> Option<u64> {
    let groups: Vec<&str> = text.split([',', '.', '\'', ' ', '\u{a0}', '\u{202f}']).collect();
    if !groups
        .iter()
        .all(|group| !group.is_empty() && group.bytes().all(|byte| byte.is_ascii_digit()))
    {
        return None;
    }

    let is_whole = |groups: &[&str]| {
        groups.len() == 1 || groups[0].len() <= 3 && groups[1..].iter().all(|group| group.len() == 3)
    };

    match groups.split_last() {
        _ if is_whole(&groups) => groups.concat().parse().ok(),
        Some((decimals, groups)) if is_whole(groups) && decimals.bytes().all(|digit| digit == b'0') => {
            groups.concat().parse().ok()
        }
        _ => None,
    }
}

/// Parses a time as databases and programs write it; without an offset, it is in UTC.
fn time(text: &str) -> Option<Time> {
    let with_dashes = (text.as_bytes().get(4) == Some(&b'/')).then(|| text.replace('/', "-"));
    let text = with_dashes.as_deref().unwrap_or(text);
    let nanos = if let Ok(number) = text.parse::<u64>() {
        // Seconds or milliseconds since 1970; a short number is something else.
        match number {
            100_000_000..100_000_000_000 => number.checked_mul(1_000_000_000)?,
            100_000_000_000..100_000_000_000_000 => number.checked_mul(1_000_000)?,
            _ => return None,
        }
    } else {
        let moment = Timestamp::from_str(text)
            .or_else(|_| TimeZone::UTC.to_timestamp(DateTime::from_str(text.trim_end_matches(" UTC"))?));
        u64::try_from(moment.ok()?.as_nanosecond()).ok()?
    };

    Some(Time::from_nanos(nanos))
}

/// Removes the apostrophe that keeps a spreadsheet from taking a text for a formula.
fn unguarded(text: &str) -> &str {
    text.strip_prefix('\'')
        .filter(|rest| rest.starts_with(['=', '+', '-', '@']))
        .unwrap_or(text)
}

/// Adds such an apostrophe.
pub(super) fn guarded(text: &str) -> String {
    let is_formula = text.starts_with(['=', '+', '-', '@', '\t', '\r']);
    if is_formula {
        format!("'{text}")
    } else {
        text.to_owned()
    }
}
