//! Cron expressions in a time zone. Feature `cron`.

use std::fmt::Display;

use backends::{
    __private::{excerpt, quote},
    Error, ErrorKind, Result,
};
use croner::parser::{CronParser, FixedTimeRule};
use jiff::{
    Timestamp,
    tz::{TimeZone, TimeZoneDatabase},
};

use super::time::wall_time;

const MICROS_PER_SECOND: u64 = 1_000_000;

#[derive(Clone, Debug)]
pub(super) struct Cron {
    pattern: croner::Cron,
    zone: TimeZone,
}

impl Cron {
    pub(super) fn parse(expression: &str, zone: &str) -> Result<Self> {
        let refuse = |cause: &dyn Display| {
            invalid(format!(
                "{} is not a valid cron expression: {cause}",
                quote(expression)
            ))
        };

        check_days(expression).map_err(|cause| refuse(&cause))?;

        // With this rule, only a time without a wildcard is made up or left out when summer time begins or ends.
        let parser = CronParser::builder()
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .sloppy_ranges(true);
        let cron = Self {
            pattern: parser
                .build()
                .parse(expression)
                .map_err(|error| refuse(&excerpt(error)))?,
            // The machine's own zones may be older than those of another process.
            zone: TimeZoneDatabase::bundled().get(zone).map_err(|_| {
                invalid(format!(
                    "{} is not a time zone: use a name such as Europe/Berlin or UTC",
                    quote(zone)
                ))
            })?,
        };

        match cron.next_after(wall_time()) {
            Some(_) => Ok(cron),
            None => Err(refuse(&"its date never comes")),
        }
    }

    /// The first time after `now`, both in microseconds since 1970.
    pub(super) fn next_after(&self, now: u64) -> Option<u64> {
        let start = Timestamp::from_second((now / MICROS_PER_SECOND).cast_signed()).ok()?;
        let start = start.to_zoned_datetime(self.zone.clone());

        let next = self.pattern.find_next_occurrence(&start, false).ok()?;
        u64::try_from(next.timestamp().as_second())
            .ok()?
            .checked_mul(MICROS_PER_SECOND)
    }
}

/// Refuses the days that other schedulers read differently.
fn check_days(expression: &str) -> Result<(), &'static str> {
    let fields: Vec<_> = expression.split_whitespace().collect();
    let (days, weekdays) = match fields[..] {
        [nickname] if nickname.starts_with('@') => return Ok(()),
        [_, _, days, _, weekdays] | [_, _, _, days, _, weekdays] => (days, weekdays),
        _ => return Err("it needs five fields, or six with the second in front"),
    };

    let is_restricted = |field| !matches!(field, "*" | "?");
    if weekdays.contains('/') {
        Err("a weekday cannot have a step: list the days, such as MON,WED,FRI")
    } else if has_numbered_day(weekdays) {
        Err("write weekdays as names, such as MON-FRI")
    } else if is_restricted(days) && is_restricted(weekdays) && !weekdays.starts_with('+') {
        Err(
            "it restricts both kinds of day: for days that match both, write +MON or MON#1, and for either, call `repeat` twice",
        )
    } else {
        Ok(())
    }
}

/// Whether a list of weekdays has a number as a day. One after `#` is no day.
fn has_numbered_day(weekdays: &str) -> bool {
    let mut days = weekdays.split(',').filter_map(|item| item.split('#').next());
    days.any(|day| day.contains(|c: char| c.is_ascii_digit()))
}

fn invalid(text: String) -> Error {
    Error::new(ErrorKind::Invalid, "jobs", "cron", text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next three times after `start`, in UTC.
    fn runs(expression: &str, start: &str) -> [String; 3] {
        let cron = Cron::parse(expression, "Europe/Berlin").unwrap();
        // A scheduler asks a moment after the whole second.
        let mut now = start.parse::<Timestamp>().unwrap().as_second() as u64 * MICROS_PER_SECOND;
        [(); 3].map(|()| {
            now = cron.next_after(now + 1_500).unwrap();
            assert_eq!(now % MICROS_PER_SECOND, 0);
            let time = Timestamp::from_second((now / MICROS_PER_SECOND) as i64).unwrap();
            time.to_string()[5..16].to_owned()
        })
    }

    #[test]
    fn a_time_that_summer_time_skips_runs_right_after_the_change() {
        let expected = ["03-27T01:30", "03-28T01:00", "03-29T00:30"];
        assert_eq!(runs("30 2 * * *", "2027-03-27T00:00:00Z"), expected);
    }

    #[test]
    fn a_time_that_comes_twice_runs_once() {
        let expected = ["10-31T00:30", "11-01T01:30", "11-02T01:30"];
        assert_eq!(runs("30 2 * * *", "2027-10-30T12:00:00Z"), expected);
        // A worker starts between the two.
        for start in ["2027-10-31T00:45:00Z", "2027-10-31T01:10:00Z"] {
            assert_eq!(runs("30 2 * * *", start)[0], "11-01T01:30");
        }
    }

    #[test]
    fn an_hourly_job_runs_in_both_of_the_repeated_hours() {
        let expected = ["10-31T00:30", "10-31T01:30", "10-31T02:30"];
        assert_eq!(runs("30 * * * *", "2027-10-31T00:00:00Z"), expected);
    }
}
