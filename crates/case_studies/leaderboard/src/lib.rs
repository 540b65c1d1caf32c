//! Leaderboards: the points of millions of participants, their ranks, and live lists of the leaders.
//!
//! [`open`] opens **named boards** in memory, in a folder, on Redis or on Kafka. They have seasons,
//! participants with names, and points that add up or of which the highest count. `http` serves them, and
//! needs the feature `http`. The [`Store`] is the contract of their backends. A process that owns its boards
//! applies commands to a state (`state.rs`), after it has written them to a journal.
//!
//! The rest of this page is about a **single board** of participants with numbers, which takes millions of
//! updates a second in a process:
//!
//! | | |
//! |---|---|
//! | [`Leaderboard`] | in the memory of a process; accepts reports from many threads |
//! | `RedisBoard` | on one Redis server, or spread over a cluster; feature `redis` |
//! | [`BusBoard`], [`Replica`] | a copy in each process, built from reports on a bus that keeps them, such as Kafka |
//! | [`Podium`] | sends the leaders to followers: first all of them, then the changes |
//! | `page` | the same in a browser; feature `http` |
//!
//! [`Leaderboard::raise`] stores the points of a participant, updates counters by points and by blocks of
//! points, and compares the score with the last of the leaders, where nearly every report ends.
//! [`Leaderboard::standing`] computes a rank from these counters.
//!
//! The highest points ever reported for a participant count. Reports may therefore be repeated and arrive in
//! any order, and it is always safe to send them again after a time-out. To count points up, report the sum.
//!
//! Among equal points, the participant with the higher number is ahead, on every backend. Equal points share
//! a rank, and the next rank is skipped: 1, 2, 2, 4.
//!
//! ```
//! use leaderboard::{Leaderboard, Score, Shape, Standing};
//!
//! let board = Leaderboard::new(Shape { participants: 2_000_000, highest: 1_000_000, leaders: 20 })?;
//! board.raise(Score { participant: 7, points: 300 })?;
//! board.raise(Score { participant: 8, points: 500 })?;
//! board.raise(Score { participant: 7, points: 200 })?; // a late report changes nothing
//! assert_eq!(board.standing(7), Some(Standing { rank: 2, points: 300 }));
//! assert_eq!(board.leaders()[0], Score { participant: 8, points: 500 });
//! # Ok::<(), backends::Error>(())
//! ```

mod batch;
mod command;
mod counts;
#[cfg(feature = "disk")]
mod disk;
#[cfg(feature = "http")]
pub mod http;
mod id;
#[cfg(feature = "kafka")]
mod kafka;
mod leaders;
mod local;
mod memory;
mod open;
mod order;
#[cfg(feature = "http")]
pub mod page;
mod podium;
#[cfg(feature = "redis")]
mod redis;
mod replica;
mod requests;
mod season;
#[cfg_attr(
    not(any(feature = "disk", feature = "kafka")),
    expect(dead_code, reason = "boards with a journal use it")
)]
mod state;
mod store;
mod stored_settings;
mod table;

use std::fmt;

use backends::Result;
pub use batch::{Batch, Entry, HIGHEST_TOTAL};
#[cfg(feature = "disk")]
pub use disk::DiskStore;
#[cfg(feature = "kafka")]
pub use kafka::KafkaStore;
pub use local::MemoryStore;
pub use memory::{Leaderboard, Shape};
pub use open::open;
pub use podium::{Place, Podium};
pub use replica::{BusBoard, Replica};
pub use season::{Scoring, Season, Settings};
pub use store::{BoardInfo, Capability, DynStore, Reported, Row, Store};

#[cfg(feature = "redis")]
pub use self::redis::{RedisBoard, RedisStore};

/// The points of a participant. Scores are ordered as on the board: the greater one is ahead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Score {
    /// From 1; a participant without points is not on the board.
    pub points: u32,
    /// The number of the participant, from 0. The application maps numbers to names.
    pub participant: u32,
}

/// The rank and the points of a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// One more than the number of participants with more points.
    pub rank: u64,
    /// The points.
    pub points: u32,
}

/// A leaderboard on any backend.
pub trait Board: fmt::Debug + Send + Sync {
    /// Reports scores. A score counts if it is higher than the previous one of the participant.
    ///
    /// # Errors
    ///
    /// `Invalid` for a score that the board cannot hold, otherwise the error of the backend. It is safe to
    /// report all scores again, also after an error that leaves the outcome open.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have reported all, some or none of the scores.
    fn report(&self, scores: &[Score]) -> impl Future<Output = Result<()>> + Send;

    /// The leaders, the first one first: as many as the board was created for. Cancel safe.
    ///
    /// # Errors
    ///
    /// The error of the backend.
    fn leaders(&self) -> impl Future<Output = Result<Vec<Score>>> + Send;

    /// The rank and the points of a participant; `None` without points. Cancel safe.
    ///
    /// # Errors
    ///
    /// The error of the backend.
    fn standing(&self, participant: u32) -> impl Future<Output = Result<Option<Standing>>> + Send;

    /// The number of participants with points. Cancel safe.
    ///
    /// # Errors
    ///
    /// The error of the backend.
    fn ranked(&self) -> impl Future<Output = Result<u64>> + Send;
}
