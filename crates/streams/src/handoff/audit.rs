//! Compares what a handoff has counted with what its stream has. Only the replay calls it, so no stored hint is
//! released meanwhile.

use std::sync::atomic::Ordering;

use super::{GROUP, Inner};
use crate::Consumer;

impl<T> Inner<T> {
    /// Forgets all counted hints if the stream has none. The number of inherited hints is an estimate on some
    /// backends, and a restore loses hints. Their keys would never be delivered at once again.
    ///
    /// Does nothing unless the ledger still has this earlier `version`: the stream may not count a newer hint yet.
    pub(super) async fn forget_missing_hints(&self, consumer: &Consumer, version: u64) {
        if !self.hints.waiting(GROUP).await.is_ok_and(|waiting| waiting == 0) {
            return;
        }

        // These hints have left the stream, but are not lost.
        if !self.written_letters.is_empty() {
            return;
        }

        let total = self.update(|ledger| {
            let lost = ledger.forget_all(version);
            self.counts.lost.fetch_add(lost, Ordering::Relaxed) + lost
        });

        // The backend may have reported some of these losses to the consumer already.
        let reported = consumer.shared.counts.lost.fetch_max(total, Ordering::Relaxed);
        consumer.shared.telemetry.lost(total.saturating_sub(reported));
    }

    /// Learns which keys may have inherited hints, if the consumer has fetched all hints. One that keeps failing
    /// would otherwise turn the messages of all keys into hints.
    pub(super) async fn find_inherited_keys(&self, consumer: &Consumer) {
        // Read before the query, so that a hint which is stored in between cannot stand in for an older one.
        let (held, keys) = consumer.held_keys();

        if self
            .hints
            .waiting(GROUP)
            .await
            .is_ok_and(|waiting| waiting == held)
        {
            self.ledger.lock().set_inherited_keys(keys);
        }
    }
}
