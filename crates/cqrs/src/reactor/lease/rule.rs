//! Decides who holds the lease, without I/O and without a clock.
//!
//! The *owner* rewrites the register at intervals. Another instance takes over if the register is free, or
//! has not changed for the duration stored in it. No clocks are compared: the owner counts from before it
//! sent a write, and the others from after they read it, so the owner always stops first.

use std::{sync::Arc, time::Duration};

use backends::__private::lease::usable_until;
use tokio::time::Instant;

use crate::{backend::Register, parts::take};

const FORMAT: u8 = 1;
/// The longest lease that an owner asks for because the store is slow.
const MAX_STRETCHED: Duration = Duration::from_mins(1);

/// What one instance knows about the lease.
#[derive(Default)]
pub(crate) struct LeaseState {
    pub(crate) role: Role,
    /// Whether the first term of this instance follows an owner that did not release the lease, and that is not counted yet.
    pub(crate) follows_a_crash: bool,
    /// Why the last request failed, if it did.
    pub(super) error: Option<Arc<str>>,
    /// What this instance writes, with the configured duration.
    own: Record,
    /// How often this instance has become the owner.
    terms: u64,
    /// The revision that the last successful write returned, and how long that write took.
    written_revision: u64,
    write_time: Duration,
    /// The lease of another instance, and when it was first read.
    observed: Option<(Register, Instant)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Role {
    /// Not the owner, and not sure that there is one.
    #[default]
    Candidate,
    /// Another instance was seen to renew the lease.
    Standby,
    /// The owner may start calls until this time. A *term* lasts until another role interrupts it.
    Owner { term: u64, until: Instant },
}

/// What to do after a read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    WriteOver { revision: u64 },
    ReadAgain { within: Duration },
}

/// The value of the register, unless it is empty and therefore free: [`FORMAT`], the id (16 bytes) and the
/// duration in milliseconds (4), little-endian. Releases up to 0.2.0 may have stored 8 more bytes, which are ignored.
#[derive(Clone, Copy, Default)]
pub(super) struct Record {
    pub(super) id: u128,
    pub(super) duration: Duration,
}

impl LeaseState {
    pub(super) fn new(own: Record) -> Self {
        Self {
            own,
            ..Self::default()
        }
    }

    /// Returns the current term if this instance is the owner, even if a renewal is overdue.
    pub(crate) const fn term(&self) -> Option<u64> {
        match self.role {
            Role::Owner { term, .. } => Some(term),
            Role::Candidate | Role::Standby => None,
        }
    }

    /// Returns the current term if no other instance can be the owner at `now`.
    pub(crate) fn valid_term(&self, now: Instant) -> Option<u64> {
        match self.role {
            Role::Owner { term, until } if now < until => Some(term),
            _ => None,
        }
    }

    /// Returns the record to write. The lease is longer on a slow store, or it would expire before each
    /// renewal is confirmed.
    pub(super) fn next_record(&self) -> Record {
        let duration = self.own.duration.max((self.write_time * 6).min(MAX_STRETCHED));
        Record { duration, ..self.own }
    }

    /// Records a successful write, and returns the delay before the renewal.
    pub(super) fn on_write(
        &mut self,
        record: Record,
        revision: u64,
        sent_at: Instant,
        now: Instant,
    ) -> Duration {
        self.terms += u64::from(self.term().is_none());
        self.role = Role::Owner {
            term: self.terms,
            until: usable_until(sent_at, record.duration),
        };

        self.written_revision = revision;
        self.write_time = now - sent_at;
        self.observed = None;
        (record.duration / 3).saturating_sub(self.write_time)
    }

    /// Decides whether to take the lease, given the content of the register.
    pub(super) fn on_read(&mut self, found: Option<Register>, now: Instant) -> Decision {
        let revision = found.as_ref().map_or(0, |found| found.revision);
        let Some(found) = found.filter(|found| !found.value.is_empty()) else {
            self.role = Role::Candidate;
            self.follows_a_crash = false;
            return Decision::WriteOver { revision };
        };

        let record = Record::decode(&found.value);
        if record.is_some_and(|record| record.id == self.own.id) {
            // A restore has set the register back, and the progress with it. A new term reloads the progress.
            if revision < self.written_revision {
                self.role = Role::Candidate;
            }
            return Decision::WriteOver { revision };
        }

        let duration = record.unwrap_or(self.own).duration;
        match duration.saturating_sub(now - self.observe(found, now)) {
            Duration::ZERO => {
                // An instance that has lost the lease and lived on was counted as a crash by its successor. So stalls and
                // outages would add up, and get a harmless event parked.
                self.follows_a_crash = self.terms == 0;
                Decision::WriteOver { revision }
            }
            within => Decision::ReadAgain { within },
        }
    }

    /// Notes the lease of another instance, and returns the time since which it has not changed.
    fn observe(&mut self, found: Register, now: Instant) -> Instant {
        if let Some((observed, since)) = &self.observed
            && *observed == found
        {
            return *since;
        }

        // Only a write that happens while this instance is watching shows that the owner is alive.
        let is_alive = self.observed.is_some() || self.term().is_some();
        self.role = if is_alive { Role::Standby } else { Role::Candidate };
        self.observed = Some((found, now));
        now
    }
}

impl Record {
    pub(super) fn encode(self) -> Vec<u8> {
        let millis = u32::try_from(self.duration.as_millis()).unwrap_or(u32::MAX);
        let mut value = vec![FORMAT];
        value.extend(self.id.to_le_bytes());
        value.extend(millis.to_le_bytes());
        value
    }

    /// Returns `None` for another format.
    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let mut value = value.strip_prefix(&[FORMAT])?;
        Some(Self {
            id: take(&mut value).map(u128::from_le_bytes)?,
            duration: Duration::from_millis(take(&mut value).map(u32::from_le_bytes)?.into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Decision::{ReadAgain, WriteOver},
        *,
    };

    const SECOND: Duration = Duration::from_secs(1);

    /// The lease of instance `id` lasts `10 * id` seconds.
    fn record(id: u32) -> Record {
        Record {
            id: id.into(),
            duration: 10 * id * SECOND,
        }
    }

    fn stored(revision: u64, record: Record) -> Option<Register> {
        let value = record.encode().into();
        Some(Register { revision, value })
    }

    #[test]
    fn another_lease_is_taken_after_its_own_duration_without_a_renewal() {
        let (mut state, start) = (LeaseState::new(record(1)), Instant::now());
        let mut read = |revision, seconds: u32| {
            let decision = state.on_read(stored(revision, record(2)), start + seconds * SECOND);
            (decision, state.role)
        };

        assert_eq!(read(1, 0), (ReadAgain { within: 20 * SECOND }, Role::Candidate));
        assert_eq!(read(2, 15), (ReadAgain { within: 20 * SECOND }, Role::Standby));
        assert_eq!(read(2, 34), (ReadAgain { within: SECOND }, Role::Standby));
        assert_eq!(read(2, 35), (WriteOver { revision: 2 }, Role::Standby));
    }

    #[test]
    fn a_lease_counts_from_the_request_and_a_restore_ends_its_term() {
        let (mut state, start) = (LeaseState::new(record(1)), Instant::now());
        state.on_write(record(1), 5, start, start + 2 * SECOND);
        assert_eq!(state.valid_term(start + 8 * SECOND), Some(1));
        assert_eq!(state.valid_term(start + 9 * SECOND), None);
        assert_eq!(state.next_record().duration, 12 * SECOND);

        // The first revision is from a renewal whose response was lost, and the second from a backup.
        for (revision, term) in [(6, 1), (4, 2)] {
            assert_eq!(
                state.on_read(stored(revision, record(1)), start),
                WriteOver { revision }
            );
            state.on_write(record(1), revision + 1, start, start);
            assert_eq!(state.term(), Some(term));
        }
    }
}
