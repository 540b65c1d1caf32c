//! The workload for limits in memory.
//!
//! For each operation, the runner draws a key (`input`), times the decision (`op`), and has it recorded
//! (`settle`). After the run, `checks` checks that no key was granted more than its quota ([`Tally`]), and
//! that the busiest key was not granted too little ([`MinGrants`]).

use std::sync::Arc;

use bench::{BoxError, Check, Class, Keys, Measurement, Outcome, Rng, RunFacts, Unit, Workload};
use clock::{Clock, Time};
use rate_limiter::{Decision, Limit, Memory, RateLimiter, Result};

use crate::{
    burst::WorstBurst,
    check::{Expectations, Tally, WorkerTally},
    classes::{FAILED, WITHOUT_BATCH, class_of},
    min_grants::{BUSIEST_KEY, MinGrants, Observer},
};

/// Decisions on keys drawn from a distribution.
pub(crate) struct MemoryWorkload<C> {
    pub(crate) limiter: Arc<RateLimiter<Memory<u64, Limit, C>>>,
    pub(crate) worst_burst: Arc<WorstBurst>,
    keys: Keys,
    tally: Tally,
    min_grants: Option<MinGrants>,
    clock: C,
    start: Time,
}

/// What a worker records for the checks.
pub(crate) struct Worker {
    tally: WorkerTally,
    observer: Observer,
    /// Its latest reading of the clock.
    last_reading: Time,
    /// A time before the decisions that wait to be settled. Reading the clock for each would slow them down.
    asked: Time,
}

impl<C: Clock> MemoryWorkload<C> {
    pub(crate) fn new(limiter: RateLimiter<Memory<u64, Limit, C>>, keys: Keys, clock: C) -> Self {
        Self {
            start: clock.now(),
            tally: Tally::new(keys.count()),
            min_grants: MinGrants::new(limiter.limit()),
            worst_burst: Arc::new(WorstBurst::new(limiter.limit())),
            limiter: Arc::new(limiter),
            keys,
            clock,
        }
    }

    /// Decides on the busiest key, and records that for the lower bound on its grants. This cannot wait for
    /// `settle`, because the runner may make a batch of further decisions first.
    fn decide_observed(&self, observer: &mut Observer) -> Result<Decision> {
        observer.before_request(|| self.clock.now(), || self.tally.grants_of_busiest_key());
        let decision = self.limiter.try_acquire(&BUSIEST_KEY, 1)?;
        if let Some(min_grants) = &self.min_grants {
            observer.after_request(min_grants, decision.is_allowed(), || self.clock.now());
        }
        Ok(decision)
    }
}

impl<C: Clock> Workload for MemoryWorkload<C> {
    type Worker = Worker;
    type Input = u64;
    type Output = Result<Decision>;

    fn classes(&self) -> &'static [Class] {
        WITHOUT_BATCH
    }

    fn unit(&self) -> Unit {
        Unit::new("decisions")
    }

    async fn worker(&self, _id: usize) -> Result<Worker, BoxError> {
        Ok(Worker {
            tally: self.tally.worker(),
            observer: Observer::default(),
            last_reading: self.start,
            asked: self.start,
        })
    }

    #[inline]
    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        self.keys.choose(rng)
    }

    async fn op(&self, worker: &mut Worker, key: &u64) -> Result<Decision> {
        if *key == BUSIEST_KEY {
            worker.asked = worker.last_reading;
            return self.decide_observed(&mut worker.observer);
        }
        self.limiter.try_acquire(key, 1)
    }

    #[inline]
    fn settle(&self, worker: &mut Worker, key: u64, decision: Result<Decision>) -> Outcome {
        let decision = match decision {
            Ok(decision) => decision,
            Err(error) => return Outcome::Error(FAILED, error.to_string().into()),
        };

        if let (BUSIEST_KEY, Decision::Allowed { delay, .. }) = (key, decision) {
            worker.last_reading = self.clock.now();
            self.worst_burst.grant(worker.asked, worker.last_reading, delay);
        }

        self.tally
            .count_in_worker(&worker.tally, key, decision.is_allowed());
        Outcome::Class(class_of(decision.is_allowed()))
    }

    fn begin_measurement(&self) {
        self.tally.begin_measurement();
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let elapsed = self.clock.now().since(self.start);
        let expected = Expectations {
            crowded_out: self.limiter.store().stats().crowded_out,
            min_grants: self.min_grants.as_ref().map(MinGrants::get),
            may_deny_early: false,
            excess_burst: self.worst_burst.violation(),
        };

        self.tally.check(self.limiter.limit(), elapsed, run, expected)
    }

    fn measures(&self) -> Vec<Measurement> {
        let mut measures = vec![self.tally.admitted()];
        measures.extend(self.worst_burst.measures());
        measures
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bench::KeyDistribution;
    use clock::ManualClock;

    use super::*;

    /// Requests one key every millisecond for 10 s of `clock`, and returns the names of the violated
    /// invariants. The limiter has `limiter_clock`, so a test can stop time for it alone.
    fn broken(limiter_clock: &ManualClock, clock: &ManualClock, algorithm: &str) -> Vec<String> {
        let limit = Limit::new(algorithm.parse().unwrap(), "10/s burst 5".parse().unwrap()).unwrap();
        let store = Memory::builder().clock(limiter_clock.clone()).build().unwrap();
        let keys = Keys::new(1, KeyDistribution::Uniform).unwrap();
        let workload = MemoryWorkload::new(RateLimiter::new(store, limit), keys, clock.clone());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut worker = runtime.block_on(workload.worker(0)).unwrap();

        let operations = 10_000;
        for _ in 0..operations {
            clock.advance(Duration::from_millis(1));
            let decision = runtime.block_on(workload.op(&mut worker, &0));
            workload.settle(&mut worker, 0, decision);
        }

        let run = RunFacts {
            operations,
            elapsed: Duration::from_secs(10),
            interrupted: false,
        };

        let broken = workload
            .checks(&run)
            .into_iter()
            .filter(|invariant| !invariant.held);
        broken.map(|check| check.name).collect()
    }

    #[test]
    fn a_limiter_that_never_refills_is_found() {
        for algorithm in ["token-bucket", "leaky-bucket-queue"] {
            let clock = ManualClock::new();
            assert_eq!(broken(&clock, &clock, algorithm), [""; 0]);
            // With a clock that never advances, the limiter grants only its burst.
            let stopped = ManualClock::new();
            let expected = ["the busiest key was granted what flowed in"];
            assert_eq!(broken(&stopped, &clock, algorithm), expected);
        }
    }

    /// Over the whole run, the key stays far below its quota.
    #[test]
    fn a_limiter_that_grants_too_much_in_one_period_is_found() {
        let (limiter_clock, clock) = (ManualClock::new(), ManualClock::new());
        let store = Memory::builder().clock(limiter_clock.clone()).build().unwrap();
        let limiter = RateLimiter::new(store, "5/s sliding-window-log".parse().unwrap());
        let keys = Keys::new(1, KeyDistribution::Uniform).unwrap();
        let workload = MemoryWorkload::new(limiter, keys, clock.clone());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut worker = runtime.block_on(workload.worker(0)).unwrap();

        for _ in 0..6 {
            limiter_clock.advance(Duration::from_secs(1));
            let decision = runtime.block_on(workload.op(&mut worker, &0));
            workload.settle(&mut worker, 0, decision);
        }
        clock.advance(Duration::from_mins(1));

        let checks = workload.checks(&RunFacts {
            operations: 6,
            elapsed: Duration::from_mins(1),
            interrupted: false,
        });
        let Check { held, detail, .. } = &checks[0];
        assert!(
            !held && detail.contains("6 grants within one period, which allows 5"),
            "{detail}"
        );
    }

    /// The runner settles a batch after its last decision. Here, the batch has 63 denials, and its worker is
    /// suspended before the 64th request, which is observed. The refill in that pause was never requested.
    #[test]
    fn a_pause_within_a_batch_is_no_violation() {
        let clock = ManualClock::new();
        let store = Memory::builder().clock(clock.clone()).build().unwrap();
        let limiter = RateLimiter::new(store, "10/s burst 50".parse().unwrap());
        let keys = Keys::new(1, KeyDistribution::Uniform).unwrap();
        let workload = MemoryWorkload::new(limiter, keys, clock.clone());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut worker = runtime.block_on(workload.worker(0)).unwrap();
        let decide = |worker: &mut Worker| runtime.block_on(workload.op(worker, &0));

        for _ in 0..64 {
            let decision = decide(&mut worker);
            workload.settle(&mut worker, 0, decision);
        }

        let mut batch: Vec<_> = (0..63).map(|_| decide(&mut worker)).collect();
        clock.advance(Duration::from_secs(2));
        batch.push(decide(&mut worker));
        for decision in batch {
            workload.settle(&mut worker, 0, decision);
        }

        let checks = workload.checks(&RunFacts {
            operations: 128,
            elapsed: Duration::from_secs(2),
            interrupted: false,
        });
        assert!(checks.iter().all(|check| check.held), "{checks:?}");
    }
}
