//! Decides how long a caller waits while another process holds the *lease* of a key: the right to fill its entry.
//!
//! The holder renews its lease while it loads, so the lease of a process that has died soon passes to a waiting caller.
//! A lease that stays held is waited for until the load timeout. The caller then runs its own load beside that of the
//! holder.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::backend::LeaseToken;

/// The number of holders that a caller waits for. On a key that keeps failing or being written, no holder fills
/// the entry, and another process may be first to take each lease. With only one, a single invalidation would
/// make all waiting processes load.
const MAX_HOLDERS: u32 = 2;
/// The maximum number of leases that are remembered.
const MAX_LEASES: usize = 4_096;
/// The longest pause between two requests for a lease.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// When this process first found each lease that it still waits for.
///
/// This outlasts the callers. If each began a wait of its own, a load that hangs would block its key for all
/// callers whose timeout is shorter than that wait.
#[derive(Debug, Default)]
pub(crate) struct ForeignLeases(Mutex<HashMap<LeaseToken, Instant>>);

/// Leases that callers of this process have taken with their reads, before they found that another caller loads
/// the key. That caller takes such a lease over. Each is here only while its first holder waits.
#[derive(Debug, Default)]
pub(crate) struct OfferedLeases(Mutex<HashSet<LeaseToken>>);

impl OfferedLeases {
    #[cfg(feature = "redis")]
    pub(crate) fn offer(&self, token: LeaseToken) {
        self.0.lock().insert(token);
    }

    /// Returns whether the lease was on offer, and now belongs to the caller.
    pub(crate) fn take(&self, token: LeaseToken) -> bool {
        self.0.lock().remove(&token)
    }
}

/// The wait of one caller.
pub(crate) struct LeaseWait<'a> {
    leases: &'a ForeignLeases,
    max_wait: Duration,
    /// `None` until the caller has found the lease held.
    deadline: Option<Instant>,
    holder: Option<LeaseToken>,
    holders: u32,
}

impl ForeignLeases {
    fn first_seen(&self, token: LeaseToken, now: Instant) -> Instant {
        let mut leases = self.0.lock();

        // Nearly all of these have ended since their callers left. For the others, the wait begins again.
        if leases.len() >= MAX_LEASES {
            leases.clear();
        }
        *leases.entry(token).or_insert(now)
    }
}

impl<'a> LeaseWait<'a> {
    pub(crate) const fn new(leases: &'a ForeignLeases, max_wait: Duration) -> Self {
        Self {
            leases,
            max_wait,
            deadline: None,
            holder: None,
            holders: 0,
        }
    }

    /// Records that the lease is held, and returns whether to wait on. `holder` is `None` if the lease has just
    /// ended, or the store does not tell.
    pub(crate) fn record_held(&mut self, holder: Option<LeaseToken>) -> bool {
        let now = Instant::now();
        let mut since = now;

        if let Some(token) = holder
            && holder != self.holder
        {
            self.record_ended();
            self.holder = holder;
            self.holders += 1;
            since = self.leases.first_seen(token, now);
        }

        let deadline = since + self.max_wait;
        let deadline = self.deadline.map_or(deadline, |earlier| earlier.min(deadline));
        self.deadline = Some(deadline);

        now < deadline && self.holders <= MAX_HOLDERS
    }

    /// Returns the shortest pause before the next request. It grows with the wait, so that slow loads do not flood the
    /// store with requests, and their waiters are late by a sixteenth at most.
    pub(crate) fn min_pause(&self) -> Duration {
        let left = self
            .deadline
            .map_or(self.max_wait, |deadline| deadline - Instant::now());
        let waited = self.max_wait.saturating_sub(left);
        (waited / 16).min(MAX_PAUSE).min(left)
    }

    /// Records that the lease which the caller has waited for has ended.
    #[inline]
    pub(crate) fn record_ended(&mut self) {
        if let Some(token) = self.holder.take() {
            self.leases.0.lock().remove(&token);
        }
    }
}
