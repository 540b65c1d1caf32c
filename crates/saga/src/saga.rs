//! The definition of a saga: its steps in order, its pivot and its deadline.
//!
//! The *pivot* is the first step that cannot be undone. Once it is done, the saga can only go forward.

use std::{fmt, time::Duration};

use backends::{Error, ErrorKind, Result};

use crate::{
    Engine, Forward, Memory, SagaOutcome, Step, TokioClock, Value,
    plan::Plan,
    recovery::{Rename, check_renames},
    step::{StepDefinition, Steps},
};

/// Steps with their compensations: either all steps are done, or those that had an effect are compensated.
///
/// `T` is the value that is passed from step to step, `S` the services that the steps use.
///
/// ```
/// # use saga::{Call, Engine, HandlerResult, Memory, Saga, SagaOutcome, Step};
/// # async fn reserve(seats: &mut u32, _: &Call) -> HandlerResult { *seats -= 1; Ok(()) }
/// # async fn release(seats: &mut u32, _: &Call) -> HandlerResult { *seats += 1; Ok(()) }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> saga::Result<()> {
/// let saga = Saga::new([Step::new("outbound", reserve).undo(release), Step::new("return", reserve).undo(release)])
///     .deadline(std::time::Duration::from_secs(30));
/// assert_eq!(saga.execute(10).await?, SagaOutcome::Completed(8));
/// # Ok(())
/// # }
/// ```
pub struct Saga<T, S = ()> {
    pub(crate) steps: Steps<T, S>,
    pub(crate) deadline: Option<Duration>,
}

impl<T, S> Saga<T, S> {
    /// Runs the steps one after the other.
    pub fn new(steps: impl IntoIterator<Item = Step<T, S>>) -> Self {
        let mut all = Steps::empty();
        for Step(step) in steps {
            all.add_in_sequence(step);
        }

        Self {
            steps: all,
            deadline: None,
        }
    }

    /// Adds steps at the end that cannot be undone. The first of them is the pivot: once it is done, the saga
    /// can no longer turn back, and the steps behind it are retried until they are done, or the saga is
    /// parked. If the pivot refuses the first request that was sent, the steps before it are undone. If a call
    /// of the pivot may have had an effect, the pivot is retried, even if a later call refuses.
    #[must_use]
    pub fn pivot(mut self, steps: impl IntoIterator<Item = Forward<T, S>>) -> Self {
        for Forward(step) in steps {
            self.steps.add_in_sequence(Steps::single(step));
        }

        self
    }

    /// Undoes the saga if it has not reached its pivot, or its end, this long after it began. An attempt at a
    /// step before the pivot is cut off at the deadline.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Declares that the step `new` had the name `old` in an earlier release. Sagas that began with `old`
    /// call the step `new`, and keep `old` in their [keys](crate::Call::key), so services recognise a
    /// repeated call. Remove the declaration once those sagas have ended.
    ///
    /// ```
    /// # use saga::{Call, HandlerResult, Saga, Step};
    /// # async fn charge(_: &mut u32, _: &Call) -> HandlerResult { Ok(()) }
    /// let saga = Saga::new([Step::new("charge", charge)]).renamed("pay", "charge");
    /// # let _ = saga;
    /// ```
    #[must_use]
    pub fn renamed(mut self, old: &str, new: &str) -> Self {
        self.steps.renames.push(Rename {
            old: old.to_owned(),
            new: new.to_owned(),
        });
        self
    }

    /// Validates the steps, and returns their names and order.
    pub(crate) fn plan(&self, backend: &'static str) -> Result<Plan> {
        let invalid = |why| Error::new(ErrorKind::Config, backend, "build", why);
        let steps = self.steps.all.iter().map(StepDefinition::to_planned).collect();

        let plan = Plan::new(steps).map_err(invalid)?;
        check_renames(&plan, &self.steps.renames).map_err(invalid)?;
        Ok(plan)
    }
}

impl<T: Value> Saga<T> {
    /// Runs the saga once, in the memory of this process. Use an [`Engine`] for a log, an id and services.
    ///
    /// Its deadline follows Tokio's clock. If the returned future is dropped, the saga continues in the
    /// background.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if the steps are not valid,
    /// [`Invalid`](crate::ErrorKind::Invalid) if the value cannot be stored as JSON.
    pub async fn execute(&self, value: T) -> Result<SagaOutcome<T>> {
        // The engine has no services and a log of its own, so the fixed id cannot collide.
        Engine::builder(self.clone(), (), Memory::new())
            .clock(TokioClock::new())
            .without_operator()
            .build()?
            .execute("once", value)
            .await
    }
}

impl<T, S> Clone for Saga<T, S> {
    fn clone(&self) -> Self {
        Self {
            steps: Steps {
                all: self.steps.all.clone(),
                last: self.steps.last,
                renames: self.steps.renames.clone(),
            },
            deadline: self.deadline,
        }
    }
}

impl<T, S> fmt::Debug for Saga<T, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.steps.all.iter().map(|step| &step.name).collect();
        f.debug_struct("Saga")
            .field("steps", &names)
            .field("deadline", &self.deadline)
            .finish()
    }
}
