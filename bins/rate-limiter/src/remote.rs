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
use bench::{BoxError, Class, Invariant, Keys, Outcome, Report, Rng, RunFacts, Workload};
use clock::{Clock, PreciseClock, Time};
use rate_limiter::{Ask, AskMany, Decision, DynStore, Limit, RedisStore, Result, lease::Leased};

use crate::{
    classes::{BATCH, CLASSES, FAILED, class_of},
    tally::{Expectations, Tally},
};

/// How decisions are made.
pub(crate) enum Strategy {
    /// With one round trip per decision.
    Each(Arc<dyn DynStore>),
    /// With one round trip per batch of decisions.
    Many(Arc<RedisStore>),
    /// With one round trip per decision, which waits until this many replicas have received it.
    Acknowledged(Arc<RedisStore>, u32),
    /// In memory, from leased permits.
    Leased(Arc<Leased<Arc<dyn DynStore>>>),
}

/// Decisions on keys drawn from a distribution, `batch` at a time.
pub(crate) struct RemoteWorkload {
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
    under_acknowledged: AtomicU64,
    clock: PreciseClock,
    start: Time,
}

/// How long to wait for the acknowledgements of replicas.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);

impl RemoteWorkload {
    pub(crate) fn new(strategy: Strategy, limit: Limit, keys: Keys, batch: usize, is_shared: bool) -> Self {
        let clock = PreciseClock::new();
        let tally = Tally::new(keys.count());
        let start = clock.now();
        let under_acknowledged = AtomicU64::new(0);

        let shared = RunState {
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
        let (allowed, denied) = self.tally.sum();
        report.add_fact("decisions", allowed + denied);

        report.add_fact(
            "admitted",
            format!(
                "{allowed} ({:.1} %)",
                100.0 * allowed as f64 / (allowed + denied).max(1) as f64
            ),
        );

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

    /// Writes the number of grants of each key to a file, so that those of several processes can be added.
    pub(crate) fn write_tally(&self, path: &Path) -> anyhow::Result<()> {
        fs::write(path, self.tally.to_csv()).with_context(|| format!("cannot write {}", path.display()))
    }
}

impl Workload for RemoteWorkload {
    type Worker = ();
    type Input = Vec<u64>;
    type Output = Vec<Result<bool>>;

    fn classes(&self) -> &'static [Class] {
        CLASSES
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> Vec<u64> {
        (0..self.shared.batch)
            .map(|_| self.shared.keys.choose(rng))
            .collect()
    }

    async fn op(&self, (): &mut (), keys: &Vec<u64>) -> Vec<Result<bool>> {
        let shared = &*self.shared;
        let limit = &shared.limit;

        if let Strategy::Many(store) = &shared.strategy {
            let names: Vec<[u8; 8]> = keys.iter().map(|key| key.to_be_bytes()).collect();
            let asks: Vec<_> = names.iter().map(|name| (&name[..], Ask::Take(1))).collect();
            let answers = store.ask_many(limit, &asks).await;
            return answers
                .into_iter()
                .map(|answer| Ok(answer?.decision.is_allowed()))
                .collect();
        }

        let mut decisions = Vec::with_capacity(keys.len());
        for key in keys {
            let key = key.to_be_bytes();
            decisions.push(match &shared.strategy {
                Strategy::Each(store) => {
                    let answer = (**store).ask(&key, limit, Ask::Take(1)).await;
                    answer.map(|answer| answer.decision.is_allowed())
                }
                Strategy::Leased(leased) => match leased.try_acquire(&key, limit, 1) {
                    Ok(Some(decision)) => Ok(decision.is_allowed()),
                    Ok(None) => {
                        let answer = DynStore::ask(&**leased, &key, limit, Ask::Take(1)).await;
                        answer.map(|answer| answer.decision.is_allowed())
                    }
                    Err(error) => Err(error),
                },
                Strategy::Acknowledged(store, replicas) => {
                    let answer = store
                        .ask_acknowledged(&key, limit, Ask::Take(1), *replicas, ACK_TIMEOUT)
                        .await;

                    answer.map(|acknowledged| {
                        let allowed = matches!(acknowledged.answer.decision, Decision::Allowed { .. });
                        if allowed && acknowledged.replicas < *replicas {
                            shared.under_acknowledged.fetch_add(1, Ordering::Relaxed);
                        }
                        allowed
                    })
                }
                Strategy::Many(_) => continue,
            });
        }

        decisions
    }

    fn settle(&self, (): &mut (), keys: Vec<u64>, decisions: Vec<Result<bool>>) -> Outcome {
        let mut outcome = BATCH;
        let mut failure = None;
        for (key, decision) in keys.iter().zip(decisions) {
            match decision {
                Ok(allowed) => {
                    self.shared.tally.count(*key, allowed);
                    outcome = class_of(allowed);
                }
                Err(error) => {
                    self.shared.tally.fail();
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
        let denied_early = shared.is_shared || matches!(shared.strategy, Strategy::Leased(_));
        shared.tally.check(
            &shared.limit,
            elapsed,
            &run,
            Expectations {
                denied_early,
                ..Expectations::default()
            },
        )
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
        let workload = RemoteWorkload::new(Strategy::Each(Arc::new(store)), limit, keys, 1, is_shared);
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
