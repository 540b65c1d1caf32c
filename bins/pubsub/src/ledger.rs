//! The number of messages that each publisher has published on each topic.

use std::sync::atomic::{AtomicU64, Ordering};

use pubsub::{Result, Retry};

/// One row for each publisher, with a count for each topic.
#[derive(Debug)]
pub(crate) struct Ledger {
    rows: Box<[Row]>,
}

/// The counts of one publisher, by topic. Only that publisher writes them, so a load and a store can replace
/// an atomic addition.
type Row = Box<[Count]>;

#[derive(Debug, Default)]
struct Count {
    /// Messages that may have been published.
    begun: AtomicU64,
    /// Messages that certainly were.
    confirmed: AtomicU64,
}

/// The minimum and the maximum number of messages that a subscriber can have. The difference is the number of
/// messages whose publishing had an unknown outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) min: u64,
    pub(crate) max: u64,
}

impl Ledger {
    pub(crate) fn new(publishers: usize, topics: usize) -> Self {
        let new_row = |_| (0..topics).map(|_| Count::default()).collect();
        Self {
            rows: (0..publishers).map(new_row).collect(),
        }
    }

    /// Counts a message that is about to be published, and returns its number.
    pub(crate) fn begin(&self, publisher: usize, topic: usize) -> u64 {
        let begun = &self.rows[publisher][topic].begun;
        let number = begun.load(Ordering::Relaxed) + 1;
        begun.store(number, Ordering::Release);
        number
    }

    /// Records whether a message was published. A message with an unknown outcome stays begun and
    /// unconfirmed. The number of one that was surely not published is used again, if it is the last.
    pub(crate) fn end(&self, publisher: usize, topic: usize, number: u64, result: &Result<()>) {
        let Count { begun, confirmed } = &self.rows[publisher][topic];
        match result {
            Ok(()) => confirmed.store(confirmed.load(Ordering::Relaxed) + 1, Ordering::Release),
            Err(error) if error.retry() == Retry::Ambiguous => {}
            Err(_) if begun.load(Ordering::Relaxed) == number => begun.store(number - 1, Ordering::Release),
            // Later messages have begun, so this number cannot be reused. It stays counted as uncertain.
            Err(_) => {}
        }
    }

    /// The messages of one publisher on one topic.
    pub(crate) fn bounds(&self, publisher: usize, topic: usize) -> Bounds {
        self.rows[publisher][topic].bounds()
    }

    /// All messages.
    pub(crate) fn sum(&self) -> Bounds {
        self.rows.iter().flatten().map(Count::bounds).sum()
    }

    pub(crate) fn publishers(&self) -> usize {
        self.rows.len()
    }
}

impl Count {
    fn bounds(&self) -> Bounds {
        // A message is begun before it is confirmed. Reading `confirmed` first therefore keeps `min` from
        // exceeding `max`.
        let min = self.confirmed.load(Ordering::Acquire);
        let max = self.begun.load(Ordering::Acquire);
        Bounds { min, max }
    }
}

impl std::iter::Sum for Bounds {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            min: sum.min + one.min,
            max: sum.max + one.max,
        })
    }
}
