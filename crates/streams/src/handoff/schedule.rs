//! Decides which hint is tried next. A replay holds the first hint of each key; the others wait in its consumer.
//!
//! A failed delivery does not tell whether the target is down, or fails only for that key. So no hint keeps its
//! turn after a failure. While the target counts as up, a failed hint is retried beside the others, after a
//! pause of its own. While it counts as down, single hints *probe* it. Untried hints have their own probes,
//! because they are the ones that can prove a failing key to be an exception.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use backends::__private::Pauses;
use tokio::time::Instant;

use crate::Delivery;

/// The maximum number of keys whose hints are held.
const MAX_HELD: usize = 8_192;
/// Pauses between the probes of one kind.
const PROBE_BACKOFF: Pauses = Pauses::new(Duration::from_millis(10), Duration::from_millis(500));
/// The pause of a hint that fails while the target is up. It doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// Why a hint is tried. Each purpose has its own limit, so that attempts which hang hold up no other kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Batch,
    Retry,
    FirstProbe,
    RetryProbe,
}

/// A hint on its way to the target.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) hint: Delivery,
    pub(super) purpose: Purpose,
    /// Whether its failure suggests an outage. That of a hint which has failed before, or has waited through an
    /// outage, does not: many failing keys would otherwise begin one outage after the other.
    pub(super) is_witness: bool,
    /// When its delivery first failed, by the uptime of the consumer.
    pub(super) failing_since: Option<Duration>,
    /// The pause after its next failure.
    pause: Duration,
}

/// The hints that a replay holds.
#[derive(Debug)]
pub(super) struct Schedule {
    untried: VecDeque<Attempt>,
    /// By the end of their pause, and by arrival.
    failed: BTreeMap<(Instant, u64), Attempt>,
    arrivals: u64,
    /// The number of attempts in progress, by their purpose.
    running: [usize; 4],
    first_probes: Pace,
    retry_probes: Pace,
    /// First probes alternate between the newest hint and the oldest.
    is_newest_next: bool,
}

#[derive(Debug)]
struct Pace {
    next: Instant,
    backoff: Pauses,
}

impl Purpose {
    const fn max_running(self) -> usize {
        match self {
            Self::Batch => 512,
            Self::Retry => 16,
            Self::FirstProbe => 2,
            Self::RetryProbe => 1,
        }
    }
}

impl Pace {
    const fn new(now: Instant) -> Self {
        Self {
            next: now,
            backoff: PROBE_BACKOFF,
        }
    }
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            untried: VecDeque::new(),
            failed: BTreeMap::new(),
            arrivals: 0,
            running: [0; 4],
            first_probes: Pace::new(now),
            retry_probes: Pace::new(now),
            is_newest_next: true,
        }
    }

    /// How many more hints may be held.
    pub(super) fn capacity(&self) -> usize {
        let running: usize = self.running.iter().sum();
        MAX_HELD.saturating_sub(self.untried.len() + self.failed.len() + running)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.capacity() == MAX_HELD
    }

    pub(super) fn has_untried(&self) -> bool {
        !self.untried.is_empty()
    }

    pub(super) fn is_running(&self, purpose: Purpose) -> bool {
        self.running[purpose as usize] > 0
    }

    pub(super) fn add(&mut self, hint: Delivery, is_target_down: bool) {
        self.untried.push_back(Attempt {
            hint,
            purpose: Purpose::Batch,
            is_witness: !is_target_down,
            failing_since: None,
            pause: FIRST_PAUSE,
        });
    }

    /// The next hint that waits for other attempts, and not just for its pause.
    pub(super) fn next_waiting(&self, is_target_down: bool, now: Instant) -> Option<&Attempt> {
        let purpose = if is_target_down {
            Purpose::RetryProbe
        } else {
            Purpose::Retry
        };
        let retry = self.failed.first_key_value();
        let retry = retry.filter(|((due, _), _)| *due <= now && self.is_full(purpose));

        self.untried.front().or(retry.map(|(_, attempt)| attempt))
    }

    /// When the next attempt with this purpose may start; `None` if there is no hint or no room for it.
    pub(super) fn due(&self, purpose: Purpose, now: Instant) -> Option<Instant> {
        if self.is_full(purpose) {
            return None;
        }

        let first_retry = || self.failed.first_key_value().map(|((due, _), _)| *due);
        match purpose {
            Purpose::Batch => self.has_untried().then_some(now),
            Purpose::Retry => first_retry(),
            Purpose::FirstProbe => self.has_untried().then_some(self.first_probes.next),
            Purpose::RetryProbe => first_retry().map(|_| self.retry_probes.next),
        }
    }

    /// Starts an attempt with this purpose, if one is due. Pass it to [`end`](Self::end) afterwards.
    pub(super) fn start(&mut self, purpose: Purpose, now: Instant) -> Option<Attempt> {
        self.due(purpose, now).filter(|due| *due <= now)?;

        let attempt = match purpose {
            Purpose::FirstProbe if self.is_newest_next => self.untried.pop_back(),
            Purpose::FirstProbe | Purpose::Batch => self.untried.pop_front(),
            Purpose::Retry | Purpose::RetryProbe => self.failed.pop_first().map(|(_, attempt)| attempt),
        }?;

        self.is_newest_next ^= purpose == Purpose::FirstProbe;
        if let Some(pace) = self.pace(purpose) {
            pace.next = now + pace.backoff.pause();
        }

        self.running[purpose as usize] += 1;
        Some(Attempt { purpose, ..attempt })
    }

    /// Ends an attempt whose hint needs no other.
    pub(super) fn end(&mut self, purpose: Purpose, now: Instant) {
        self.running[purpose as usize] -= 1;

        // An expired hint has not reached the target, so the next probe need not wait.
        if let Some(pace) = self.pace(purpose) {
            pace.next = now;
        }
    }

    /// Ends an attempt that has failed.
    pub(super) fn fail(&mut self, mut attempt: Attempt, now: Instant) {
        self.running[attempt.purpose as usize] -= 1;

        // The failure of a probe is not held against its key, which goes on as soon as the target is back.
        let mut due = now;
        if matches!(attempt.purpose, Purpose::Batch | Purpose::Retry) {
            due += attempt.pause;
            attempt.pause = (attempt.pause * 2).min(MAX_PAUSE);
        }

        attempt.is_witness = false;
        self.arrivals += 1;
        self.failed.insert((due, self.arrivals), attempt);
    }

    /// Lets the probes of the next outage begin without a pause.
    pub(super) fn reset_probes(&mut self, now: Instant) {
        self.first_probes = Pace::new(now);
        self.retry_probes = Pace::new(now);
    }

    fn is_full(&self, purpose: Purpose) -> bool {
        self.running[purpose as usize] >= purpose.max_running()
    }

    fn pace(&mut self, purpose: Purpose) -> Option<&mut Pace> {
        match purpose {
            Purpose::FirstProbe => Some(&mut self.first_probes),
            Purpose::RetryProbe => Some(&mut self.retry_probes),
            Purpose::Batch | Purpose::Retry => None,
        }
    }
}
