//! Rebuilds read models while commands continue.

use std::time::Duration;

use clock::{Clock, PreciseClock};
use cqrs::{Projection, View};
use parking_lot::Mutex;

/// The size and the duration of a completed rebuild.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rebuild {
    pub(crate) events: u64,
    pub(crate) duration: Duration,
}

/// The results of all rebuilds in a run, for its report.
#[derive(Debug, Default)]
pub(crate) struct Rebuilds {
    pub(crate) completed: Mutex<Vec<Rebuild>>,
    /// The last error.
    pub(crate) last_error: Mutex<Option<String>>,
}

impl Rebuilds {
    /// Rebuilds `view` once.
    pub(crate) async fn rebuild<P: Projection>(&self, view: &View<P>, empty_model: P) {
        let clock = PreciseClock::new();
        let start = clock.now();

        match view.rebuild(empty_model).await {
            Ok(events) => self.completed.lock().push(Rebuild {
                events,
                duration: clock.now().since(start),
            }),
            Err(error) => *self.last_error.lock() = Some(error.to_string()),
        }
    }
}

impl Rebuild {
    pub(crate) fn events_per_second(&self) -> f64 {
        self.events as f64 / self.duration.as_secs_f64().max(f64::MIN_POSITIVE)
    }
}
