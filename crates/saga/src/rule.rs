//! Decides what a saga does next: a pure function of its records. Engines, recovery, operators and the crash
//! tests all use it.

use crate::{
    Phase,
    plan::{Plan, StepSet, each, one},
};

/// The progress of a saga.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// Steps that may have had an effect. The log records a start before the step is called, so some may
    /// never have been called.
    pub(crate) started: StepSet,
    pub(crate) done: StepSet,
    /// Steps that answered that they had no effect.
    pub(crate) refused: StepSet,
    pub(crate) undone: StepSet,
    /// Steps that wait for an operator.
    pub(crate) stuck: StepSet,
    /// Whether the saga is being undone.
    pub(crate) is_back: bool,
}

/// The change that a record makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Done(usize),
    Refused(usize),
    /// The step may or may not have had an effect.
    Unknown(usize),
    Undone(usize),
    /// The saga turned back because of a cancel or its deadline. Of the started steps, only the ones in the
    /// set were ever called.
    Turned(StepSet),
    Stuck(usize),
    Retried,
    /// An operator completed the step or compensation by hand.
    Settled(usize),
}

/// What the saga does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Do(StepSet),
    Undo(StepSet),
    /// Steps are in progress, and the others wait for them.
    Wait,
    Completed,
    Undone,
    Parked,
}

impl Next {
    pub(crate) const fn phase(self) -> Phase {
        match self {
            Self::Do(_) | Self::Undo(_) | Self::Wait => Phase::Running,
            Self::Parked => Phase::Parked,
            Self::Completed | Self::Undone => Phase::Ended,
        }
    }
}

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A step that can be undone.
    Step,
    /// A step that cannot be undone, but can refuse.
    Pivot,
    Forward,
    Undo,
}

/// The meaning of a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The step had no effect.
    Refused,
    /// The step may have had an effect, and must be undone.
    Unknown,
    /// An ordinary failure: the call is retried.
    Failure,
}

impl Kind {
    /// A refusal promises that the refused call had no effect. An earlier call without an answer may have had
    /// one, which may even be the reason for the refusal.
    pub(crate) const fn refusal(self, is_repeated: bool) -> Refusal {
        match (self, is_repeated) {
            (Self::Step | Self::Pivot, false) => Refusal::Refused,
            (Self::Step, true) => Refusal::Unknown,
            // The pivot cannot be undone.
            (Self::Pivot, true) | (Self::Forward | Self::Undo, _) => Refusal::Failure,
        }
    }
}

/// The record contradicts the records before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Illegal;

impl State {
    /// The first record also starts the first steps.
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            started: plan.ready(0),
            ..Self::default()
        }
    }

    /// What to do while the steps in `busy` are in progress.
    pub(crate) fn next(&self, plan: &Plan, busy: StepSet) -> Next {
        if self.is_back {
            let open = self.open(plan);
            let is_last = |step: &usize| plan.later(*step) & (open | busy) == 0;
            let todo = each(open & !busy & !self.stuck)
                .filter(is_last)
                .fold(0, |set, step| set | one(step));

            return match (todo, busy, open) {
                (0, 0, 0) => Next::Undone,
                (0, 0, _) => Next::Parked,
                (0, _, _) => Next::Wait,
                _ => Next::Undo(todo),
            };
        }

        let todo = self.started & !self.done & !self.stuck & !busy;
        match (todo, busy) {
            (0, 0) if self.done == plan.all() => Next::Completed,
            (0, 0) => Next::Parked,
            (0, _) => Next::Wait,
            _ => Next::Do(todo),
        }
    }

    /// Whether a cancel or the deadline can still turn the saga back, if only the steps in `called` were ever
    /// called.
    pub(crate) const fn can_turn(&self, plan: &Plan, called: StepSet) -> bool {
        !self.is_back && (self.started & called | self.done) & plan.forward == 0
    }

    /// Steps that an earlier owner may have called without recording the answer.
    pub(crate) const fn unanswered(&self) -> StepSet {
        self.started & !(self.done | self.refused | self.undone)
    }

    /// Steps that may have had an effect that can be undone.
    const fn open(&self, plan: &Plan) -> StepSet {
        self.started & plan.undoable & !self.refused & !self.undone
    }

    pub(crate) fn apply(&mut self, plan: &Plan, change: Change) -> Result<(), Illegal> {
        let running = self.unanswered();
        let legal = match change {
            Change::Done(step) => running & one(step) != 0,
            // From the pivot on, steps cannot fail for good. Only the pivot can refuse.
            Change::Refused(step) => running & one(step) & !(plan.forward ^ plan.pivot()) != 0,
            Change::Unknown(step) => running & one(step) & !plan.forward != 0,
            Change::Undone(step) => self.is_back && self.open(plan) & one(step) != 0,
            Change::Turned(called) => self.can_turn(plan, called),
            Change::Stuck(step) if self.is_back => self.open(plan) & !self.stuck & one(step) != 0,
            Change::Stuck(step) => running & plan.forward & !self.stuck & one(step) != 0,
            Change::Retried => self.stuck != 0,
            Change::Settled(step) => self.stuck & one(step) != 0,
        };

        if !legal {
            return Err(Illegal);
        }

        match change {
            Change::Done(step) => self.finish(plan, step),
            Change::Refused(step) => {
                self.refused |= one(step);
                self.is_back = true;
            }
            Change::Unknown(_) => self.is_back = true,
            Change::Undone(step) => self.undone |= one(step),
            Change::Turned(called) => {
                self.started = self.done | self.started & called;
                self.is_back = true;
            }
            Change::Stuck(step) => self.stuck |= one(step),
            Change::Retried => self.stuck = 0,
            Change::Settled(step) => {
                self.stuck &= !one(step);
                if self.is_back {
                    self.undone |= one(step);
                } else {
                    self.finish(plan, step);
                }
            }
        }

        Ok(())
    }

    fn finish(&mut self, plan: &Plan, step: usize) {
        self.done |= one(step);
        if !self.is_back {
            self.started |= plan.ready(self.done);
        }
    }
}

#[cfg(test)]
mod tests;
