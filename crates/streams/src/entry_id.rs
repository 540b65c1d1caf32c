//! The id of an entry: its partition, and its position there.

use std::{fmt, str::FromStr};

use backends::{__private::quote, Error};

/// The position of a record in its partition. Later records have greater positions. There are two numbers because
/// Redis ids have two parts. On other backends, the first is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64, pub u64);

/// The id of a record, as returned by an append. It does not change for as long as the stream exists.
///
/// ```
/// let id: streams::EntryId = "3/0-17".parse()?;
/// assert_eq!(id, streams::EntryId::at_offset(3, 17));
/// # Ok::<_, streams::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The partition number, starting at 0.
    pub partition: u32,
    /// The position in the partition.
    pub position: Position,
}

impl EntryId {
    /// Creates an id from a partition and an offset, for backends that identify entries by a single number.
    #[must_use]
    pub const fn at_offset(partition: u32, offset: u64) -> Self {
        Self {
            partition,
            position: Position(0, offset),
        }
    }

    /// The offset of an id that [`at_offset`](Self::at_offset) has made.
    pub(crate) const fn offset(&self) -> u64 {
        self.position.1
    }

    /// Returns whether this is a provisional id, for a record that gets its position after its transaction commits.
    ///
    /// The partition of a provisional id is final. Its position is unique in the stream, but differs from the
    /// position that consumers will see. Only `PostgresStream` returns such ids: from `append_in` and `append_tx`, and
    /// when it lists records that are still pending, such as those from `enqueue_tx`.
    #[must_use]
    pub const fn is_pending(&self) -> bool {
        self.position.0 == u64::MAX
    }

    /// The id of a record that has no position yet. `u64::MAX` as the first number marks it.
    #[cfg(feature = "postgres")]
    pub(crate) const fn pending(partition: u32, id: u64) -> Self {
        Self {
            partition,
            position: Position(u64::MAX, id),
        }
    }
}

impl Position {
    /// The next position.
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

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.partition, self.position)
    }
}

/// Parses the `Display` format, such as `3/0-17`.
impl FromStr for EntryId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        parse(text).ok_or_else(|| {
            Error::permanent(format_args!(
                "{} is not an entry id: expected an id such as 3/0-17",
                quote(text)
            ))
        })
    }
}

fn parse(text: &str) -> Option<EntryId> {
    let (partition, position) = text.split_once('/')?;
    let (high, low) = position.split_once('-')?;
    Some(EntryId {
        partition: partition.parse().ok()?,
        position: Position(high.parse().ok()?, low.parse().ok()?),
    })
}
