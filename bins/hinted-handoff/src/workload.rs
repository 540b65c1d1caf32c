//! Sends requests to the *targets*, simulated services with outages, and checks at the end that each request
//! was handled.
//!
//! A request is *accepted* once it is delivered, or stored as a *hint* because its target is down. Hints are
//! *replayed* when the target is back.

use std::{sync::Arc, time::Duration};

use bench::{
    BoxError, Class, ClassKind, Invariant, Measurement, Outcome, Rng, RunFacts, Stage, Unit, Workload,
    format::grouped,
};
use streams::{Error, Handoff, handoff::Sent};
use tokio::time::timeout;

use crate::{
    messages::Messages,
    outages::Outages,
    receiver::{HandledLog, Receiver},
    schedule::Schedule,
};

/// One operation sends one request.
pub(crate) struct RequestWorkload {
    pub(crate) state: Arc<RunState>,
}

/// The state of the run, which the report also uses.
pub(crate) struct RunState {
    pub(crate) targets: Vec<Handoff<Receiver>>,
    /// Which requests the targets have handled.
    pub(crate) handled_log: Arc<HandledLog>,
    /// Hands out the keys, each to one sender at a time, and counts the accepted requests of each.
    pub(crate) schedule: Schedule,
    pub(crate) messages: Messages,
    pub(crate) outages: Arc<Outages>,
    /// The latencies of direct deliveries while no replay to the same target runs.
    pub(crate) without_replay: Stage,
    /// The latencies of direct deliveries during such a replay.
    pub(crate) during_replay: Stage,
}

/// Hints that are not delivered after this time are considered lost.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);
/// Pause before a refused request is sent again, at most [`MAX_RETRIES`] times.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRIES: usize = 1_000;

// The indices of the classes of outcomes.
const DELIVERED: u8 = 0;
const HINTED: u8 = 1;
const FAILED: u8 = 2;

impl RunState {
    /// Sends the next request of a free key, and repeats it after errors.
    async fn send(&self) -> Result<Sent, Error> {
        let reserved = self.schedule.reserve_key().await;
        // Counting the request may begin the next outage.
        self.outages.on_request();
        // A key always goes to the same target.
        let target = &self.targets[reserved.key % self.targets.len()];

        let mut retries = 0;
        loop {
            let request = self.messages.request(reserved.key, reserved.sequence());
            let stage = if target.is_replaying() {
                &self.during_replay
            } else {
                &self.without_replay
            };

            let start = stage.begin();
            match target.send(request).await {
                Ok(sent) => {
                    // Only direct deliveries are timed.
                    if sent == Sent::Delivered {
                        stage.end(start);
                    }
                    // Counts the request as accepted, for the check at the end.
                    reserved.accept();
                    return Ok(sent);
                }
                // The request may have been delivered already. The receiver recognizes the duplicate.
                Err(_) if retries < MAX_RETRIES => {
                    retries += 1;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until all targets are available and have received everything.
    async fn drain(&self) {
        self.outages.wait_for_end().await;
        for target in &self.targets {
            // After a timeout, `check_all_handled` reports the remaining hints as lost.
            let _ = timeout(DRAIN_TIMEOUT, target.drained()).await;
        }
    }

    /// The number of accepted requests that no target has handled.
    fn lost(&self) -> u64 {
        let mut lost = 0;
        for key in 0..self.handled_log.keys() {
            lost += self
                .schedule
                .accepted(key)
                .saturating_sub(self.handled_log.handled(key));
        }
        lost
    }

    fn check_all_handled(&self, was_interrupted: bool) -> Invariant {
        let accepted = self.schedule.total_accepted();
        let handled: u64 = (0..self.handled_log.keys())
            .map(|key| self.handled_log.handled(key))
            .sum();
        let lost = self.lost();

        // After an interruption, a request may have been handled although its sender no longer waited for it.
        let is_exact = lost == 0 && (handled == accepted || was_interrupted);
        Invariant::new(
            "each accepted request is handled, and none that was not accepted",
            is_exact,
            format!(
                "{} of {}, {} lost",
                grouped(handled),
                grouped(accepted),
                grouped(lost)
            ),
        )
    }

    fn check_order(&self) -> Invariant {
        let out_of_order = self.handled_log.out_of_order();
        // The receiver's inbox recognizes a request that arrives again, and does not handle it.
        let duplicates = self.handled_log.inbox.stats().repeated;

        Invariant::new(
            "each is handled once, and those of a key in their order",
            out_of_order == 0,
            format!(
                "{} were not; {} came again and were not handled",
                grouped(out_of_order),
                grouped(duplicates)
            ),
        )
    }
}

impl Workload for RequestWorkload {
    type Worker = ();
    type Input = ();
    type Output = Result<Sent, Error>;

    fn classes(&self) -> &'static [Class] {
        &[
            Class {
                name: "delivered at once",
                kind: ClassKind::Success,
            },
            Class {
                name: "kept as a hint",
                kind: ClassKind::Success,
            },
            Class {
                name: "failed",
                kind: ClassKind::Error,
            },
        ]
    }

    fn unit(&self) -> Unit {
        Unit::new("requests")
    }

    async fn worker(&self, id: usize) -> Result<(), BoxError> {
        // All workers share one timer, which the first of them starts.
        if id == 0 {
            self.state.outages.start_timer();
        }
        Ok(())
    }

    /// An operation needs no input: `send` takes its key from the schedule.
    fn input(&self, _index: u64, _rng: &mut Rng) {}

    async fn op(&self, (): &mut (), (): &()) -> Result<Sent, Error> {
        self.state.send().await
    }

    fn settle(&self, (): &mut (), (): (), sent: Result<Sent, Error>) -> Outcome {
        match sent {
            Ok(Sent::Delivered) => Outcome::Class(DELIVERED),
            Ok(Sent::Hinted) => Outcome::Class(HINTED),
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        binkit::wait(self.state.drain());
        vec![
            self.state.check_all_handled(run.interrupted),
            self.state.check_order(),
        ]
    }

    fn measures(&self) -> Vec<Measurement> {
        let state = &*self.state;
        let duplicates = state.handled_log.inbox.stats().repeated;
        let hints = state.targets.iter().map(|target| target.stats().hinted).sum();

        vec![
            Measurement::count("duplicates", "duplicates suppressed", duplicates),
            Measurement::count("lost", "lost", state.lost()),
            Measurement::count("hints", "hints written", hints),
        ]
    }
}
