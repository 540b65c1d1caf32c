//! Divides time into the days, weeks, months or years of a time zone.

use backends::{Error, Result};
use clock::Time;
use jiff::{
    Timestamp, ToSpan,
    civil::{Date, date},
    tz::{TimeZone, TimeZoneDatabase},
};
use service::quote;

/// The date from which periods are counted: a Monday, and the first day of a year.
const ORIGIN: Date = date(1900, 1, 1);

/// A unit of the calendar. Each begins at midnight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Period {
    /// A day, which has 23 or 25 hours when the clocks change.
    Day,
    /// A week from Monday to Sunday.
    Week,
    /// A month.
    Month,
    /// A year.
    Year,
}

/// Seasons that end with each day, week, month or year of a time zone; see [`Options`](crate::Options) for an
/// example.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Calendar {
    period: Period,
    zone: TimeZone,
}

impl Calendar {
    /// A season for each `period` in a time zone such as `Europe/Berlin` or `UTC`.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if the IANA database has no such zone.
    pub fn new(period: Period, time_zone: &str) -> Result<Self> {
        // The machine's own zones may be older than those of another process, or lack a stored name.
        let zone = TimeZoneDatabase::bundled().get(time_zone).ok();
        // A calendar has to tell the name of its zone, so a zone without an IANA name is refused.
        let Some(zone) = zone.filter(|zone| zone.iana_name().is_some()) else {
            let message = format!(
                "{} is not a time zone like Europe/Berlin or UTC",
                quote(time_zone)
            );
            return Err(Error::permanent(message));
        };

        Ok(Self { period, zone })
    }

    /// The length of a season.
    #[must_use]
    pub const fn period(&self) -> Period {
        self.period
    }

    /// The name of the time zone.
    #[must_use]
    pub fn time_zone(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }

    #[cfg(feature = "http")]
    pub(crate) fn zone(&self) -> TimeZone {
        self.zone.clone()
    }

    /// The index of the period that contains `time`. Consecutive periods have consecutive indexes.
    pub(crate) fn index_of(&self, time: Time) -> i64 {
        // Every `Time` is within the range of a timestamp.
        let timestamp = Timestamp::from_nanosecond(time.as_nanos().into()).unwrap_or_default();
        let day = self.zone.to_datetime(timestamp).date();
        let days = day.duration_since(ORIGIN).as_hours() / 24;
        let years = i64::from(day.year() - ORIGIN.year());

        match self.period {
            Period::Day => days,
            Period::Week => days / 7,
            Period::Month => years * 12 + i64::from(day.month() - 1),
            Period::Year => years,
        }
    }

    /// When the period with this index begins. The index is that of a `Time`, or the one after it.
    pub(crate) fn start_of(&self, index: i64) -> Time {
        let since_origin = match self.period {
            Period::Day => index.days(),
            Period::Week => index.weeks(),
            Period::Month => index.months(),
            Period::Year => index.years(),
        };

        let midnight = ORIGIN.saturating_add(since_origin).at(0, 0, 0, 0);

        // If the clocks skip midnight, this is the first moment of the day.
        let Ok(start) = self.zone.to_timestamp(midnight) else {
            return Time::from_nanos(u64::MAX);
        };

        // A start outside the range of `Time` is clamped to it.
        let nanos = start.as_nanosecond().max(0);
        Time::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}
