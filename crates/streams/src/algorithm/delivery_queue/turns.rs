//! Shares the time of the handlers between retries and new entries.
//!
//! Retries go first, because their attempts are stored. But one that hangs takes a whole timeout, so the queue counts how much
//! more of the handlers' time the retries have had than was left for new entries. Once that *lead* is a second, new entries go
//! first until they have caught up.

use std::time::Duration;

use clock::Time;

use super::DeliveryQueue;

const MAX_LEAD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Turns {
    /// Summed over all handlers.
    lead: Duration,
    counted_until: Time,
    /// How many handlers have had a retry since then.
    retrying: u32,
    /// Whether the last fetch has brought new entries, so that the backend may have more.
    expects_new_entries: bool,
}

impl DeliveryQueue {
    /// Notes whether a fetch has brought entries that no handler has had yet.
    pub(crate) fn expect_new_entries(&mut self, is_expected: bool) {
        self.turns.expects_new_entries = is_expected;
    }

    /// Adds the time since the last call to the lead. Call it whenever the number of running retries may have changed.
    pub(super) fn count_handler_time(&mut self, now: Time) {
        let turns = &mut self.turns;
        if turns.retrying > 0 || !turns.lead.is_zero() {
            // An attempt takes at most the ack timeout, so the rest of a longer time was a pause of the consumer.
            let elapsed = now.since(turns.counted_until).min(self.rules.ack_timeout);
            // Idle handlers count for the new entries. Otherwise a stream of quick ones would never catch up.
            let others = self.in_flight.most_entries() - turns.retrying;

            let gained = turns.lead.saturating_add(elapsed.saturating_mul(turns.retrying));
            turns.lead = gained.saturating_sub(elapsed.saturating_mul(others));
        }

        turns.counted_until = now;
        turns.retrying = self.in_flight.retry_count();
    }

    /// Notes that a handler has taken a retry. Time that no new entry has waited for is not owed to later ones.
    pub(super) fn count_taken_retry(&mut self) {
        if !self.has_new_entries_waiting() {
            self.turns.lead = self.turns.lead.min(MAX_LEAD);
        }
    }

    pub(super) fn are_retries_ahead(&self) -> bool {
        self.turns.lead >= MAX_LEAD
    }

    /// Whether a handler may have a retry whose attempt is stored. A last chance never waits, because a crash would then
    /// make a dead letter of an entry that no handler has.
    pub(super) fn may_take_retry(&self) -> bool {
        let gives_way = || self.are_retries_ahead() && self.has_new_entries_waiting();
        self.retries.has_ready() && (self.retries.has_ready_last_chance() || !gives_way())
    }

    fn has_new_entries_waiting(&self) -> bool {
        !self.ready.is_empty() || (self.turns.expects_new_entries && self.fetch_capacity() > 0)
    }
}
