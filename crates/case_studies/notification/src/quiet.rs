//! Quiet hours: the time of day at which a recipient is not to be disturbed.

use backends::Result;
use clock::Time;
use service::quote;

use crate::{
    invalid,
    zone::{Zone, from_unix_seconds, unix_seconds},
};

const MINUTE_SECONDS: i64 = 60;
const DAY_SECONDS: i64 = 24 * 60 * MINUTE_SECONDS;

/// Quiet hours, from one time of the day to another, by the clocks of a time zone. They span midnight if the
/// end is the earlier one.
///
/// The default has no quiet hours.
///
/// ```
/// use notification::{Quiet, Zone};
///
/// let nights = Quiet::new("22:00", "07:00", Zone::named("Europe/Berlin")?)?;
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quiet {
    /// Minutes since midnight.
    from: u16,
    to: u16,
    zone: Zone,
}

impl Quiet {
    /// Quiet hours from `from` until before `to`, both written like `22:30`.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if a time is written differently, and if both are the same,
    /// since such hours would never end.
    pub fn new(from: &str, to: &str, zone: Zone) -> Result<Self> {
        let quiet = Self {
            from: parse_time_of_day(from)?,
            to: parse_time_of_day(to)?,
            zone,
        };

        if quiet.from == quiet.to {
            return Err(invalid(
                "parse",
                format!("quiet hours from {from} to {to} must start and end at different times"),
            ));
        }

        Ok(quiet)
    }

    /// Whether there are no quiet hours.
    #[must_use]
    pub const fn is_never(self) -> bool {
        self.from == self.to
    }

    /// The start and the end, as they are written; `None` if there are no quiet hours.
    #[must_use]
    pub fn hours(self) -> Option<(String, String)> {
        (!self.is_never()).then(|| (format_time_of_day(self.from), format_time_of_day(self.to)))
    }

    /// The time zone whose clocks count.
    #[must_use]
    pub const fn zone(self) -> Zone {
        self.zone
    }

    /// When the quiet hours end, if `now` is within them: the first moment at which the clocks show a time
    /// outside, whatever they skip or repeat until then.
    #[must_use]
    pub fn until(self, now: Time) -> Option<Time> {
        /// No zone changes its clocks this often within a day or two.
        const MAX_TRANSITIONS: usize = 8;

        if self.is_never() {
            return None;
        }

        let start = unix_seconds(now);
        let mut at = start;

        // Each pass goes to the end of the quiet hours, or to the next change of the clocks if that comes
        // first.
        for _ in 0..MAX_TRANSITIONS {
            let second_of_day = (at + self.zone.offset(at)).rem_euclid(DAY_SECONDS);
            if !self.covers(second_of_day / MINUTE_SECONDS) {
                break;
            }

            let end_second_of_day = i64::from(self.to) * MINUTE_SECONDS;
            let end = at + (end_second_of_day - second_of_day).rem_euclid(DAY_SECONDS);
            match self.zone.next_transition(at) {
                // After the change, the clocks may show a quiet time again.
                Some(transition) if transition <= end => at = transition,
                _ => {
                    at = end;
                    break;
                }
            }
        }

        // `at` has moved only if the first pass found a quiet time.
        let is_quiet_now = at > start;
        if is_quiet_now { from_unix_seconds(at) } else { None }
    }

    /// Whether this minute of the day is within the quiet hours.
    fn covers(self, minute: i64) -> bool {
        let from = i64::from(self.from);
        let to = i64::from(self.to);
        if from < to {
            (from..to).contains(&minute)
        } else {
            minute >= from || minute < to
        }
    }

    /// Packs zone, start and end into 16 bits each, so that they can be read and replaced atomically.
    pub(super) fn to_bits(self) -> u64 {
        u64::from(self.zone.index()) << 32 | u64::from(self.from) << 16 | u64::from(self.to)
    }

    pub(super) fn from_bits(bits: u64) -> Self {
        Self {
            from: (bits >> 16) as u16,
            to: bits as u16,
            zone: Zone::from_index((bits >> 32) as u16),
        }
    }
}

#[cfg(any(
    feature = "disk",
    feature = "redis",
    feature = "kafka",
    feature = "scylla",
    feature = "postgres"
))]
impl Quiet {
    /// The form in which every backend stores them: `22:00 07:30 Europe/Berlin`, or `None`.
    pub(super) fn to_text(self) -> Option<String> {
        self.hours()
            .map(|(from, to)| format!("{from} {to} {}", self.zone.name()))
    }

    /// Reads the stored form; `None` if its time zone no longer exists.
    pub(super) fn from_text(text: &str) -> Option<Self> {
        let (from, rest) = text.split_once(' ')?;
        let (to, zone) = rest.split_once(' ')?;
        Self::new(from, to, Zone::named(zone).ok()?).ok()
    }
}

/// Reads a time of the day like `22:30` or `7:00`, as minutes since midnight.
pub(crate) fn parse_time_of_day(text: &str) -> Result<u16> {
    minutes_since_midnight(text.trim()).ok_or_else(|| {
        let message = format!("{} is not a time of day like 22:30", quote(text));
        invalid("parse", message)
    })
}

fn minutes_since_midnight(text: &str) -> Option<u16> {
    let (hour, minute) = text.split_once(':')?;

    // `parse` alone would also accept a sign, and any number of digits.
    let has_valid_lengths = matches!(hour.len(), 1 | 2) && minute.len() == 2;
    let has_only_digits = hour
        .bytes()
        .chain(minute.bytes())
        .all(|byte| byte.is_ascii_digit());
    if !has_valid_lengths || !has_only_digits {
        return None;
    }

    let hour: u16 = hour.parse().ok()?;
    let minute: u16 = minute.parse().ok()?;
    (hour < 24 && minute < 60).then_some(hour * 60 + minute)
}

/// Writes minutes since midnight like `07:00`.
pub(crate) fn format_time_of_day(minute: u16) -> String {
    format!("{:02}:{:02}", minute / 60, minute % 60)
}
