//! What each task of a worker does while its store fails: it logs the outage, and pauses between its calls.

use std::{sync::Arc, time::Duration};

use backends::{
    __private::{Pauses, outage::Outage},
    Error,
};

use super::queue::Queue;
use crate::telemetry;

/// The failures of one task.
pub(super) struct OutageTracker {
    queue: Arc<Queue>,
    /// What the log calls the task's requests.
    op: &'static str,
    outage: Outage,
    first_pauses: Pauses,
    pauses: Pauses,
}

impl OutageTracker {
    pub(super) fn new(queue: &Arc<Queue>, op: &'static str, pauses: Pauses) -> Self {
        Self {
            queue: Arc::clone(queue),
            op,
            outage: Outage::default(),
            first_pauses: pauses,
            pauses,
        }
    }

    /// Notes a failed call, and returns the pause before the next one.
    pub(super) fn failed(&mut self, error: &Error) -> Duration {
        if let Some(report) = self.outage.failed(self.queue.origin.elapsed(), error) {
            telemetry::worker_failing(&self.queue.name, self.op, error, report);
        }
        self.pauses.pause()
    }

    pub(super) fn succeeded(&mut self) {
        self.pauses = self.first_pauses;
        if let Some(report) = self.outage.succeeded(self.queue.origin.elapsed()) {
            telemetry::worker_recovered(&self.queue.name, self.op, report);
        }
    }
}
