//! The *ceiling* of a run in memory, a throughput that the report compares it with.

use std::sync::atomic::{AtomicU32, Ordering};

use bench::Rng;
use binkit::Part;
use leaderboard::Score;

use crate::game::MAX_POINTS;

/// The ceiling for a board in memory: it only stores points, which every board has to do.
pub(crate) struct BarePoints(pub(crate) Box<[AtomicU32]>);

impl Part for BarePoints {
    type Input = Score;

    fn input(&self, rng: &mut Rng) -> Score {
        let participant = rng.below(self.0.len() as u64) as u32;
        let points = rng.below(MAX_POINTS.into()) as u32;
        Score { points, participant }
    }

    async fn op(&self, score: &Score) -> bool {
        self.0[score.participant as usize].fetch_max(score.points, Ordering::Relaxed);
        true
    }
}
