//! When a posted notification is due: the members `at`, `zone`, `within_s`, `repeat`, `until` and `digest_s`.

use std::time::Duration;

use backends::Result;
use clock::Time;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::json;
use crate::{
    invalid,
    notification::Notification,
    queue::Settings,
    recurrence::Recurrence,
    schedule::{Plan, Schedule},
    zone::{Zone, unix_seconds},
};

/// The members of a [`Timing`].
const MEMBERS: [&str; 6] = ["at", "zone", "within_s", "repeat", "until", "digest_s"];

/// The members of a posted notification that say when it is sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Timing {
    /// A local time like `2027-03-28T09:00`, or a time with an offset.
    at: Option<Box<str>>,
    /// The time zone of local times, instead of the recipient's.
    zone: Option<Box<str>>,
    /// How many seconds after its due time it is still sent.
    within_s: Option<u64>,
    /// Sends it again and again: `daily 09:00`, `weekly mon,thu 09:00`, `monthly 1 09:00` or `every 6h`.
    repeat: Option<Box<str>>,
    /// The last day or the last time of `repeat`.
    until: Option<Box<str>>,
    /// Collects notifications for this many seconds, and sends them as one.
    digest_s: Option<u64>,
}

impl Timing {
    /// Removes its members from those of a request.
    pub(super) fn take_from(members: &mut Map<String, Value>) -> Result<Self> {
        let timing_members = MEMBERS.into_iter().filter_map(|name| members.remove_entry(name));
        json::parse_members(&timing_members.collect())
    }

    /// Whether the time zone of a recipient may matter.
    pub(super) const fn has_local_times(&self) -> bool {
        self.at.is_some() || self.repeat.is_some()
    }

    /// Itself without the values of `at` and `until`. A client computes those from its clock, so they may differ
    /// when it repeats a request.
    pub(super) fn without_times(&self) -> Self {
        Self {
            at: self.at.as_ref().map(|_| Box::default()),
            until: self.until.as_ref().map(|_| Box::default()),
            ..self.clone()
        }
    }

    pub(super) const fn is_digest(&self) -> bool {
        self.digest_s.is_some()
    }

    /// Sets the schedule and the lifetime of the `notification` to a recipient in `recipient_zone`.
    pub(super) fn apply(
        &self,
        recipient_zone: Zone,
        now: Time,
        notification: &mut Notification,
    ) -> Result<()> {
        if self.within_s == Some(0) {
            return Err(invalid("read", r#""within_s" must be at least 1 second"#));
        }
        notification.lifetime = self.within_s.map(Duration::from_secs);

        let named_zone = self.named_zone()?;
        let zone = named_zone.unwrap_or(recipient_zone);
        let start = self
            .at
            .as_deref()
            .map(|at| Schedule::parse(at, zone))
            .transpose()?;
        self.check_combination()?;

        let schedule = if let Some(seconds) = self.digest_s {
            digest(seconds)?
        } else if let Some(repeat) = &self.repeat {
            let start = start.unwrap_or(Schedule::at(now));
            recurring(repeat.parse()?, &start, self.until.as_deref(), zone, now)?
        } else if let Some(start) = start {
            if start.time() <= now {
                return send_late(now.since(start.time()), notification);
            }
            start
        } else {
            // The notification is due at once.
            return Ok(());
        };

        // Unless the request names a zone, the schedule moves when the recipient changes theirs.
        notification.at = Some(if named_zone.is_some() {
            schedule
        } else {
            schedule.following_recipient()
        });
        Ok(())
    }

    /// The zone that the request names: in brackets after `at`, or else in `zone`.
    fn named_zone(&self) -> Result<Option<Zone>> {
        let in_member = self.zone.as_deref().map(Zone::named).transpose()?;
        let in_brackets = match &self.at {
            Some(at) => Zone::in_brackets(at)?,
            None => None,
        };
        Ok(in_brackets.or(in_member))
    }

    fn check_combination(&self) -> Result<()> {
        let has_end_without_repeat = self.until.is_some() && self.repeat.is_none();
        let is_scheduled_digest = self.is_digest() && (self.at.is_some() || self.repeat.is_some());

        if has_end_without_repeat || is_scheduled_digest {
            let text = r#"invalid combination: "until" needs "repeat", and "digest_s" goes with neither "repeat" nor "at""#;
            return Err(invalid("read", text));
        }
        Ok(())
    }
}

/// Lets a notification whose time has passed leave at once, with what is left of its lifetime.
fn send_late(delay: Duration, notification: &mut Notification) -> Result<()> {
    let lifetime = notification.lifetime.unwrap_or(Settings::default().lifetime);
    if delay >= lifetime {
        let text = r#"the notification has already expired: "at" is more than "within_s" (default: one day) in the past"#;
        return Err(invalid("read", text));
    }

    notification.lifetime = Some(lifetime - delay);
    Ok(())
}

/// The schedule of a digest that collects notifications for this many seconds.
fn digest(seconds: u64) -> Result<Schedule> {
    const MAX_SECONDS: u64 = 366 * 24 * 3_600;

    if !(1..=MAX_SECONDS).contains(&seconds) {
        return Err(invalid(
            "read",
            format!(r#""digest_s" must be from 1 to {MAX_SECONDS} seconds"#),
        ));
    }
    Ok(Schedule::digest(Duration::from_secs(seconds)))
}

/// The schedule of a recurrence whose rhythm begins at `start`. Times that have passed are left out.
fn recurring(
    mut recurrence: Recurrence,
    start: &Schedule,
    until: Option<&str>,
    zone: Zone,
    now: Time,
) -> Result<Schedule> {
    /// A start that has passed by less than this means "now", by the clock of the sender.
    const GRACE: Duration = Duration::from_mins(1);

    if let Some(until) = until {
        recurrence = recurrence.until(exclusive_end(until, recurrence, start, zone)?);
    }

    // The first message is due at or after `from`. For a start in the future, `since` is zero.
    let from = if now.since(start.time()) < GRACE {
        start.time()
    } else {
        now
    };
    let first = first_occurrence(recurrence, start, zone, from).ok_or_else(|| {
        invalid(
            "read",
            r#"nothing would be sent: the end ("until") is before the start, or is in the past"#,
        )
    })?;
    Schedule::recurring(recurrence, zone, first)
}

/// Converts `until`, which is included, to the end of a `Recurrence`, which is the first time that is left
/// out.
fn exclusive_end(until: &str, recurrence: Recurrence, start: &Schedule, zone: Zone) -> Result<Time> {
    if let Some(midnight) = end_of_day(until, zone) {
        return Ok(midnight);
    }

    let last = Schedule::parse(until, zone)?.time();
    // If a message is due in the very second of `until`, the end has to lie after that second.
    let next = first_occurrence(recurrence, start, zone, last);
    let is_occurrence = next.map(unix_seconds) == Some(unix_seconds(last));
    Ok(if is_occurrence {
        last + Duration::from_secs(1)
    } else {
        last
    })
}

/// The first time at or after `from` of a recurrence whose rhythm begins at `start`.
fn first_occurrence(recurrence: Recurrence, start: &Schedule, zone: Zone, from: Time) -> Option<Time> {
    // A start that was given as a local time is used as it was written.
    let local_start = match start.plan {
        Some(Plan::Local(local, _)) => local,
        _ => zone.local_time(start.time()),
    };
    recurrence.first_since(zone, local_start, start.time(), from)
}

/// When the day ends in `zone`, if `text` is a date without a time.
fn end_of_day(text: &str, zone: Zone) -> Option<Time> {
    let text = text.trim();
    let is_date = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    if !is_date {
        return None;
    }

    let date: Date = text.parse().ok()?;
    zone.resolve(date.tomorrow().ok()?.into())
}
