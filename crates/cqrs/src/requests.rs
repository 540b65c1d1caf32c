//! Tracks the results of a reader's requests, for its health check and for the log.

use backends::{
    __private::{health::Refusal, outage::Outage},
    Error, Result,
};
use tokio::time::Instant;

use crate::telemetry;

/// One kind of request that a reader retries until it succeeds.
pub(crate) struct Requests {
    reader: Box<str>,
    started_at: Instant,
    latest: Refusal,
    outage: Outage,
}

impl Requests {
    pub(crate) fn new(reader: &str) -> Self {
        Self {
            reader: reader.into(),
            started_at: Instant::now(),
            latest: Refusal::default(),
            outage: Outage::default(),
        }
    }

    /// Counts a failure. It is logged at the start of an outage, and then once a minute.
    pub(crate) fn failed(&self, error: &Error) {
        let now = self.started_at.elapsed();
        telemetry::held_up(&self.reader, error, self.outage.failed(now, error));
        self.latest.refused(now, error);
    }

    pub(crate) fn succeeded(&self) {
        self.latest.accepted();
        if let Some(report) = self.outage.succeeded(self.started_at.elapsed()) {
            telemetry::recovered(&self.reader, report);
        }
    }

    /// Returns the error of the latest request if it failed recently.
    pub(crate) fn check(&self) -> Result<()> {
        self.latest.check(self.started_at.elapsed())
    }
}
