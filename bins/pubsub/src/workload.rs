//! Publishes messages on random topics, and waits until subscribers have read them.

use std::sync::Arc;

use bench::{
    BoxError, Check, Class, Completion, Durability, Measurement, Outcome, Rng, RunFacts, Unit, Workload,
};
use clock::{Clock, PreciseClock, Time};
use pubsub::{Bus, Result};

use crate::{payload::SendTimes, state::RunState};

/// The publishers. Each worker has a handle of its own.
pub(crate) struct PublishWorkload<B> {
    pub(crate) state: Arc<RunState<B>>,
    pub(crate) durability: Durability,
}

pub(crate) struct Publisher {
    id: usize,
    clock: PreciseClock,
    /// When the next operation is due; only in a run with `--rate`.
    due: Option<Time>,
}

// The outcomes of an operation, as indexes into `classes`.
const PUBLISHED: u8 = 0;
const FAILED: u8 = 1;

impl<B: Bus + 'static> Workload for PublishWorkload<B> {
    type Worker = Publisher;
    /// The seed from which the topics are chosen.
    type Input = u64;
    type Output = Result<()>;

    fn classes(&self) -> &'static [Class] {
        const { &[Class::success("published"), Class::error("failed")] }
    }

    fn unit(&self) -> Unit {
        Unit::new("messages").in_batches_of(self.state.batch)
    }

    fn units_per_operation(&self) -> f64 {
        self.state.batch as f64 * self.state.mean_matches
    }

    async fn worker(&self, id: usize) -> Result<Publisher, BoxError> {
        // The first worker starts all subscribers, on the runtime of the run, so that they share the CPUs
        // with the publishers.
        for subscriber in self.state.subscribers.lock().drain(..) {
            let reader = subscriber.run(Arc::clone(&self.state.reading));
            self.state.readers.lock().spawn(reader);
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
        let state = &*self.state;
        let topic_count = state.published().topics.names.len() as u64;
        let mut rng = Rng::new(*seed, 0);

        // Only one in `timing_interval` operations sends its times along, for the latency of the delivery.
        let is_timed = rng.below(state.timing_interval) == 0;
        let times = is_timed.then(|| SendTimes {
            scheduled: worker.due.unwrap_or_default(),
            started: worker.clock.now(),
        });

        let mut random_topic = || rng.below(topic_count) as usize;
        if state.batch == 1 {
            return state.publish(worker.id, random_topic(), times).await;
        }

        let topics: Vec<usize> = (0..state.batch).map(|_| random_topic()).collect();
        state.publish_batch(worker.id, &topics, times).await
    }

    fn settle(&self, _: &mut Publisher, _: u64, result: Result<()>) -> Outcome {
        match result {
            Ok(()) => Outcome::Class(PUBLISHED),
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    fn begin_measurement(&self) {
        *self.state.warmup.lock() = self.state.totals();
        self.state.reading.begin_measurement();
    }

    async fn drain(&self) {
        self.state.drain_backlog().await;
    }

    fn completed(&self) -> Option<Completion> {
        let state = &*self.state;
        let measured = state.totals().since(&state.warmup.lock());
        let drained = state.drained.lock().unwrap_or_default();

        // Messages that are missing on a live server are in gaps of unknown size, or break an invariant.
        let missing = measured.sum(|tally| tally.expected.min.saturating_sub(tally.accounted()));
        let (failed, in_gaps) = if drained.is_server_lost {
            (missing, 0)
        } else {
            (0, missing)
        };

        let error = drained
            .is_server_lost
            .then_some("the server stopped responding while messages were in flight");

        // Only an open loop has due times.
        let reading = &state.reading;
        let times = if reading.end_to_end.calls() > 0 {
            &reading.end_to_end
        } else {
            &reading.delivery
        };

        let completion = Completion::new("deliveries", measured.sum(|tally| tally.delivered))
            .with_latency_of(times)
            .with_dropped(measured.sum(|tally| tally.lost) + in_gaps)
            .with_failed(failed)
            .with_error(error.map(str::to_owned))
            .with_idle(drained.idle);
        Some(completion)
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let finish = self.state.finish(run, bench::print_error);
        let final_state = binkit::wait(finish);
        let invariants = final_state.invariants();
        *self.state.final_state.lock() = final_state;
        invariants
    }

    fn measures(&self) -> Vec<Measurement> {
        let final_state = self.state.final_state.lock();
        let measured = &final_state.measured;

        vec![
            Measurement::count("delivered", "delivered", measured.sum(|tally| tally.delivered)),
            Measurement::count("lost", "reported as lost", measured.sum(|tally| tally.lost)),
        ]
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.durability.clone())
    }
}
