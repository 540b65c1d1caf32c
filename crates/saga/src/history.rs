//! The records of a saga in a form for operators and status pages.

use backends::Result;

use crate::{
    Cause, Head, Phase, backend::Stored, crashes::without_note, plan::Plan, record::Event, replay::Replay,
    rule::State,
};

/// What has happened in a saga so far. It comes from the log alone, so you need neither the steps' code nor the
/// value's type to read it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The saga's current state in the log, including its phase, owner and lease.
    pub head: Head,
    /// The name and state of each step, in order.
    pub steps: Vec<(String, StepState)>,
    /// Everything that has happened in the saga, oldest first.
    pub entries: Vec<Entry>,
    /// The saga's current value, as JSON.
    pub value: String,
    /// Why the saga is being undone or was undone, if that is the case.
    pub cause: Option<Cause>,
    /// The time by which the saga must finish or reach its [pivot](crate::Saga::pivot), in microseconds since
    /// the Unix epoch.
    pub deadline: Option<u64>,
}

/// One record of a [`History`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// When the record was written, in microseconds since the Unix epoch.
    pub at: u64,
    /// What happened.
    pub kind: EntryKind,
    /// The name of the step, if the record is about one.
    pub step: Option<String>,
    /// The reason that was recorded, such as a step's error or an operator's note. Empty if there is none.
    pub reason: String,
}

/// The kind of event that an [`Entry`] records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum EntryKind {
    /// The saga started.
    Begun,
    /// A step succeeded.
    Done,
    /// A step failed with a refusal, so it had no effect.
    Refused,
    /// A step failed in a way that may or may not have had an effect, such as a timeout.
    Unknown,
    /// A step was compensated.
    Undone,
    /// The saga was cancelled, and started to undo its steps.
    Cancelled,
    /// The deadline passed, and the saga started to undo its steps.
    Overdue,
    /// The saga was [parked](crate::SagaOutcome::Parked) until an operator intervenes, because a step or
    /// compensation ran out of attempts or could not be called.
    Parked,
    /// An operator retried the parked steps.
    Retried,
    /// An operator completed a step or compensation by hand.
    Resolved,
}

/// The state of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StepState {
    /// The step has not started.
    Waiting,
    /// The step has started, and may have had an effect.
    Started,
    /// The step succeeded.
    Done,
    /// The step failed with a refusal, so it had no effect.
    Refused,
    /// The step was undone by its compensation.
    Undone,
    /// The step or its compensation cannot proceed until an operator resolves it.
    Parked,
}

impl History {
    /// Reads the history from a stored saga.
    ///
    /// # Errors
    ///
    /// Returns [`Unsupported`](crate::ErrorKind::Unsupported) if a newer version of this crate wrote the saga,
    /// and [`Corrupt`](crate::ErrorKind::Corrupt) if its records are corrupt. `backend` names the backend in
    /// these errors.
    pub fn read(stored: &Stored, backend: &'static str) -> Result<Self> {
        let mut entries = Vec::with_capacity(stored.records.len());
        let replay = Replay::with_visitor(stored, backend, |at, event, plan| {
            entries.push(Entry::of(at, event, plan));
        })?;

        let Replay {
            plan,
            progress,
            value,
        } = replay;

        let mut steps = Vec::with_capacity(plan.steps().len());
        for (index, step) in plan.steps().iter().enumerate() {
            steps.push((step.name.to_string(), StepState::of(&progress.state, index)));
        }

        Ok(Self {
            head: without_note(stored.head.clone()),
            steps,
            entries,
            value: String::from_utf8_lossy(&value).into_owned(),
            cause: progress.cause,
            deadline: progress.deadline,
        })
    }

    /// Returns the saga's state as one word: `running`, `undoing`, `parked`, `completed` or `undone`.
    #[must_use]
    pub const fn outcome(&self) -> &'static str {
        match (self.head.phase, &self.cause) {
            (Phase::Running, None) => "running",
            (Phase::Running, Some(_)) => "undoing",
            (Phase::Parked, _) => "parked",
            (Phase::Ended, None) => "completed",
            (Phase::Ended, Some(_)) => "undone",
        }
    }
}

impl Entry {
    fn of(at: u64, event: &Event<'_>, plan: &Plan) -> Self {
        let (kind, step, why) = match *event {
            Event::Begun { .. } => (EntryKind::Begun, None, ""),
            Event::Done { step, .. } => (EntryKind::Done, Some(step), ""),
            Event::Refused { step, why } => (EntryKind::Refused, Some(step), why),
            Event::Unknown { step, why } => (EntryKind::Unknown, Some(step), why),
            Event::Undone { step, .. } => (EntryKind::Undone, Some(step), ""),
            Event::Turned {
                is_overdue: false, ..
            } => (EntryKind::Cancelled, None, ""),
            Event::Turned { is_overdue: true, .. } => (EntryKind::Overdue, None, ""),
            Event::Stuck { step, why } | Event::Halted { step, why } => (EntryKind::Parked, Some(step), why),
            Event::Retried => (EntryKind::Retried, None, ""),
            Event::Settled { step, why } => (EntryKind::Resolved, Some(step), why),
        };

        Self {
            at,
            kind,
            step: step.map(|step| plan.name(step).to_owned()),
            reason: why.to_owned(),
        }
    }
}

impl EntryKind {
    /// Returns the variant's name in lower case.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Begun => "begun",
            Self::Done => "done",
            Self::Refused => "refused",
            Self::Unknown => "unknown",
            Self::Undone => "undone",
            Self::Cancelled => "cancelled",
            Self::Overdue => "overdue",
            Self::Parked => "parked",
            Self::Retried => "retried",
            Self::Resolved => "resolved",
        }
    }
}

impl StepState {
    const fn of(state: &State, step: usize) -> Self {
        // A step may be in several sets. The latest state counts.
        if state.stuck.contains(step) {
            Self::Parked
        } else if state.undone.contains(step) {
            Self::Undone
        } else if state.refused.contains(step) {
            Self::Refused
        } else if state.done.contains(step) {
            Self::Done
        } else if state.started.contains(step) {
            Self::Started
        } else {
            Self::Waiting
        }
    }

    /// Returns the variant's name in lower case.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Started => "started",
            Self::Done => "done",
            Self::Refused => "refused",
            Self::Undone => "undone",
            Self::Parked => "parked",
        }
    }
}
