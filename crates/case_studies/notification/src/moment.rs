//! The time at which a notice is due.

use std::time::Duration;

use backends::Result;
use clock::Time;
use jiff::Timestamp;

use super::{invalid, recurrence::Recurrence, zone::Zone};

/// A point in time since 1970.
///
/// If it was given as a local time, it is computed again after a restart, since governments change the rules
/// of time zones. A [recurring](Self::recurring) moment is the first of several. A [digest](Self::digest) is
/// sent once it has been collected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moment {
    pub(super) at: Time,
    /// The local time and its zone, if the moment was given in this form.
    pub(super) wall: Option<(Box<str>, Zone)>,
    pub(super) plan: Option<Plan>,
}

/// What a queue does with a notice when it is due, instead of sending it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Plan {
    /// The queue sends a copy of the notice, and keeps the notice until the next time.
    Recurring(Recurrence, Zone),
    /// The queue adds the notice to a digest, which is sent after this time.
    Digest(Duration),
}

impl Moment {
    /// A fixed point in time.
    #[must_use]
    pub const fn at(at: Time) -> Self {
        Self {
            at,
            wall: None,
            plan: None,
        }
    }

    /// The times of `recurrence` at or after `from`, by the clocks of `zone`. At each of them, a copy of the
    /// notice is sent, which has its own id. The notice itself waits, and can be replaced and cancelled.
    ///
    /// After an outage, only the last copy that was due meanwhile is sent, if its lifetime is not over.
    ///
    /// # Errors
    ///
    /// `Invalid` if the recurrence ends before `from`.
    pub fn recurring(recurrence: Recurrence, zone: Zone, from: Time) -> Result<Self> {
        let at = recurrence
            .first(zone, from)
            .ok_or_else(|| invalid("parse", "the end is before the start"))?;

        Ok(Self {
            at,
            wall: None,
            plan: Some(Plan::Recurring(recurrence, zone)),
        })
    }

    /// Collects notices for `period`, and then sends them as one: a recipient gets at most one message in
    /// this time, with all that came. A digest has the notices with the same recipient, category, priority,
    /// route, tenant and period.
    ///
    /// The message has the fields `subject` and `text` of each notice, as
    /// [`Content::message`](super::Content::message) makes them. It has the id of one of them; the
    /// [status](super::Queue::status) of the others follows it.
    #[must_use]
    pub const fn digest(period: Duration) -> Self {
        Self {
            at: Time::ZERO,
            wall: None,
            plan: Some(Plan::Digest(period)),
        }
    }

    /// The moment at which the clocks of `zone` show `time`, like `2027-03-28T09:00`. If the clocks skip that
    /// time in spring, the moment is as much later. If they show it twice in autumn, the first time counts.
    ///
    /// # Errors
    ///
    /// `Invalid` if `time` is written differently, or is before 1970.
    pub fn on_the_wall(time: &str, zone: Zone) -> Result<Self> {
        let at = of_second(zone.second_of(time)?)?;
        Ok(Self {
            at,
            wall: Some((time.trim().into(), zone)),
            plan: None,
        })
    }

    /// Reads a time as users write it. With an offset, like `2027-03-28T09:00:00+02:00` or
    /// `2027-03-28T07:00:00Z`, it is a fixed point in time. Without one, it is a local time in `zone`.
    ///
    /// # Errors
    ///
    /// Errors of [`on_the_wall`](Self::on_the_wall).
    pub fn parse(text: &str, zone: Zone) -> Result<Self> {
        match text.trim().parse::<Timestamp>() {
            Ok(instant) => Ok(Self::at(of_second(instant.as_second())?)),
            Err(_) => Self::on_the_wall(text, zone),
        }
    }

    /// The time, in nanoseconds since 1970. That of a digest is zero until a queue has accepted it.
    #[must_use]
    pub const fn time(&self) -> Time {
        self.at
    }
}

#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
impl Moment {
    /// Returns the stored form: a local time, a recurrence or a digest, and the name of a time zone. A fixed
    /// point in time has none.
    pub(super) fn wall(&self) -> Option<(String, &'static str)> {
        match (&self.plan, &self.wall) {
            (Some(Plan::Recurring(recurrence, zone)), _) => Some((recurrence.to_string(), zone.name())),
            (Some(Plan::Digest(period)), _) => {
                Some((format!("{DIGEST}{}", period.as_nanos()), Zone::UTC.name()))
            }
            (None, Some((wall, zone))) => Some((wall.to_string(), zone.name())),
            (None, None) => None,
        }
    }
}

#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
const DIGEST: &str = "digest ";

#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
impl Plan {
    /// Reads the stored form; `None` if it is a local time.
    pub(super) fn from_wall(wall: &str, zone: &str) -> Option<Self> {
        match wall.strip_prefix(DIGEST) {
            Some(period) => Some(Self::Digest(Duration::from_nanos(period.parse().ok()?))),
            None => Some(Self::Recurring(wall.parse().ok()?, Zone::named(zone).ok()?)),
        }
    }
}

pub(super) fn of_second(second: i64) -> Result<Time> {
    let second = u64::try_from(second).map_err(|_| invalid("parse", "a time before 1970"))?;
    Ok(Time::ZERO + Duration::from_secs(second))
}

/// Whole seconds since 1970.
pub(super) fn second(time: Time) -> i64 {
    i64::try_from(time.as_nanos() / 1_000_000_000).unwrap_or(i64::MAX)
}
