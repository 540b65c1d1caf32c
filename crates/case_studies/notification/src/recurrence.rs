//! The times of a notice that is sent again and again.

use std::{fmt, str::FromStr, time::Duration};

use backends::{Error, Result, text::parse_duration};
use clock::Time;
use jiff::{Timestamp, civil::Date};

use super::{
    invalid,
    moment::{of_second, second},
    quiet,
    zone::Zone,
};

/// When a notice is sent again and again, such as `daily 09:00`, `weekly mon,thu 09:00`, `monthly 1 09:00` or
/// `every 6h`.
///
/// Times of the day are those of a time zone, in summer and in winter. Months without the day use their last
/// one. After an end, written as `daily 09:00 until 2027-12-31T00:00:00Z`, nothing is sent.
///
/// ```
/// use notification::{Moment, Notice, Person, Recurrence, Zone};
/// use clock::{Clock, WallClock};
///
/// let mornings: Recurrence = "daily 09:00".parse()?;
/// let first = Moment::recurring(mornings, Zone::named("Europe/Berlin")?, WallClock.now())?;
/// let reminder = Notice::new(Person(7)).at(first);
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recurrence {
    rule: Rule,
    until: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// The days of the week as bits, Monday first, and the minute of the day.
    Weekly(u8, u16),
    /// The day of the month, and the minute of the day.
    Monthly(u8, u16),
    Every(Duration),
}

const DAYS: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];
const ALL_DAYS: u8 = 0b111_1111;

impl Recurrence {
    /// Sends nothing at `end` or later.
    #[must_use]
    pub fn until(self, end: Time) -> Self {
        Self {
            until: Some(end),
            ..self
        }
    }

    /// The first time at or after `from`; `None` if the end comes before.
    #[must_use]
    pub fn first(self, zone: Zone, from: Time) -> Option<Time> {
        match self.rule {
            Rule::Every(_) => self.before_end(from),
            _ => self.after(zone, Time::from_nanos(from.as_nanos().saturating_sub(1))),
        }
    }

    /// The next time after `last`, which is one of these times or any other; `None` if the end comes before.
    #[must_use]
    pub fn after(self, zone: Zone, last: Time) -> Option<Time> {
        /// Every rule has a day in each month, and the clocks of a place may skip one.
        const MOST: usize = 64;

        let (minute, is_day): (u16, &dyn Fn(Date) -> bool) = match self.rule {
            Rule::Every(period) => return self.before_end(last + period),
            Rule::Weekly(days, minute) => (minute, &move |date| {
                days >> date.weekday().to_monday_zero_offset() & 1 == 1
            }),
            Rule::Monthly(day, minute) => (minute, &move |date| {
                date.day() == i8::min(day as i8, date.days_in_month())
            }),
        };

        let mut date = zone.date(second(last));
        for _ in 0..MOST {
            if is_day(date)
                && let Some(next) = zone
                    .second_on(date, minute)
                    .and_then(|second| of_second(second).ok())
                && next > last
            {
                return self.before_end(next);
            }

            date = date.tomorrow().ok()?;
        }

        None
    }

    fn before_end(self, at: Time) -> Option<Time> {
        self.until.is_none_or(|end| at < end).then_some(at)
    }
}

impl FromStr for Recurrence {
    type Err = Error;

    /// Reads what [`Display`](fmt::Display) writes. Days may have their whole names, and the words `at` and
    /// `on` are ignored: `weekly on Monday, Thursday at 09:00`.
    fn from_str(text: &str) -> Result<Self> {
        const EXAMPLES: &str =
            "write it like \"daily 09:00\", \"weekly mon,thu 09:00\", \"monthly 1 09:00\" or \"every 6h\"";

        let wrong = || invalid("parse", format!("{text:?} does not say how often; {EXAMPLES}"));
        let text = text.to_lowercase();
        let (rule, end) = text
            .split_once(" until ")
            .map_or((&*text, None), |(rule, end)| (rule, Some(end)));
        let words: Vec<&str> = rule
            .split([' ', ','])
            .filter(|word| !matches!(*word, "" | "at" | "on"))
            .collect();

        let rule = match &*words {
            ["every", period @ ..] => {
                let period = parse_duration(&period.join(" ")).map_err(|_| wrong())?;
                const MOST: u64 = 3_660 * 24 * 3_600;

                if period.subsec_nanos() > 0 || !(60..=MOST).contains(&period.as_secs()) {
                    return Err(invalid(
                        "parse",
                        "the interval must be from one minute to ten years",
                    ));
                }

                Rule::Every(period)
            }
            ["daily", time] => Rule::Weekly(ALL_DAYS, quiet::minute(time)?),
            ["weekly", days @ .., time] if !days.is_empty() => {
                let mut bits = 0;
                for day in days {
                    let place = DAYS
                        .iter()
                        .position(|known| day.len() >= 3 && known.starts_with(day))
                        .ok_or_else(wrong)?;
                    bits |= 1 << place;
                }

                Rule::Weekly(bits, quiet::minute(time)?)
            }
            ["monthly", day, time] => {
                let day = day
                    .parse()
                    .ok()
                    .filter(|day| (1..=31).contains(day))
                    .ok_or_else(wrong)?;
                Rule::Monthly(day, quiet::minute(time)?)
            }
            _ => return Err(wrong()),
        };

        let until = match end {
            None => None,
            Some(end) => {
                let end: Timestamp = end.trim().to_uppercase().parse().map_err(|_| {
                    invalid(
                        "parse",
                        format!("{end:?} is not a valid end; write it like 2027-12-31T00:00:00Z"),
                    )
                })?;
                Some(of_second(end.as_second())?)
            }
        };

        Ok(Self { rule, until })
    }
}

impl fmt::Display for Recurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |minute: u16| format!("{:02}:{:02}", minute / 60, minute % 60);
        match self.rule {
            Rule::Weekly(ALL_DAYS, minute) => write!(f, "daily {}", time(minute))?,
            Rule::Weekly(days, minute) => {
                let days: Vec<_> = (0..7)
                    .filter(|day| days >> day & 1 == 1)
                    .map(|day| &DAYS[day][..3])
                    .collect();
                write!(f, "weekly {} {}", days.join(","), time(minute))?;
            }
            Rule::Monthly(day, minute) => write!(f, "monthly {day} {}", time(minute))?,
            Rule::Every(period) => {
                let seconds = period.as_secs();
                let units = [(86_400, "d"), (3_600, "h"), (60, "min"), (1, "s")];
                let unit = units.into_iter().find(|(unit, _)| seconds.is_multiple_of(*unit));
                let (unit, name) = unit.unwrap_or((1, "s"));
                write!(f, "every {}{name}", seconds / unit)?;
            }
        }

        match self.until.map(|end| Timestamp::from_second(second(end))) {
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
        let from = of_second(zone.second_of(from).unwrap()).unwrap();
        let next = |last: &Time| rule.after(zone, *last);

        let shown = |at: Time| {
            let second = second(at);
            Timestamp::from_second(second + zone.offset(second))
                .unwrap()
                .to_string()
                .replace(":00Z", "")
        };

        std::iter::successors(rule.first(zone, from), next)
            .take(count)
            .map(shown)
            .collect()
    }

    #[test]
    fn times_of_the_day_are_those_of_the_clocks_whatever_they_skip_or_repeat() {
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
    fn an_end_ends_it() {
        assert_eq!(
            times("every 6h until 2027-01-01T12:00:00Z", "2027-01-01T01:00", 9).len(),
            2
        );
        assert!(times("daily 09:00 until 2026-01-01T00:00:00Z", "2027-01-01T01:00", 9).is_empty());
    }

    #[test]
    fn a_rule_is_read_as_it_is_written() {
        for text in [
            "daily 09:00",
            "weekly mon,sun 23:59",
            "monthly 31 00:00",
            "every 6h",
            "every 90min",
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
