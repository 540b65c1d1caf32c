//! Rebuilds the state of a saga from its records.

use backends::{Error, ErrorKind, Result};

use crate::{
    Cause, SagaId, Stored,
    plan::Plan,
    record::{Event, Unreadable},
    rule::State,
};

/// The state of a saga according to its records.
#[derive(Clone, Debug)]
pub(crate) struct Replay {
    pub(crate) plan: Plan,
    pub(crate) state: State,
    /// The value as JSON.
    pub(crate) value: Vec<u8>,
    pub(crate) deadline: Option<u64>,
    /// Why the saga was turned back.
    pub(crate) cause: Option<Cause>,
    /// Steps that wait for an operator, with their errors.
    pub(crate) stuck: Vec<(usize, String)>,
}

impl Replay {
    /// Applies the records of `stored` in order, and passes each to `seen`.
    pub(crate) fn of(
        stored: &Stored,
        backend: &'static str,
        mut seen: impl FnMut(u64, &Event<'_>, &Plan),
    ) -> Result<Self> {
        let mut so_far: Option<Self> = None;
        for (place, record) in stored.records.iter().enumerate() {
            let damaged = || unreadable(backend, &stored.head.saga, place, Unreadable::Damaged);
            let (at, event) =
                Event::read(record).map_err(|why| unreadable(backend, &stored.head.saga, place, why))?;
            let replay = match (&mut so_far, event) {
                (
                    none @ None,
                    Event::Begun {
                        deadline,
                        plan,
                        value,
                        ..
                    },
                ) => {
                    let plan = Plan::read(plan).ok_or_else(damaged)?;
                    let state = State::new(&plan);
                    let value = value.to_vec();
                    let stuck = Vec::new();

                    none.insert(Self {
                        plan,
                        state,
                        value,
                        deadline,
                        cause: None,
                        stuck,
                    })
                }
                (Some(replay), event) => {
                    replay.add(&event).ok_or_else(damaged)?;
                    replay
                }
                (None, _) => return Err(damaged()),
            };

            seen(at, &event, &replay.plan);
        }

        so_far.ok_or_else(|| unreadable(backend, &stored.head.saga, 0, Unreadable::Damaged))
    }

    /// Returns `None` if the event contradicts the records before it.
    fn add(&mut self, event: &Event<'_>) -> Option<()> {
        self.state.apply(&self.plan, event.change()?).ok()?;
        if let Some(value) = event.value() {
            self.value.clear();
            self.value.extend_from_slice(value);
        }

        if let Some(cause) = Cause::of(event, &self.plan) {
            self.cause.get_or_insert(cause);
        }

        match *event {
            Event::Stuck { step, why } => self.stuck.push((step, why.to_owned())),
            Event::Retried => self.stuck.clear(),
            Event::Settled { step, .. } => self.stuck.retain(|(stuck, _)| *stuck != step),
            _ => {}
        }

        Some(())
    }
}

#[cold]
fn unreadable(backend: &'static str, saga: &SagaId, place: usize, why: Unreadable) -> Error {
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
        format!("record {place} of saga {saga} {why}"),
    )
}
