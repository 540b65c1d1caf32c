//! The records of a saga in a form for operators and status pages.

use backends::Result;

use crate::{
    Cause, Head, Phase, Stored, crashes::without_note, plan::Plan, record::Event, replay::Replay, rule::State,
};

/// The history of a saga. It is read from the log alone, and needs neither the steps nor the type of the
/// value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The phase, the owner and the lease.
    pub head: Head,
    /// The steps in order, with the state of each.
    pub steps: Vec<(String, StepState)>,
    /// The records, the oldest first.
    pub entries: Vec<Entry>,
    /// The value as JSON.
    pub value: String,
    /// Why the saga was turned back, if it was.
    pub cause: Option<Cause>,
    /// The time by which the saga must have reached its pivot or its end, in microseconds since the Unix
    /// epoch.
    pub deadline: Option<u64>,
}

/// One record of a [`History`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// When it was written, in microseconds since the Unix epoch.
    pub at: u64,
    /// What happened.
    #[doc(alias = "kind")]
    pub what: EntryKind,
    /// The name of the step, if the record is about one.
    pub step: Option<String>,
    /// The reason, or an empty string.
    #[doc(alias = "reason")]
    pub why: String,
}

/// What a record reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum EntryKind {
    /// The saga began.
    Begun,
    /// A step is done.
    Done,
    /// A step refused.
    Refused,
    /// A step may or may not have had an effect.
    Unknown,
    /// A step was compensated.
    Undone,
    /// A cancel turned the saga back.
    Cancelled,
    /// The deadline passed, and turned the saga back.
    Overdue,
    /// A step or compensation failed for the last time or cannot be called, and waits for an operator.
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
    /// Not started.
    Waiting,
    /// Started. It may have had an effect.
    Started,
    /// Done.
    Done,
    /// Refused without an effect.
    Refused,
    /// Compensated.
    Undone,
    /// Waits for an operator.
    Parked,
}

impl History {
    /// Reads the history from a stored saga.
    ///
    /// # Errors
    ///
    /// [`Unsupported`](crate::ErrorKind::Unsupported) if a newer release wrote it,
    /// [`Corrupt`](crate::ErrorKind::Corrupt) if it is damaged. `backend` is the name that the error carries.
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

    /// The state of the saga in one word: `running`, `undoing`, `parked`, `completed` or `undone`.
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
        let (what, step, why) = match *event {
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
            what,
            step: step.map(|step| plan.name(step).to_owned()),
            why: why.to_owned(),
        }
    }
}

impl EntryKind {
    /// The name in lower case.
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

    /// The name in lower case.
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
