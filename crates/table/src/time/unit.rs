//! Reads times that are numbers: Unix times, and the serial days of a spreadsheet.

use jiff::Timestamp;

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// Spreadsheets store a date as the number of days since 1899-12-30, its *serial day*.
const SERIAL_DAY_OF_1970: i128 = 25_569;

/// The unit of times that are numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unit {
    /// Such as `ms`.
    pub symbol: &'static str,
    /// Such as `milliseconds`.
    pub name: &'static str,
    /// Its length.
    pub nanos: u64,
}

impl Unit {
    /// Serial days.
    pub const DAYS: Self = Self::new("days", "days of a spreadsheet", 86_400 * NANOS_PER_SECOND);
    /// Seconds since 1970.
    pub const SECONDS: Self = Self::new("s", "seconds", NANOS_PER_SECOND);
    pub(super) const MILLIS: Self = Self::new("ms", "milliseconds", 1_000_000);
    pub(super) const MICROS: Self = Self::new("us", "microseconds", 1_000);
    pub(super) const NANOS: Self = Self::new("ns", "nanoseconds", 1);
    /// The units of Unix time.
    pub const UNIX: [Self; 4] = [Self::SECONDS, Self::MILLIS, Self::MICROS, Self::NANOS];

    const fn new(symbol: &'static str, name: &'static str, nanos: u64) -> Self {
        Self { symbol, name, nanos }
    }

    pub(super) fn read(self, text: &str) -> Option<Timestamp> {
        let (whole, billionths) = parse_decimal(text)?;
        let unit = i128::from(self.nanos);
        let mut nanos =
            i128::from(whole) * unit + i128::from(billionths) * unit / i128::from(NANOS_PER_SECOND);

        if self == Self::DAYS {
            // A fraction of a day is not exact: 10:00 may be written as a moment before it.
            let milli = i128::from(Self::MILLIS.nanos);
            nanos = (nanos + milli / 2) / milli * milli - SERIAL_DAY_OF_1970 * unit;
        }
        Timestamp::from_nanosecond(nanos).ok()
    }
}

/// Parses `12.5` or `12,5` into its whole part and its billionths. A float would round Unix times.
#[must_use]
pub fn parse_decimal(text: &str) -> Option<(u64, u64)> {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let digits = fraction.bytes().chain([b'0'; 9]).take(9);
    let billionths = digits.fold(0, |number, digit| number * 10 + u64::from(digit - b'0'));
    Some((whole.parse().ok()?, billionths))
}
