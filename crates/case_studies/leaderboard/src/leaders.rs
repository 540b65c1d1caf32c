//! The leaders of a board.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::Score;

/// The list is exact: points never decrease, so only a report of their own brings participants into it.
#[derive(Debug)]
pub(super) struct Leaders {
    most: usize,
    /// The first one first.
    best: Mutex<Vec<Score>>,
    /// The last leader once the list is full: nearly every report ends at this comparison.
    last: AtomicU64,
}

impl Leaders {
    pub(super) fn new(most: usize) -> Self {
        Self {
            most,
            best: Mutex::new(Vec::with_capacity(most + 1)),
            last: AtomicU64::new(0),
        }
    }

    /// Enters a score; returns whether the leaders changed.
    #[inline]
    pub(super) fn offer(&self, score: Score) -> bool {
        pack(score) > self.last.load(Ordering::Relaxed) && self.enter(score)
    }

    pub(super) fn list(&self) -> Vec<Score> {
        self.best.lock().clone()
    }

    #[cold]
    fn enter(&self, score: Score) -> bool {
        let mut best = self.best.lock();
        if let Some(place) = best
            .iter()
            .position(|known| known.participant == score.participant)
        {
            if best[place] >= score {
                return false;
            }
            best.remove(place);
        }

        let place = best.partition_point(|known| *known > score);
        best.insert(place, score);
        best.truncate(self.most);

        if let Some(last) = best.get(self.most - 1) {
            self.last.store(pack(*last), Ordering::Relaxed);
        }
        place < self.most
    }
}

/// Packs a score into a number with the same order.
fn pack(score: Score) -> u64 {
    u64::from(score.points) << 32 | u64::from(score.participant)
}
