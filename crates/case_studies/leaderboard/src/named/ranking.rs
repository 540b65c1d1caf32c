//! The rules for the order and the ranks of a table, which all stores share.
//!
//! A store sorts by *merit*: the points, or their negative on a board where the lowest points win. So a
//! higher merit is always ahead. A *place* is a position in that order, from 1; a *rank* may be shared.

use backends::{Error, ErrorKind, Retry};

use crate::{Options, Scoring, Ties};

/// The settings that give stored points their meaning and their order. They cannot change while a board has
/// points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ranking {
    is_lowest_ahead: bool,
    pub(crate) ties: Ties,
    pub(crate) decimals: u8,
}

impl Ranking {
    pub(crate) fn new(scoring: Scoring, options: &Options) -> Self {
        Self {
            is_lowest_ahead: scoring == Scoring::Lowest,
            ties: options.ties,
            decimals: options.decimals,
        }
    }

    pub(crate) const fn merit(self, points: i64) -> i64 {
        if self.is_lowest_ahead {
            points.saturating_neg()
        } else {
            points
        }
    }

    pub(crate) const fn points(self, merit: i64) -> i64 {
        // The conversion is its own inverse.
        self.merit(merit)
    }

    /// Begins to number consecutive rows. `offset` rows precede them, of which `with_more_merit` have more
    /// merit than the first.
    pub(crate) const fn numbering(self, offset: u64, with_more_merit: u64) -> Numbering {
        Numbering {
            ties: self.ties,
            position: offset,
            rank: with_more_merit + 1,
            merit: None,
        }
    }
}

/// Gives consecutive rows their places and ranks.
pub(crate) struct Numbering {
    ties: Ties,
    /// The place of the previous row.
    position: u64,
    /// The rank of the previous row. Before the first row, the rank that this one has if ties are shared.
    rank: u64,
    /// The merit of the previous row; `None` before the first.
    merit: Option<i64>,
}

impl Numbering {
    /// The place and the rank of the next row.
    pub(crate) fn next(&mut self, merit: i64) -> (u64, u64) {
        self.position += 1;

        let previous = self.merit.replace(merit);
        let has_new_merit = previous.is_some_and(|previous| previous != merit);
        if has_new_merit || self.ties == Ties::Earlier {
            self.rank = self.position;
        }

        (self.position, self.rank)
    }
}

/// A change that would give points another meaning than they had, and is therefore refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conflict {
    /// New settings have another [`Ranking`], and the board has points.
    RankingIsFixed,
    /// A batch has other decimals than the board, which has these.
    Decimals(u8),
}

impl Conflict {
    pub(crate) fn into_error(self, backend: &'static str, op: &'static str) -> Error {
        let message = match self {
            Self::RankingIsFixed => {
                "the number of decimals, the rule for ties and the sort order cannot change once a \
                 board has had points; remove its seasons first, or create another board"
                    .to_owned()
            }
            Self::Decimals(decimals) => {
                format!("the batch must use the board's number of decimals, which is {decimals}")
            }
        };

        Error::new(ErrorKind::Conflict, backend, op, message).with_retry(Retry::Never)
    }
}
