use std::{fmt, str::FromStr};

use backends::Error;

/// The position of an entry in its partition. Later entries have greater ones. There are two numbers because
/// Redis has two; on other backends the first one is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64, pub u64);

/// The place of an entry: the receipt of an append, and the id of the entry for as long as the stream exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    /// The partition, from 0.
    pub partition: u32,
    /// The position in the partition.
    pub position: Position,
}

impl Place {
    /// A place in a partition with numbered entries.
    #[must_use]
    pub const fn numbered(partition: u32, number: u64) -> Self {
        Self {
            partition,
            position: Position(0, number),
        }
    }

    /// Returns whether this is the receipt of a record that gets its position after the commit of its
    /// transaction. The partition is final. The position is unique in the stream, but the record is delivered
    /// with another one. Only `PostgresStream::append_in` returns such places.
    #[must_use]
    pub const fn is_pending(&self) -> bool {
        self.position.0 == u64::MAX
    }

    #[cfg(feature = "tokio-postgres-0_7")]
    pub(crate) const fn pending(partition: u32, id: u64) -> Self {
        Self {
            partition,
            position: Position(u64::MAX, id),
        }
    }
}

impl Position {
    /// The next position.
    #[cfg(feature = "redis")]
    pub(crate) const fn next(self) -> Self {
        match self.1.checked_add(1) {
            Some(number) => Self(self.0, number),
            None => Self(self.0.saturating_add(1), 0),
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.partition, self.position)
    }
}

/// Reads what `Display` writes, such as `3/0-17`.
impl FromStr for Place {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        parse(text).ok_or_else(|| Error::never(format_args!("{text:?} is not a place, such as 3/0-17")))
    }
}

fn parse(text: &str) -> Option<Place> {
    let (partition, position) = text.split_once('/')?;
    let (high, low) = position.split_once('-')?;
    Some(Place {
        partition: partition.parse().ok()?,
        position: Position(high.parse().ok()?, low.parse().ok()?),
    })
}
