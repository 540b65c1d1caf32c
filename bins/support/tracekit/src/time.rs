//! Reads the times of a trace. Their format is found once, from the first lines.

use std::{borrow::Cow, fmt, str::FromStr};

use jiff::{
    Timestamp,
    civil::Date,
    fmt::{strtime, temporal::Pieces},
    tz::Offset,
};

use crate::text::{decode, quoted};

const NANOS_PER_SECOND: u64 = 1_000_000_000;
const MICROS_PER_DAY: u64 = 86_400_000_000;

/// Unix times from 1990 to 2100, in seconds. The ranges that follow for the finer units do not overlap.
const UNIX_SECONDS: std::ops::Range<u64> = 631_152_000..4_102_444_800;
/// The days of a spreadsheet from 1990 to 2100. It counts them from 1899-12-30.
const SERIAL_DAYS: std::ops::Range<u64> = 32_874..73_051;
const SERIAL_DAY_OF_1970: u64 = 25_569;

const ACCESS_LOG_PATTERN: &str = "%d/%b/%Y:%H:%M:%S%.f %z";
// Each combination of a date, a time of day and a zone is tried.
const DATE_PATTERNS: [&str; 19] = [
    "%d/%b/%Y:",
    "%Y-%m-%d ",
    "%Y/%m/%d ",
    "%d.%m.%Y ",
    "%d.%m.%y ",
    "%d/%m/%Y ",
    "%m/%d/%Y ",
    "%d/%m/%y ",
    "%m/%d/%y ",
    "%d-%m-%Y ",
    "%m-%d-%Y ",
    "%d-%b-%Y ",
    "%d-%b-%y ",
    "%d %b %Y ",
    "%d %B %Y ",
    "%b %d, %Y ",
    "%B %d, %Y ",
    "%b %d, %Y @ ",
    "%a, %d %b %Y ",
];
const CLOCK_PATTERNS: [&str; 4] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f %p", "%I:%M %p"];
const ZONE_PATTERNS: [&str; 6] = ["", " %z", " %:z", " UTC", " GMT", " %z UTC"];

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

    fn timestamp(self) -> Timestamp {
        // Each `Time` was made from a `Timestamp`.
        Timestamp::from_microsecond(self.micros as i64).unwrap_or_default()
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
        let datetime = self.offset.to_datetime(self.timestamp());
        let sign = if self.offset.is_negative() { '-' } else { '+' };
        let minutes = self.offset.seconds().abs() / 60;
        write!(
            f,
            "{}{sign}{:02}:{:02}",
            datetime.strftime("%Y-%m-%d %H:%M:%S"),
            minutes / 60,
            minutes % 60
        )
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
        let date = time.offset.to_datetime(time.timestamp()).date();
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

    fn read(self, text: &[u8]) -> Option<Time> {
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
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TimeFormat {
    Number(Unit),
    /// ISO 8601.
    Iso,
    /// A pattern of `strptime`.
    Pattern(String),
}

impl TimeFormat {
    /// Finds the format that reads most of the `values` of the field `name`.
    pub(crate) fn detect(name: &str, values: &[Cow<'_, [u8]>]) -> Result<Self, String> {
        let values: Vec<&[u8]> = values
            .iter()
            .map(|value| &**value)
            .filter(|value| !value.is_empty())
            .collect();
        let example = *values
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

        for format in [Self::Iso, Self::Pattern(ACCESS_LOG_PATTERN.to_owned())] {
            if format.count_readable(&values) * 2 > values.len() {
                return Ok(format);
            }
        }

        match &Self::best_patterns(&values)[..] {
            [] => Err(format!(
                "{} is not a time with a date; name another field with --trace-time, or add a pattern like \
                 --trace-time-format '%Y-%m-%d %H:%M:%S'",
                quoted(example)
            )),
            [first, others @ ..] => match others.iter().find(|other| first.differs(other, &values)) {
                None => Ok(first.clone()),
                Some(other) => Err(format!(
                    "{} has two readings; add --trace-time-format '{first}', or '{other}'",
                    quoted(example)
                )),
            },
        }
    }

    /// The patterns that read the most of `values`.
    fn best_patterns(values: &[&[u8]]) -> Vec<Self> {
        let mut scored = Vec::new();
        for date in DATE_PATTERNS {
            for clock in CLOCK_PATTERNS {
                for zone in ZONE_PATTERNS {
                    let format = Self::Pattern([date, clock, zone].concat());
                    // A few values rule out nearly all patterns.
                    if format.count_readable(&values[..values.len().min(3)]) > 0 {
                        scored.push((format.count_readable(values), format));
                    }
                }
            }
        }

        let best = scored.iter().map(|(score, _)| *score).max();
        scored.retain(|(score, _)| Some(*score) == best);
        scored.into_iter().map(|(_, format)| format).collect()
    }

    /// Whether most of the readable `values` have a date.
    pub(crate) fn finds_dates(&self, values: &[Cow<'_, [u8]>]) -> bool {
        let times: Vec<Time> = values.iter().filter_map(|value| self.read(value)).collect();
        times.iter().filter(|time| time.has_date()).count() * 2 > times.len()
    }

    fn count_readable(&self, values: &[&[u8]]) -> usize {
        values.iter().filter_map(|value| self.read(value)).count()
    }

    fn differs(&self, other: &Self, values: &[&[u8]]) -> bool {
        values.iter().any(|value| self.read(value) != other.read(value))
    }

    pub(crate) fn read(&self, text: &[u8]) -> Option<Time> {
        let (datetime, offset) = match self {
            Self::Number(unit) => return unit.read(text),
            Self::Iso => {
                let pieces = Pieces::parse(text).ok()?;
                (
                    pieces.date().to_datetime(pieces.time()?),
                    pieces.to_numeric_offset(),
                )
            }
            Self::Pattern(pattern) => {
                let parsed = strtime::parse(pattern, text).ok()?;
                (parsed.to_datetime().ok()?, parsed.offset())
            }
        };

        // This also refuses `26` as a year of four digits, since that lies before 1970.
        let offset = offset.unwrap_or(Offset::UTC);
        Time::new(offset.to_timestamp(datetime).ok()?, offset)
    }

    /// Completes "time: FIELD, ...".
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Number(unit) => format!("in {}", unit.name),
            Self::Iso => "in ISO 8601".to_owned(),
            Self::Pattern(pattern) => format!("as {}", pattern.replace("%.f", "")),
        }
    }
}

impl FromStr for TimeFormat {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut units = FINE_UNITS.into_iter().chain([SECONDS, DAYS]);
        match units.find(|unit| unit.symbol == text) {
            Some(unit) => Ok(Self::Number(unit)),
            None if text == "iso" => Ok(Self::Iso),
            None if text.contains('%') => Ok(Self::Pattern(text.to_owned())),
            None => Err("use s, ms, us, ns, days, iso, or a pattern like '%d/%m/%Y %H:%M:%S'"),
        }
    }
}

impl fmt::Display for TimeFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Number(unit) => unit.symbol,
            Self::Iso => "iso",
            Self::Pattern(pattern) => pattern,
        })
    }
}

/// Parses `12.5` or `12,5` into its whole part and its billionths. A float would round Unix times.
fn parse_decimal(text: &[u8]) -> Option<(u64, u64)> {
    let text = decode(text);
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((&text, ""));
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let digits = fraction.bytes().chain([b'0'; 9]).take(9);
    let billionths = digits.fold(0, |number, digit| number * 10 + u64::from(digit - b'0'));
    Some((whole.parse().ok()?, billionths))
}
