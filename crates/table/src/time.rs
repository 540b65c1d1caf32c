//! Reads dates and times as people, spreadsheets and databases write them.
//!
//! A date like `01/02/2021` has two readings. The other cells of its column decide: `25/06/2021` shows that
//! the day comes first.

use backends::__private::quote;
use jiff::{
    Timestamp,
    Unit::Second,
    ZonedDateTime,
    civil::{Date, Time},
    fmt::temporal::Pieces,
    tz::{Offset, TimeZone},
};

use self::unit::{Unit, parse_decimal};

pub(crate) mod format;
pub(crate) mod unit;

/// In English and German. Three or more letters of a name stand for it.
const MONTHS: [&[&str]; 12] = [
    &["january", "januar"],
    &["february", "februar"],
    &["march", "märz", "mrz"],
    &["april"],
    &["may", "mai"],
    &["june", "juni"],
    &["july", "juli"],
    &["august"],
    &["september"],
    &["october", "oktober"],
    &["november"],
    &["december", "dezember"],
];
/// Words in a date that add nothing to it.
const FILLERS: [&str; 9] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
    "at",
    "of",
];
/// No time is written with more bytes.
const MAX_LENGTH: usize = 100;

/// The order of the first two numbers in a date like `01/02/2021`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateOrder {
    /// 1 February.
    DayFirst,
    /// January 2.
    MonthFirst,
}

/// What is known about the order of day and month in one column.
#[derive(Clone, Copy, Debug, Default)]
pub struct DateFormat {
    /// Whether some cell is valid only with the day first.
    requires_day_first: bool,
    /// Whether some cell is valid only with the month first.
    requires_month_first: bool,
    /// The order that the user has named.
    declared: Option<DateOrder>,
}

impl DateFormat {
    /// Reads all dates in this order.
    #[must_use]
    pub fn declared(order: DateOrder) -> Self {
        Self {
            declared: Some(order),
            ..Self::default()
        }
    }

    /// Looks through the cells of a column for dates that are valid under only one order.
    pub fn detect(cells: impl Iterator<Item = String>) -> Self {
        let mut format = Self::default();
        for cell in cells {
            let cell = without_brackets(&cell);
            let day_first = parse(cell, DateOrder::DayFirst).is_some();
            let month_first = parse(cell, DateOrder::MonthFirst).is_some();

            format.requires_day_first |= day_first && !month_first;
            format.requires_month_first |= month_first && !day_first;
        }

        format
    }

    /// Reads a cell. A time without an offset is in UTC.
    ///
    /// # Errors
    ///
    /// Returns a sentence for the user if the cell is not a time, or has two readings.
    pub fn read(self, cell: &str) -> Result<ZonedDateTime, String> {
        let not_a_time = || {
            format!(
                "{} is not a time like 2026-12-31 or 2026-12-31 18:00",
                quote(cell)
            )
        };
        let cell = without_brackets(cell);

        // A date that begins with its year, or like `25/Jun`, has one reading, and is parsed only once.
        let has_one_reading = cell.bytes().take(4).all(|byte| byte.is_ascii_digit())
            || matches!(cell.as_bytes(), [b'0'..=b'3', _, b'/', b'A'..=b'Z', ..]);
        if let Some(order) = self.declared.or(has_one_reading.then_some(DateOrder::DayFirst)) {
            return parse(cell, order).ok_or_else(not_a_time);
        }

        let day_first = parse(cell, DateOrder::DayFirst);
        let month_first = parse(cell, DateOrder::MonthFirst);
        // The rest of the column matters only if the cell has two different readings.
        let (day_first, month_first) = match (day_first, month_first) {
            (Some(day_first), Some(month_first)) if day_first != month_first => (day_first, month_first),
            (day_first, month_first) => return day_first.or(month_first).ok_or_else(not_a_time),
        };

        match self.detected_order(cell) {
            Some(DateOrder::DayFirst) => Ok(day_first),
            Some(DateOrder::MonthFirst) => Ok(month_first),
            None => Err(format!(
                "{} may be {} or {}; write the dates of this column with the year first",
                quote(cell),
                day_first.date(),
                month_first.date(),
            )),
        }
    }

    /// The order for a cell with two readings. `None` if nothing shows it, or the cells of the column
    /// contradict each other.
    fn detected_order(self, cell: &str) -> Option<DateOrder> {
        if self.requires_day_first && self.requires_month_first {
            return None;
        }
        if self.requires_month_first {
            return Some(DateOrder::MonthFirst);
        }

        // Countries that write dates with dots put the day first.
        let has_dots = cell
            .trim_start_matches(|c: char| c.is_ascii_digit())
            .starts_with('.');
        (self.requires_day_first || has_dots).then_some(DateOrder::DayFirst)
    }
}

/// Logs put their times in brackets. Those at the end of `2021-06-25T08:30[Europe/Rome]` stay.
fn without_brackets(cell: &str) -> &str {
    let inner = cell.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    inner.unwrap_or(cell)
}

/// Parses a time under one order of day and month.
fn parse(text: &str, order: DateOrder) -> Option<ZonedDateTime> {
    if text.len() > MAX_LENGTH {
        return None;
    }
    // ISO 8601, such as `2021-06-25T08:30:00Z`.
    if let Ok(pieces) = Pieces::parse(text)
        && let Some(time) = pieces.time()
    {
        let zone = match pieces.to_numeric_offset() {
            Some(offset) => TimeZone::fixed(offset),
            None => pieces.to_time_zone().ok()?.unwrap_or(TimeZone::UTC),
        };
        return zone.to_zoned_datetime(pieces.date().to_datetime(time)).ok();
    }
    if let Some(timestamp) = parse_number(text) {
        return Some(ZonedDateTime::new(timestamp, TimeZone::UTC));
    }

    let text = text.to_lowercase();
    let Some(colon) = text.find(':') else {
        let midnight = parse_date(&text, order)?.to_datetime(Time::midnight());
        return TimeZone::UTC.to_zoned_datetime(midnight).ok();
    };

    // The time of day begins with the digits before the first colon, unless these are the year, as in the
    // `25/Jun/2021:08:30:00` of an access log.
    let digits_start = text[..colon].trim_end_matches(|c: char| c.is_ascii_digit()).len();
    let is_year = colon - digits_start == 4;
    let (date, time) = text.split_at(if is_year { colon + 1 } else { digits_start });
    let (time, suffix) = parse_time_of_day(time)?;
    let datetime = parse_date(date, order)?.to_datetime(time);

    let zone = match suffix {
        "" => TimeZone::UTC,
        _ => TimeZone::fixed(parse_offset(suffix)?),
    };
    zone.to_zoned_datetime(datetime).ok()
}

/// Parses a time that is one number. The count of its digits shows what it is.
fn parse_number(text: &str) -> Option<Timestamp> {
    let whole = text.split(['.', ',']).next()?;
    let (number, _) = parse_decimal(text).filter(|_| !whole.starts_with('+'))?;

    match whole.len() {
        // Serial days from 1954 to 2119, with the time of day as the fraction. Sheets show it in whole seconds.
        5 if (20_000..=80_000).contains(&number) => Unit::DAYS.read(text)?.round(Second).ok(),
        // `20210625`, and `20210625083000`: the compact form of ISO 8601, once the second has its `T`.
        8 => TimeZone::UTC.to_timestamp(whole.parse().ok()?).ok(),
        14 => {
            let (date, time) = whole.split_at(8);
            TimeZone::UTC
                .to_timestamp(format!("{date}T{time}").parse().ok()?)
                .ok()
        }
        // Unix time: from seconds to nanoseconds.
        9 | 10 => Unit::SECONDS.read(text),
        12 | 13 => Unit::MILLIS.read(text),
        16 => Unit::MICROS.read(text),
        19 => Unit::NANOS.read(text),
        _ => None,
    }
}

/// Parses a date in lower case: three numbers, or two and the name of a month.
fn parse_date(text: &str, order: DateOrder) -> Option<Date> {
    let words: Vec<&str> = text
        .split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty() && !is_filler(word))
        .map(strip_number_suffix)
        .collect();
    let [first, second, third] = words[..] else {
        return None;
    };

    let starts_with_year = first.len() == 4;

    if let Some(month) = month_by_name(first) {
        // `june 25 2021`
        return build_date(third, month, second);
    }
    if let Some(month) = month_by_name(second) {
        // `2021 june 25`, or `25 june 2021`
        return if starts_with_year {
            build_date(first, month, third)
        } else {
            build_date(third, month, first)
        };
    }
    if starts_with_year {
        return build_date(first, second.parse().ok()?, third);
    }

    // A date like `21-06-25` is refused, because its year may be at either end.
    if third.len() == 2 && text.contains('-') {
        return None;
    }
    match order {
        DateOrder::DayFirst => build_date(third, second.parse().ok()?, first),
        DateOrder::MonthFirst => build_date(third, first.parse().ok()?, second),
    }
}

fn build_date(year: &str, month: i8, day: &str) -> Option<Date> {
    Date::new(parse_year(year)?, month, day.parse().ok()?).ok()
}

/// Removes the letters of `25th`, and the `t` that ISO 8601 puts between the day and the time.
fn strip_number_suffix(word: &str) -> &str {
    let suffix = word.trim_start_matches(|c: char| c.is_ascii_digit());
    if suffix.len() < word.len() && ["st", "nd", "rd", "th", "t"].contains(&suffix) {
        &word[..word.len() - suffix.len()]
    } else {
        word
    }
}

fn is_filler(word: &str) -> bool {
    word.starts_with(char::is_alphabetic) && FILLERS.iter().any(|filler| abbreviates(word, filler))
}

fn abbreviates(word: &str, name: &str) -> bool {
    word == name || (word.len() >= 3 && name.starts_with(word))
}

fn month_by_name(word: &str) -> Option<i8> {
    for (month, names) in (1..).zip(MONTHS) {
        if names.iter().any(|name| abbreviates(word, name)) {
            return Some(month);
        }
    }

    None
}

/// A year of two digits is between 1969 and 2068, as in POSIX.
fn parse_year(text: &str) -> Option<i16> {
    match (text.len(), text.parse().ok()?) {
        (2, year @ ..69) => Some(2000 + year),
        (2, year) => Some(1900 + year),
        (4, year @ 1000..) => Some(year),
        _ => None,
    }
}

/// Parses `8:30`, `08:30:15.25` or `8:30 pm`, and returns the text that follows.
fn parse_time_of_day(text: &str) -> Option<(Time, &str)> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit() || matches!(c, ':' | '.' | ','));
    let clock_time = &text[..text.len() - rest.len()];
    let (hour, minutes_and_seconds) = clock_time.split_once(':')?;
    let hour: u8 = hour.parse().ok()?;

    let rest = rest.trim_start();
    let after_am = rest.strip_prefix("am").or_else(|| rest.strip_prefix("a.m."));
    let after_pm = rest.strip_prefix("pm").or_else(|| rest.strip_prefix("p.m."));
    let (hour, rest) = match (after_am, after_pm) {
        (None, None) => (hour, rest),
        _ if hour > 12 => return None,
        (Some(rest), _) => (hour % 12, rest),
        (_, Some(rest)) => (hour % 12 + 12, rest),
    };

    let time = format!("{hour:02}:{minutes_and_seconds}").parse().ok()?;
    Some((time, rest.trim_start()))
}

/// Parses `z`, `utc`, `+02`, `+02:00`, `gmt+0200` or `+0200 cest`. A name like `cst` alone is refused, since
/// several zones have it.
fn parse_offset(text: &str) -> Option<Offset> {
    let after_name = ["utc", "gmt", "z"]
        .iter()
        .find_map(|name| text.strip_prefix(name));
    let Some(offset) = after_name.unwrap_or(text).split_whitespace().next() else {
        // Only the name, without an offset after it.
        return Some(Offset::UTC);
    };

    let (sign, digits) = match offset.split_at_checked(1)? {
        ("+", digits) => (1, digits),
        ("-", digits) => (-1, digits),
        _ => return None,
    };
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "0"),
    };

    let hours: u8 = hours.parse().ok()?;
    let minutes: u8 = minutes.parse().ok().filter(|minutes| *minutes < 60)?;
    Offset::from_seconds(sign * (i32::from(hours) * 3600 + i32::from(minutes) * 60)).ok()
}
