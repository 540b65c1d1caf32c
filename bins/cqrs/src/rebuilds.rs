//! Rebuilds read models while commands continue.

use std::time::Duration;

use clock::{Clock, PreciseClock};
use cqrs::{Projection, View};
use parking_lot::Mutex;

/// The size and the duration of a completed rebuild.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rebuild {
    pub(crate) events: u64,
    pub(crate) took: Duration,
}

/// The results of all rebuilds in a run, for its report.
#[derive(Debug, Default)]
pub(crate) struct Rebuilds {
    pub(crate) done: Mutex<Vec<Rebuild>>,
    /// The last error.
    pub(crate) failed: Mutex<Option<String>>,
}

impl Rebuilds {
    /// Rebuilds `view` once.
    pub(crate) async fn rebuild<P: Projection>(&self, view: &View<P>, fresh: P) {
        let clock = PreciseClock::new();
        let start = clock.now();

        match view.rebuild(fresh).await {
            Ok(events) => self.done.lock().push(Rebuild {
                events,
                took: clock.now().since(start),
            }),
            Err(error) => *self.failed.lock() = Some(error.to_string()),
        }
    }
}

impl Rebuild {
    pub(crate) fn per_s(&self) -> f64 {
        self.events as f64 / self.took.as_secs_f64().max(f64::MIN_POSITIVE)
    }
}
