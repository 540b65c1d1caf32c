// `async fn` does not work with an `Arc<dyn DynSagaLog>`, as in `engine.rs`.
#![expect(clippy::manual_async_fn, reason = "see above")]

use std::sync::Arc;

use backends::{Error, ErrorKind, Result};
use clock::{Clock, WallClock};

use crate::{
    Append, Head, History, Lease, Phase, SagaId, SagaLog, Which, plan::one, record::Event, replay::Replay,
};

/// How long a decision may take to write, in microseconds, before engines may claim the saga.
const LEASE: u64 = 10_000_000;

/// Lists and shows the sagas of a log, and decides about parked ones. It needs no code of the steps.
#[derive(Debug)]
pub struct Operator<L> {
    log: L,
    clock: Arc<dyn Clock>,
}

impl<L: SagaLog> Operator<L> {
    /// Creates an operator for this log.
    pub fn new(log: L) -> Self {
        Self {
            log,
            clock: Arc::new(WallClock),
        }
    }

    /// Lists sagas, see [`SagaLog::list`]. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the log.
    pub fn list(
        &self,
        which: Which,
        after: Option<&SagaId>,
        most: usize,
    ) -> impl Future<Output = Result<Vec<Head>>> + Send {
        async move { self.log.list(which, after, most).await }
    }

    /// Returns the history of a saga. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the log; `Unsupported` if a newer release wrote the saga.
    pub fn show(&self, saga: &SagaId) -> impl Future<Output = Result<Option<History>>> + Send {
        async move {
            let stored = self.log.load(saga).await?;
            stored
                .map(|stored| History::read(&stored, self.log.capability().backend))
                .transpose()
        }
    }

    /// Lets a parked saga continue where it stopped, with all its attempts available again. An engine
    /// continues it at its next recovery.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// `Invalid` if the saga is not parked, `Conflict` if another operator decided at the same time; the
    /// errors of the log.
    pub fn retry(&self, saga: &SagaId) -> impl Future<Output = Result<()>> + Send {
        async move { self.decide("retry", saga, |_| Ok(vec![Event::Retried])).await }
    }

    /// Marks `step` or its compensation as done by hand, and lets the saga continue from there. The log keeps
    /// `why`.
    ///
    /// Not cancel safe: a repeated call returns `Invalid`.
    ///
    /// # Errors
    ///
    /// `Invalid` if the saga is not parked at that step; the errors of [`retry`](Self::retry).
    pub fn resolve(&self, saga: &SagaId, step: &str, why: &str) -> impl Future<Output = Result<()>> + Send {
        async move {
            let settled = |replay: &Replay| {
                let at_step = |(place, _): &&(usize, String)| replay.plan.name(*place) == step;
                let stuck = replay.stuck.iter().find(at_step);
                let (step, _) = stuck.ok_or_else(|| {
                    let steps: Vec<_> = replay
                        .stuck
                        .iter()
                        .map(|(place, _)| replay.plan.name(*place))
                        .collect();
                    format!("saga {saga} is parked at {}, not at {step}", steps.join(", "))
                })?;

                Ok(Event::Settled { step: *step, why })
            };

            self.decide("resolve", saga, |replay| settled(replay).map(|event| vec![event]))
                .await
        }
    }

    /// Declares that the pivot `step`, at which the saga is parked, had no effect, and undoes the steps
    /// before it. The log keeps `why`.
    ///
    /// Not cancel safe, but safe to repeat: the call returns `Invalid` once the decision is stored. An
    /// interrupted call may have [retried](Self::retry) the saga instead.
    ///
    /// # Errors
    ///
    /// `Invalid` if the saga is not parked at its pivot, or if `step` is not the pivot; the errors of
    /// [`retry`](Self::retry).
    pub fn refuse(&self, saga: &SagaId, step: &str, why: &str) -> impl Future<Output = Result<()>> + Send {
        async move {
            let refused = |replay: &Replay| {
                let is_it = |(place, _): &&(usize, String)| {
                    one(*place) == replay.plan.pivot() && replay.plan.name(*place) == step
                };

                let stuck = replay.stuck.iter().find(is_it).filter(|_| !replay.state.is_back);
                let (step, _) =
                    stuck.ok_or_else(|| format!("saga {saga} is not parked at a pivot {step}"))?;
                Ok(vec![Event::Retried, Event::Refused { step: *step, why }])
            };

            self.decide("refuse", saga, refused).await
        }
    }

    async fn decide<'a>(
        &self,
        op: &'static str,
        saga: &SagaId,
        decision: impl FnOnce(&Replay) -> Result<Vec<Event<'a>>, String>,
    ) -> Result<()> {
        let backend = self.log.capability().backend;
        let refuse = |kind, why| Error::new(kind, backend, op, why);
        let stored = self.log.load(saga).await?;

        let stored = stored.ok_or_else(|| refuse(ErrorKind::Invalid, format!("there is no saga {saga}")))?;
        if stored.head.phase != Phase::Parked {
            return Err(refuse(ErrorKind::Invalid, format!("saga {saga} is not parked")));
        }

        let mut replay = Replay::of(&stored, backend, |_, _, _| {})?;
        let events = decision(&replay).map_err(|why| refuse(ErrorKind::Invalid, why))?;

        let lost = || {
            refuse(
                ErrorKind::Conflict,
                format!("saga {saga} was changed meanwhile by another operator or owner"),
            )
        };

        let at = self.clock.now().as_micros();
        let mut writes = Vec::with_capacity(events.len());
        for event in events {
            if event
                .change()
                .is_none_or(|change| replay.state.apply(&replay.plan, change).is_err())
            {
                return Err(lost());
            }

            let mut record = Vec::new();
            event.write(at, &mut record);
            writes.push((record, replay.state.next(&replay.plan, 0).phase()));
        }

        let lease = Lease {
            owner: "operator".into(),
            until: at + LEASE,
        };
        let claimed = self.log.claim(&stored.head, &lease).await?.ok_or_else(lost)?;
        let epoch = claimed.head.epoch;
        let last = writes.len() - 1;

        for (place, (record, phase)) in writes.iter().enumerate() {
            // The last record makes the saga due at once.
            let until = (place == last).then_some(at);
            let place = claimed.head.length + place as u64;

            self.log
                .append(
                    saga,
                    Append {
                        epoch,
                        place,
                        record: Some(record),
                        phase: *phase,
                        until,
                        at,
                    },
                )
                .await?;
        }

        Ok(())
    }
}
