//! When a notification is due: at a fixed time, at a local time, again and again, or with a digest.

use std::time::Duration;

use backends::Result;
use clock::Time;
use jiff::{Timestamp, civil::DateTime};

use crate::{
    invalid,
    recurrence::Recurrence,
    zone::{Zone, from_unix_seconds, parse_local_time},
};

/// When a notification is due.
///
/// A local time is computed again after a restart, since governments change the rules of time zones.
///
/// ```
/// use std::time::Duration;
/// use notification::{Notification, RecipientId, Schedule, Zone};
///
/// let morning = Schedule::parse("2027-03-28T09:00", Zone::named("Europe/Berlin")?)?;
/// let reminder = Notification::new(RecipientId(7)).at(morning);
///
/// let hourly = Schedule::digest(Duration::from_hours(1));
/// let comment = Notification::new(RecipientId(7)).at(hourly);
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The first time. For a digest, the earliest time at which it may be sent.
    pub(crate) at: Time,
    pub(crate) plan: Option<Plan>,
}

/// What a queue has to know about a notification beside its due time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// It is sent once, when the clocks of a zone show this time.
    Local(DateTime, PlanZone),
    /// Each time, a copy is sent, and the notification itself stays.
    Recurring(Recurrence, PlanZone),
    /// It is such a copy, and the next one is due at `next`. This plan is not stored.
    Occurrence { next: Time },
    /// It is merged with others into a digest, which is collected for this long.
    Digest(Duration),
}

/// The time zone of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PlanZone {
    pub(crate) zone: Zone,
    /// Whether the zone stays when the recipient moves to another one.
    pub(crate) is_fixed: bool,
}

impl Schedule {
    /// A fixed point in time.
    #[must_use]
    pub const fn at(at: Time) -> Self {
        Self { at, plan: None }
    }

    /// The times of `recurrence` at or after `from`, by the clocks of `zone`. At each of them, a copy of the
    /// notification is sent, which has its own id. The notification itself waits, and can be replaced and
    /// cancelled.
    ///
    /// Of the copies that fall into an outage or into quiet hours, only the last one is sent, if its lifetime
    /// is not over.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if the recurrence ends before `from`.
    pub fn recurring(recurrence: Recurrence, zone: Zone, from: Time) -> Result<Self> {
        let at = recurrence
            .first(zone, from)
            .ok_or_else(|| invalid("parse", "the end of the recurrence is before the start"))?;

        Ok(Self {
            at,
            plan: Some(Plan::Recurring(recurrence, PlanZone::fixed(zone))),
        })
    }

    /// Collects notifications for `period`, and then sends them as one: a recipient gets at most one message
    /// in this time, with all that came. A digest has the notifications with the same recipient, category,
    /// priority, route, tenant and period. A [`Center`](crate::Center) goes on collecting until the end of
    /// the recipient's quiet hours.
    ///
    /// The message has the fields `subject` and `text` of each notification, as
    /// [`Content::message`](crate::Content::message) makes them. It has the id of one of them; the
    /// [status](crate::Queue::status) of the others follows it.
    #[must_use]
    pub const fn digest(period: Duration) -> Self {
        Self {
            at: Time::ZERO,
            plan: Some(Plan::Digest(period)),
        }
    }

    /// The time at which the clocks of `zone` show `time`, like `2027-03-28T09:00`. If the clocks skip that
    /// time in spring, it is as much later. If they show it twice in autumn, the first time counts.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if `time` is written differently, or is before 1970.
    pub fn from_local_time(time: &str, zone: Zone) -> Result<Self> {
        let local = parse_local_time(time)?;
        let at = zone
            .resolve(local)
            .ok_or_else(|| invalid("parse", "the time must be from the year 1970 to 9998"))?;

        Ok(Self {
            at,
            plan: Some(Plan::Local(local, PlanZone::fixed(zone))),
        })
    }

    /// Reads a time as users write it. With an offset, like `2027-03-28T09:00:00+02:00` or
    /// `2027-03-28T07:00:00Z`, it is a fixed point in time. Without one, it is a local time in `zone`, or in
    /// the zone that follows it: `2027-03-28T09:00[Asia/Tokyo]`.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if `text` is written differently, or is before 1970.
    pub fn parse(text: &str, zone: Zone) -> Result<Self> {
        if let Ok(instant) = text.trim().parse::<Timestamp>() {
            let at = from_unix_seconds(instant.as_second());
            return at
                .map(Self::at)
                .ok_or_else(|| invalid("parse", "the time must not be before 1970"));
        }

        Self::from_local_time(text, Zone::in_brackets(text)?.unwrap_or(zone))
    }

    /// Says that the zone of this schedule is that of the recipient, so that
    /// [`Queue::change_zone`](crate::Queue::change_zone) moves it.
    #[must_use]
    pub const fn following_recipient(mut self) -> Self {
        if let Some(Plan::Local(_, zone) | Plan::Recurring(_, zone)) = &mut self.plan {
            zone.is_fixed = false;
        }
        self
    }

    /// The first time. That of a digest is zero, since the queue decides it.
    #[must_use]
    pub const fn time(&self) -> Time {
        self.at
    }
}

impl PlanZone {
    const fn fixed(zone: Zone) -> Self {
        Self { zone, is_fixed: true }
    }
}

impl Plan {
    /// The zone of the plan, if it follows the recipient.
    pub(crate) const fn recipient_zone(&self) -> Option<Zone> {
        match self {
            Self::Local(_, zone) | Self::Recurring(_, zone) if !zone.is_fixed => Some(zone.zone),
            _ => None,
        }
    }

    /// The plan for a recipient who has moved to `zone`, and what becomes of its `due` time there. `None` for
    /// a plan without a zone, or if the time cannot be computed there.
    pub(crate) fn moved_to(self, zone: Zone, due: Time) -> Option<(Self, Time)> {
        let new = PlanZone {
            zone,
            is_fixed: false,
        };
        match self {
            Self::Local(local, _) => Some((Self::Local(local, new), zone.resolve(local)?)),
            Self::Recurring(recurrence, old) => {
                let (recurrence, due) = recurrence.moved(old.zone, zone, due)?;
                Some((Self::Recurring(recurrence, new), due))
            }
            Self::Occurrence { .. } | Self::Digest(_) => None,
        }
    }
}
