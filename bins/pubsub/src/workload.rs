//! Publishes messages on random topics, and waits until subscribers have read them.

use std::sync::Arc;

use bench::{BoxError, Class, ClassKind, Invariant, Measurement, Outcome, Rng, RunFacts, Unit, Workload};
use clock::{Clock, PreciseClock, Time};
use pubsub::{Bus, Result};

use crate::state::RunState;

/// The publishers. Each worker has a handle of its own.
pub(crate) struct PublishWorkload<B>(pub(crate) Arc<RunState<B>>);

pub(crate) struct Publisher {
    id: usize,
    clock: PreciseClock,
    /// When the next operation is due; only in a run with `--rate`.
    due: Option<Time>,
}

const PUBLISHED: u8 = 0;
const FAILED: u8 = 1;

impl<B: Bus + 'static> Workload for PublishWorkload<B> {
    type Worker = Publisher;
    /// The seed from which the topics are chosen.
    type Input = u64;
    type Output = Result<()>;

    fn classes(&self) -> &'static [Class] {
        &[
            Class {
                name: "published",
                kind: ClassKind::Success,
            },
            Class {
                name: "failed",
                kind: ClassKind::Error,
            },
        ]
    }

    fn unit(&self) -> Unit {
        Unit::new("messages").in_batches_of(self.0.batch)
    }

    async fn worker(&self, id: usize) -> Result<Publisher, BoxError> {
        // The first worker starts all subscribers, on the runtime of the run, so that they share the CPUs
        // with the publishers.
        for subscriber in self.0.subscribers.lock().drain(..) {
            self.0
                .readers
                .lock()
                .spawn(subscriber.run(Arc::clone(&self.0.reading)));
        }

        Ok(Publisher {
            id,
            clock: PreciseClock::new(),
            due: None,
        })
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    fn due(&self, worker: &mut Publisher, due: Time) {
        worker.due = Some(due);
    }

    async fn op(&self, worker: &mut Publisher, seed: &u64) -> Result<()> {
        let shared = &*self.0;
        let topics = shared.published().topics.names.len() as u64;
        let mut rng = Rng::new(*seed, 0);
        // One operation in `every` is timed. Its messages carry the due time, or zero, and the start time.
        let times = (rng.below(shared.every) == 0)
            .then(|| worker.clock.now())
            .map(|began| (worker.due.unwrap_or_default(), began));

        let mut topic = || rng.below(topics) as usize;
        if shared.batch == 1 {
            return shared.publish(worker.id, topic(), times).await;
        }

        let topics: Vec<usize> = (0..shared.batch).map(|_| topic()).collect();
        shared.publish_batch(worker.id, &topics, times).await
    }

    fn settle(&self, _: &mut Publisher, _: u64, published: Result<()>) -> Outcome {
        match published {
            Ok(()) => Outcome::Class(PUBLISHED),
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        let end = binkit::wait(self.0.end(run.elapsed));
        let invariants = end.invariants();
        *self.0.end.lock() = end;
        invariants
    }

    fn measures(&self) -> Vec<Measurement> {
        let end = self.0.end.lock();
        let delivered = end.sum(|tally| tally.delivered);
        let per_s = delivered as f64 / end.run_time.as_secs_f64().max(1e-9);

        vec![
            Measurement::count("delivered", "delivered", delivered),
            Measurement::count("lost", "reported as lost", end.sum(|tally| tally.lost)),
            Measurement::new(
                "deliveries_per_s",
                "deliveries a second",
                per_s,
                bench::MeasurementUnit::Ratio,
            ),
        ]
    }
}
