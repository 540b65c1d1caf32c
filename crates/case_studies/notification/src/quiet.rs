//! Quiet hours: the time of day at which a recipient is not to be disturbed.

use std::time::Duration;

use backends::Result;
use clock::Time;

use super::{invalid, moment::second, zone::Zone};

const MINUTE: i64 = 60;
const DAY: i64 = 24 * 60 * MINUTE;

/// Quiet hours, from one time of the day to another, by the clocks of a time zone. They span midnight if the
/// end is the earlier one.
///
/// The default has no quiet hours.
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
    /// `Invalid` if a time is written differently, and if both are the same, since such hours would never
    /// end.
    pub fn new(from: &str, to: &str, zone: Zone) -> Result<Self> {
        let quiet = Self {
            from: minute(from)?,
            to: minute(to)?,
            zone,
        };

        if quiet.from == quiet.to {
            return Err(invalid(
                "parse",
                format!("quiet hours from {from} to {to} have no end"),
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
        let text = |minute: u16| format!("{:02}:{:02}", minute / 60, minute % 60);
        (!self.is_never()).then(|| (text(self.from), text(self.to)))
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
        if self.is_never() {
            return None;
        }

        let began = second(now);
        let mut at = began;

        // Each pass goes up to the next change of the offset. No zone changes it eight times within a day or
        // two.
        for _ in 0..8 {
            let of_day = (at + self.zone.offset(at)).rem_euclid(DAY);
            if !self.covers(of_day / MINUTE) {
                break;
            }

            let end = at + (i64::from(self.to) * MINUTE - of_day).rem_euclid(DAY);
            match self.zone.next_change(at) {
                // After the change, the clocks may show a quiet time again.
                Some(change) if change <= end => at = change,
                _ => {
                    at = end;
                    break;
                }
            }
        }

        (at > began).then(|| Time::ZERO + Duration::from_secs(u64::try_from(at).unwrap_or_default()))
    }

    fn covers(self, minute: i64) -> bool {
        let from = i64::from(self.from);
        let to = i64::from(self.to);
        if from < to {
            (from..to).contains(&minute)
        } else {
            minute >= from || minute < to
        }
    }

    /// All of it in one word, which is read and replaced atomically.
    pub(super) fn to_bits(self) -> u64 {
        u64::from(self.zone.place()) << 32 | u64::from(self.from) << 16 | u64::from(self.to)
    }

    pub(super) fn from_bits(bits: u64) -> Self {
        let part = |at: u32| (bits >> at) as u16;
        Self {
            from: part(16),
            to: part(0),
            zone: Zone::at_place(part(32)),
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

    /// Reads the stored form. Text that cannot be read, as its time zone no longer exists, means no quiet
    /// hours.
    pub(super) fn from_text(text: Option<&str>) -> Self {
        let mut parts = text.unwrap_or_default().splitn(3, ' ');
        let mut read = || {
            let from = parts.next()?;
            let to = parts.next()?;
            let zone = parts.next()?;
            Self::new(from, to, Zone::named(zone).ok()?).ok()
        };

        read().unwrap_or_default()
    }
}

/// Reads a time of the day like `22:30` or `7:00`, in minutes since midnight.
pub(super) fn minute(text: &str) -> Result<u16> {
    let part = |text: &str, lengths: &[usize], end| {
        let is_number = lengths.contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<u16>().ok().filter(|part| is_number && *part < end)
    };

    let parsed = text
        .trim()
        .split_once(':')
        .and_then(|(hour, minute)| Some((part(hour, &[1, 2], 24)?, part(minute, &[2], 60)?)));
    let (hour, minute) =
        parsed.ok_or_else(|| invalid("parse", format!("{text:?} is not a time of day like 22:30")))?;
    Ok(hour * 60 + minute)
}
