//! Which records a backend is about to delete for their age, whether or not a group has handled them.
//!
//! A record is *expiring* during the last part of its retention, the *margin*. The queue of a consumer turns expiring records
//! that cannot go on into dead letters.

use std::time::Duration;

#[cfg(feature = "kafka")]
use clock::Time;

use crate::EntryId;

/// The records that a backend is about to delete for their age, as [`Member::expiring`](crate::backend::Member::expiring)
/// returns them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expiring {
    /// For each partition that has such records, the id that follows the last of them.
    pub ends: Vec<EntryId>,
    /// For how long such a record is still retried, so that an outage does not make it a dead letter.
    pub grace: Duration,
}

/// For how long a backend keeps a record.
#[cfg(feature = "kafka")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retention(pub(crate) Duration);

impl Expiring {
    pub(crate) fn contains(&self, id: EntryId) -> bool {
        self.ends
            .iter()
            .any(|end| end.partition == id.partition && id < *end)
    }
}

#[cfg(feature = "kafka")]
impl Retention {
    pub(crate) const MAX_INTERVAL: Duration = Duration::from_mins(1);
    const MIN_INTERVAL: Duration = Duration::from_millis(250);
    const MAX_MARGIN: Duration = Duration::from_hours(6);

    /// Returns the time before which an expiring record was appended.
    pub(crate) fn cutoff(self, now: Time) -> Time {
        let age = self.0.saturating_sub(self.margin());
        Time::ZERO + now.since(Time::ZERO).saturating_sub(age)
    }

    /// Returns the [grace](Expiring::grace) of expiring records. A group that replays an old topic has only such records, and
    /// has to outlast an outage. Two records of a key get this time, which leaves half of the margin for the others.
    pub(crate) fn grace(self) -> Duration {
        self.margin() / 4
    }

    /// Returns how often to look for expiring records.
    pub(crate) fn interval(self) -> Duration {
        (self.margin() / 20).clamp(Self::MIN_INTERVAL, Self::MAX_INTERVAL)
    }

    fn margin(self) -> Duration {
        (self.0 / 10).min(Self::MAX_MARGIN)
    }
}

#[cfg(all(test, feature = "kafka"))]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_expiring_in_the_last_tenth_of_its_retention_and_for_at_most_six_hours() {
        let now = Time::ZERO + Duration::from_hours(1_000);
        let age = |retention| now.since(Retention(retention).cutoff(now));

        assert_eq!(age(Duration::from_hours(10)), Duration::from_hours(9));
        assert_eq!(age(Duration::from_hours(168)), Duration::from_hours(162));
        assert_eq!(age(Duration::ZERO), Duration::ZERO);
        assert_eq!(Retention(Duration::MAX).cutoff(now), Time::ZERO);
    }

    #[test]
    fn a_replay_with_the_default_retention_outlasts_an_outage_of_an_hour() {
        assert!(Retention(Duration::from_hours(168)).grace() > Duration::from_hours(1));
    }
}
