//! The workload: each operation is an order, which runs as a saga.
//!
//! A saga ends as completed, as *undone* (its steps were compensated), or as *parked* (it waits for an
//! operator). If its coordinator crashes, the next coordinator finishes it.

use std::sync::{Arc, atomic::Ordering};

use bench::{BoxError, Class, ClassKind, Invariant, Measurement, Outcome, Rng, RunFacts, Unit, Workload};
use saga::{Cause, Result, SagaId, SagaLog, SagaOutcome};

use crate::{check, order::Order, state::RunState};

pub(crate) struct OrderWorkload<L>(pub(crate) Arc<RunState<L>>);

// Indexes into `classes`.
const COMPLETED: u8 = 0;
const UNDONE: u8 = 1;
const PARKED: u8 = 2;
const LEFT_TO_SUCCESSOR: u8 = 3;
const FAILED: u8 = 4;

impl<L: SagaLog + Clone> Workload for OrderWorkload<L> {
    type Worker = ();
    type Input = (u64, Order);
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
        (index, Order::draw(rng, &self.0.shop, &self.0.faults))
    }

    async fn op(&self, (): &mut (), (index, order): &(u64, Order)) -> Self::Output {
        let id = SagaId::from(format!("{}{index}", self.0.prefix));
        let ended = self.0.coordinator.execute(id.clone(), order.clone()).await;
        (id, ended)
    }

    fn settle(&self, (): &mut (), _: (u64, Order), (id, ended): Self::Output) -> Outcome {
        match ended {
            Ok(Some(SagaOutcome::Completed(_))) => {
                self.0.completed.fetch_add(1, Ordering::Relaxed);
                Outcome::Class(COMPLETED)
            }
            Ok(Some(SagaOutcome::Undone { cause, .. })) => {
                if matches!(&cause, Cause::Refused { step, .. } if step == "confirm") {
                    *self.0.sample.lock() = Some(id);
                }
                self.0.undone.fetch_add(1, Ordering::Relaxed);
                Outcome::Class(UNDONE)
            }
            Ok(Some(SagaOutcome::Parked { .. })) => {
                self.0.parked.fetch_add(1, Ordering::Relaxed);
                Outcome::Class(PARKED)
            }
            Ok(None) => Outcome::Class(LEFT_TO_SUCCESSOR),
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        let end = binkit::wait(check::end(&self.0));
        match end {
            Ok(end) => {
                *self.0.end.lock() = end;
                check::invariants(&self.0, &end, run.interrupted)
            }
            Err(error) => vec![Invariant {
                name: "what is unfinished can be finished".to_owned(),
                held: false,
                detail: error.to_string(),
            }],
        }
    }

    fn measures(&self) -> Vec<Measurement> {
        let recovered = self.0.end.lock().recovered;
        let completed = self.0.completed.load(Ordering::Relaxed) + recovered.completed;
        let undone = self.0.undone.load(Ordering::Relaxed) + recovered.undone;
        let parked = self.0.parked.load(Ordering::Relaxed) + recovered.parked;

        vec![
            Measurement::share("compensated", "compensated", undone, completed + undone + parked),
            Measurement::count("parked", "parked", parked),
        ]
    }
}
