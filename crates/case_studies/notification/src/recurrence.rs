//! The times of a notification that is sent again and again.
//!
//! A `Time` is an instant. A `DateTime` is a *local time*: what the clocks of a zone show. `Zone::resolve`
//! converts a local time to an instant, and `Zone::local_time` converts back.

use std::{fmt, str::FromStr, time::Duration};

use backends::{Error, Result, text::parse_duration};
use clock::Time;
use jiff::{
    SignedDuration, Timestamp,
    civil::{self, Date, DateTime},
};
use service::quote;

use crate::{
    invalid,
    quiet::{format_time_of_day, parse_time_of_day},
    zone::{Zone, from_unix_seconds, unix_seconds},
};

const DAY_SECONDS: u64 = 24 * 3_600;
const WEEKDAYS: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];
const ALL_WEEKDAYS: u8 = 0b111_1111;

/// When a notification is sent again and again, such as `daily 09:00`, `weekly mon,thu 09:00`, `monthly 1
/// 09:00` or `every 6h`.
///
/// Times of the day are those of a time zone, in summer and in winter. An interval of whole days, such as
/// `every 2w`, keeps the time of day of its start. Months without the day use their last one. From an end on,
/// written as `daily 09:00 until 2027-12-31T00:00:00Z`, nothing is sent.
///
/// ```
/// use notification::{Notification, RecipientId, Recurrence, Schedule, Zone};
/// use clock::{Clock, WallClock};
///
/// let mornings: Recurrence = "daily 09:00".parse()?;
/// let schedule = Schedule::recurring(mornings, Zone::named("Europe/Berlin")?, WallClock.now())?;
/// let reminder = Notification::new(RecipientId(7)).at(schedule);
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recurrence {
    rule: Rule,
    until: Option<Time>,
}

/// `minute` counts from midnight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// `weekdays` has a bit for each day, the lowest for Monday.
    Weekly {
        weekdays: u8,
        minute: u16,
    },
    Monthly {
        day: i8,
        minute: u16,
    },
    /// An interval of whole days, by the clocks of the zone.
    EveryDays(u64),
    /// Any other interval, in elapsed time.
    Every(Duration),
}

impl Recurrence {
    /// Sends nothing at `end` or later.
    #[must_use]
    pub fn until(self, end: Time) -> Self {
        Self {
            until: Some(end),
            ..self
        }
    }

    /// The first time at or after `from`; `None` if the end comes before. An interval starts at `from`.
    #[must_use]
    pub fn first(self, zone: Zone, from: Time) -> Option<Time> {
        match self.rule {
            Rule::Every(_) | Rule::EveryDays(_) => self.if_before_end(from),
            // `after` excludes its argument, so it gets the nanosecond before `from`.
            _ => self.after(zone, Time::from_nanos(from.as_nanos().saturating_sub(1))),
        }
    }

    /// The next time after `last`; `None` if the end comes before. An interval counts from `last`, which
    /// should be a time that this method has returned, or the first one.
    #[must_use]
    pub fn after(self, zone: Zone, last: Time) -> Option<Time> {
        let next = match self.rule {
            Rule::Weekly { weekdays, minute } => next_on_date(zone, last, minute, |date| {
                has_weekday(weekdays, date.weekday().to_monday_zero_offset() as usize)
            })?,
            Rule::Monthly { day, minute } => next_on_date(zone, last, minute, |date| {
                // A month without that day uses its last one.
                date.day() == day.min(date.days_in_month())
            })?,
            Rule::EveryDays(days) => {
                let local = add_days(intended_local_time(zone, last), days)?;
                resolve_with_mark(zone, local)?
            }
            Rule::Every(interval) => last + interval,
        };

        self.if_before_end(next)
    }

    /// The first time at or after `from`, for a recurrence whose intervals count from an earlier start.
    /// `local_start` is what the clocks of `zone` show then, and `start_time` is that instant.
    #[cfg(feature = "http")]
    pub(crate) fn first_since(
        self,
        zone: Zone,
        local_start: DateTime,
        start_time: Time,
        from: Time,
    ) -> Option<Time> {
        let elapsed = from.since(start_time);

        // Skips the whole intervals that have passed. The loop below makes the remaining steps.
        let mut next = match self.rule {
            Rule::Weekly { .. } | Rule::Monthly { .. } => return self.first(zone, from.max(start_time)),
            Rule::EveryDays(days) => {
                let intervals = elapsed.as_secs() / DAY_SECONDS / days;
                resolve_with_mark(zone, add_days(local_start, intervals * days)?)?
            }
            Rule::Every(interval) => {
                let intervals = elapsed.as_secs() / interval.as_secs();
                start_time + Duration::from_secs(intervals * interval.as_secs())
            }
        };

        // Only whole seconds are compared, so `SKIPPED_MARK` makes no difference.
        while unix_seconds(next) < unix_seconds(from) {
            next = self.after(zone, next)?;
        }
        self.if_before_end(next)
    }

    /// Moves the recurrence from the zone `old` to `new`, together with its `next` time. Both that time and
    /// the end keep their date and their time of day.
    pub(crate) fn moved(self, old: Zone, new: Zone, next: Time) -> Option<(Self, Time)> {
        let local = intended_local_time(old, next);
        let next = match self.rule {
            // Elapsed time does not depend on a zone, so nothing moves.
            Rule::Every(_) => return Some((self, next)),
            Rule::EveryDays(_) => resolve_with_mark(new, local)?,
            Rule::Weekly { minute, .. } | Rule::Monthly { minute, .. } => {
                new.resolve(at_minute(local.date(), minute))?
            }
        };

        let until = self
            .until
            .map(|end| new.resolve(old.local_time(end)).unwrap_or(end));
        Some((Self { until, ..self }, next))
    }

    fn if_before_end(self, at: Time) -> Option<Time> {
        self.until.is_none_or(|end| at < end).then_some(at)
    }
}

/// The first time after `last` at which the clocks show `minute` on a date that `matches`.
fn next_on_date(zone: Zone, last: Time, minute: u16, matches: impl Fn(Date) -> bool) -> Option<Time> {
    /// Two months. Every rule matches a day in each month, but a time zone may skip that day.
    const MAX_DAYS: usize = 64;

    let first_date = zone.local_time(last).date();
    std::iter::successors(Some(first_date), |date| date.tomorrow().ok())
        .take(MAX_DAYS)
        .filter(|date| matches(*date))
        .filter_map(|date| zone.resolve(at_minute(date, minute)))
        .find(|time| *time > last)
}

/// Whether the bits of `weekdays` have the day with this index; Monday is 0.
const fn has_weekday(weekdays: u8, index: usize) -> bool {
    weekdays & (1 << index) != 0
}

fn at_minute(date: Date, minute: u16) -> DateTime {
    date.to_datetime(civil::time((minute / 60) as i8, (minute % 60) as i8, 0, 0))
}

fn add_days(local: DateTime, days: u64) -> Option<DateTime> {
    let seconds = i64::try_from(days * DAY_SECONDS).ok()?;
    local.checked_add(SignedDuration::from_secs(seconds)).ok()
}

/// Added to a time that was moved because the clocks skipped it.
///
/// `Rule::EveryDays` stores no time of day, and takes it from the previous time. When the clocks skip 02:30
/// in spring, that time is 03:30, but the one after it has to be 02:30 again. The extra nanosecond tells
/// such a time from a real 03:30.
const SKIPPED_MARK: Duration = Duration::from_nanos(1);

/// When the clocks of `zone` show `local`, with [`SKIPPED_MARK`] if they skip it.
fn resolve_with_mark(zone: Zone, local: DateTime) -> Option<Time> {
    let time = zone.resolve(local)?;
    let is_skipped = zone.local_time(time) > local;
    Some(if is_skipped { time + SKIPPED_MARK } else { time })
}

/// The inverse of [`resolve_with_mark`].
fn intended_local_time(zone: Zone, time: Time) -> DateTime {
    /// More than the clocks skip in spring.
    const MAX_SKIP: Duration = Duration::from_hours(3);

    let is_marked = time.since(Time::ZERO).subsec_nanos() == SKIPPED_MARK.subsec_nanos();
    if !is_marked {
        return zone.local_time(time);
    }

    // Goes back to before the change of the clocks, and counts on from there as if there had been none.
    let before_change = Time::from_nanos(time.as_nanos().saturating_sub(MAX_SKIP.as_nanos() as u64));
    zone.local_time(before_change).saturating_add(MAX_SKIP)
}

impl FromStr for Recurrence {
    type Err = Error;

    /// Reads what [`Display`](fmt::Display) writes. Days may have their whole names, and the words `at` and
    /// `on` are ignored: `weekly on Monday, Thursday at 09:00`.
    fn from_str(text: &str) -> Result<Self> {
        let lowercase = text.to_lowercase();
        let (rule, until) = match lowercase.split_once(" until ") {
            Some((rule, end)) => (rule, Some(parse_end(end)?)),
            None => (&*lowercase, None),
        };

        let words: Vec<&str> = rule
            .split([' ', ','])
            .filter(|word| !matches!(*word, "" | "at" | "on"))
            .collect();

        let rule = match &*words {
            ["every", interval @ ..] => {
                let interval = parse_duration(&interval.join(" ")).map_err(|_| not_a_rule(text))?;
                Rule::every(interval)?
            }
            ["daily", time] => Rule::Weekly {
                weekdays: ALL_WEEKDAYS,
                minute: parse_time_of_day(time)?,
            },
            ["weekly", days @ .., time] if !days.is_empty() => Rule::Weekly {
                weekdays: parse_weekdays(days).ok_or_else(|| not_a_rule(text))?,
                minute: parse_time_of_day(time)?,
            },
            ["monthly", day, time] => match day.parse() {
                Ok(day @ 1..=31) => Rule::Monthly {
                    day,
                    minute: parse_time_of_day(time)?,
                },
                _ => return Err(not_a_rule(text)),
            },
            _ => return Err(not_a_rule(text)),
        };

        Ok(Self { rule, until })
    }
}

impl Rule {
    fn every(interval: Duration) -> Result<Self> {
        const TEN_YEARS: u64 = 3_660 * DAY_SECONDS;

        let seconds = interval.as_secs();
        if interval.subsec_nanos() > 0 || !(60..=TEN_YEARS).contains(&seconds) {
            return Err(invalid(
                "parse",
                "the interval must be from one minute to ten years",
            ));
        }

        Ok(if seconds.is_multiple_of(DAY_SECONDS) {
            Self::EveryDays(seconds / DAY_SECONDS)
        } else {
            Self::Every(interval)
        })
    }
}

/// Reads names of days, or at least their first three letters, as bits.
fn parse_weekdays(names: &[&str]) -> Option<u8> {
    let mut weekdays = 0;
    for name in names {
        let index = WEEKDAYS
            .iter()
            .position(|day| name.len() >= 3 && day.starts_with(name))?;
        weekdays |= 1 << index;
    }
    Some(weekdays)
}

fn parse_end(text: &str) -> Result<Time> {
    // `from_str` has lowercased the text. This restores the `T` and the `Z` of the timestamp.
    let end = text.trim().to_uppercase().parse::<Timestamp>().ok();
    // An end is stored in whole seconds, so a later one than `Time` can hold becomes its last whole second.
    let last_second = unix_seconds(Time::from_nanos(u64::MAX));

    end.and_then(|end| from_unix_seconds(end.as_second().min(last_second)))
        .ok_or_else(|| {
            let text = format!(
                "{} is not a valid end time; write it like 2027-12-31T00:00:00Z",
                quote(text)
            );
            invalid("parse", text)
        })
}

fn not_a_rule(text: &str) -> Error {
    const EXAMPLES: &str = r#""daily 09:00", "weekly mon,thu 09:00", "monthly 1 09:00" or "every 6h""#;
    invalid(
        "parse",
        format!("{} does not say how often; write it like {EXAMPLES}", quote(text)),
    )
}

impl fmt::Display for Recurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.rule {
            Rule::Weekly {
                weekdays: ALL_WEEKDAYS,
                minute,
            } => write!(f, "daily {}", format_time_of_day(minute))?,
            Rule::Weekly { weekdays, minute } => {
                let names: Vec<&str> = (0..7)
                    .filter(|index| has_weekday(weekdays, *index))
                    .map(|index| &WEEKDAYS[index][..3])
                    .collect();
                write!(f, "weekly {} {}", names.join(","), format_time_of_day(minute))?;
            }
            Rule::Monthly { day, minute } => write!(f, "monthly {day} {}", format_time_of_day(minute))?,
            Rule::EveryDays(days) => write!(f, "every {days}d")?,
            Rule::Every(interval) => match interval.as_secs() {
                seconds if seconds.is_multiple_of(3_600) => write!(f, "every {}h", seconds / 3_600)?,
                seconds if seconds.is_multiple_of(60) => write!(f, "every {}min", seconds / 60)?,
                seconds => write!(f, "every {seconds}s")?,
            },
        }

        match self.until.map(|end| Timestamp::from_second(unix_seconds(end))) {
            Some(Ok(end)) => write!(f, " until {end}"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next `count` times, by the clocks of Berlin.
    fn times(rule: &str, from: &str, count: usize) -> Vec<String> {
        let zone = Zone::named("Europe/Berlin").unwrap();
        let rule: Recurrence = rule.parse().unwrap();
        let from = zone.resolve(from.parse().unwrap()).unwrap();

        std::iter::successors(rule.first(zone, from), |last| rule.after(zone, *last))
            .take(count)
            .map(|time| zone.local_time(time).strftime("%FT%R").to_string())
            .collect()
    }

    #[test]
    fn calendar_rules_follow_local_time_across_daylight_saving_changes() {
        // The clocks skip from 2 to 3 on 28 March, and repeat 2 to 3 on 31 October.
        assert_eq!(
            times("daily 02:30", "2027-03-27T00:00", 3),
            ["2027-03-27T02:30", "2027-03-28T03:30", "2027-03-29T02:30"]
        );
        assert_eq!(
            times("daily 02:30", "2027-10-31T00:00", 2),
            ["2027-10-31T02:30", "2027-11-01T02:30"]
        );
        assert_eq!(
            times("weekly on Monday, thu at 09:00", "2027-03-25T09:00", 3),
            ["2027-03-25T09:00", "2027-03-29T09:00", "2027-04-01T09:00"]
        );
        assert_eq!(
            times("monthly 31 00:00", "2027-01-31T00:01", 2),
            ["2027-02-28T00:00", "2027-03-31T00:00"]
        );
    }

    #[test]
    fn an_interval_of_days_keeps_its_time_of_day_and_one_of_hours_its_length() {
        assert_eq!(times("every 2w", "2027-03-27T09:00", 2)[1], "2027-04-10T09:00");
        assert_eq!(times("every 1d", "2027-10-30T09:00", 2)[1], "2027-10-31T09:00");
        assert_eq!(
            times("every 1d", "2027-03-27T02:30", 3),
            ["2027-03-27T02:30", "2027-03-28T03:30", "2027-03-29T02:30"]
        );
        // A real 03:30 on 28 March is not mistaken for a skipped 02:30.
        assert_eq!(times("every 1d", "2027-03-27T03:30", 3)[2], "2027-03-29T03:30");
        // The clocks skip an hour, so they show 07:00 six hours after midnight.
        assert_eq!(times("every 6h", "2027-03-28T00:00", 2)[1], "2027-03-28T07:00");
    }

    #[test]
    fn no_time_is_at_or_after_the_end() {
        assert_eq!(
            // Berlin is an hour ahead, so the times are 00:00 and 06:00 UTC. The end itself is excluded.
            times("every 6h until 2027-01-01T12:00:00Z", "2027-01-01T01:00", 9).len(),
            2
        );
        assert!(times("daily 09:00 until 2026-01-01T00:00:00Z", "2027-01-01T01:00", 9).is_empty());
    }

    #[test]
    fn valid_rules_round_trip_and_invalid_ones_are_rejected() {
        for text in [
            "daily 09:00",
            "weekly mon,sun 23:59",
            "monthly 31 00:00",
            "every 6h",
            "every 90min",
            "every 14d",
            "every 61s until 2027-12-31T00:00:00Z",
        ] {
            assert_eq!(text.parse::<Recurrence>().unwrap().to_string(), text);
        }

        for text in [
            "",
            "daily",
            "daily 25:00",
            "weekly 09:00",
            "weekly someday 09:00",
            "monthly 0 09:00",
            "every 5s",
            "every",
            "every 0.5s",
            "every 100000d",
            "daily 09:00 until then",
        ] {
            assert!(text.parse::<Recurrence>().is_err(), "{text}");
        }
    }
}
