//! The workload: each operation is an order, which runs as a saga.
//!
//! A saga ends as completed, as *undone* (its steps were compensated), or as *parked* (it waits for an
//! operator). If its coordinator crashes, the next coordinator finishes it.

use std::sync::{Arc, atomic::Ordering};

use bench::{
    BoxError, Check, Class, Completion, Durability, Label, Measurement, Outcome, Rng, RunFacts, Unit,
    Workload,
};
use clock::{Clock, WallClock};
use parking_lot::Mutex;
use saga::{Cause, Result, SagaId, SagaLog, SagaOutcome};

use crate::{
    check,
    order::Order,
    state::{Ended, RunState},
};

pub(crate) struct OrderWorkload<L> {
    pub(crate) state: Arc<RunState<L>>,
    pub(crate) durability: Durability,
    /// The sagas that have ended before the measurement.
    pub(crate) in_warmup: Mutex<Ended>,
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
        const {
            &[
                Class::success("completed"),
                Class::rejected("undone"),
                Class::rejected("parked"),
                Class::rejected("left to the next coordinator"),
                Class::error("failed"),
            ]
        }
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
        let audited = self.state.audit.as_ref().map(|audit| (audit, WallClock.now()));
        let result = self.state.coordinator.execute(id.clone(), order.clone()).await;

        if let (Some((audit, began_at)), Ok(Some(_))) = (audited, &result) {
            audit.note(&id, began_at);
        }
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

    /// Finishes the sagas of crashed coordinators.
    async fn drain(&self) {
        // After an error, `checks` tries again.
        if self.state.faults.crash_every.is_some()
            && let Ok(recovered) = self.state.coordinator.finish().await
        {
            *self.state.recovered.lock() += recovered;
        }
    }

    fn begin_measurement(&self) {
        *self.in_warmup.lock() = self.state.ended();
    }

    /// Without crashes, a saga has ended when its call returns.
    fn completed(&self) -> Option<Completion> {
        let has_crashes = self.state.faults.crash_every.is_some();
        has_crashes.then(|| Completion::new("sagas", self.measured().total()))
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.durability.clone())
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let state = &*self.state;
        // This comes first, since the log forgets ended sagas within seconds.
        let audit = state.audit.as_ref();
        let audited = audit.map(|audit| binkit::wait(audit.check(state.coordinator.log())));

        let mut invariants = match binkit::wait(check::finish_run(state)) {
            Ok(final_state) => check::invariants(state, &final_state, run.interrupted),
            Err(error) => vec![Check::new(
                Label::new("recovery_complete", "what is unfinished can be finished")
                    .shown_as("unfinished sagas can be recovered"),
                false,
                error.to_string(),
            )],
        };
        invariants.extend(audited);
        invariants
    }

    fn measures(&self) -> Vec<Measurement> {
        let ended = self.measured();
        vec![
            Measurement::share("compensated", "compensated", ended.undone, ended.total()),
            Measurement::count("parked", "parked", ended.parked),
        ]
    }
}

impl<L> OrderWorkload<L> {
    /// The sagas that have ended since the warm-up.
    fn measured(&self) -> Ended {
        let all = self.state.ended();
        let before = *self.in_warmup.lock();
        Ended {
            completed: all.completed - before.completed,
            undone: all.undone - before.undone,
            parked: all.parked - before.parked,
        }
    }
}
