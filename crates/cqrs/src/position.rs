//! Positions of events, and checkpoints.
//!
//! A store is split into shards, each with a log whose events are numbered from 1. A [`Position`] names
//! one event. A [`Checkpoint`] has a position for each shard, and so says how much of a store was seen.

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
/// As a string, it fits into a header or a cookie, for example `3:1202,7:99`.
#[derive(Clone, Debug, Default)]
pub struct Checkpoint {
    /// The last number seen, indexed by shard. Shards beyond the end count as 0.
    seen: Vec<u64>,
    /// Whether it was made from a single position. Otherwise it may stand for any number of writes up to its
    /// positions.
    is_single_write: bool,
}

impl Position {
    /// The next position in the same log.
    pub(crate) const fn next(self) -> Self {
        Self {
            number: self.number.saturating_add(1),
            ..self
        }
    }
}

impl Checkpoint {
    /// The maximum number of shards that a store can have.
    pub const MAX_SHARDS: u32 = 1_024;

    /// The number of the last event that was seen in a shard; 0 for none.
    #[must_use]
    pub fn at(&self, shard: u32) -> u64 {
        self.seen.get(shard as usize).copied().unwrap_or(0)
    }

    /// Returns whether the checkpoint stands for a single write.
    pub(crate) const fn is_single_write(&self) -> bool {
        self.is_single_write
    }

    /// Marks `position` as seen, with all events before it in its shard. Ignores shards beyond
    /// [`MAX_SHARDS`](Self::MAX_SHARDS).
    pub fn advance(&mut self, position: Position) {
        let Position { shard, number } = position;
        self.is_single_write = false;

        if shard >= Self::MAX_SHARDS || number <= self.at(shard) {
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
        for position in other.positions() {
            self.advance(position);
        }
    }

    /// Returns whether this checkpoint has seen everything that `other` has seen.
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
        // A checkpoint may come from a client, with any numbers.
        self.seen
            .iter()
            .fold(0, |total, number| total.saturating_add(*number))
    }
}

impl From<Position> for Checkpoint {
    fn from(position: Position) -> Self {
        let mut checkpoint = Self::default();
        checkpoint.advance(position);
        checkpoint.is_single_write = true;
        checkpoint
    }
}

/// Compares only the positions, and not how the checkpoint was made.
impl PartialEq for Checkpoint {
    fn eq(&self, other: &Self) -> bool {
        self.seen == other.seen
    }
}

impl Eq for Checkpoint {}

impl FromIterator<Position> for Checkpoint {
    fn from_iter<I: IntoIterator<Item = Position>>(positions: I) -> Self {
        let mut checkpoint = Self::default();
        for position in positions {
            checkpoint.advance(position);
        }
        checkpoint
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.shard, self.number)
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, position) in self.positions().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{position}")?;
        }
        Ok(())
    }
}

/// Parses a checkpoint. The text may come from any client, so parsing is cheap for every input.
impl FromStr for Checkpoint {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let position = |part: &str| {
            let (shard, number) = part.split_once(':')?;
            let shard = shard.parse().ok()?;
            let number = number.parse().ok()?;
            (shard < Self::MAX_SHARDS).then_some(Position { shard, number })
        };

        let parts = text.split(',').filter(|part| !part.is_empty());
        parts.map(position).collect::<Option<Self>>().ok_or_else(|| {
            Error::new(
                ErrorKind::Invalid,
                "token",
                "parse",
                "invalid checkpoint: a token looks like 3:1202,7:99",
            )
        })
    }
}
