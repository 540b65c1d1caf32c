//! Times requests from when they were due until a target has handled them, be it at once or by a replay.

use std::collections::HashMap;

use bench::{BoxError, Stage};
use clock::{Clock, PreciseClock, Time};
use parking_lot::Mutex;
use streams::inbox::Id;

/// One request in this many is timed, because that costs as much as a delivery in memory.
const SAMPLE_EVERY: u64 = 16;

#[derive(Debug)]
pub(crate) struct Transit {
    clock: PreciseClock,
    /// When each timed request that is not handled yet was due. The limit on waiting hints bounds it.
    starts: Mutex<HashMap<Id, Time>>,
    pub(crate) times: Stage,
}

impl Transit {
    pub(crate) fn new() -> Result<Self, BoxError> {
        Ok(Self {
            clock: PreciseClock::new(),
            starts: Mutex::default(),
            times: Stage::new(1)?,
        })
    }

    /// Notes that a request is about to be sent. Only the requests of an open loop have a `due` time.
    pub(crate) fn begin(&self, request: Id, due: Option<Time>) {
        if is_timed(request) {
            let start = due.unwrap_or_else(|| self.clock.now());
            self.starts.lock().insert(request, start);
        }
    }

    /// Notes that a request was handled.
    pub(crate) fn end(&self, request: Id) {
        if !is_timed(request) {
            return;
        }

        let start = self.starts.lock().remove(&request);
        if let Some(start) = start {
            self.times.record(self.clock.now().since(start));
        }
    }
}

/// The sender and the target decide this alike, so that other requests take no lock.
fn is_timed(request: Id) -> bool {
    request.publisher.wrapping_add(request.sequence) % SAMPLE_EVERY == 1
}
