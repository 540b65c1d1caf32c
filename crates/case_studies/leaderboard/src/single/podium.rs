//! Sends the leaders of a single board to followers, such as open pages.

use service::{Followed, Follower};

use crate::Score;

/// The leaders, for any number of followers: first all of them, then the places that changed.
///
/// ```
/// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
/// # runtime.block_on(async {
/// use service::Update;
/// use leaderboard::{Rank, Podium, Score};
///
/// let one = Score { participant: 1, points: 10 };
/// let two = Score { participant: 2, points: 20 };
/// let podium = Podium::default();
/// let mut follower = podium.follow();
/// podium.show(vec![one]);
/// assert_eq!(follower.next().await, Some(Update::State(vec![one].into())));
/// podium.show(vec![two, one]);
/// let ranks = vec![Rank { rank: 0, score: two }, Rank { rank: 1, score: one }];
/// assert_eq!(follower.next().await, Some(Update::Change(ranks.into())));
/// # });
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct Podium(Followed<Vec<Score>, Vec<Rank>>);

/// A place on the board, and the score that has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rank {
    /// The index in the list of leaders, from 0.
    pub rank: usize,
    /// The participant there, with the points.
    pub score: Score,
}

impl Podium {
    /// Sends the leaders to all followers if they changed; returns the places that changed.
    ///
    /// The list may be longer than the previous one, but not shorter, as on a [`Board`](crate::Board).
    pub fn show(&self, leaders: Vec<Score>) -> Vec<Rank> {
        let before = self.0.state().unwrap_or_default();

        let mut ranks = Vec::new();
        for (index, score) in leaders.iter().copied().enumerate() {
            if before.get(index) != Some(&score) {
                ranks.push(Rank { rank: index, score });
            }
        }

        if !ranks.is_empty() {
            self.0.advance(leaders, ranks.clone());
        }
        ranks
    }

    /// Adds a follower, which gets all leaders first.
    #[must_use]
    pub fn follow(&self) -> Follower<Vec<Score>, Vec<Rank>> {
        self.0.follow()
    }
}
