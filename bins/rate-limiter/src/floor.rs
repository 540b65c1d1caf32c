//! Measures the minimum cost of a decision: a reading of the clock, and a compare-and-swap in an array.

use std::sync::atomic::{AtomicU64, Ordering};

use bench::{Keys, Rng};
use binkit::Part;
use clock::{Clock, PreciseClock};

pub(crate) struct Slots {
    slots: Box<[AtomicU64]>,
    keys: Keys,
    clock: PreciseClock,
}

impl Slots {
    pub(crate) fn of(keys: &Keys) -> Self {
        let slots = (0..keys.count()).map(|_| AtomicU64::new(0)).collect();
        Self {
            slots,
            keys: keys.clone(),
            clock: PreciseClock::new(),
        }
    }
}

impl Part for Slots {
    type Input = u64;

    fn input(&self, rng: &mut Rng) -> u64 {
        self.keys.choose(rng)
    }

    async fn op(&self, key: &u64) -> bool {
        let now = self.clock.now().as_nanos();
        let Some(slot) = usize::try_from(*key).ok().and_then(|key| self.slots.get(key)) else {
            return false;
        };

        // Retries after lost races are part of the cost.
        let _ = slot.fetch_update(Ordering::AcqRel, Ordering::Relaxed, |old| Some(old.max(now)));
        true
    }
}
