//! Times requests from when they were due until a target has handled them, be it at once or by a replay.

use std::collections::HashMap;

use bench::{BoxError, Rng, Stage};
use clock::{Clock, PreciseClock, Time};
use parking_lot::Mutex;
use streams::inbox::Id;

#[derive(Debug)]
pub(crate) struct Transit {
    clock: PreciseClock,
    /// One request in this many is timed.
    sample_every: u64,
    /// When each timed request that is not handled yet was due. The limit on waiting hints bounds it.
    starts: Mutex<HashMap<Id, Time>>,
    pub(crate) times: Stage,
}

impl Transit {
    pub(crate) fn new(sample_every: u64) -> Result<Self, BoxError> {
        Ok(Self {
            clock: PreciseClock::new(),
            sample_every,
            starts: Mutex::default(),
            times: Stage::new(1)?,
        })
    }

    /// Notes that a request is about to be sent. Only the requests of an open loop have a `due` time.
    pub(crate) fn begin(&self, request: Id, due: Option<Time>) {
        if self.is_timed(request) {
            let start = due.unwrap_or_else(|| self.clock.now());
            self.starts.lock().insert(request, start);
        }
    }

    /// Notes that a request was handled.
    pub(crate) fn end(&self, request: Id) {
        if !self.is_timed(request) {
            return;
        }

        let start = self.starts.lock().remove(&request);
        if let Some(start) = start {
            self.times.record(self.clock.now().since(start));
        }
    }

    /// The sender and the target decide this alike, so that other requests take no lock. It takes a hash,
    /// because the key also decides which target a request goes to.
    fn is_timed(&self, request: Id) -> bool {
        Rng::new(request.publisher, request.sequence).below(self.sample_every) == 0
    }
}

#[test]
fn each_target_has_its_share_of_the_sample() {
    let transit = Transit::new(16).unwrap();

    // All keys are at about the same sequence number during an outage.
    for target in 0..4 {
        let requests = (target..6_400).step_by(4).map(|publisher| Id {
            publisher,
            sequence: 1,
        });
        let timed = requests.filter(|request| transit.is_timed(*request)).count();
        assert!((70..130).contains(&timed), "{timed} of 1,600");
    }
}
