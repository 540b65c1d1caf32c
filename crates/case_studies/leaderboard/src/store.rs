//! The storage contract for named boards.

use std::{fmt, sync::Arc, time::Duration};

use backends::{BoxFuture, Error, Result};
use clock::Time;

use super::{Batch, Scoring, Season, Settings};

/// A board and its present season.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoardInfo {
    /// Its name.
    pub name: Box<str>,
    /// Its title; empty if it has none.
    pub title: Box<str>,
    /// How points add up.
    pub scoring: Scoring,
    /// The present season.
    pub season: Season,
    /// The length of the seasons after the present one.
    pub season_length: Option<Duration>,
    /// The number of participants in the present season.
    pub participants: u64,
}

/// A participant on a board.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// From 1, each once. Among equal points, the first id in the order of its bytes is ahead.
    pub place: u64,
    /// One more than the number of participants with more points, so equal points share a rank: 1, 2, 2, 4.
    pub rank: u64,
    /// The id.
    pub id: Box<str>,
    /// The name, if one was reported.
    pub name: Option<Box<str>>,
    /// The points.
    pub points: i64,
}

/// The result of a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reported {
    /// The points count, in the season with this number.
    Counted(u32),
    /// The same request was counted before, so this one changes nothing.
    Repeated,
    /// The id of the request belongs to a request with other points, so this one changes nothing.
    RequestDiffers,
    /// There is no such board.
    NoBoard,
}

backends::capability! {
    /// Describes how a backend differs from others.
    pub struct Capability {
        /// The name of the backend in errors.
        pub backend: &'static str,
        /// Whether acknowledged points survive a crash of the process and of the machine.
        pub durable: bool = false,
        /// Whether several processes may use the boards at the same time.
        pub shared: bool = false,
    }
}

backends::contract! {
    /// Stores named boards.
    ///
    /// The name of a board is part of its URL: 1 to 64 letters, digits, dots, dashes or `_`, with a letter or
    /// a digit first. All methods return the errors of the backend, and `Invalid` for arguments that no board
    /// can have.
    pub trait Store: fmt::Debug + Send + Sync + 'static {
        /// Describes how the backend differs from others.
        fn capability(&self) -> Capability;

        /// Creates a board, or changes its settings; returns whether it is new.
        ///
        /// Not cancel safe, but safe to repeat.
        ///
        /// # Errors
        ///
        /// `Invalid` for a wrong name, and for an end of the season before `now`; the errors of the backend.
        fn save(&self, board: &str, settings: &Settings, now: Time) -> impl Future<Output = Result<bool>> + Send;

        /// Removes a board with all its seasons; returns whether it was there.
        ///
        /// Not cancel safe, but safe to repeat.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn remove(&self, board: &str) -> impl Future<Output = Result<bool>> + Send;

        /// Up to `most` boards in the order of their names, from the first one after `after`. Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn boards(
            &self,
            after: &str,
            most: usize,
            now: Time,
        ) -> impl Future<Output = Result<Vec<BoardInfo>>> + Send;

        /// A board. Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn board(&self, board: &str, now: Time) -> impl Future<Output = Result<Option<BoardInfo>>> + Send;

        /// Reports points: all of them count, or none.
        ///
        /// A report with the id of an earlier `request` is not counted again, so it is safe to repeat a
        /// report with an id. The ids of a board are remembered for a day; backends that keep them in memory
        /// remember the last million.
        ///
        /// Not cancel safe: the points may count.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn report(
            &self,
            board: &str,
            points: &Batch,
            request: Option<&str>,
            now: Time,
        ) -> impl Future<Output = Result<Reported>> + Send;

        /// Removes a participant from the present season; returns whether it had points.
        ///
        /// Not cancel safe, but safe to repeat.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn remove_participant(
            &self,
            board: &str,
            id: &str,
            now: Time,
        ) -> impl Future<Output = Result<bool>> + Send;

        /// Up to `most` rows of the table of a season, from the first one after the place `after`. It is
        /// empty for a season or a board that does not exist. Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn rows(
            &self,
            board: &str,
            season: u32,
            after: u64,
            most: usize,
        ) -> impl Future<Output = Result<Vec<Row>>> + Send;

        /// The row of a participant, between up to `near` rows before and after it; nothing without points.
        /// Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn around(
            &self,
            board: &str,
            season: u32,
            id: &str,
            near: usize,
        ) -> impl Future<Output = Result<Vec<Row>>> + Send;

        /// Checks that the backend answers. Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns an error if the backend cannot serve requests now.
        fn health(&self) -> impl Future<Output = Result<()>> + Send;

        /// Closes the store: later calls return `Closed`. Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn close(&self) -> impl Future<Output = Result<()>> + Send;
    }
}

/// The object-safe twin of [`Store`], for a backend that is chosen at run time. Every type that implements
/// that one also implements this one.
pub trait DynStore: fmt::Debug + Send + Sync + 'static {
    Store!(declared);
}

impl<S: Store> DynStore for S {
    Store!(boxed);
}

impl Store for Arc<dyn DynStore> {
    Store!(forwarded);
}

/// Checks the name of a board.
pub(super) fn check_board(name: &str) -> Result<()> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    let begins_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if begins_well && name.len() <= 64 && name.bytes().all(is_legal) {
        return Ok(());
    }

    let text = format!(
        "{name:?} is not a valid name of a board: 1 to 64 letters, digits, dots, dashes or _, with a letter or a digit first"
    );
    Err(Error::never(text))
}
