//! The *ceiling* of a run in memory: the throughput of the minimum work of a decision, which the limiter
//! cannot exceed. `binkit::alone` measures it in a loop.

use std::sync::atomic::{AtomicU64, Ordering};

use bench::{Keys, Rng};
use binkit::Part;
use clock::{Clock, PreciseClock};

/// The minimum work of a decision in memory: it reads the clock, and does a compare-and-swap on the number
/// of one key.
pub(crate) struct BareCounters {
    counters: Box<[AtomicU64]>,
    keys: Keys,
    clock: PreciseClock,
}

impl BareCounters {
    pub(crate) fn new(keys: &Keys) -> Self {
        let counters = (0..keys.count()).map(|_| AtomicU64::new(0)).collect();
        Self {
            counters,
            keys: keys.clone(),
            clock: PreciseClock::new(),
        }
    }
}

impl Part for BareCounters {
    type Input = u64;

    fn input(&self, rng: &mut Rng) -> u64 {
        self.keys.choose(rng)
    }

    async fn op(&self, key: &u64) -> bool {
        let now = self.clock.now().as_nanos();
        let Some(counter) = usize::try_from(*key).ok().and_then(|key| self.counters.get(key)) else {
            return false;
        };

        // Retries after lost races are part of the cost. The closure always returns `Some`, so this cannot
        // fail.
        let _ = counter.fetch_update(Ordering::AcqRel, Ordering::Relaxed, |old| Some(old.max(now)));
        true
    }
}
