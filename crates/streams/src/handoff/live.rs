//! Measures how long live deliveries take, with and without a concurrent replay.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::tick;
use crate::algorithm::replay::Live;

/// Running means over a sample of the deliveries.
#[derive(Debug, Default)]
pub(super) struct LatencyMeans {
    /// Without a replay, in nanoseconds times [`SCALE`]; 0 before the first delivery.
    calm: AtomicU64,
    busy: AtomicU64,
    last: AtomicU64,
    is_busy: AtomicBool,
}

const EVERY: u64 = 16;
const SCALE: u64 = 32;
/// Traffic counts as live if the last message came within this time.
const RECENT: u64 = 20_000_000;

impl LatencyMeans {
    /// Called when delivery `number` begins. Returns the start time if this one is measured.
    pub(super) fn begin(&self, number: u64) -> Option<u64> {
        let every = if self.is_busy() { EVERY / 4 } else { EVERY };
        number.is_multiple_of(every).then(tick)
    }

    pub(super) fn end(&self, began: Option<u64>) {
        let Some(began) = began else { return };
        let now = tick();
        self.last.store(now, Ordering::Relaxed);

        let mean = if self.is_busy.load(Ordering::Relaxed) {
            &self.busy
        } else {
            &self.calm
        };

        let old = mean.load(Ordering::Relaxed);
        let took = now.saturating_sub(began).max(1);

        // Limits outliers, such as a delivery that the system has suspended.
        let new = if old == 0 {
            took * SCALE
        } else {
            old - old / SCALE + took.min(old / SCALE * 8 + 1)
        };

        mean.store(new, Ordering::Relaxed);
    }

    /// Notes that a replay begins or ends.
    pub(super) fn set_busy(&self, is_busy: bool) {
        if self.is_busy.swap(is_busy, Ordering::Relaxed) != is_busy && is_busy {
            self.busy
                .store(self.calm.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Relaxed)
    }

    /// The current means, if there is live traffic.
    pub(super) fn live(&self) -> Option<Live> {
        let is_recent = tick().saturating_sub(self.last.load(Ordering::Relaxed)) < RECENT;
        let calm = self.calm.load(Ordering::Relaxed);
        let now = self.busy.load(Ordering::Relaxed);
        (is_recent && calm > 0).then_some(Live { calm, now })
    }
}
