//! [open]: crate::open
//! [store]: crate::backend::Store
//! [single]: crate::Leaderboard
//! [podium]: crate::Podium
//! [`docs/durability.md`]: #
//! [`replica.rs`]: ../src/leaderboard/single/replica.rs.html
#![doc = include_str!("../README.md")]
//!
//! # How a report travels
//!
//! The service reads the body of a request into a [`Batch`], and calls [`Store::report`](backend::Store::report).
//! A store in memory, on disk or on Kafka encodes the batch as a command, writes that to its journal or topic, and
//! applies it to the boards in memory, which are a pure function of all commands. The table of the present season
//! stores the points, and sorts them when it is read next. The store on Redis runs a script that does the same in a
//! sorted set. All stores share the rules for seasons, settings and ranks.
//!
//! On the single board, [`Leaderboard::raise`] stores the points of a participant, updates counters by points
//! and by blocks of points, and compares the score with the last of the leaders, where nearly every report
//! ends. [`Leaderboard::standing`] computes a rank from these counters.
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod backend;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod named;
mod single;

use std::fmt;

use backends::Result;
#[cfg(feature = "redis")]
pub use named::RedisStore;
#[cfg(feature = "disk")]
pub use named::disk::DiskStore;
#[cfg(feature = "http")]
pub use named::http;
#[cfg(feature = "kafka")]
pub use named::kafka::KafkaStore;
pub use named::{
    batch::{Batch, Entry, MAX_POINTS},
    calendar::{Calendar, Period},
    local::MemoryStore,
    open::open,
    search::{Matches, search},
    season::Season,
    settings::{Options, Scoring, Settings, Ties},
    store::{BoardInfo, DynStore, Reported, Row, Seasons},
};
#[cfg(feature = "redis")]
pub use single::RedisBoard;
#[cfg(feature = "http")]
pub use single::page;
pub use single::{
    memory::{Leaderboard, Limits},
    podium::{Podium, Rank},
    replica::{BusBoard, Replica},
};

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

/// A single board of participants with numbers, on any backend; [`Leaderboard`] has an example.
///
/// Among equal points, the participant with the higher number is listed first, and they share a rank.
pub trait Board: fmt::Debug + Send + Sync {
    /// Reports scores. A score counts if it is higher than the previous one of the participant.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) for a score that the board cannot hold, otherwise the error
    /// of the backend. It is safe to report all scores again, also after an error that leaves the outcome
    /// open.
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
