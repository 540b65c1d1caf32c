//! The life of a record in a group: when an attempt counts, when the next one is due, and when the record is
//! given up.
//!
//! - An attempt counts when a handler gets the record. Nothing is stored for a first attempt, so a record
//!   that succeeds at once costs no more than its acknowledgement. Each later attempt is stored before it
//!   starts, and each failure when it is reported.
//! - A consumer that stops returns the records that no handler got as they were. If it has to interrupt a
//!   handler, then or at the end of its lease, that is neither a failure nor a crash.
//! - After a crash, nobody knows which of the fetched records had reached a handler, so each counts one
//!   attempt, but no failure. A crash makes the group give up a record only if it happens in an attempt that was
//!   known to reach the limit of attempts or of crashes. A consumer runs one such attempt at a time, so a crash
//!   gives up at most one record.
//! - A handler that exceeds its time limit in a live consumer has failed. That is no crash.

use std::time::Duration;

use backends::Backoff;
use clock::Time;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{EntryId, Position};

/// The retry state of a record in a consumer group: the number of attempts so far, and when the next one is due.
///
/// A backend [stores](crate::backend::Member::save_attempts) it as opaque bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attempts {
    /// Attempts that have started, or may have.
    pub(super) count: u32,
    /// Those among them that are known to have failed.
    pub(super) failures: u32,
    pub(super) status: Status,
    /// The earliest time of the next attempt, or zero.
    pub(super) due: Time,
}

/// How the latest attempt has ended. The numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Status {
    /// There was none.
    #[default]
    New = 0,
    /// It failed, was postponed, or was interrupted by an orderly stop.
    Waiting = 1,
    /// It has started, and has no outcome yet. A consumer that loads this status knows that the consumer
    /// which made the attempt ended before it could report one.
    Unanswered = 2,
    /// It has no outcome, and was the last attempt.
    LastUnanswered = 3,
    /// It failed for good.
    Rejected = 4,
}

/// When records are tried again, and when they are given up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryPolicy {
    /// Attempts after which a record is given up.
    pub(crate) max_attempts: u32,
    /// The same for attempts without an outcome. It can be lower, because each of them may have killed a worker.
    pub(crate) max_crashes: u32,
    /// The pauses after failures. Its own limit is not used.
    pub(crate) backoff: Backoff,
}

/// Why a delivered record is not done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Failed,
    /// No further attempt can succeed.
    Rejected,
    /// To be delivered again after this time, without using an attempt.
    Postponed(Duration),
    /// Its handler was stopped at the end of the lease. That is neither a failure nor a crash.
    Interrupted,
}

/// The first byte of the stored form.
const VERSION: u8 = 1;
const NANOS_PER_MILLI: u64 = 1_000_000;

impl RetryPolicy {
    /// Whether the attempt after this many failures is the last.
    pub(crate) const fn is_last(&self, failures: u32) -> bool {
        failures.saturating_add(1) >= self.max_attempts && self.max_attempts != u32::MAX
    }
}

impl Attempts {
    /// Serializes the retry state for storage.
    ///
    /// The layout is the format version (1 byte), the status (1 byte), the attempt count (4 bytes), the failure
    /// count (4 bytes), and the time of the next attempt in milliseconds (8 bytes). Numbers are big-endian.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION, self.status as u8];
        bytes.extend(self.count.to_be_bytes());
        bytes.extend(self.failures.to_be_bytes());
        bytes.extend(self.due_millis().to_be_bytes());
        bytes
    }

    /// Parses the output of [`to_bytes`](Self::to_bytes). Returns `None` if the bytes are not in that format.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let ([VERSION, status], rest) = bytes.split_first_chunk()? else {
            return None;
        };

        let (count, rest) = rest.split_first_chunk()?;
        let (failures, due) = rest.split_first_chunk()?;

        Some(Self {
            count: u32::from_be_bytes(*count),
            failures: u32::from_be_bytes(*failures),
            status: Status::from_number((*status).into())?,
            due: from_millis(u64::from_be_bytes(due.try_into().ok()?)),
        })
    }

    /// The attempts of a record of which only the number of deliveries is known. The latest delivery has no
    /// outcome, and all earlier ones count as failures.
    pub(crate) fn from_deliveries(count: u32) -> Self {
        // A first delivery is never a last chance, since nothing is stored before it. Any later one may have
        // been.
        let status = match count {
            0 => Status::New,
            1 => Status::Unanswered,
            _ => Status::LastUnanswered,
        };

        Self {
            count,
            failures: count.saturating_sub(1),
            status,
            due: Time::ZERO,
        }
    }

    /// The value for [`Entry::deliveries`](crate::backend::Entry::deliveries), which is 0 only for a new record. A
    /// record that was only postponed has a count of 0, and gets 1.
    pub(crate) fn deliveries(&self) -> u32 {
        if self.is_new() { 0 } else { self.count.max(1) }
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    #[cfg(feature = "jobs")]
    pub(crate) fn is_rejected(&self) -> bool {
        self.status == Status::Rejected
    }

    /// The number of the next attempt.
    pub(crate) fn next_number(&self) -> u32 {
        self.count.saturating_add(1)
    }

    pub(crate) fn due(&self) -> Time {
        self.due
    }

    pub(crate) fn is_new(&self) -> bool {
        self.status == Status::New
    }

    /// The state while the next attempt has no outcome.
    pub(crate) fn started(self, policy: &RetryPolicy) -> Self {
        let status = if self.is_last_chance(policy) {
            Status::LastUnanswered
        } else {
            Status::Unanswered
        };

        Self {
            count: self.next_number(),
            status,
            due: Time::ZERO,
            ..self
        }
    }

    /// The state after an orderly stop has interrupted the next attempt, which is taken back. A first attempt
    /// keeps its number, because a higher one is how the next handler learns that the work may have begun.
    pub(crate) fn stopped(self) -> Self {
        if self.count > 0 {
            return self.due_now();
        }

        Self {
            count: 1,
            status: Status::Waiting,
            ..Self::default()
        }
    }

    /// The state after the next attempt has ended with `outcome`. `seed` determines the jitter of the pause.
    pub(crate) fn ended(self, outcome: Outcome, now: Time, policy: &RetryPolicy, seed: u64) -> Self {
        let status = match outcome {
            Outcome::Postponed(delay) => {
                // A postponement counts neither as an attempt nor as a failure.
                return Self {
                    status: Status::Waiting,
                    due: now + delay,
                    ..self
                };
            }
            Outcome::Interrupted => return self.stopped(),
            Outcome::Failed => Status::Waiting,
            Outcome::Rejected => Status::Rejected,
        };

        let failures = self.failures.saturating_add(1);
        let random = xxh3_64_with_seed(&failures.to_be_bytes(), seed);

        Self {
            count: self.next_number(),
            failures,
            status,
            due: now + policy.backoff.delay_with_random(failures, random),
        }
    }

    /// The state with the pause ended.
    pub(crate) fn due_now(self) -> Self {
        Self {
            due: Time::ZERO,
            ..self
        }
    }

    /// Whether an attempt is known to have failed or was postponed, as opposed to a mere crash.
    pub(crate) fn is_retrying(&self) -> bool {
        self.failures > 0 || self.status == Status::Waiting
    }

    /// Whether the next attempt is a *last chance*: the previous one had no outcome, and this one reaches a
    /// limit. If the consumer crashes in it, the record is given up.
    pub(crate) fn is_last_chance(&self, policy: &RetryPolicy) -> bool {
        let had_no_outcome = matches!(self.status, Status::Unanswered | Status::LastUnanswered);
        had_no_outcome && self.reaches_limit(self.next_number(), policy)
    }

    /// Whether a crash in the attempt with this number is one too many.
    fn reaches_limit(&self, number: u32, policy: &RetryPolicy) -> bool {
        let crashes = number.saturating_sub(self.failures);
        number >= policy.max_attempts || crashes >= policy.max_crashes
    }

    /// Why the record is given up, as far as the stored state tells; `None` if it gets another attempt.
    pub(crate) fn give_up_reason(&self, policy: &RetryPolicy) -> Option<&'static str> {
        match self.status {
            Status::LastUnanswered if self.reaches_limit(self.count, policy) => {
                Some("each consumer that received it ended without an answer")
            }
            Status::Rejected => Some("an earlier consumer rejected it"),
            _ if self.failures >= policy.max_attempts => {
                Some("its last attempt failed in an earlier consumer")
            }
            _ => None,
        }
    }

    /// Converts the due time from one clock to another, given what both show at this moment.
    /// A due time that has passed becomes zero.
    pub(crate) fn on_other_clock(self, source_now: Time, target_now: Time) -> Self {
        let due = if self.due > source_now {
            target_now + self.due.since(source_now)
        } else {
            Time::ZERO
        };
        Self { due, ..self }
    }

    /// Rounded up, so that no attempt comes early.
    pub(super) fn due_millis(&self) -> u64 {
        self.due.as_nanos().div_ceil(NANOS_PER_MILLI)
    }
}

impl Status {
    pub(super) fn from_number(number: u64) -> Option<Self> {
        let all = [
            Self::New,
            Self::Waiting,
            Self::Unanswered,
            Self::LastUnanswered,
            Self::Rejected,
        ];
        all.into_iter().find(|status| *status as u64 == number)
    }
}

/// The seed of an entry's jitter. `span` neighbouring entries have the same one.
pub(crate) fn jitter_seed(id: EntryId, span: u64) -> u64 {
    let Position(high, low) = id.position;
    xxh3_64(
        [id.partition.into(), high, low / span]
            .map(u64::to_be_bytes)
            .as_flattened(),
    )
}

pub(super) fn from_millis(millis: u64) -> Time {
    Time::from_nanos(millis.saturating_mul(NANOS_PER_MILLI))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn policy(max_attempts: u32) -> RetryPolicy {
        RetryPolicy {
            max_attempts,
            max_crashes: max_attempts,
            backoff: Backoff::forever().first(5 * SECOND).max_delay(86_400 * SECOND),
        }
    }

    fn failed(attempts: Attempts, policy: &RetryPolicy) -> Attempts {
        attempts.ended(Outcome::Failed, Time::ZERO, policy, 0)
    }

    /// The schedule of the recipe for webhooks.
    #[test]
    fn pauses_double_from_seconds_to_a_day() {
        let policy = policy(17);
        let mut attempts = failed(Attempts::default(), &policy);

        let mut pauses = Vec::new();
        while attempts.give_up_reason(&policy).is_none() {
            pauses.push(attempts.due.since(Time::ZERO).as_secs());
            attempts = failed(attempts, &policy);
        }

        assert_eq!(attempts.count, 17);
        for (pause, range) in pauses.iter().zip([5..=6, 10..=12, 20..=25]) {
            assert!(range.contains(pause), "{pauses:?}");
        }
        let hours = pauses.iter().sum::<u64>() / 3_600;
        assert!((61..=77).contains(&hours), "{pauses:?}");
    }

    #[test]
    fn crashes_have_their_own_limit_however_many_failures_came_before() {
        let policy = RetryPolicy {
            max_crashes: 5,
            ..policy(100)
        };

        for failures in [0, 4, 50] {
            let mut attempts =
                (0..failures).fold(Attempts::default(), |attempts, _| failed(attempts, &policy));
            while attempts.give_up_reason(&policy).is_none() {
                attempts = attempts.started(&policy);
            }
            assert_eq!(attempts.count, failures + 5);
        }
    }

    #[test]
    fn a_crash_ends_a_record_only_in_an_attempt_that_was_known_to_be_its_last() {
        // Every attempt crashes: it starts, and never ends. The first one is never a last chance, so even a
        // limit of 1 gives two attempts.
        for (max_attempts, expected) in [(1, 2), (2, 2), (5, 5)] {
            let policy = policy(max_attempts);
            let mut attempts = Attempts::from_deliveries(1);
            while attempts.give_up_reason(&policy).is_none() {
                attempts = attempts.started(&policy);
            }
            assert_eq!(attempts.count, expected);
        }
    }

    #[test]
    fn a_crash_is_no_failure() {
        let policy = policy(2);
        // A crash and then a failure are two attempts, but one failure. So the record gets the first pause,
        // and only another failure reaches the limit of 2.
        let once = failed(Attempts::from_deliveries(1), &policy);
        assert_eq!(once.give_up_reason(&policy), None);
        assert!((5 * SECOND..7 * SECOND).contains(&once.due.since(Time::ZERO)));

        assert!(failed(once, &policy).give_up_reason(&policy).is_some());
    }

    #[test]
    fn the_stored_form_is_read_and_never_due_earlier() {
        // The due time of 20 s and 1 ns is stored as 20,001 ms.
        let attempts = Attempts {
            due: Time::from_nanos(1) + 20 * SECOND,
            ..Attempts::from_deliveries(3).ended(Outcome::Rejected, Time::ZERO, &policy(9), 0)
        };
        let bytes = attempts.to_bytes();

        assert_eq!(
            Attempts::from_bytes(&bytes),
            Some(Attempts {
                due: from_millis(20_001),
                ..attempts
            })
        );

        assert!((0..bytes.len()).all(|length| Attempts::from_bytes(&bytes[..length]).is_none()));
    }
}
