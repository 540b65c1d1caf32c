//! [`Schedule`]: the times at which a job repeats.

use std::time::Duration;

#[cfg(feature = "cron")]
use super::cron::Cron;
use crate::timers::{MAX_TIME, to_micros};

/// The times at which [`Worker::repeat`](super::Worker::repeat) queues a job.
#[derive(Clone, Debug)]
pub struct Schedule(Rule);

#[derive(Clone, Debug)]
enum Rule {
    Every(Duration),
    #[cfg(feature = "cron")]
    Cron(Box<Cron>),
}

impl Schedule {
    /// Repeats at every multiple of `period` since 1970, so restarts do not postpone it. An hourly job runs on the hour,
    /// and a daily one at midnight UTC.
    ///
    /// [`run_until`](super::Worker::run_until) refuses a period of zero.
    #[must_use]
    pub const fn every(period: Duration) -> Self {
        Self(Rule::Every(period))
    }

    /// Repeats at the times of a cron expression, in an IANA time zone. Requires the `cron` feature.
    ///
    /// The fields are minute, hour, day of the month, month and weekday. A sixth field in front is the second. Weekdays
    /// need their names, because cron libraries disagree about their numbers.
    ///
    /// If summer time skips a fixed time such as 02:30, the job runs right after the change. If the time comes twice, the
    /// job runs once.
    ///
    /// ```
    /// let weekday_mornings = streams::jobs::Schedule::cron("30 7 * * MON-FRI", "Europe/Berlin")?;
    /// # Ok::<(), streams::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the expression is malformed or never matches, or the time zone is unknown.
    #[cfg(feature = "cron")]
    pub fn cron(expression: &str, time_zone: &str) -> crate::Result<Self> {
        Ok(Self(Rule::Cron(Box::new(Cron::parse(expression, time_zone)?))))
    }

    pub(super) fn has_zero_period(&self) -> bool {
        matches!(self.0, Rule::Every(Duration::ZERO))
    }

    /// The first time after `now`, both in microseconds since 1970.
    pub(crate) fn next_after(&self, now: u64) -> Option<u64> {
        let next = match &self.0 {
            Rule::Every(period) => now.checked_add(1)?.checked_next_multiple_of(to_micros(*period)),
            #[cfg(feature = "cron")]
            Rule::Cron(cron) => cron.next_after(now),
        };
        next.filter(|next| *next < MAX_TIME)
    }
}
