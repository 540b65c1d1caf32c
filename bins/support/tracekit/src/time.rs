//! The times of requests, and the choice of their format from the first lines.

use std::{fmt, str::FromStr};

use jiff::{
    Timestamp, ZonedDateTime,
    civil::Date,
    tz::{Offset, TimeZone},
};
use table::__private::{DateFormat, TimeFormat, Unit, parse_decimal};

use crate::text::quoted;

/// Unix times from 1990 to 2100, in seconds. The ranges that follow for the finer units do not overlap.
const UNIX_SECONDS: std::ops::Range<u64> = 631_152_000..4_102_444_800;
/// The days of a spreadsheet from 1990 to 2100.
const SERIAL_DAYS: std::ops::Range<u64> = 32_874..73_051;

/// The time of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Time {
    /// Since 1970 in UTC, or since a start that the trace does not name.
    pub(crate) micros: u64,
    /// As the trace wrote it; UTC if it wrote none.
    offset: Offset,
}

impl Time {
    pub(crate) fn read(format: &TimeFormat, text: &str) -> Option<Self> {
        let (timestamp, offset) = format.read(text)?;
        // This also refuses `26` as a year of four digits, since that lies before 1970.
        let micros = u64::try_from(timestamp.as_microsecond()).ok()?;
        Some(Self { micros, offset })
    }

    fn zoned(self) -> ZonedDateTime {
        // Each `Time` was made from a `Timestamp`.
        let timestamp = Timestamp::from_microsecond(self.micros as i64).unwrap_or_default();
        ZonedDateTime::new(timestamp, TimeZone::fixed(self.offset))
    }

    /// Whether it counts from 1970, and not from the start of a trace.
    pub(crate) const fn has_date(self) -> bool {
        self.micros / 1_000_000 >= UNIX_SECONDS.start
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.has_date() {
            return write!(f, "{} s", self.micros as f64 / 1e6);
        }
        self.zoned().strftime("%Y-%m-%d %H:%M:%S%:z").fmt(f)
    }
}

/// The value of `--trace-day`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Day {
    Date(Date),
    // With the present time, whose date depends on the time zone of each line.
    Today(Timestamp),
    Yesterday(Timestamp),
}

impl Day {
    pub(crate) fn contains(self, time: Time) -> bool {
        let date = time.zoned().date();
        match self {
            Self::Date(day) => date == day,
            Self::Today(now) => date == time.offset.to_datetime(now).date(),
            Self::Yesterday(now) => date.tomorrow().ok() == Some(time.offset.to_datetime(now).date()),
        }
    }
}

impl FromStr for Day {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.to_lowercase().as_str() {
            "today" => Ok(Self::Today(Timestamp::now())),
            "yesterday" => Ok(Self::Yesterday(Timestamp::now())),
            date => Date::strptime("%Y-%m-%d", date)
                .map(Self::Date)
                .map_err(|_| "use yesterday, today, or a date like 2026-12-31"),
        }
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Date(date) => date.fmt(f),
            Self::Today(_) => f.write_str("today"),
            Self::Yesterday(_) => f.write_str("yesterday"),
        }
    }
}

/// Finds the format that reads most of the `values` of the field `name`, none of which is empty.
pub(crate) fn detect_format(name: &str, values: &[String]) -> Result<TimeFormat, String> {
    let example = values
        .first()
        .ok_or("it is empty; name another with --trace-time")?;

    let mut numbers: Vec<u64> = values
        .iter()
        .filter_map(|value| Some(parse_decimal(value)?.0))
        .collect();
    if numbers.len() * 2 > values.len() {
        numbers.sort_unstable();
        return detect_unit(&name.to_lowercase(), numbers[numbers.len() / 2]).map(TimeFormat::Number);
    }

    let format = TimeFormat::Date(DateFormat::detect(values.iter().cloned()));
    let mut unread = 0;
    for value in values.iter().filter(|value| Time::read(&format, value).is_none()) {
        refuse_two_readings(&format, value)?;
        unread += 1;
    }
    if unread * 2 >= values.len() {
        return Err(format!(
            "{} is not a time with a date; name another field with --trace-time, or add a pattern like \
             --trace-time-format '%Y-%m-%d %H:%M:%S'",
            quoted(example)
        ));
    }
    Ok(format)
}

/// Finds the unit from the `name` of the field and a `typical` value.
fn detect_unit(name: &str, typical: u64) -> Result<Unit, String> {
    let is_unix_time = |unit: &Unit| UNIX_SECONDS.contains(&(typical / (Unit::SECONDS.nanos / unit.nanos)));
    if let Some(unit) = Unit::UNIX.into_iter().find(is_unix_time) {
        return Ok(unit);
    }

    let last_word = name
        .rsplit(|character: char| !character.is_alphabetic())
        .find(|word| !word.is_empty())
        // `timestampMs` is one word.
        .map(|word| word.trim_start_matches("time").trim_start_matches("stamp"));
    // The `s` of `times` is no unit.
    let is_named = |unit: &Unit| *unit != Unit::SECONDS && last_word == Some(unit.symbol);
    if let Some(unit) = Unit::UNIX.into_iter().find(is_named) {
        return Ok(unit);
    }

    if SERIAL_DAYS.contains(&typical) {
        Err(format!(
            "{typical} may be seconds or a day of a spreadsheet; add --trace-time-format s, or days"
        ))
    } else if typical < UNIX_SECONDS.start {
        Ok(Unit::SECONDS)
    } else {
        Err(format!(
            "the unit of {typical} is unknown; add --trace-time-format s, ms, us or ns"
        ))
    }
}

/// Fails if the order of day and month in `text` is in doubt.
pub(crate) fn refuse_two_readings(format: &TimeFormat, text: &str) -> Result<(), String> {
    if format.has_two_readings(text) {
        let remedy = "add --trace-time-format day-first, or month-first";
        return Err(format!("{} has two readings; {remedy}", quoted(text)));
    }
    Ok(())
}
