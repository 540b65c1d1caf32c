//! The workload for limits on a server.
//!
//! For each operation, the runner draws a batch of keys (`input`), times their decisions (`op`), and has them
//! recorded (`settle`). After the run, `checks` compares the grants of each key ([`Tally`]) with its quota.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bench::{
    BoxError, Check, Class, Keys, Label, Measurement, Outcome, Report, Rng, RunFacts, Unit, Workload,
};
use clock::{Clock, PreciseClock, Time};
use parking_lot::Mutex;
use rate_limiter::{
    Decision, DynStore, Limit, Result,
    backend::Request,
    lease::{LeaseStats, Leased},
};
#[cfg(feature = "redis")]
use rate_limiter::{RedisStore, backend::BatchStore};

use crate::{
    burst::WorstBurst,
    check::{Counts, Expectations, Tally},
    classes::{BATCH, FAILED, WITH_BATCH, class_of},
    min_grants::BUSIEST_KEY,
};

/// How decisions are made.
pub(crate) enum Strategy {
    /// With one round trip per decision.
    Single(Arc<dyn DynStore>),
    /// On Redis, with one round trip per batch of decisions.
    #[cfg(feature = "redis")]
    Batched(Arc<RedisStore>),
    /// With one round trip per decision, which waits until this many replicas have received it.
    #[cfg(feature = "redis")]
    Acknowledged(Arc<RedisStore>, u32),
    /// In memory, from leased permits.
    Leased(Arc<Leased<Arc<dyn DynStore>>>),
}

/// Decisions on keys drawn from a distribution, `batch` at a time.
pub(crate) struct ServerWorkload {
    state: Arc<RunState>,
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
    /// Watches the grants of the busiest key for the largest burst.
    worst_burst: WorstBurst,
    /// The number of grants that fewer replicas acknowledged than were requested.
    under_acknowledged: AtomicU64,
    /// The counters of leases at the end of the warm-up.
    warmup_leases: Mutex<LeaseStats>,
    clock: PreciseClock,
    start: Time,
}

/// The outcome of one operation.
pub(crate) struct Decisions {
    /// A time before the server made any of them.
    asked: Time,
    results: Vec<Result<Decision>>,
}

impl ServerWorkload {
    pub(crate) fn new(strategy: Strategy, limit: Limit, keys: Keys, batch: usize, is_shared: bool) -> Self {
        let clock = PreciseClock::new();
        let tally = Tally::new(keys.count());
        let start = clock.now();
        let under_acknowledged = AtomicU64::new(0);

        let state = RunState {
            worst_burst: WorstBurst::new(&limit),
            strategy,
            limit,
            keys,
            batch,
            is_shared,
            tally,
            under_acknowledged,
            warmup_leases: Mutex::default(),
            clock,
            start,
        };

        Self {
            state: Arc::new(state),
        }
    }

    pub(crate) fn state(&self) -> Arc<RunState> {
        Arc::clone(&self.state)
    }
}

impl RunState {
    /// Adds the facts about decisions and permits to the report.
    pub(crate) fn add_facts(&self, report: &mut Report) {
        let Counts { allowed, denied } = self.tally.measured();
        report.add_fact(Label::new("decisions", "decisions"), allowed + denied);

        let percent = 100.0 * allowed as f64 / (allowed + denied).max(1) as f64;
        report.add_fact(
            Label::new("admitted", "admitted"),
            format!("{allowed} ({percent:.1} %)"),
        );
        report.facts.push(self.worst_burst.fact());

        match &self.strategy {
            Strategy::Leased(leased) => {
                let stats = leased.stats();
                let warmup = *self.warmup_leases.lock();
                report.add_fact(
                    Label::new("lease_requests", "requests for permits"),
                    format!(
                        "{}, {} failed",
                        stats.trips - warmup.trips,
                        stats.failed - warmup.failed
                    ),
                );

                report.add_fact(
                    Label::new("permits_leased", "permits leased"),
                    format!(
                        "{}, {} given back, {} lost",
                        stats.leased - warmup.leased,
                        stats.given_back - warmup.given_back,
                        stats.lost - warmup.lost
                    ),
                );
            }
            #[cfg(feature = "redis")]
            Strategy::Acknowledged(_, replicas) => {
                let under_acknowledged = self.under_acknowledged.load(Ordering::Relaxed);
                let name = "grants that fewer than * replicas acknowledged";
                let fact = bench::Fact::new(Label::new("under_acknowledged", name), under_acknowledged);
                report.facts.push(fact.filled_with(replicas));
            }
            #[cfg(feature = "redis")]
            Strategy::Batched(_) => {}
            Strategy::Single(_) => {}
        }

        if self.batch > 1 {
            let seconds = report.summary.elapsed_s;
            let decisions = (allowed + denied) as f64;
            let value = format!("{:.0}, {} at a time", decisions / seconds, self.batch);
            report.add_fact(Label::new("decisions_per_s", "decisions a second"), value);
        }
    }

    /// Decides on one key.
    async fn decide(&self, key: u64) -> Result<Decision> {
        let key = key.to_be_bytes();
        let limit = &self.limit;

        match &self.strategy {
            Strategy::Single(store) => decide_on(store.as_ref(), &key, limit).await,
            #[cfg(feature = "redis")]
            Strategy::Batched(store) => decide_on(store.as_ref(), &key, limit).await,
            Strategy::Leased(leased) => match leased.try_acquire(&key, limit, 1)? {
                Some(decision) => Ok(decision),
                // No permit is at hand, so wait for the server.
                None => decide_on(leased.as_ref(), &key, limit).await,
            },
            #[cfg(feature = "redis")]
            Strategy::Acknowledged(store, replicas) => {
                /// How long to wait for the acknowledgements of replicas.
                const ACK_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

                let response = store
                    .decide_acknowledged(&key, limit, Request::Take(1), *replicas, ACK_TIMEOUT)
                    .await?;
                let decision = response.response.decision;
                if decision.is_allowed() && response.replicas < *replicas {
                    self.under_acknowledged.fetch_add(1, Ordering::Relaxed);
                }

                Ok(decision)
            }
        }
    }

    /// Decides on all `keys` in one round trip.
    #[cfg(feature = "redis")]
    async fn decide_batch(&self, store: &RedisStore, keys: &[u64]) -> Vec<Result<Decision>> {
        let keys: Vec<[u8; 8]> = keys.iter().map(|key| key.to_be_bytes()).collect();
        let requests: Vec<_> = keys.iter().map(|key| (&key[..], Request::Take(1))).collect();

        let responses = store.decide_many(&self.limit, &requests).await;
        responses
            .into_iter()
            .map(|response| Ok(response?.decision))
            .collect()
    }

    /// Counts a decision that was requested at the time `asked`.
    fn record(&self, key: u64, decision: Decision, asked: Time) {
        self.tally.count(key, decision.is_allowed());
        if key == BUSIEST_KEY
            && let Decision::Allowed { delay, .. } = decision
        {
            self.worst_burst.grant(asked, self.clock.now(), delay);
        }
    }

    /// Writes the number of grants of each key to a file, so that those of several processes can be added.
    pub(crate) fn write_tally(&self, path: &Path) -> anyhow::Result<()> {
        bench::write_file(path, &self.tally.to_csv()).map_err(anyhow::Error::from_boxed)
    }
}

/// Takes one token of `key` from `store`.
#[inline]
async fn decide_on(store: &(impl DynStore + ?Sized), key: &[u8], limit: &Limit) -> Result<Decision> {
    let response = store.decide(key, limit, Request::Take(1), None).await?;
    Ok(response.decision)
}

impl Workload for ServerWorkload {
    type Worker = ();
    type Input = Vec<u64>;
    type Output = Decisions;

    fn classes(&self) -> &'static [Class] {
        WITH_BATCH
    }

    fn class_labels(&self) -> Vec<Label> {
        vec![Label::new("batch", "batch").shown_as("decided")]
    }

    fn unit(&self) -> Unit {
        Unit::new("decisions").in_batches_of(self.state.batch)
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> Vec<u64> {
        (0..self.state.batch)
            .map(|_| self.state.keys.choose(rng))
            .collect()
    }

    async fn op(&self, (): &mut (), keys: &Vec<u64>) -> Decisions {
        let state = &*self.state;
        // The server has granted a leased permit at some time before its request.
        let is_leased = matches!(state.strategy, Strategy::Leased(_));
        let asked = if is_leased { state.start } else { state.clock.now() };

        #[cfg(feature = "redis")]
        if let Strategy::Batched(store) = &state.strategy {
            let results = state.decide_batch(store, keys).await;
            return Decisions { asked, results };
        }

        let mut results = Vec::with_capacity(keys.len());
        for key in keys {
            results.push(state.decide(*key).await);
        }
        Decisions { asked, results }
    }

    fn settle(&self, (): &mut (), keys: Vec<u64>, decisions: Decisions) -> Outcome {
        // An operation has one outcome. It has failed if any decision has. Otherwise a batch has the class
        // `BATCH`, and a single decision is allowed or denied.
        let mut last_class = BATCH;
        let mut failure = None;
        for (key, decision) in keys.iter().zip(decisions.results) {
            match decision {
                Ok(decision) => {
                    self.state.record(*key, decision, decisions.asked);
                    last_class = class_of(decision.is_allowed());
                }
                Err(error) => {
                    self.state.tally.count_failure();
                    failure = Some(error.to_string().into());
                }
            }
        }

        match failure {
            Some(message) => Outcome::Error(FAILED, message),
            None if keys.len() > 1 => Outcome::Class(BATCH),
            None => Outcome::Class(last_class),
        }
    }

    fn begin_measurement(&self) {
        let state = &*self.state;
        state.tally.begin_measurement();
        state.under_acknowledged.store(0, Ordering::Relaxed);
        if let Strategy::Leased(leased) = &state.strategy {
            *state.warmup_leases.lock() = leased.stats();
        }
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let state = &*self.state;
        // The quotas have refilled since the workload was created, which is before the measured phase.
        let elapsed = state.clock.now().since(state.start);
        let run = RunFacts {
            // The tally counts decisions, and the runner batches.
            operations: run.operations * state.batch as u64,
            ..*run
        };

        // A denial before the burst is used up is correct if other processes have taken tokens, or if leased
        // permits are on their way to another worker.
        let may_deny_early = state.is_shared || matches!(state.strategy, Strategy::Leased(_));
        let expected = Expectations {
            may_deny_early,
            excess_burst: state.worst_burst.violation(),
            ..Expectations::default()
        };
        state.tally.check(&state.limit, elapsed, &run, expected)
    }

    fn measures(&self) -> Vec<Measurement> {
        let mut measures = vec![self.state.tally.admitted()];
        measures.extend(self.state.worst_burst.measures());

        // A batch is one operation, whose class does not tell what was decided.
        if self.state.batch > 1 {
            let Counts { allowed, denied } = self.state.tally.measured();
            measures.push(Measurement::outcome("allowed", allowed));
            measures.push(Measurement::outcome("denied", denied));
        }
        measures
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bench::KeyDistribution;
    use rate_limiter::Memory;

    use super::*;

    /// The invariants that are violated after another process has taken most of the tokens.
    fn broken(is_shared: bool) -> Vec<String> {
        let limit = Limit::token_bucket("1/h burst 5".parse().unwrap()).unwrap();
        let store = Memory::builder().build::<Vec<u8>, Limit>().unwrap();

        // The other process takes 4 of the 5 tokens. So two of the three requests below are denied.
        assert!(
            store
                .try_acquire(&0_u64.to_be_bytes()[..], &limit, 4)
                .unwrap()
                .is_allowed()
        );

        let keys = Keys::new(1, KeyDistribution::Uniform).unwrap();
        let workload = ServerWorkload::new(Strategy::Single(Arc::new(store)), limit, keys, 1, is_shared);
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
            .checks(&run)
            .into_iter()
            .filter(|invariant| !invariant.held);
        broken.map(|check| check.name).collect()
    }

    #[test]
    fn only_other_processes_may_have_used_up_the_burst() {
        assert_eq!(broken(false), ["no key was denied before its burst was used"]);
        assert_eq!(broken(true), [""; 0]);
    }
}
