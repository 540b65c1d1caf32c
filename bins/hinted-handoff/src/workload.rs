//! Sends requests to the targets, and checks at the end that each was handled.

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
    receiver::{Receiver, Register},
    schedule::Schedule,
};

pub(crate) struct RequestWorkload(pub(crate) Arc<RunState>);

/// The state of the run, which the report also uses.
pub(crate) struct RunState {
    pub(crate) targets: Vec<Handoff<Receiver>>,
    pub(crate) register: Arc<Register>,
    pub(crate) schedule: Schedule,
    pub(crate) messages: Messages,
    pub(crate) outages: Arc<Outages>,
    pub(crate) duration: Option<Duration>,
    /// Times of direct deliveries, without and with a concurrent replay to the same target.
    pub(crate) calm: Stage,
    pub(crate) busy: Stage,
}

/// Hints that are not delivered after this time are considered lost.
const PATIENCE: Duration = Duration::from_secs(120);
/// Pause before a refused request is sent again, at most [`TRIES`] times.
const PAUSE: Duration = Duration::from_millis(20);
const TRIES: usize = 1_000;

impl RunState {
    async fn send(&self) -> Result<Sent, Error> {
        let turn = self.schedule.next().await;
        self.outages.count();
        let target = &self.targets[turn.key % self.targets.len()];

        let mut tries = 0;
        loop {
            let request = self.messages.write(turn.key, turn.number());
            let live = if target.is_replaying() {
                &self.busy
            } else {
                &self.calm
            };

            let began = live.begin();
            match target.send(request).await {
                Ok(sent) => {
                    live.end(began.filter(|_| sent == Sent::Delivered));
                    turn.accept();
                    return Ok(sent);
                }
                // The request may have been delivered already. The receiver recognizes its number.
                Err(_) if tries < TRIES => {
                    tries += 1;
                    tokio::time::sleep(PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until all targets are available and have received everything.
    async fn end(&self) {
        self.outages.over().await;
        for target in &self.targets {
            let _ = timeout(PATIENCE, target.drained()).await;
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
            Ok(Sent::Delivered) => Outcome::Class(0),
            Ok(Sent::Hinted) => Outcome::Class(1),
            Err(error) => Outcome::Error(2, error.to_string().into()),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        let shared = &*self.0;
        binkit::wait(shared.end());
        let mut accepted = 0;
        let mut handled = 0;

        let mut missing = 0;
        for key in 0..shared.register.keys() {
            let wanted = shared.schedule.accepted(key);
            let found = shared.register.handled(key);
            accepted += wanted;
            handled += found;
            missing += wanted.saturating_sub(found);
        }

        // After an interruption, a request may have been handled although its sender no longer waited for it.
        let is_exact = missing == 0 && (handled == accepted || run.interrupted);
        let misplaced = shared.register.misplaced();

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
                misplaced == 0,
                format!(
                    "{} were not; {} came again and were not handled",
                    grouped(misplaced),
                    grouped(shared.register.inbox.seen().repeated)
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
                .saturating_sub(shared.register.handled(key))
        };
        let lost = (0..shared.register.keys()).map(lost_of).sum();

        vec![
            Measurement::count(
                "duplicates",
                "duplicates suppressed",
                shared.register.inbox.seen().repeated,
            ),
            Measurement::count("lost", "lost", lost),
            Measurement::count("hints", "hints written", hints),
        ]
    }
}
