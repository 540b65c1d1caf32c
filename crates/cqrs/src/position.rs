//! Positions of events, and tokens of how much was seen.

use std::{fmt, str::FromStr};

use backends::{Error, ErrorKind, Result};

/// The position of an event in the log of its shard. A write returns it, and a read on any view can wait for
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Position {
    /// The shard.
    pub shard: u32,
    /// The number of the event in the log, from 1. Zero precedes the first event.
    pub number: u64,
}

/// The last position that was seen in each shard. A client passes it from its writes to its reads, and
/// readers use it as a checkpoint.
///
/// Its text fits into a header or a cookie: `3:1202,7:99`.
#[derive(Clone, Debug, Default)]
pub struct Token {
    seen: Vec<u64>,
    /// Whether it was made from a single position. Otherwise it may stand for any number of writes up to its
    /// positions.
    is_one: bool,
}

impl Token {
    /// The most shards that a store can have.
    pub const MOST_SHARDS: u32 = 1_024;

    /// The number of the last event that was seen in a shard; 0 for none.
    #[must_use]
    pub fn at(&self, shard: u32) -> u64 {
        self.seen.get(shard as usize).copied().unwrap_or(0)
    }

    /// Returns whether the token stands for a single write.
    pub(crate) const fn is_one(&self) -> bool {
        self.is_one
    }

    /// Marks `position` as seen, with all events before it in its shard. Ignores shards beyond
    /// [`MOST_SHARDS`](Self::MOST_SHARDS).
    pub fn see(&mut self, position: Position) {
        let Position { shard, number } = position;
        self.is_one = false;

        if shard >= Self::MOST_SHARDS || number <= self.at(shard) {
            return;
        }

        let shard = shard as usize;
        if self.seen.len() <= shard {
            self.seen.resize(shard + 1, 0);
        }
        self.seen[shard] = number;
    }

    /// Marks everything as seen that `other` has seen.
    pub fn merge(&mut self, other: &Self) {
        other.positions().for_each(|position| self.see(position));
    }

    /// Returns whether this token has seen everything that `other` has seen.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other
            .positions()
            .all(|position| self.at(position.shard) >= position.number)
    }

    /// The last position that was seen in each shard.
    pub fn positions(&self) -> impl Iterator<Item = Position> {
        let all = (0_u32..)
            .zip(&self.seen)
            .map(|(shard, &number)| Position { shard, number });
        all.filter(|position| position.number > 0)
    }

    /// The number of events that were seen in all shards.
    #[must_use]
    pub fn total(&self) -> u64 {
        // A token may come from a client, with any numbers.
        self.seen
            .iter()
            .fold(0, |total, number| total.saturating_add(*number))
    }
}

impl From<Position> for Token {
    fn from(position: Position) -> Self {
        let mut token = Self::default();
        token.see(position);
        token.is_one = true;
        token
    }
}

impl PartialEq for Token {
    fn eq(&self, other: &Self) -> bool {
        self.seen == other.seen
    }
}

impl Eq for Token {}

impl FromIterator<Position> for Token {
    fn from_iter<I: IntoIterator<Item = Position>>(positions: I) -> Self {
        let mut token = Self::default();
        positions.into_iter().for_each(|position| token.see(position));
        token
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.shard, self.number)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.positions().enumerate().try_for_each(|(i, position)| {
            let comma = if i == 0 { "" } else { "," };
            write!(f, "{comma}{position}")
        })
    }
}

/// Parses a token. The text may come from any client, so parsing is cheap for every input.
impl FromStr for Token {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let position = |part: &str| {
            let (shard, number) = part.split_once(':')?;
            let shard = shard.parse().ok()?;
            let number = number.parse().ok()?;
            (shard < Self::MOST_SHARDS).then_some(Position { shard, number })
        };

        let parts = text.split(',').filter(|part| !part.is_empty());
        parts.map(position).collect::<Option<Self>>().ok_or_else(|| {
            Error::new(
                ErrorKind::Invalid,
                "token",
                "parse",
                "a token looks like 3:1202,7:99",
            )
        })
    }
}
