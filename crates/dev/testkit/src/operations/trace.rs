//! Records what happens during a history.
//!
//! A *history* is one test run, in which items are submitted to a service whose processes are started,
//! stopped and killed. `id` is the number of an item, and `process` that of a process, both from 0.

use std::{
    collections::HashSet,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    history::{Call, Fault, History, Item, Outcome, Time},
    liveness::{Liveness, Observation},
    steady::Disruption,
};
use crate::SplitMix64;

/// How many of the last events a failure prints. A month has tens of thousands.
const PRINTED_EVENTS: usize = 2_000;

/// What the submitter of an item was told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receipt {
    /// The item has to be handled.
    Accepted,
    /// The item may be handled.
    Ambiguous,
}

/// An item that the service has given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// The id of the item.
    pub id: usize,
    /// The number of attempts that the letter states, if it does.
    pub attempts: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// An item is about to be submitted.
    Submitted(Item),
    /// The submission of an item has returned.
    Acknowledged {
        id: usize,
        receipt: Receipt,
    },
    Started {
        process: usize,
    },
    Stopping {
        process: usize,
    },
    /// `error` is set if the stop was not clean.
    Stopped {
        process: usize,
        error: Option<String>,
    },
    Killed {
        process: usize,
    },
    /// A fault of the server began.
    Injected(Fault),
    /// It ended.
    Healed(Fault),
    Began(Disruption),
    Ended(Disruption),
    BackedUp,
    Observed(Observation),
    /// A call of the handler began. `attempt` is the number that the service stated for it, from 1.
    Called {
        id: usize,
        process: usize,
        attempt: Option<u32>,
    },
    /// The outcome is `None` if the call was dropped.
    Returned {
        id: usize,
        process: usize,
        outcome: Option<Outcome>,
    },
    /// A long call was dropped because its process stops.
    Interrupted {
        id: usize,
        process: usize,
    },
    /// A dead letter was found, some time after it was written.
    DeadLetterFound(DeadLetter),
}

/// The events of a history so far, and the state of its simulated world. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct Trace(Arc<Mutex<State>>);

#[derive(Debug)]
pub(super) struct State {
    pub(super) time: Time,
    /// Each event, with its time since `started_at`.
    pub(super) events: Vec<(Duration, Event)>,
    /// Processes that were stopped or killed.
    pub(super) ended_processes: HashSet<usize>,
    /// The current fault of the server.
    pub(super) fault: Option<Fault>,
    pub(super) disruption: Option<Disruption>,
    /// Whether processes that start now are of the new release.
    pub(super) is_released: bool,
    pub(super) liveness: Liveness,
    items: Vec<Item>,
    pub(super) random: SplitMix64,
    /// For each item, what its remaining calls of the handler will do. The next call is at the end.
    scripts: Vec<Vec<Call>>,
    started_at: Instant,
}

impl Trace {
    pub(super) fn new(history: &History) -> Self {
        let scripts = history
            .scripts
            .iter()
            .map(|script| script.iter().rev().copied().collect())
            .collect();

        Self(Arc::new(Mutex::new(State {
            time: history.time,
            events: Vec::new(),
            ended_processes: HashSet::new(),
            fault: None,
            disruption: None,
            is_released: false,
            liveness: Liveness::default(),
            items: history.items.clone(),
            random: history.random(),
            scripts,
            started_at: Instant::now(),
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record(&self, event: Event) {
        self.lock().record(event);
    }
}

impl State {
    pub(super) fn record(&mut self, event: Event) {
        match event {
            Event::Stopped { process, .. } | Event::Killed { process } => {
                self.ended_processes.insert(process);
            }
            Event::Injected(fault) => self.fault = Some(fault),
            Event::Healed(_) => self.fault = None,
            Event::Began(disruption) => self.disruption = Some(disruption),
            Event::Ended(disruption) => {
                self.disruption = None;
                self.is_released |= disruption == Disruption::Release;
            }
            _ => {}
        }

        let now = self.now();
        self.liveness.apply(now, &event);
        self.events.push((now, event));
    }

    /// The time since the start of the history.
    pub(super) fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// What the next call of the handler does for an item. After the end of its script, every call succeeds.
    pub(super) fn take_next_call(&mut self, id: usize) -> Call {
        let key = self.items.get(id).and_then(|item| item.key);
        if self.disruption.is_some_and(|disruption| disruption.fails(key)) {
            return Call {
                outcome: Outcome::Failed,
                ..Call::DONE
            };
        }

        if self.disruption == Some(Disruption::Postponement) {
            return Call {
                outcome: Outcome::Deferred(Duration::from_secs(10)),
                ..Call::DONE
            };
        }

        self.scripts.get_mut(id).and_then(Vec::pop).unwrap_or(Call::DONE)
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let events = &self.lock().events;
        events[events.len().saturating_sub(PRINTED_EVENTS)..]
            .iter()
            .try_for_each(|(at, event)| writeln!(f, "{:9.3} {event:?}", at.as_secs_f64()))
    }
}
