//! Follows each job from its push to its last attempt, and counts what breaks a guarantee. It remembers only the jobs
//! that have an attempt to come, so the memory of a run does not grow with its length.

use std::{collections::HashMap, time::Duration};

use bench::{Check, Label};
use binkit::count_or_no;
use clock::Time;

/// Delays and work are timed by other clocks, which may run a little faster than ours.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(1);

/// What the flags and the seed make of one job.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Plan {
    pub(crate) work: Duration,
    pub(crate) key: Option<usize>,
    pub(crate) delay: Option<Duration>,
    pub(crate) tenant: Option<u64>,
    pub(crate) priority: Option<u8>,
    /// Whether its next attempt fails.
    pub(crate) fails: bool,
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// The latest number. The jobs of a key are pushed in the order of their numbers.
    pub(crate) pushed: u64,
    pub(crate) started: u64,
    /// Whether a push has failed, which is how a run notices a fault of the backend.
    saw_fault: bool,
    /// Each job's plan, its earliest start, and until its first attempt the time from which it waits.
    open: HashMap<u64, (Plan, Time, Option<Time>)>,
    /// For each key, the highest number that has started, and the time until which its handler works.
    keys: HashMap<usize, (u64, Time)>,
    early: u64,
    repeated: u64,
    overtaken: u64,
    overlapping: u64,
}

impl Ledger {
    /// Notes a job that is pushed `now`, and should have been at `due`. Returns its number.
    pub(crate) fn push(&mut self, plan: Plan, due: Time, now: Time) -> u64 {
        let delay = plan.delay.unwrap_or_default();
        let entry = (plan, now + delay, Some(due + delay));
        self.pushed += 1;
        self.open.insert(self.pushed, entry);
        self.pushed
    }

    /// Forgets a job that may now run at any time, or never. Returns `false` if its last attempt has already started.
    pub(crate) fn push_failed(&mut self, number: u64) -> bool {
        self.saw_fault = true;
        self.open.remove(&number).is_some()
    }

    /// Notes an attempt. Unless it is one too many, returns its plan, and for a first attempt how long it has waited.
    pub(crate) fn start(&mut self, number: u64, now: Time) -> Option<(Plan, Option<Duration>)> {
        let Some((plan, earliest, due)) = self.open.remove(&number) else {
            self.repeated += 1;
            return None;
        };
        self.started += 1;
        self.early += u64::from(now + CLOCK_TOLERANCE < earliest);

        if let Some(key) = plan.key {
            let (latest, busy_until) = self.keys.entry(key).or_default();
            self.overtaken += u64::from(number < *latest);
            self.overlapping += u64::from(now + CLOCK_TOLERANCE < *busy_until);
            (*latest, *busy_until) = (number.max(*latest), now + plan.work);
        }

        if plan.fails {
            let retry = Plan { fails: false, ..plan };
            self.open.insert(number, (retry, now + plan.work, None));
        }
        Some((plan, due.map(|due| now.since(due))))
    }

    pub(crate) fn unfinished(&self) -> u64 {
        self.open.len() as u64
    }

    /// If the run `was_cut_short`, unfinished jobs are not lost.
    pub(crate) fn checks(&self, was_cut_short: bool) -> Vec<Check> {
        let lost = if was_cut_short { 0 } else { self.unfinished() };
        let twice = if self.saw_fault { 0 } else { self.repeated };

        let checks = [
            ("none_lost", "no jobs were lost or stuck", lost),
            ("none_early", "no jobs started before they were due", self.early),
            ("none_twice", "no jobs ran twice without a fault", twice),
            ("in_order", "no jobs were overtaken in their key", self.overtaken),
            (
                "one_at_a_time",
                "no jobs overlapped in their key",
                self.overlapping,
            ),
        ];
        Vec::from(checks.map(|(id, name, count)| {
            let detail = name.replacen("no", &count_or_no(count), 1);
            Check::new(Label::new(id, name), count == 0, detail)
        }))
    }
}

#[cfg(test)]
mod tests;
