//! The saga state machine: a pure function that decides from a saga's records what it does next. Engines,
//! recovery, operators and the crash tests all use it.
//!
//! `examples/textbook_saga.rs` shows the simple version, which is a loop over the steps. Here, the position in
//! that loop is derived from the records, so that another process can continue after a crash.
//!
//! A saga goes forward until a step fails, and then *turns back*: it undoes the started steps in reverse order.
//! The *pivot* is the first step that cannot be undone. The pivot and the steps after it are the *forward*
//! steps. A step is *stuck* if it has run out of attempts and the saga cannot turn back from it. The saga is
//! then *parked* for an operator.
//!
//! ```text
//!                      all steps are done
//! begin ──► forward ───────────────────────────────────────────► completed
//!            │ ▲ │
//!            │ │ └─ before the pivot: a step refuses or is
//!            │ │    given up, a cancel, the deadline ──► undoing ──► undone
//!      stuck │ │ retry, resolve                           ▲ │ ▲
//!            ▼ │                                          │ │ │
//!           parked ──────────── refuse, undo ─────────────┘ │ │ retry, resolve
//!                                                     stuck ▼ │
//!                                                          parked
//! ```
//!
//! Retry, resolve, refuse and undo are operator actions. An engine also retries a saga that got stuck because
//! another version was missing code that this engine has. The forward and undoing states are both
//! `Phase::Running`: the saga either has an owner, or needs recovery because its lease has expired.
//!
//! A step is identified by its index in the `Plan`, which defines the order of the steps.

use crate::{Phase, plan::Plan, step_set::StepSet};

/// The progress of a saga.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// Steps that may have had an effect. The log records a start before the step is called, so some may
    /// never have been called.
    pub(crate) started: StepSet,
    pub(crate) done: StepSet,
    /// Steps that reported that they had no effect.
    pub(crate) refused: StepSet,
    pub(crate) undone: StepSet,
    /// Steps that wait for an operator.
    pub(crate) stuck: StepSet,
    /// Whether the saga is being undone.
    pub(crate) is_undoing: bool,
}

/// The change that a record makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Done(usize),
    Refused(usize),
    /// The step may or may not have had an effect.
    Unknown(usize),
    Undone(usize),
    /// The saga turned back because it was cancelled or missed its deadline. The set holds the started steps
    /// that were actually called.
    Turned(StepSet),
    /// The step or compensation ran out of attempts, and waits for an operator.
    Stuck(usize),
    /// A step before the pivot waits for an operator, and the saga has not turned back.
    Halted(usize),
    /// An operator lets all stuck steps be called again.
    Retried,
    /// An operator completed the step or compensation by hand.
    Settled(usize),
}

/// What the saga does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Call these steps.
    Do(StepSet),
    /// Call the compensations of these steps.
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
    /// A step that cannot be undone, but whose refusal still undoes the saga.
    Pivot,
    /// A step after the pivot, which is retried until it is done. `Plan::forward` includes the pivot too.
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
    /// Decides how to treat a refusal from this call. `is_repeated` is `true` if a request may have been sent
    /// before. A refusal only promises that this call had no effect. An earlier call that got no response may
    /// have had one, which may even be what caused the refusal.
    pub(crate) const fn refusal(self, is_repeated: bool) -> Refusal {
        match self {
            Self::Step | Self::Pivot if !is_repeated => Refusal::Refused,
            Self::Step => Refusal::Unknown,
            // These cannot be undone, so they are retried. For the pivot, this applies only if it was called
            // before.
            Self::Pivot | Self::Forward | Self::Undo => Refusal::Failure,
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
            started: plan.ready(StepSet::EMPTY),
            ..Self::default()
        }
    }

    /// What to do while the steps in `busy` are in progress.
    pub(crate) fn next(&self, plan: &Plan, busy: StepSet) -> Next {
        if self.is_undoing {
            self.next_undo(plan, busy)
        } else {
            self.next_forward(plan, busy)
        }
    }

    fn next_forward(&self, plan: &Plan, busy: StepSet) -> Next {
        // `mark_done` puts a step into `started` as soon as its predecessors are done, before it is called.
        let ready = self.started.without(self.done | self.stuck | busy);

        if !ready.is_empty() {
            Next::Do(ready)
        } else if !busy.is_empty() {
            Next::Wait
        } else if self.done == plan.all() {
            Next::Completed
        } else {
            Next::Parked
        }
    }

    fn next_undo(&self, plan: &Plan, busy: StepSet) -> Next {
        let left_to_undo = self.left_to_undo(plan);

        // Reverse order: a step is undone only after all its successors.
        let unfinished = left_to_undo | busy;
        let mut ready = StepSet::EMPTY;
        for step in left_to_undo.without(busy | self.stuck).iter() {
            if !plan.successors(step).intersects(unfinished) {
                ready.insert(step);
            }
        }

        if !ready.is_empty() {
            Next::Undo(ready)
        } else if !busy.is_empty() {
            Next::Wait
        } else if left_to_undo.is_empty() {
            Next::Undone
        } else {
            Next::Parked
        }
    }

    /// Whether a cancellation or the deadline can still undo the saga, given that only the steps in `called`
    /// were ever called.
    pub(crate) fn can_turn_back(&self, plan: &Plan, called: StepSet) -> bool {
        !self.is_undoing && !self.called_or_done(called).intersects(plan.forward)
    }

    /// The steps that are done, or that are started and in `called`.
    fn called_or_done(&self, called: StepSet) -> StepSet {
        self.done | (self.started & called)
    }

    /// Steps that an earlier owner may have called without recording the response.
    pub(crate) fn in_doubt(&self) -> StepSet {
        self.started.without(self.done | self.refused | self.undone)
    }

    /// The steps, and the compensations, that the next owner may have to call.
    pub(crate) fn possible_calls(&self, plan: &Plan) -> (StepSet, StepSet) {
        if self.is_undoing {
            return (StepSet::EMPTY, self.left_to_undo(plan).without(self.stuck));
        }

        let actions = plan.all().without(self.done | self.stuck);
        if self.can_turn_back(plan, self.started) {
            (actions, plan.undoable)
        } else {
            (actions, StepSet::EMPTY)
        }
    }

    /// Steps that may have had an effect that can be undone.
    fn left_to_undo(&self, plan: &Plan) -> StepSet {
        (self.started & plan.undoable).without(self.refused | self.undone)
    }

    /// Applies the change of the next record. Changes nothing if it is illegal.
    pub(crate) fn apply(&mut self, plan: &Plan, change: Change) -> Result<(), Illegal> {
        if !self.allows(plan, change) {
            return Err(Illegal);
        }

        match change {
            Change::Done(step) => self.mark_done(plan, step),
            Change::Refused(step) => {
                self.refused.insert(step);
                self.turn_back();
            }
            // The step stays in `started` and not in `refused`, so it is undone too.
            Change::Unknown(_) => self.turn_back(),
            Change::Undone(step) => self.undone.insert(step),
            Change::Turned(called) => {
                // Steps that were never called need no compensation.
                self.started = self.called_or_done(called);
                self.turn_back();
            }
            Change::Stuck(step) | Change::Halted(step) => self.stuck.insert(step),
            Change::Retried => self.stuck = StepSet::EMPTY,
            Change::Settled(step) => {
                self.stuck.remove(step);
                if self.is_undoing {
                    self.undone.insert(step);
                } else {
                    self.mark_done(plan, step);
                }
            }
        }

        Ok(())
    }

    /// Whether `change` can follow the records so far.
    fn allows(&self, plan: &Plan, change: Change) -> bool {
        let running = self.in_doubt();

        match change {
            Change::Done(step) => running.contains(step),
            Change::Refused(step) => {
                let can_refuse = !plan.forward.contains(step) || plan.pivot() == Some(step);
                running.contains(step) && can_refuse
            }
            // A forward step cannot be abandoned, because it has no compensation.
            Change::Unknown(step) => running.contains(step) && !plan.forward.contains(step),
            Change::Undone(step) => self.is_undoing && self.left_to_undo(plan).contains(step),
            Change::Turned(called) => self.can_turn_back(plan, called),
            Change::Stuck(step) => {
                // Only compensations and forward steps get stuck, because the saga cannot turn back from them.
                let can_get_stuck = if self.is_undoing {
                    self.left_to_undo(plan)
                } else {
                    running & plan.forward
                };
                can_get_stuck.contains(step) && !self.stuck.contains(step)
            }
            Change::Halted(step) => {
                !self.is_undoing && running.without(plan.forward | self.stuck).contains(step)
            }
            Change::Retried => !self.stuck.is_empty(),
            Change::Settled(step) => self.stuck.contains(step),
        }
    }

    fn turn_back(&mut self) {
        // From now on, `stuck` refers to compensations. A halted step must not be mistaken for one, or an
        // operator who resolves it would skip its compensation.
        if !self.is_undoing {
            self.stuck = StepSet::EMPTY;
        }
        self.is_undoing = true;
    }

    /// Marks a step as done, and starts the steps that waited for it.
    fn mark_done(&mut self, plan: &Plan, step: usize) {
        self.done.insert(step);
        if !self.is_undoing {
            self.started |= plan.ready(self.done);
        }
    }
}

#[cfg(test)]
mod tests;
