//! Type-erased workloads and workers, so that the runner around an operation is compiled only once.
//!
//! An operation has three steps: its input is created, it runs and is timed, and it is *settled*: the
//! workload checks the result and names its class of outcome. A `Phase` is the warm-up or the measurement.

use std::{
    hash::{Hash, Hasher},
    sync::Arc,
};

pub(super) use backends::BoxFuture;
use clock::{Clock, Time};
use xxhash_rust::xxh3::Xxh3;

use super::{Buffer, Phase};
use crate::{
    BoxError, Check, Class, Completion, Durability, Label, Measurement, Outcome, Rng, RunFacts, Unit,
    Workload,
    recorder::{Record, Timing},
    rng::is_sampled,
};

mod closed;

/// The object-safe form of [`Workload`].
pub(super) trait DynWorkload: Send + Sync {
    fn classes(&self) -> &'static [Class];

    /// Prepares worker `id`.
    fn worker(self: Arc<Self>, id: usize) -> BoxFuture<'static, Result<Box<dyn DynWorker>, BoxError>>;

    fn verify(&self, run: &RunFacts) -> Vec<Check>;

    fn unit(&self) -> Unit;

    fn class_labels(&self) -> Vec<Label>;

    fn measures(&self) -> Vec<Measurement>;

    fn units_per_operation(&self) -> f64;

    fn injected_faults(&self) -> Option<String>;

    fn begin_measurement(&self);

    fn drain(&self) -> BoxFuture<'_, ()>;

    fn completed(&self) -> Option<Completion>;

    fn durability(&self) -> Option<Durability>;
}

/// A worker of any workload.
pub(super) trait DynWorker: Send {
    /// Runs one operation after the other, as worker `id`, until the phase has no more. Returns the worker.
    fn run_closed(
        self: Box<Self>,
        phase: Arc<Phase>,
        id: usize,
        start: Time,
    ) -> BoxFuture<'static, Box<dyn DynWorker>>;

    /// Runs the operation `index`, and returns its record and the time at which it ended. `due_at` is its
    /// planned start, if the run has a plan in real time (an open loop).
    fn run_one<'a>(
        &'a mut self,
        phase: &'a Phase,
        id: usize,
        index: u64,
        due_at: Option<Time>,
    ) -> BoxFuture<'a, (Record, Time)>;
}

impl<W: Workload> DynWorkload for W {
    fn classes(&self) -> &'static [Class] {
        Workload::classes(self)
    }

    fn worker(self: Arc<Self>, id: usize) -> BoxFuture<'static, Result<Box<dyn DynWorker>, BoxError>> {
        Box::pin(async move {
            let state = Workload::worker(&*self, id).await?;
            Ok(Box::new(Worker {
                workload: self,
                state,
            }) as Box<dyn DynWorker>)
        })
    }

    fn verify(&self, run: &RunFacts) -> Vec<Check> {
        let invariants = Workload::verify(self, run).into_iter().map(Check::from);
        invariants.chain(self.checks(run)).collect()
    }

    fn unit(&self) -> Unit {
        Workload::unit(self)
    }

    fn class_labels(&self) -> Vec<Label> {
        Workload::class_labels(self)
    }

    fn measures(&self) -> Vec<Measurement> {
        Workload::measures(self)
    }

    fn units_per_operation(&self) -> f64 {
        Workload::units_per_operation(self)
    }

    fn injected_faults(&self) -> Option<String> {
        Workload::injected_faults(self)
    }

    fn begin_measurement(&self) {
        Workload::begin_measurement(self);
    }

    fn drain(&self) -> BoxFuture<'_, ()> {
        Box::pin(Workload::drain(self))
    }

    fn completed(&self) -> Option<Completion> {
        Workload::completed(self)
    }

    fn durability(&self) -> Option<Durability> {
        Workload::durability(self)
    }
}

/// The state that a workload has prepared for one worker, with the workload.
struct Worker<W: Workload> {
    workload: Arc<W>,
    state: W::Worker,
}

impl<W: Workload> DynWorker for Worker<W> {
    fn run_closed(
        self: Box<Self>,
        phase: Arc<Phase>,
        id: usize,
        start: Time,
    ) -> BoxFuture<'static, Box<dyn DynWorker>> {
        Box::pin(async move {
            let worker = closed::ClosedLoop::new(phase, id, *self, start).run().await;
            Box::new(worker) as Box<dyn DynWorker>
        })
    }

    fn run_one<'a>(
        &'a mut self,
        phase: &'a Phase,
        id: usize,
        index: u64,
        due_at: Option<Time>,
    ) -> BoxFuture<'a, (Record, Time)> {
        Box::pin(async move {
            let input = self.input(phase, index);
            let started_at = phase.clock.now();

            // The workload gets the due time for measurements of its own that go beyond the end of the
            // operation.
            if let Some(due_at) = due_at {
                self.workload.due(&mut self.state, due_at);
            }

            let output = self.workload.op(&mut self.state, &input).await;
            let ended_at = phase.clock.now();

            let timing = Timing {
                service: nanos_between(started_at, ended_at),
                response: due_at.map(|due_at| nanos_between(due_at, ended_at)),
            };
            // Every operation is counted, but with `--sample-every` only some of the latencies are recorded.
            let is_timed = is_sampled(index, phase.sample_every, phase.end_index);
            let record = Record {
                class: self.settle(phase, id, index, input, output),
                timing: is_timed.then_some(timing),
            };

            (record, ended_at)
        })
    }
}

impl<W: Workload> Worker<W> {
    fn input(&self, phase: &Phase, index: u64) -> W::Input {
        self.workload.input(index, &mut Rng::new(phase.seed, index))
    }

    /// Settles an operation; returns its class.
    fn settle(&mut self, phase: &Phase, id: usize, index: u64, input: W::Input, output: W::Output) -> u8 {
        if let Some(digest) = &phase.digest {
            // The digest of all inputs is a sum of hashes, so it does not depend on the order of operations.
            let mut hasher = Xxh3::new();
            index.hash(&mut hasher);
            input.hash(&mut hasher);
            let mut digest = digest.lock();
            *digest = digest.wrapping_add(hasher.finish());
        }

        let outcome = self.workload.settle(&mut self.state, input, output);
        let class = outcome.class();
        if let Outcome::Error(class, message) = outcome {
            phase.recorder.add_message(id, class, message);
        }

        class
    }
}

#[inline]
fn nanos_between(earlier: Time, later: Time) -> u64 {
    later.as_nanos().saturating_sub(earlier.as_nanos())
}
