//! Reads the times of a trace. Their format is found once, from the first lines.

use std::{fmt, str::FromStr};

use jiff::{
    Timestamp, ZonedDateTime,
    civil::Date,
    fmt::strtime,
    tz::{Offset, TimeZone},
};
use service::{__private::DateFormat, table::DateOrder};

use crate::text::quoted;

const NANOS_PER_SECOND: u64 = 1_000_000_000;
const MICROS_PER_DAY: u64 = 86_400_000_000;

/// Unix times from 1990 to 2100, in seconds. The ranges that follow for the finer units do not overlap.
const UNIX_SECONDS: std::ops::Range<u64> = 631_152_000..4_102_444_800;
/// The days of a spreadsheet from 1990 to 2100. It counts them from 1899-12-30.
const SERIAL_DAYS: std::ops::Range<u64> = 32_874..73_051;
const SERIAL_DAY_OF_1970: u64 = 25_569;

/// The time of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Time {
    /// Since 1970 in UTC, or since a start that the trace does not name.
    pub(crate) micros: u64,
    /// As the trace wrote it; UTC if it wrote none.
    offset: Offset,
}

impl Time {
    fn new(timestamp: Timestamp, offset: Offset) -> Option<Self> {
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

/// The unit of times that are numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unit {
    /// As in `--trace-time-format`, and at the end of the name of a field.
    symbol: &'static str,
    name: &'static str,
    nanos: u64,
}

const SECONDS: Unit = Unit::new("s", "seconds", NANOS_PER_SECOND);
const DAYS: Unit = Unit::new("days", "days of a spreadsheet", MICROS_PER_DAY * 1_000);
const FINE_UNITS: [Unit; 3] = [
    Unit::new("ms", "milliseconds", 1_000_000),
    Unit::new("us", "microseconds", 1_000),
    Unit::new("ns", "nanoseconds", 1),
];

impl Unit {
    const fn new(symbol: &'static str, name: &'static str, nanos: u64) -> Self {
        Self { symbol, name, nanos }
    }

    /// Finds the unit from the `name` of the field and a `typical` value.
    fn detect(name: &str, typical: u64) -> Result<Self, String> {
        let is_unix_time = |unit: &Self| UNIX_SECONDS.contains(&(typical / (NANOS_PER_SECOND / unit.nanos)));
        if let Some(unit) = FINE_UNITS.into_iter().chain([SECONDS]).find(is_unix_time) {
            return Ok(unit);
        }

        let last_word = name
            .rsplit(|character: char| !character.is_alphabetic())
            .find(|word| !word.is_empty())
            // `timestampMs` is one word.
            .map(|word| word.trim_start_matches("time").trim_start_matches("stamp"));
        if let Some(unit) = FINE_UNITS.into_iter().find(|unit| last_word == Some(unit.symbol)) {
            return Ok(unit);
        }

        if SERIAL_DAYS.contains(&typical) {
            Err(format!(
                "{typical} may be seconds or a day of a spreadsheet; add --trace-time-format s, or days"
            ))
        } else if typical < UNIX_SECONDS.start {
            Ok(SECONDS)
        } else {
            Err(format!(
                "the unit of {typical} is unknown; add --trace-time-format s, ms, us or ns"
            ))
        }
    }

    fn read(self, text: &str) -> Option<Time> {
        let (whole, billionths) = parse_decimal(text)?;
        let unit = u128::from(self.nanos);
        let nanos = u128::from(whole) * unit + u128::from(billionths) * unit / u128::from(NANOS_PER_SECOND);

        let mut micros = u64::try_from(nanos / 1_000).ok()?;
        if self == DAYS {
            // A fraction of a day is not exact: 10:00 may be written as a moment before it.
            micros = micros.checked_sub(SERIAL_DAY_OF_1970 * MICROS_PER_DAY)?;
            micros = (micros + 500) / 1_000 * 1_000;
        }
        Time::new(
            Timestamp::from_microsecond(micros.try_into().ok()?).ok()?,
            Offset::UTC,
        )
    }
}

/// How the times of a trace are written.
#[derive(Clone, Debug)]
pub(crate) enum TimeFormat {
    Number(Unit),
    /// Any date that a table may have, with a time of day. The name is that of `--trace-time-format`.
    Date(&'static str, DateFormat),
    /// A pattern of `strptime`.
    Pattern(String),
}

impl TimeFormat {
    /// Finds the format that reads most of the `values` of the field `name`, none of which is empty.
    pub(crate) fn detect(name: &str, values: &[String]) -> Result<Self, String> {
        let example = values
            .first()
            .ok_or("it is empty; name another with --trace-time")?;

        let mut numbers: Vec<u64> = values
            .iter()
            .filter_map(|value| Some(parse_decimal(value)?.0))
            .collect();
        if numbers.len() * 2 > values.len() {
            numbers.sort_unstable();
            return Unit::detect(&name.to_lowercase(), numbers[numbers.len() / 2]).map(Self::Number);
        }

        let format = Self::Date("iso", DateFormat::detect(values.iter().cloned()));
        let mut unread = 0;
        for value in values.iter().filter(|value| format.read(value).is_none()) {
            format.refuse_two_readings(value)?;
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

    /// For a `text` that this format does not read, fails if the reason is that its day and month are in doubt.
    pub(crate) fn refuse_two_readings(&self, text: &str) -> Result<(), String> {
        let day_first = Self::Date("", DateFormat::declared(DateOrder::DayFirst));
        if matches!(self, Self::Date("iso", _)) && day_first.read(text).is_some() {
            let remedy = "add --trace-time-format day-first, or month-first";
            return Err(format!("{} has two readings; {remedy}", quoted(text)));
        }
        Ok(())
    }

    pub(crate) fn read(&self, text: &str) -> Option<Time> {
        match self {
            Self::Number(unit) => unit.read(text),
            // A date alone would put all requests of a day at its midnight.
            Self::Date(..) if !text.contains([':', 'T']) => None,
            Self::Date(_, format) => {
                let time = format.read(text).ok()?;
                Time::new(time.timestamp(), time.offset())
            }
            Self::Pattern(pattern) => {
                let parsed = strtime::parse(pattern, text).ok()?;
                let offset = parsed.offset().unwrap_or(Offset::UTC);
                // This also refuses `26` as a year of four digits, since that lies before 1970.
                Time::new(offset.to_timestamp(parsed.to_datetime().ok()?).ok()?, offset)
            }
        }
    }

    /// Completes "time: FIELD, ...".
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Number(unit) => format!("in {}", unit.name),
            Self::Date(..) => "with a date".to_owned(),
            Self::Pattern(pattern) => format!("as {pattern}"),
        }
    }
}

impl FromStr for TimeFormat {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut units = FINE_UNITS.into_iter().chain([SECONDS, DAYS]);
        Ok(match (text, units.find(|unit| unit.symbol == text)) {
            (_, Some(unit)) => Self::Number(unit),
            ("iso", _) => Self::Date("iso", DateFormat::default()),
            ("day-first", _) => Self::Date("day-first", DateFormat::declared(DateOrder::DayFirst)),
            ("month-first", _) => Self::Date("month-first", DateFormat::declared(DateOrder::MonthFirst)),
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
            Self::Date(name, _) => name,
            Self::Pattern(pattern) => pattern,
        })
    }
}

/// Parses `12.5` or `12,5` into its whole part and its billionths. A float would round Unix times.
fn parse_decimal(text: &str) -> Option<(u64, u64)> {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let digits = fraction.bytes().chain([b'0'; 9]).take(9);
    let billionths = digits.fold(0, |number, digit| number * 10 + u64::from(digit - b'0'));
    Some((whole.parse().ok()?, billionths))
}
