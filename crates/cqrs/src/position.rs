//! Positions of events, and checkpoints.
//!
//! A store is split into shards, each with a log whose events are numbered from 1. A [`Position`] names
//! one event. A [`Checkpoint`] has a position for each shard, and so says how much of a store was seen.

use std::{fmt, str::FromStr};

use backends::{Error, ErrorKind, Result};

/// The position of an event in its shard's log. A write returns its position, and you can pass that to any view to
/// wait until the write is visible there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Position {
    /// The shard that contains the event.
    pub shard: u32,
    /// The event's sequence number in the shard's log, starting at 1. The number 0 means "before the first event".
    pub number: u64,
}

/// A position for each shard, which marks all events up to that position as seen.
///
/// Readers use a checkpoint to track their progress. A client can collect the positions of its writes in a checkpoint,
/// and pass it to later reads to be sure that they include those writes.
///
/// A checkpoint converts to and from a string such as `3:1202,7:99`, so you can send it in a header or a cookie.
///
/// ```
/// use cqrs::{Checkpoint, Position};
///
/// // Parse the client's header, add the position of a new write, and send the result back.
/// let mut written: Checkpoint = "3:1202".parse()?;
/// written.advance(Position { shard: 7, number: 99 });
/// assert_eq!(written.to_string(), "3:1202,7:99");
/// # Ok::<(), cqrs::Error>(())
/// ```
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

    /// Returns the number of the last event seen in `shard`, or 0 if none was seen.
    #[must_use]
    pub fn at(&self, shard: u32) -> u64 {
        self.seen.get(shard as usize).copied().unwrap_or(0)
    }

    /// Returns whether the checkpoint stands for a single write.
    pub(crate) const fn is_single_write(&self) -> bool {
        self.is_single_write
    }

    /// Marks the event at `position` and all earlier events in its shard as seen. Does nothing if the shard number is
    /// [`MAX_SHARDS`](Self::MAX_SHARDS) or higher.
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

    /// Merges `other` into this checkpoint, keeping the later position for each shard.
    pub fn merge(&mut self, other: &Self) {
        for position in other.positions() {
            self.advance(position);
        }
    }

    /// Returns whether this checkpoint is at or past `other` in every shard.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other
            .positions()
            .all(|position| self.at(position.shard) >= position.number)
    }

    /// Returns an iterator over the last position seen in each shard. Shards in which no event was seen are skipped.
    pub fn positions(&self) -> impl Iterator<Item = Position> {
        let all = (0_u32..)
            .zip(&self.seen)
            .map(|(shard, &number)| Position { shard, number });
        all.filter(|position| position.number > 0)
    }

    /// Returns the total number of events seen, across all shards.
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

/// Two checkpoints are equal if they have the same positions, regardless of how they were created.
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

/// Parses a checkpoint such as `3:1202,7:99`. Parsing is cheap for any input, so the string can come from an untrusted
/// client.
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
                "invalid checkpoint: expected shard:number pairs, such as 3:1202,7:99",
            )
        })
    }
}
