//! Rebuilds the state of a saga from its records.
//!
//! The first record has the *plan*, which is the names and the order of the steps, and the initial *value*,
//! which is the data that they work on. Later records name a step by its index in the plan.

use backends::{__private::excerpt, Error, ErrorKind, Result};

use crate::{
    Cause, SagaId,
    backend::Stored,
    plan::Plan,
    record::{Event, Unreadable},
    rule::State,
};

/// The state of a saga according to its records.
#[derive(Clone, Debug)]
pub(crate) struct Replay {
    pub(crate) plan: Plan,
    pub(crate) progress: Progress,
    /// The value as JSON.
    pub(crate) value: Vec<u8>,
}

/// How far a saga has come, with the reasons that its records give.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    pub(crate) state: State,
    /// In microseconds since the Unix epoch.
    pub(crate) deadline: Option<u64>,
    /// Why the saga was turned back.
    pub(crate) cause: Option<Cause>,
    /// Steps that wait for an operator, with their errors.
    pub(crate) stuck: Vec<StuckStep>,
}

/// A step or compensation that has failed for good, and waits for an operator.
#[derive(Clone, Debug)]
pub(crate) struct StuckStep {
    pub(crate) step: usize,
    /// Its last error.
    pub(crate) why: String,
}

impl Replay {
    /// Applies the records of `stored` in order.
    pub(crate) fn of(stored: &Stored, backend: &'static str) -> Result<Self> {
        Self::with_visitor(stored, backend, |_, _, _| {})
    }

    /// Applies the records of `stored` in order, and passes each to `visit`, with its time.
    pub(crate) fn with_visitor(
        stored: &Stored,
        backend: &'static str,
        mut visit: impl FnMut(u64, &Event<'_>, &Plan),
    ) -> Result<Self> {
        let error = |index, why| unreadable(backend, &stored.head.saga, index, why);

        let first = stored
            .records
            .first()
            .ok_or_else(|| error(0, Unreadable::Damaged))?;
        let (at, event) = Event::read(first).map_err(|why| error(0, why))?;
        let mut replay = Self::begin(&event).ok_or_else(|| error(0, Unreadable::Damaged))?;
        visit(at, &event, &replay.plan);

        for (index, record) in stored.records.iter().enumerate().skip(1) {
            let (at, event) = Event::read(record).map_err(|why| error(index, why))?;
            replay
                .apply(&event)
                .ok_or_else(|| error(index, Unreadable::Damaged))?;
            visit(at, &event, &replay.plan);
        }

        Ok(replay)
    }

    /// The state after the first event. Returns `None` if that is not a valid beginning.
    fn begin(event: &Event<'_>) -> Option<Self> {
        let Event::Begun {
            deadline,
            plan,
            value,
            ..
        } = *event
        else {
            return None;
        };
        let plan = Plan::read(plan)?;

        Some(Self {
            progress: Progress::new(&plan, deadline),
            plan,
            value: value.to_vec(),
        })
    }

    /// Returns `None` if the event contradicts the records before it.
    fn apply(&mut self, event: &Event<'_>) -> Option<()> {
        let state = self.progress.state_after(event, &self.plan)?;
        self.progress.advance(state, event, &self.plan);

        if let Some(value) = event.value() {
            self.value.clear();
            self.value.extend_from_slice(value);
        }

        Some(())
    }
}

impl Progress {
    /// The progress after the first record.
    pub(crate) fn new(plan: &Plan, deadline: Option<u64>) -> Self {
        Self {
            state: State::new(plan),
            deadline,
            cause: None,
            stuck: Vec::new(),
        }
    }

    /// The state after `event`. Returns `None` if the event contradicts the records before it.
    pub(crate) fn state_after(&self, event: &Event<'_>, plan: &Plan) -> Option<State> {
        let mut state = self.state;
        state.apply(plan, event.change()?).ok()?;
        Some(state)
    }

    /// Applies `event`, which leads to `state`.
    pub(crate) fn advance(&mut self, state: State, event: &Event<'_>, plan: &Plan) {
        self.state = state;

        // The first cause stays: that is the one which turned the saga back.
        if let Some(cause) = Cause::of(event, plan) {
            self.cause.get_or_insert(cause);
        }

        self.stuck.retain(|stuck| state.stuck.contains(stuck.step));
        if let Event::Stuck { step, why } | Event::Halted { step, why } = *event {
            let why = why.to_owned();
            self.stuck.push(StuckStep { step, why });
        }
    }
}

#[cold]
fn unreadable(backend: &'static str, saga: &SagaId, index: usize, why: Unreadable) -> Error {
    let (kind, why) = match why {
        Unreadable::Newer(version) => (
            ErrorKind::Unsupported,
            format!("was written by a newer release, in format {version}"),
        ),
        Unreadable::Damaged => (ErrorKind::Corrupt, "is damaged".to_owned()),
    };

    Error::new(
        kind,
        backend,
        "read",
        format!("record {index} of saga {} {why}", excerpt(saga)),
    )
}
