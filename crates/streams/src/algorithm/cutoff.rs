//! [`Cutoff`]: when to stop a handler, because another member may soon have its key.

use std::time::Duration;

use clock::Time;

/// Watches the end of a lease for one handler.
///
/// A lease also ends if a handler blocks the thread, or the process is paused. Stopping the handler then comes too late, and
/// one that always blocks would never finish. So it is stopped only after the heartbeats have had time to run, which a check
/// that comes on time shows.
#[derive(Debug)]
pub(crate) struct Cutoff {
    lease: Duration,
    next_check: Time,
    /// Whether the end of the lease was near at the last check.
    is_near: bool,
}

impl Cutoff {
    pub(crate) fn new(lease: Duration, lease_end: Time, now: Time) -> Self {
        let mut cutoff = Self {
            lease,
            next_check: now,
            is_near: false,
        };
        cutoff.is_reached(lease_end, now);
        cutoff
    }

    /// When to call [`is_reached`](Self::is_reached) at the latest.
    pub(crate) const fn next_check(&self) -> Time {
        self.next_check
    }

    /// Returns whether the handler has to stop.
    pub(crate) fn is_reached(&mut self, lease_end: Time, now: Time) -> bool {
        let notice = self.lease / 10;
        let left = lease_end.since(now);
        if left > notice {
            (self.next_check, self.is_near) = (now + (left - notice), false);
            return false;
        }

        let has_run_on_time = self.is_near && now.since(self.next_check) < notice;
        if !has_run_on_time {
            let grace = if left.is_zero() { self.lease / 2 } else { notice };
            (self.next_check, self.is_near) = (now + grace, true);
            return false;
        }

        self.next_check = self.next_check.max(lease_end);
        now >= self.next_check
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(10);

    fn at(millis: u64) -> Time {
        Time::ZERO + Duration::from_millis(millis)
    }

    #[test]
    fn a_handler_stops_at_the_end_of_a_lease_that_is_not_renewed() {
        let mut cutoff = Cutoff::new(LEASE, at(9_000), at(0));
        assert!(!cutoff.is_reached(at(9_000), cutoff.next_check()));
        assert!(!cutoff.is_reached(at(9_000), at(8_999)));

        assert_eq!(cutoff.next_check(), at(9_000));
        assert!(cutoff.is_reached(at(9_000), at(9_000)));
    }

    #[test]
    fn a_renewal_at_the_last_moment_saves_it() {
        let mut cutoff = Cutoff::new(LEASE, at(9_000), at(8_500));
        assert!(!cutoff.is_reached(at(17_000), cutoff.next_check()));
        assert_eq!(cutoff.next_check(), at(16_000));
    }

    #[test]
    fn after_each_stall_the_heartbeats_get_time() {
        let mut cutoff = Cutoff::new(LEASE, at(9_000), at(0));
        for stalled_until in [9_100, 20_000, 40_000] {
            assert!(!cutoff.is_reached(at(9_000), at(stalled_until)));
        }

        assert_eq!(cutoff.next_check(), at(45_000));
        assert!(cutoff.is_reached(at(9_000), at(45_000)));
    }
}
