//! Counts the grants and denials of each key, and compares them with its quota after the run.
//!
//! Counting must cost less than deciding. Threads that add to the same counters wait for each other, and with
//! a skewed distribution most requests are for a few keys. So a worker counts the frequent keys in a
//! [`WorkerTally`] of its own, one byte for each, and carries into the shared [`Tally`] when a byte
//! overflows.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bench::{Check, Label, Measurement, RunFacts};
use binkit::{count_or_no, part_of};
use parking_lot::Mutex;
use rate_limiter::Limit;

use crate::{burst::WorstBurst, min_grants::BUSIEST_KEY};

/// The most keys of a run. It bounds the memory of the counts, which take 16 bytes per key.
pub(crate) const MAX_KEYS: u64 = 200_000_000;

/// Workers count the keys below this by themselves; lower keys are the more frequent ones.
const MAX_WORKER_KEYS: usize = 1 << 17;
/// Further workers use the shared counters only, which bounds the memory.
const MAX_WORKER_TALLIES: usize = 256;

/// The two counters of a key. The index is `usize::from(allowed)`.
type DeniedAndAllowed<T> = [T; 2];

/// The number of grants and denials of each key.
pub(crate) struct Tally {
    shared: Box<[DeniedAndAllowed<AtomicU64>]>,
    workers: Mutex<Vec<WorkerTally>>,
    /// The number of failed decisions, which may or may not have taken tokens.
    failed: AtomicU64,
    /// The counts of all keys at the end of the warm-up.
    warmup: Mutex<Counts>,
}

/// The counts of one worker that it has not carried into the [`Tally`]. Only that worker writes them.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkerTally(Arc<[DeniedAndAllowed<AtomicU8>]>);

/// The totals of one key, or of all.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) allowed: u64,
    pub(crate) denied: u64,
}

/// What a run is checked against, besides its limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Expectations {
    /// The number of new keys for which the store had no capacity.
    pub(crate) crowded_out: u64,
    /// Whether a key may be denied before its burst is used up, because a part of it was taken elsewhere.
    pub(crate) may_deny_early: bool,
    /// The minimum number of grants for the [`BUSIEST_KEY`].
    pub(crate) min_grants: Option<u64>,
    /// The grants of that key within one period, if they are more than the limit allows.
    pub(crate) excess_burst: Option<u64>,
}

impl Tally {
    pub(crate) fn new(keys: u64) -> Self {
        Self {
            shared: (0..keys).map(|_| Default::default()).collect(),
            workers: Mutex::default(),
            failed: AtomicU64::new(0),
            warmup: Mutex::default(),
        }
    }

    /// Creates the counters of a worker.
    pub(crate) fn worker(&self) -> WorkerTally {
        let mut workers = self.workers.lock();
        if workers.len() == MAX_WORKER_TALLIES {
            // An empty tally has no counters, so `count_in_worker` uses the shared ones for every key.
            return WorkerTally::default();
        }

        let keys = self.shared.len().min(MAX_WORKER_KEYS);
        let worker = WorkerTally((0..keys).map(|_| Default::default()).collect());
        workers.push(worker.clone());
        worker
    }

    /// Counts a decision in the counters of `worker`.
    #[inline]
    pub(crate) fn count_in_worker(&self, worker: &WorkerTally, key: u64, allowed: bool) {
        // The grants of the busiest key are read during the run, so they are never held back.
        // `&` avoids a branch on `allowed`, which is hard to predict.
        let must_be_visible = (key == BUSIEST_KEY) & allowed;
        let counters = match worker.0.get(key as usize) {
            Some(counters) if !must_be_visible => counters,
            _ => return self.count(key, allowed),
        };

        // With one writer, a load and a store suffice, which are much cheaper than an atomic addition.
        let counter = &counters[usize::from(allowed)];
        let (count, has_overflowed) = counter.load(Relaxed).overflowing_add(1);
        counter.store(count, Relaxed);

        if has_overflowed {
            self.add(key, allowed, u64::from(u8::MAX) + 1);
        }
    }

    /// Counts a decision in the shared counters.
    #[inline]
    pub(crate) fn count(&self, key: u64, allowed: bool) {
        self.add(key, allowed, 1);
    }

    #[inline]
    fn add(&self, key: u64, allowed: bool, count: u64) {
        // The table has an element for each key of the run.
        if let Some(counters) = self.shared.get(key as usize) {
            counters[usize::from(allowed)].fetch_add(count, Relaxed);
        }
    }

    pub(crate) fn count_failure(&self) {
        self.failed.fetch_add(1, Relaxed);
    }

    /// The number of grants of the [`BUSIEST_KEY`] so far.
    pub(crate) fn grants_of_busiest_key(&self) -> u64 {
        let counters = self.shared.get(BUSIEST_KEY as usize);
        counters.map_or(0, |[_, allowed]| allowed.load(Relaxed))
    }

    /// The counts of each key, once the workers have stopped.
    fn by_key(&self) -> Vec<Counts> {
        let shared = self.shared.iter();
        let mut totals: Vec<Counts> = shared
            .map(|[denied, allowed]| Counts {
                allowed: allowed.load(Relaxed),
                denied: denied.load(Relaxed),
            })
            .collect();

        for worker in &*self.workers.lock() {
            for (total, [denied, allowed]) in totals.iter_mut().zip(&*worker.0) {
                total.allowed += u64::from(allowed.load(Relaxed));
                total.denied += u64::from(denied.load(Relaxed));
            }
        }

        totals
    }

    /// Ends the warm-up. The checks still cover it.
    pub(crate) fn begin_measurement(&self) {
        *self.warmup.lock() = self.total();
    }

    /// The counts of all keys together, without the warm-up.
    pub(crate) fn measured(&self) -> Counts {
        let total = self.total();
        let warmup = self.warmup.lock();
        Counts {
            allowed: total.allowed - warmup.allowed,
            denied: total.denied - warmup.denied,
        }
    }

    fn total(&self) -> Counts {
        let mut total = Counts::default();
        for counts in self.by_key() {
            total.allowed += counts.allowed;
            total.denied += counts.denied;
        }

        total
    }

    /// The share of the measured decisions that were grants.
    pub(crate) fn admitted(&self) -> Measurement {
        let Counts { allowed, denied } = self.measured();
        Measurement::share("admitted", "admitted", allowed, allowed + denied)
    }

    /// Lines with a key and the number of its grants.
    pub(crate) fn to_csv(&self) -> String {
        let mut csv = String::new();
        for (key, counts) in self.by_key().iter().enumerate() {
            if counts.allowed > 0 {
                csv += &format!("{key},{}\n", counts.allowed);
            }
        }
        csv
    }

    /// Compares each key that was used with the most that `limit` admits within `elapsed`, from a full quota.
    pub(crate) fn check(
        &self,
        limit: &Limit,
        elapsed: Duration,
        run: &RunFacts,
        expected: Expectations,
    ) -> Vec<Check> {
        let mut counts = self.by_key();
        counts.retain(|counts| counts.allowed + counts.denied > 0);
        let mut invariants = vec![within_quota(&counts, limit, elapsed, expected.excess_burst)];

        // An interrupted operation may have taken tokens without being counted.
        if run.interrupted {
            return invariants;
        }

        if !expected.may_deny_early {
            invariants.push(no_early_denial(&counts, limit));
        }

        if let Some(min_grants) = expected.min_grants {
            let granted = self.grants_of_busiest_key();
            invariants.push(Check::new(
                Label::new("refill_granted", "the busiest key was granted what flowed in")
                    .shown_as("the busiest key was granted its refill"),
                granted >= min_grants,
                format!("it got {granted} grants, and was due at least {min_grants}"),
            ));
        }

        invariants.push(Check::new(
            Label::new("no_key_evicted", "no key was crowded out of the store")
                .shown_as("the store had capacity for every key"),
            expected.crowded_out == 0,
            format!(
                "{} requests of new keys found the store full",
                count_or_no(expected.crowded_out)
            ),
        ));

        let decided: u64 = counts.iter().map(|counts| counts.allowed + counts.denied).sum();
        let counted = decided + self.failed.load(Relaxed);
        invariants.push(Check::new(
            Label::new("counted_once", "every operation was counted once")
                .shown_as("every decision was counted once"),
            counted == run.operations,
            format!("{counted} counted, {} run", run.operations),
        ));

        invariants
    }
}

fn within_quota(counts: &[Counts], limit: &Limit, elapsed: Duration, excess_burst: Option<u64>) -> Check {
    let max_grants = limit.max_within(elapsed);
    let keys_above = counts
        .iter()
        .filter(|counts| u128::from(counts.allowed) > max_grants)
        .count();
    let highest = counts.iter().map(|counts| counts.allowed).max().unwrap_or(0);

    let quotas: Vec<String> = limit.parts().map(|part| part.quota().to_string()).collect();
    let mut detail = format!(
        "{} keys exceeded the quota ({} allows {max_grants} in {:.3} s); the busiest key got {highest}",
        part_of(keys_above as u64, counts.len() as u64),
        quotas.join(", "),
        elapsed.as_secs_f64()
    );
    if let Some(burst) = excess_burst {
        let max = WorstBurst::max_of(limit);
        detail = format!(
            "a key got {burst} grants within one period, which allows {max}; over the whole run, {detail}"
        );
    }

    Check::new(
        Label::new("within_quota", "no key was admitted more than its quota"),
        keys_above == 0 && excess_burst.is_none(),
        detail,
    )
}

/// A key starts with a full quota, so it must not be denied before it was granted the smallest burst of the
/// limit.
fn no_early_denial(counts: &[Counts], limit: &Limit) -> Check {
    let burst = limit.parts().map(|part| part.quota().burst()).min().unwrap_or(0);
    let denied_early = counts
        .iter()
        .filter(|counts| counts.denied > 0 && counts.allowed < burst)
        .count();
    let detail = format!(
        "{} keys were denied before {burst} grants",
        part_of(denied_early as u64, counts.len() as u64)
    );

    Check::new(
        Label::new("no_early_denial", "no key was denied before its burst was used"),
        denied_early == 0,
        detail,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts these decisions for one key, and returns which invariants hold: within the quota, no early
    /// denial, not crowded out, and counted once. The limit admits 25 in the 2 s: a burst of 5, and 10 a
    /// second.
    fn checked(allowed: u64, denied: u64) -> Vec<bool> {
        let tally = Tally::new(2);
        let worker = tally.worker();
        for decision in 0..allowed + denied {
            tally.count_in_worker(&worker, 1, decision < allowed);
        }

        let elapsed = Duration::from_secs(2);
        let run = RunFacts {
            operations: allowed + denied,
            elapsed,
            interrupted: false,
        };

        let limit = Limit::token_bucket("10/s burst 5".parse().unwrap()).unwrap();
        tally
            .check(&limit, elapsed, &run, Expectations::default())
            .into_iter()
            .map(|invariant| invariant.held)
            .collect()
    }

    #[test]
    fn the_check_finds_an_excess_grant_and_an_early_denial() {
        assert_eq!(checked(25, 100), [true; 4]);
        assert_eq!(checked(25, 1_000), [true; 4], "counts beyond a byte are carried");
        // Without the carry, this would look like 25 grants.
        assert_eq!(checked(256 + 25, 0), [false, true, true, true]);
        assert_eq!(checked(26, 100), [false, true, true, true]);
        assert_eq!(checked(4, 1), [true, false, true, true]);
    }
}
