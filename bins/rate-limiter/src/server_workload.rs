//! The workload for limits on a server.

use std::{
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use bench::{BoxError, Class, Invariant, Keys, Measurement, Outcome, Report, Rng, RunFacts, Unit, Workload};
use clock::{Clock, PreciseClock, Time};
use rate_limiter::{BatchStore, Decision, DynStore, Limit, RedisStore, Request, Result, lease::Leased};

use crate::{
    burst::WorstBurst,
    classes::{BATCH, CLASSES, FAILED, class_of},
    min_grants::BUSIEST_KEY,
    tally::{Counts, Expectations, Tally},
};

/// How decisions are made.
pub(crate) enum Strategy {
    /// With one round trip per decision.
    Each(Arc<dyn DynStore>),
    /// On Redis, with one round trip per batch of decisions.
    Many(Arc<RedisStore>),
    /// With one round trip per decision, which waits until this many replicas have received it.
    Acknowledged(Arc<RedisStore>, u32),
    /// In memory, from leased permits.
    Leased(Arc<Leased<Arc<dyn DynStore>>>),
}

/// Decisions on keys drawn from a distribution, `batch` at a time.
pub(crate) struct ServerWorkload {
    shared: Arc<RunState>,
}

/// The state of a run, which the report also uses.
pub(crate) struct RunState {
    strategy: Strategy,
    limit: Limit,
    keys: Keys,
    batch: usize,
    /// Whether other processes use the same quotas.
    is_shared: bool,
    tally: Tally,
    worst_burst: WorstBurst,
    /// The number of grants that fewer replicas acknowledged than were requested.
    under_acknowledged: AtomicU64,
    clock: PreciseClock,
    start: Time,
}

/// How long to wait for the acknowledgements of replicas.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);

impl ServerWorkload {
    pub(crate) fn new(strategy: Strategy, limit: Limit, keys: Keys, batch: usize, is_shared: bool) -> Self {
        let clock = PreciseClock::new();
        let tally = Tally::new(keys.count());
        let start = clock.now();
        let under_acknowledged = AtomicU64::new(0);

        let shared = RunState {
            worst_burst: WorstBurst::new(&limit),
            strategy,
            limit,
            keys,
            batch,
            is_shared,
            tally,
            under_acknowledged,
            clock,
            start,
        };

        Self {
            shared: Arc::new(shared),
        }
    }

    pub(crate) fn shared(&self) -> Arc<RunState> {
        Arc::clone(&self.shared)
    }
}

impl RunState {
    /// Adds the facts about decisions and permits to the report.
    pub(crate) fn add_facts(&self, report: &mut Report) {
        let Counts { allowed, denied } = self.tally.total();
        report.add_fact("decisions", allowed + denied);

        report.add_fact(
            "admitted",
            format!(
                "{allowed} ({:.1} %)",
                100.0 * allowed as f64 / (allowed + denied).max(1) as f64
            ),
        );

        report.facts.push(self.worst_burst.fact());

        match &self.strategy {
            Strategy::Leased(leased) => {
                let stats = leased.stats();
                report.add_fact(
                    "requests for permits",
                    format!("{}, {} failed", stats.trips, stats.failed),
                );

                report.add_fact(
                    "permits leased",
                    format!(
                        "{}, {} given back, {} lost",
                        stats.leased, stats.given_back, stats.lost
                    ),
                );
            }
            Strategy::Acknowledged(_, replicas) => {
                let under = self.under_acknowledged.load(Ordering::Relaxed);
                report.add_fact(
                    &format!("grants that fewer than {replicas} replicas acknowledged"),
                    under,
                );
            }
            Strategy::Each(_) | Strategy::Many(_) => {}
        }

        if self.batch > 1 {
            let seconds = report.summary.elapsed_s;
            let decisions = report.summary.operations as f64 * self.batch as f64;
            let value = format!("{:.0}, {} at a time", decisions / seconds, self.batch);
            report.add_fact("decisions a second", value);
        }
    }

    /// Decides on one key.
    async fn decide(&self, key: u64) -> Result<Decision> {
        let key = key.to_be_bytes();
        let limit = &self.limit;

        match &self.strategy {
            Strategy::Each(store) => Ok((**store).ask(&key, limit, Request::Take(1)).await?.decision),
            Strategy::Many(store) => Ok(DynStore::ask(&**store, &key, limit, Request::Take(1))
                .await?
                .decision),
            Strategy::Leased(leased) => match leased.try_acquire(&key, limit, 1)? {
                Some(decision) => Ok(decision),
                // No permit is at hand, so wait for the server.
                None => Ok(DynStore::ask(&**leased, &key, limit, Request::Take(1))
                    .await?
                    .decision),
            },
            Strategy::Acknowledged(store, replicas) => {
                let response = store
                    .decide_acknowledged(&key, limit, Request::Take(1), *replicas, ACK_TIMEOUT)
                    .await?;
                let decision = response.answer.decision;
                if decision.is_allowed() && response.replicas < *replicas {
                    self.under_acknowledged.fetch_add(1, Ordering::Relaxed);
                }

                Ok(decision)
            }
        }
    }

    /// Decides on all `keys` in one round trip.
    async fn decide_batch(&self, store: &RedisStore, keys: &[u64]) -> Vec<Result<Decision>> {
        let keys: Vec<[u8; 8]> = keys.iter().map(|key| key.to_be_bytes()).collect();
        let requests: Vec<_> = keys.iter().map(|key| (&key[..], Request::Take(1))).collect();

        let responses = store.ask_many(&self.limit, &requests).await;
        responses
            .into_iter()
            .map(|response| Ok(response?.decision))
            .collect()
    }

    fn record(&self, key: u64, decision: Decision) {
        self.tally.count(key, decision.is_allowed());
        if let (BUSIEST_KEY, Decision::Allowed { delay, .. }) = (key, decision) {
            self.worst_burst.grant(self.clock.now() + delay);
        }
    }

    /// Writes the number of grants of each key to a file, so that those of several processes can be added.
    pub(crate) fn write_tally(&self, path: &Path) -> anyhow::Result<()> {
        fs::write(path, self.tally.to_csv()).with_context(|| format!("cannot write {}", path.display()))
    }
}

impl Workload for ServerWorkload {
    type Worker = ();
    type Input = Vec<u64>;
    type Output = Vec<Result<Decision>>;

    fn classes(&self) -> &'static [Class] {
        CLASSES
    }

    fn unit(&self) -> Unit {
        Unit::new("decisions").in_batches_of(self.shared.batch)
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> Vec<u64> {
        (0..self.shared.batch)
            .map(|_| self.shared.keys.choose(rng))
            .collect()
    }

    async fn op(&self, (): &mut (), keys: &Vec<u64>) -> Vec<Result<Decision>> {
        if let Strategy::Many(store) = &self.shared.strategy {
            return self.shared.decide_batch(store, keys).await;
        }

        let mut decisions = Vec::with_capacity(keys.len());
        for key in keys {
            decisions.push(self.shared.decide(*key).await);
        }

        decisions
    }

    fn settle(&self, (): &mut (), keys: Vec<u64>, decisions: Vec<Result<Decision>>) -> Outcome {
        let mut outcome = BATCH;
        let mut failure = None;
        for (key, decision) in keys.iter().zip(decisions) {
            match decision {
                Ok(decision) => {
                    self.shared.record(*key, decision);
                    outcome = class_of(decision.is_allowed());
                }
                Err(error) => {
                    self.shared.tally.count_failure();
                    failure = Some(error.to_string().into());
                }
            }
        }

        match failure {
            Some(message) => Outcome::Error(FAILED, message),
            None if keys.len() > 1 => Outcome::Class(BATCH),
            None => Outcome::Class(outcome),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        let shared = &*self.shared;
        let elapsed = shared.clock.now().since(shared.start);
        let run = RunFacts {
            operations: run.operations * shared.batch as u64,
            ..*run
        };

        // A denial before the burst is used up is correct if other processes have taken tokens, or if leased
        // permits are on their way to another worker.
        let may_deny_early = shared.is_shared || matches!(shared.strategy, Strategy::Leased(_));
        let expected = Expectations {
            may_deny_early,
            ..Expectations::default()
        };
        shared.tally.check(&shared.limit, elapsed, &run, expected)
    }

    fn measures(&self) -> Vec<Measurement> {
        let mut measures = vec![self.shared.tally.admitted()];
        measures.extend(self.shared.worst_burst.measures());
        measures
    }
}

#[cfg(test)]
mod tests {
    use bench::KeyDistribution;
    use rate_limiter::Memory;

    use super::*;

    /// The invariants that are violated after another process has taken most of the tokens.
    fn broken(is_shared: bool) -> Vec<String> {
        let limit = Limit::token_bucket("1/h burst 5".parse().unwrap()).unwrap();
        let store = Memory::builder().build::<Vec<u8>, Limit>().unwrap();

        assert!(
            store
                .try_acquire(&0_u64.to_be_bytes()[..], &limit, 4)
                .unwrap()
                .is_allowed()
        );

        let keys = Keys::new(1, KeyDistribution::Uniform).unwrap();
        let workload = ServerWorkload::new(Strategy::Each(Arc::new(store)), limit, keys, 1, is_shared);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();

        for _ in 0..3 {
            let decisions = runtime.block_on(workload.op(&mut (), &vec![0]));
            workload.settle(&mut (), vec![0], decisions);
        }

        let run = RunFacts {
            operations: 3,
            elapsed: Duration::from_secs(1),
            interrupted: false,
        };

        let broken = workload
            .verify(&run)
            .into_iter()
            .filter(|invariant| !invariant.held);
        broken.map(|invariant| invariant.name).collect()
    }

    #[test]
    fn only_other_processes_may_have_used_up_the_burst() {
        assert_eq!(broken(false), ["no key was denied before its burst was used"]);
        assert_eq!(broken(true), [""; 0]);
    }
}
