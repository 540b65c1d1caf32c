//! The points of all participants in a plain list, with which each board that is shown is compared.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    sync::atomic::{AtomicU32, Ordering},
};

use leaderboard::Score;

/// The points of all participants.
pub(crate) struct Game(Box<[AtomicU32]>);

/// The most points that a participant can have.
pub(crate) const MAX_POINTS: u32 = 1 << 26;

impl Game {
    pub(crate) fn new(participants: u32) -> Self {
        Self((0..participants).map(|_| AtomicU32::new(0)).collect())
    }

    /// Adds points to a participant, and returns the new score.
    pub(crate) fn win(&self, participant: u32, points: u32) -> Score {
        let before = self.0[participant as usize].fetch_add(points, Ordering::Relaxed);
        let points = before.saturating_add(points).min(MAX_POINTS);
        // Undo the excess, so that the counter cannot overflow.
        if points == MAX_POINTS {
            self.0[participant as usize].store(MAX_POINTS, Ordering::Relaxed);
        }
        Score { points, participant }
    }

    pub(crate) fn points(&self) -> impl ExactSizeIterator<Item = u32> {
        self.0.iter().map(|points| points.load(Ordering::Relaxed))
    }
}

/// The best scores, found by looking at each participant.
pub(crate) fn leaders(points: impl Iterator<Item = u32>, count: usize) -> Vec<Score> {
    // A heap with the worst of the best scores on top.
    let mut best = BinaryHeap::with_capacity(count + 1);
    let mut worst_of_best = Score::default();
    for (participant, points) in (0..).zip(points) {
        let score = Score { points, participant };
        let is_too_low = best.len() == count && score < worst_of_best;
        if points == 0 || is_too_low {
            continue;
        }

        best.push(Reverse(score));
        if best.len() > count {
            best.pop();
        }
        if let Some(Reverse(worst)) = best.peek() {
            worst_of_best = *worst;
        }
    }

    best.into_sorted_vec()
        .into_iter()
        .map(|Reverse(score)| score)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_are_sorted_by_points() {
        let points = [3, 0, 9, 9, 1, 4];
        let best = |count| {
            leaders(points.into_iter(), count)
                .into_iter()
                .map(|score| score.participant)
                .collect::<Vec<_>>()
        };

        // At equal points, the higher index comes first. A participant without points is never listed.
        assert_eq!(best(3), [3, 2, 5]);
        assert_eq!(best(9), [3, 2, 5, 0, 4]);
    }
}
