//! Reports the results of attempts to the [rule of health](backends::health).

use backends::{
    Result,
    health::{PERIOD, Progress},
};
use clock::Time;

use super::{DeliveryQueue, NEVER, QueuedEntry};
use crate::record::NO_KEY_HASH;

#[derive(Default)]
pub(super) struct Outcomes {
    progress: Progress,
    last_success: Time,
    /// Whether `progress` has failures that nothing has cleared yet.
    has_failures: bool,
}

impl DeliveryQueue {
    /// Checks that attempts still succeed.
    pub(crate) fn check_progress(&mut self, backend: &'static str, group: &str) -> Result<()> {
        self.settle_failures();
        self.outcomes
            .progress
            .check(backend, format_args!("the group {group}"))
    }

    /// Clears the failures if their entries are gone, for example to the dead letters or to another consumer.
    pub(crate) fn settle_failures(&mut self) {
        let is_left = || {
            let retries = self.retries.items().chain(&self.unloaded_retries);
            let mut items = retries.chain(self.in_flight.items());
            items.any(|item| self.outcomes.suggests_outage(item))
        };

        if self.outcomes.has_failures && !is_left() {
            self.outcomes.has_failures = false;
            self.outcomes.progress.settled();
        }
    }
}

impl Outcomes {
    pub(super) fn succeeded(&mut self, item: &QueuedEntry, now: Time) {
        self.last_success = now;
        self.has_failures = false;
        self.progress.succeeded(&progress_key(item.key_hash, item.id));
    }

    pub(super) fn failed(&mut self, item: &mut QueuedEntry, now: Time, reason: &str) {
        item.failing_since = item.failing_since.min(now);

        if self.suggests_outage(item) {
            self.has_failures = true;
            let key = progress_key(item.key_hash, item.id);
            self.progress.failed(now.since(Time::ZERO), &key, reason);
        }
    }

    /// Whether the entry has failed, and is not known to fail on its own. It is known to once another entry has
    /// succeeded a whole period later. Two dead endpoints would otherwise look like an outage in every quiet minute.
    fn suggests_outage(&self, item: &QueuedEntry) -> bool {
        item.failing_since != NEVER && self.last_success.since(item.failing_since) < PERIOD
    }
}

/// What [`Progress`] knows a record by: its key, or else its id.
pub(crate) fn progress_key<Id>(key_hash: u64, id: Id) -> (u64, Option<Id>) {
    (key_hash, (key_hash == NO_KEY_HASH).then_some(id))
}
