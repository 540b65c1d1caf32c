//! The workload: each operation is an order, which runs as a saga.
//!
//! A saga ends as completed, as *undone* (its steps were compensated), or as *parked* (it waits for an
//! operator). If its coordinator crashes, the next coordinator finishes it.

use std::sync::{Arc, atomic::Ordering};

use bench::{BoxError, Class, ClassKind, Invariant, Measurement, Outcome, Rng, RunFacts, Unit, Workload};
use saga::{Cause, Result, SagaId, SagaLog, SagaOutcome};

use crate::{check, order::Order, state::RunState};

pub(crate) struct OrderWorkload<L> {
    pub(crate) state: Arc<RunState<L>>,
}

// Indexes into `classes`.
const COMPLETED: u8 = 0;
const UNDONE: u8 = 1;
const PARKED: u8 = 2;
const LEFT_TO_SUCCESSOR: u8 = 3;
const FAILED: u8 = 4;

impl<L: SagaLog + Clone> Workload for OrderWorkload<L> {
    type Worker = ();
    /// The number of the order, and the order.
    type Input = (u64, Order);
    /// The outcome is `None` if the coordinator crashed.
    type Output = (SagaId, Result<Option<SagaOutcome<Order>>>);

    fn classes(&self) -> &'static [Class] {
        &[
            Class {
                name: "completed",
                kind: ClassKind::Success,
            },
            Class {
                name: "undone",
                kind: ClassKind::Rejected,
            },
            Class {
                name: "parked",
                kind: ClassKind::Rejected,
            },
            Class {
                name: "left to the next coordinator",
                kind: ClassKind::Rejected,
            },
            Class {
                name: "failed",
                kind: ClassKind::Error,
            },
        ]
    }

    fn unit(&self) -> Unit {
        Unit::new("sagas")
    }

    async fn worker(&self, _id: usize) -> std::result::Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, index: u64, rng: &mut Rng) -> (u64, Order) {
        (index, Order::draw(rng, &self.state.shop, &self.state.faults))
    }

    async fn op(&self, (): &mut (), (index, order): &(u64, Order)) -> Self::Output {
        let id = SagaId::from(format!("{}{index}", self.state.id_prefix));
        let result = self.state.coordinator.execute(id.clone(), order.clone()).await;
        (id, result)
    }

    fn settle(&self, (): &mut (), _: (u64, Order), (id, result): Self::Output) -> Outcome {
        match result {
            Ok(Some(SagaOutcome::Completed(_))) => {
                self.state.completed.fetch_add(1, Ordering::Relaxed);
                Outcome::Class(COMPLETED)
            }
            Ok(Some(SagaOutcome::Undone { cause, .. })) => {
                // The report shows one saga as an example. It takes one whose last step, `confirm`, was
                // refused.
                if matches!(&cause, Cause::Refused { step, .. } if step == "confirm") {
                    *self.state.sample_saga.lock() = Some(id);
                }
                self.state.undone.fetch_add(1, Ordering::Relaxed);
                Outcome::Class(UNDONE)
            }
            Ok(Some(SagaOutcome::Parked { .. })) => {
                self.state.parked.fetch_add(1, Ordering::Relaxed);
                Outcome::Class(PARKED)
            }
            Ok(None) => Outcome::Class(LEFT_TO_SUCCESSOR),
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        let final_state = binkit::wait(check::finish_run(&self.state));
        match final_state {
            Ok(final_state) => {
                *self.state.final_state.lock() = final_state;
                check::invariants(&self.state, &final_state, run.interrupted)
            }
            Err(error) => vec![Invariant {
                name: "what is unfinished can be finished".to_owned(),
                held: false,
                detail: error.to_string(),
            }],
        }
    }

    fn measures(&self) -> Vec<Measurement> {
        // `settle` has not counted the sagas that a later coordinator finished.
        let recovered = self.state.final_state.lock().recovered;
        let completed = self.state.completed.load(Ordering::Relaxed) + recovered.completed;
        let undone = self.state.undone.load(Ordering::Relaxed) + recovered.undone;
        let parked = self.state.parked.load(Ordering::Relaxed) + recovered.parked;

        vec![
            Measurement::share("compensated", "compensated", undone, completed + undone + parked),
            Measurement::count("parked", "parked", parked),
        ]
    }
}
