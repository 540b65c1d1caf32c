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

pub(crate) struct RequestWorkload(pub(crate) Arc<RunState>);

/// The state of the run, which the report also uses.
pub(crate) struct RunState {
    pub(crate) targets: Vec<Handoff<Receiver>>,
    pub(crate) handled_log: Arc<HandledLog>,
    pub(crate) schedule: Schedule,
    pub(crate) messages: Messages,
    pub(crate) outages: Arc<Outages>,
    pub(crate) duration: Option<Duration>,
    /// Times of direct deliveries, without and with a concurrent replay to the same target.
    pub(crate) without_replay: Stage,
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
        let reserved = self.schedule.next().await;
        self.outages.count();
        let target = &self.targets[reserved.key % self.targets.len()];

        let mut retries = 0;
        loop {
            let request = self.messages.write(reserved.key, reserved.number());
            let live = if target.is_replaying() {
                &self.during_replay
            } else {
                &self.without_replay
            };

            let began = live.begin();
            match target.send(request).await {
                Ok(sent) => {
                    // Only direct deliveries are timed.
                    live.end(began.filter(|_| sent == Sent::Delivered));
                    reserved.accept();
                    return Ok(sent);
                }
                // The request may have been delivered already. The receiver recognizes its number.
                Err(_) if retries < MAX_RETRIES => {
                    retries += 1;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until all targets are available and have received everything.
    async fn end(&self) {
        self.outages.wait_for_end().await;
        for target in &self.targets {
            let _ = timeout(DRAIN_TIMEOUT, target.drained()).await;
        }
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
        if id == 0 {
            self.0.outages.start(self.0.duration);
        }
        Ok(())
    }

    fn input(&self, _index: u64, _rng: &mut Rng) {}

    async fn op(&self, (): &mut (), (): &()) -> Result<Sent, Error> {
        self.0.send().await
    }

    fn settle(&self, (): &mut (), (): (), sent: Result<Sent, Error>) -> Outcome {
        match sent {
            Ok(Sent::Delivered) => Outcome::Class(DELIVERED),
            Ok(Sent::Hinted) => Outcome::Class(HINTED),
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        let shared = &*self.0;
        binkit::wait(shared.end());
        let mut accepted = 0;
        let mut handled = 0;
        let mut missing = 0;

        for key in 0..shared.handled_log.keys() {
            let wanted = shared.schedule.accepted(key);
            let found = shared.handled_log.handled(key);
            accepted += wanted;
            handled += found;
            missing += wanted.saturating_sub(found);
        }

        // After an interruption, a request may have been handled although its sender no longer waited for it.
        let is_exact = missing == 0 && (handled == accepted || run.interrupted);
        let out_of_order = shared.handled_log.out_of_order();

        vec![
            Invariant::new(
                "each accepted request is handled, and none that was not accepted",
                is_exact,
                format!(
                    "{} of {}, {} lost",
                    grouped(handled),
                    grouped(accepted),
                    grouped(missing)
                ),
            ),
            Invariant::new(
                "each is handled once, and those of a key in their order",
                out_of_order == 0,
                format!(
                    "{} were not; {} came again and were not handled",
                    grouped(out_of_order),
                    grouped(shared.handled_log.inbox.stats().repeated)
                ),
            ),
        ]
    }

    fn measures(&self) -> Vec<Measurement> {
        let shared = &*self.0;
        let hints = shared.targets.iter().map(|target| target.stats().hinted).sum();

        let lost_of = |key| {
            shared
                .schedule
                .accepted(key)
                .saturating_sub(shared.handled_log.handled(key))
        };
        let lost = (0..shared.handled_log.keys()).map(lost_of).sum();

        vec![
            Measurement::count(
                "duplicates",
                "duplicates suppressed",
                shared.handled_log.inbox.stats().repeated,
            ),
            Measurement::count("lost", "lost", lost),
            Measurement::count("hints", "hints written", hints),
        ]
    }
}
