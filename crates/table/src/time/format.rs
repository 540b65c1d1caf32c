//! The ways in which a log writes the times of its lines.

use std::{fmt, str::FromStr};

use jiff::{Timestamp, fmt::strtime, tz::Offset};

use super::{DateFormat, DateOrder, parse_offset, unit::Unit};

/// How all times of a column are written. It is parsed from, and displayed as, a text like `ms` or `day-first`.
#[derive(Clone, Debug)]
pub enum TimeFormat {
    /// A number.
    Number(Unit),
    /// Any date that a table may have, with a time of day.
    Date(DateFormat),
    /// A pattern of `strptime`.
    Pattern(String),
}

impl TimeFormat {
    /// Reads a time and its offset, which is UTC if the text has none.
    #[must_use]
    pub fn read(&self, text: &str) -> Option<(Timestamp, Offset)> {
        match self {
            Self::Number(unit) => Some((unit.read(text)?, Offset::UTC)),
            // A date alone would put all lines of a day at its midnight.
            Self::Date(_) if !text.contains([':', 'T']) => None,
            Self::Date(format) => {
                let time = format.read(text).ok()?;
                Some((time.timestamp(), time.offset()))
            }
            Self::Pattern(pattern) => {
                let parsed = strtime::parse(pattern, text).ok()?;
                let offset = match parsed.offset() {
                    Some(offset) => offset,
                    None if parsed.iana_time_zone().is_some() => parsed.to_zoned_datetime().ok()?.offset(),
                    None => Offset::UTC,
                };
                Some((offset.to_timestamp(parsed.to_datetime().ok()?).ok()?, offset))
            }
        }
    }

    /// Whether `text` cannot be read because the order of its day and month is in doubt.
    #[must_use]
    pub fn has_two_readings(&self, text: &str) -> bool {
        let day_first = Self::Date(DateFormat::declared(DateOrder::DayFirst));
        let is_open = matches!(self, Self::Date(format) if format.declared.is_none());
        is_open && self.read(text).is_none() && day_first.read(text).is_some()
    }

    /// Completes "a time ...".
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::Number(unit) => format!("in {}", unit.name),
            Self::Date(_) => "with a date".to_owned(),
            Self::Pattern(pattern) => format!("as {pattern}"),
        }
    }
}

impl FromStr for TimeFormat {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut units = Unit::UNIX.into_iter().chain([Unit::DAYS]);
        Ok(match (text, units.find(|unit| unit.symbol == text)) {
            (_, Some(unit)) => Self::Number(unit),
            ("iso", _) => Self::Date(DateFormat::default()),
            ("day-first", _) => Self::Date(DateFormat::declared(DateOrder::DayFirst)),
            ("month-first", _) => Self::Date(DateFormat::declared(DateOrder::MonthFirst)),
            _ if text.contains('%') => Self::Pattern(text.to_owned()),
            _ => {
                return Err(
                    "use s, ms, us, ns, days, iso, day-first, month-first, or a pattern like '%d/%m/%Y %H:%M'",
                );
            }
        })
    }
}

impl fmt::Display for TimeFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Number(unit) => unit.symbol,
            Self::Date(format) => match format.declared {
                None => "iso",
                Some(DateOrder::DayFirst) => "day-first",
                Some(DateOrder::MonthFirst) => "month-first",
            },
            Self::Pattern(pattern) => pattern,
        })
    }
}

/// Whether a word belongs to a time of day before it: `PM`, or an offset such as `+0200`, `-03:30` or `+0200]`.
#[must_use]
pub fn is_time_suffix(word: &str) -> bool {
    const MAX_OFFSET_SECONDS: i32 = 14 * 3_600;

    let word = word.trim_end_matches(']').to_lowercase();
    // A number such as `-1` or `-1234` is no offset of a time zone.
    let is_of_zone =
        |offset: Offset| offset.seconds().abs() <= MAX_OFFSET_SECONDS && offset.seconds() % 900 == 0;
    let is_padded = word.starts_with("+0") || word.starts_with("-0") || word.len() >= "+1000".len();

    matches!(&*word, "am" | "pm") || (is_padded && parse_offset(&word).is_some_and(is_of_zone))
}
