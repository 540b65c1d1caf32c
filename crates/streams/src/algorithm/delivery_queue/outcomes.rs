//! Tells the [health rule](backends::__private::health) how attempts end, and since when entries have been waiting.

use std::time::Duration;

use backends::{
    __private::{
        excerpt,
        health::{PERIOD, Progress},
    },
    Result,
};
use clock::Time;

use super::{DeliveryQueue, NEVER, QueuedEntry};
use crate::record::NO_KEY_HASH;

#[derive(Default)]
pub(super) struct Outcomes {
    progress: Progress,
    /// Whether `progress` may have failures that nothing has cleared yet.
    has_failures: bool,
    last_failure: Time,
    /// Since when there has always been an entry that a handler could take.
    waiting_since: Option<Time>,
    /// Until when a shaper holds entries back on purpose.
    throttled_until: Time,
}

impl DeliveryQueue {
    /// Checks that entries still succeed, unless none are waiting or failing.
    pub(crate) fn check_progress(&mut self, now: Time, backend: &'static str, group: &str) -> Result<()> {
        self.settle_failures();

        let waiting_since = self
            .waiting_since(now)
            .filter(|since| !self.has_long_job(*since, now))
            .map(uptime);
        self.outcomes.progress.check(
            uptime(now),
            waiting_since,
            backend,
            format_args!("the group {}", excerpt(group)),
        )
    }

    /// Whether the wait that began at `since` is due to a handler that is within its ack timeout or its extension.
    /// Handlers that started after the check was due to fail do not count, or each retry would hide an outage.
    fn has_long_job(&self, since: Time, now: Time) -> bool {
        let extended_at = self.in_flight.last_extension_of_held(since + PERIOD);
        extended_at.is_some_and(|at| now.since(at.max(since)) < self.rules.ack_timeout)
    }

    /// Since when entries have been waiting for a handler, rather than for a delay, a throttle or their key.
    pub(crate) fn waiting_since(&mut self, now: Time) -> Option<Time> {
        self.track_waiting(now);
        Some(self.outcomes.waiting_since?.max(self.outcomes.throttled_until))
    }

    /// How long entries have been waiting while no handler was running.
    pub(crate) fn unattended_for(&mut self, now: Time) -> Duration {
        match self.waiting_since(now) {
            Some(since) if self.is_idle() => now.since(since.max(self.outcomes.last_failure)),
            _ => Duration::ZERO,
        }
    }

    /// Records that entries wait for their departure, and not for a handler, until this time.
    pub(crate) fn throttle_until(&mut self, time: Time) {
        self.outcomes.throttled_until = time;
    }

    /// Clears the failures if their entries are gone, for example to the dead letters or to another consumer.
    pub(crate) fn settle_failures(&mut self) {
        let is_left = || {
            let retries = self.retries.items().chain(&self.unloaded_retries);
            let mut items = retries.chain(self.in_flight.items());
            items.any(|item| item.failing_since != NEVER && !self.outcomes.fails_alone(item))
        };

        if self.outcomes.has_failures && !is_left() {
            self.outcomes.has_failures = false;
            self.outcomes.progress.settled();
        }
    }

    /// Starts the waiting time if a handler could take an entry now, and clears it otherwise.
    pub(super) fn track_waiting(&mut self, now: Time) {
        let counts = |retry| !self.outcomes.fails_alone(retry);
        let has_entry = !self.ready.is_empty() || self.retries.next_in_line().is_some_and(counts);

        let since = self.outcomes.waiting_since.unwrap_or(now);
        self.outcomes.waiting_since = (has_entry && now < self.lease_end).then_some(since);
    }
}

impl Outcomes {
    pub(super) fn succeeded(&mut self, item: &QueuedEntry, now: Time) {
        self.has_failures = false;
        self.restart_waiting();
        self.progress
            .succeeded(uptime(now), &progress_key(item.key_hash, item.id));
    }

    pub(super) fn failed(&mut self, item: &mut QueuedEntry, now: Time, reason: &str) {
        item.failing_since = item.failing_since.min(now);
        self.has_failures = true;
        self.last_failure = now;

        let key = progress_key(item.key_hash, item.id);
        self.progress
            .failed(uptime(now), uptime(item.failing_since), &key, reason);
    }

    /// Forgets how long entries have waited so far, because that was not the fault of a handler.
    pub(super) fn restart_waiting(&mut self) {
        self.waiting_since = None;
    }

    fn fails_alone(&self, item: &QueuedEntry) -> bool {
        self.progress.fails_alone(uptime(item.failing_since))
    }
}

/// What [`Progress`] knows a record by: its key, or else its id.
pub(crate) fn progress_key<Id>(key_hash: u64, id: Id) -> (u64, Option<Id>) {
    (key_hash, (key_hash == NO_KEY_HASH).then_some(id))
}

fn uptime(time: Time) -> Duration {
    time.since(Time::ZERO)
}
