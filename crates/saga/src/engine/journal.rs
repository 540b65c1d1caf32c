//! The progress of a running saga, and the records that change it.
//!
//! A journal knows neither the value nor the code of the steps. So it also serves to park a saga whose value
//! this release cannot read.

use backends::{__private::excerpt, Error, ErrorKind, Result};

use super::{Inner, outcome::outcome_of, owned_saga::OwnedSaga};
use crate::{
    Phase, SagaLog, SagaOutcome, plan::Plan, record::Event, recovery::Takeover, replay::Progress, rule::Next,
    step_set::StepSet, telemetry,
};

pub(super) struct Journal<'e, T, S, L> {
    pub(super) engine: &'e Inner<T, S, L>,
    pub(super) owned: &'e OwnedSaga,
    /// The plan that the saga began with.
    pub(super) plan: &'e Plan,
    pub(super) progress: Progress,
    /// Steps that were called, or that an earlier owner may have called.
    pub(super) called: StepSet,
    /// The phase that the log has.
    phase: Phase,
    /// A buffer for the next record.
    record: Vec<u8>,
}

impl<'e, T, S, L: SagaLog> Journal<'e, T, S, L> {
    /// A journal of a running saga. `record` is a buffer with any content.
    pub(super) const fn new(
        engine: &'e Inner<T, S, L>,
        owned: &'e OwnedSaga,
        plan: &'e Plan,
        progress: Progress,
        called: StepSet,
        record: Vec<u8>,
    ) -> Self {
        Self {
            engine,
            owned,
            plan,
            progress,
            called,
            phase: Phase::Running,
            record,
        }
    }

    /// What to do while the steps in `in_progress` run. First turns the saga back if that is due.
    pub(super) async fn next(&mut self, in_progress: StepSet) -> Result<Next> {
        if let Some(event) = self.turn_back() {
            self.append(&event, in_progress).await?;
        }
        Ok(self.progress.state.next(self.plan, in_progress))
    }

    /// The event that turns the saga back, if a cancel was requested or the deadline has passed, and if that
    /// is still possible.
    fn turn_back(&self) -> Option<Event<'static>> {
        let Progress { state, deadline, .. } = self.progress;
        if state.is_undoing {
            return None;
        }

        let is_cancelled = self.owned.is_cancelled();
        let is_due = is_cancelled || deadline.is_some_and(|deadline| self.engine.now() >= deadline);

        // If both apply, the cancel is recorded as the cause.
        (is_due && state.can_turn_back(self.plan, self.called)).then_some(Event::Turned {
            is_overdue: !is_cancelled,
            called: self.called,
        })
    }

    /// Appends a record with the phase that results from it. The progress in memory changes only after the
    /// append has succeeded. Returns the time in the record.
    pub(super) async fn append(&mut self, event: &Event<'_>, in_progress: StepSet) -> Result<u64> {
        let Some(state) = self.progress.state_after(event, self.plan) else {
            let backend = self.engine.log.capability().backend;
            let why = format!(
                "{} is not valid in the current state of saga {}",
                excerpt(format_args!("{event:?}")),
                self.owned.saga
            );
            return Err(Error::new(ErrorKind::Corrupt, backend, "append", why));
        };

        let phase = state.next(self.plan, in_progress).phase();
        let at = self.engine.now();
        // `write` replaces the content of the buffer.
        event.write(at, &mut self.record);

        self.phase = self
            .owned
            .append(self.engine, Some(&self.record), phase, at)
            .await?;
        self.progress.advance(state, event, self.plan);
        Ok(at)
    }

    /// Parks `step`, or its compensation, without a call.
    pub(super) async fn park(&mut self, step: usize, why: &str, in_progress: StepSet) -> Result<()> {
        let state = self.progress.state;
        self.append(&Event::parking(&state, self.plan, step, why), in_progress)
            .await?;

        let attempt = 0;
        let is_parked = true;
        let name = self.plan.name(step);
        telemetry::given_up(&self.owned.saga, name, state.is_undoing, attempt, is_parked, why);
        Ok(())
    }

    /// Parks a saga at all calls that come next, because this release cannot read its value.
    pub(super) async fn park_unreadable(mut self, takeover: &Takeover) -> Result<SagaOutcome<()>> {
        loop {
            let next = self.next(StepSet::EMPTY).await?;
            let (Next::Do(steps) | Next::Undo(steps)) = next else {
                return self.end(next.phase(), ()).await;
            };

            for step in steps.iter() {
                let why = takeover.obstacle(self.plan, step, self.progress.state.is_undoing);
                self.park(step, &why.unwrap_or_default(), StepSet::EMPTY).await?;
            }
        }
    }

    /// Returns the outcome of a saga that has nothing left to call.
    pub(super) async fn end<V>(self, phase: Phase, value: V) -> Result<SagaOutcome<V>> {
        // The last record usually sets the final phase. After a cancel request, the log keeps the saga
        // running instead, since it might have to turn back. An append without a record then ends it.
        if self.phase != phase {
            self.owned.set_final_phase(self.engine, phase).await?;
        }

        Ok(outcome_of(value, self.progress, self.plan))
    }
}
