//! The single board in the memory of a process.
//!
//! It has three parts: the points of each participant, [`Counts`] of the participants by their points, from
//! which a rank follows, and the short list of [`Leaders`].

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use backends::{Error, ErrorKind, Result};

use super::{counts::Counts, leaders::Leaders};
use crate::{Board, Score, Standing};

/// The limits of a board. It takes 4 bytes for each participant, and up to 4 for each number of points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The number of participants; they are numbered from 0.
    pub participants: u32,
    /// The highest number of points, up to 2^28.
    pub highest: u32,
    /// The length of the list of leaders, up to 1,000.
    pub leaders: usize,
}

/// A board in the memory of a process. Any number of threads can report to it at once; only a change of the
/// leaders takes a lock.
///
/// A rank may or may not include reports that are in progress.
///
/// ```
/// use leaderboard::{Leaderboard, Limits, Score, Standing};
///
/// let board = Leaderboard::new(Limits { participants: 2_000_000, highest: 1_000_000, leaders: 20 })?;
/// board.raise(Score { participant: 7, points: 300 })?;
/// board.raise(Score { participant: 8, points: 500 })?;
/// board.raise(Score { participant: 7, points: 200 })?; // a late report changes nothing
/// assert_eq!(board.standing(7), Some(Standing { rank: 2, points: 300 }));
/// assert_eq!(board.leaders()[0], Score { participant: 8, points: 500 });
/// # Ok::<(), backends::Error>(())
/// ```
pub struct Leaderboard {
    limits: Limits,
    points: Box<[AtomicU32]>,
    counts: Counts,
    leaders: Leaders,
}

const MAX_POINTS: u32 = 1 << 28;
const MAX_LEADERS: usize = 1_000;

impl Leaderboard {
    /// Creates an empty board.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if a limit is zero or too high, or if there is not enough memory.
    pub fn new(limits: Limits) -> Result<Self> {
        let Limits {
            participants,
            highest,
            leaders,
        } = limits;

        let error = |text: &str| Error::new(ErrorKind::Invalid, "memory", "new", text);
        let is_valid =
            participants > 0 && (1..=MAX_POINTS).contains(&highest) && (1..=MAX_LEADERS).contains(&leaders);
        if !is_valid {
            let text = "a board needs at least 1 participant, a highest score from 1 to 2^28, and 1 to 1,000 leaders";
            return Err(error(text));
        }

        let points = bytemuck::allocation::try_zeroed_slice_box(participants as usize).ok();
        let (Some(points), Some(counts)) = (points, Counts::new(highest)) else {
            return Err(error("there is not enough memory for such a board"));
        };

        Ok(Self {
            limits,
            points,
            counts,
            leaders: Leaders::new(leaders),
        })
    }

    /// Reports a score, which counts if it is higher than the previous one of the participant. Returns
    /// whether the leaders changed.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for a participant or a number of points beyond the limits of the
    /// board.
    #[inline]
    pub fn raise(&self, score: Score) -> Result<bool> {
        let Some(points) = self.points.get(score.participant as usize) else {
            return Err(self.out_of_limits(score));
        };

        if score.points > self.limits.highest {
            return Err(self.out_of_limits(score));
        }

        // Most reports do not raise the points, and need no write.
        if points.load(Ordering::Relaxed) >= score.points {
            return Ok(false);
        }

        // Another thread may have raised the points since the load.
        let previous = points.fetch_max(score.points, Ordering::Relaxed);
        if previous >= score.points {
            return Ok(false);
        }

        self.counts.change(previous, score.points);
        Ok(self.leaders.offer(score))
    }

    /// The rank and the points of a participant; `None` without points.
    #[must_use]
    pub fn standing(&self, participant: u32) -> Option<Standing> {
        let points = self.points.get(participant as usize)?.load(Ordering::Relaxed);
        (points > 0).then(|| Standing {
            rank: self.counts.above(points) + 1,
            points,
        })
    }

    /// The leaders, the first one first.
    #[must_use]
    pub fn leaders(&self) -> Vec<Score> {
        self.leaders.list()
    }

    /// The number of participants with points.
    #[must_use]
    pub fn ranked(&self) -> u64 {
        // A participant without points is not ranked.
        self.counts.above(0)
    }

    #[cold]
    fn out_of_limits(&self, score: Score) -> Error {
        let Limits {
            participants,
            highest,
            ..
        } = self.limits;

        let Score { points, participant } = score;
        let text = format!(
            "participant {participant} or the score {points} is out of range: the board allows {participants} participants and up to {highest} points"
        );
        Error::new(ErrorKind::Invalid, "memory", "report", text)
    }
}

impl Board for Leaderboard {
    async fn report(&self, scores: &[Score]) -> Result<()> {
        scores.iter().try_for_each(|score| self.raise(*score).map(drop))
    }

    // This and the next two call the synchronous methods of the same name, which take precedence.
    async fn leaders(&self) -> Result<Vec<Score>> {
        Ok(self.leaders())
    }

    async fn standing(&self, participant: u32) -> Result<Option<Standing>> {
        Ok(self.standing(participant))
    }

    async fn ranked(&self) -> Result<u64> {
        Ok(self.ranked())
    }
}

/// Lets several parts of a service share a board.
impl<B: Board> Board for Arc<B> {
    // This is not an `async fn`, which would wrap the board's future in another. That costs as much as a
    // report in memory.
    fn report(&self, scores: &[Score]) -> impl Future<Output = Result<()>> + Send {
        (**self).report(scores)
    }

    async fn leaders(&self) -> Result<Vec<Score>> {
        Board::leaders(&**self).await
    }

    async fn standing(&self, participant: u32) -> Result<Option<Standing>> {
        Board::standing(&**self, participant).await
    }

    async fn ranked(&self) -> Result<u64> {
        Board::ranked(&**self).await
    }
}

backends::impl_debug!(Leaderboard { limits });
