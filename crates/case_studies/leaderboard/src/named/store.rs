//! The storage contract for named boards.

use std::{fmt, sync::Arc, time::Duration};

use backends::{BoxFuture, Error, Result};
use clock::Time;
use service::quote;

use super::query::Query;
use crate::{Batch, Matches, Options, Scoring, Season, Settings};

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
    /// Its options.
    pub options: Options,
}

/// Selects seasons of a board.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seasons {
    /// The season that is the present one at this time.
    At(Time),
    /// The season with this number.
    Number(u32),
    /// Every season.
    All,
}

/// A participant on a board.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The position in the table, from 1. Each occurs once; [`Ties`](crate::Ties) orders equal points.
    pub position: u64,
    /// One more than the number of participants who are ahead. By default, equal points share a rank: 1, 2,
    /// 2, 4.
    pub rank: u64,
    /// The id.
    pub id: Box<str>,
    /// The name, if one was reported.
    pub name: Option<Box<str>>,
    /// The points, in units of the last [decimal](Options::decimals).
    pub points: i64,
}

/// The result of a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the points may not have been counted"]
pub enum Reported {
    /// The points count, in the season with this number.
    Counted(u32),
    /// This request was counted before, so it changes nothing.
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
    /// a digit first. Methods that change a board return [`Invalid`](backends::ErrorKind::Invalid) for a name or an id
    /// that cannot exist.
    ///
    /// *The errors of the backend* are [`Unavailable`](backends::ErrorKind::Unavailable),
    /// [`Timeout`](backends::ErrorKind::Timeout) or [`Overloaded`](backends::ErrorKind::Overloaded) if the storage
    /// does not respond, [`Corrupt`](backends::ErrorKind::Corrupt) for data that this release cannot read, and
    /// [`Closed`](backends::ErrorKind::Closed) after [`close`](Self::close).
    ///
    /// [`open`](crate::open) has an example.
    pub trait Store: fmt::Debug + Send + Sync + 'static {
        /// Describes how the backend differs from others.
        fn capability(&self) -> Capability;

        /// Creates a board, or replaces its settings and options; returns whether it is new.
        ///
        /// Not cancel safe, but safe to repeat.
        ///
        /// # Errors
        ///
        /// [`Invalid`](backends::ErrorKind::Invalid) for a wrong name, for an end of the season before `now`, for
        /// too many decimals, and for both a calendar and a length of seasons;
        /// [`Conflict`](backends::ErrorKind::Conflict) if the board has had points, and their order or their decimals
        /// would change; the errors of the backend.
        fn save_with_options(
            &self,
            board: &str,
            settings: &Settings,
            options: &Options,
            now: Time,
        ) -> impl Future<Output = Result<bool>> + Send;

        /// Removes a board with all its seasons; returns whether it was there.
        ///
        /// Not cancel safe, but safe to repeat.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn remove(&self, board: &str) -> impl Future<Output = Result<bool>> + Send;

        /// Up to `max` boards in the order of their names, from the first one after `after`. Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn boards(
            &self,
            after: &str,
            max: usize,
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
        /// [`Conflict`](backends::ErrorKind::Conflict) if the batch has other decimals than the board; the errors of
        /// the backend.
        fn report(
            &self,
            board: &str,
            points: &Batch,
            request: Option<&str>,
            now: Time,
        ) -> impl Future<Output = Result<Reported>> + Send;

        /// Removes the points and the name of a participant from these seasons; returns whether there were any.
        ///
        /// Not cancel safe, but safe to repeat.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn remove_participant(
            &self,
            board: &str,
            seasons: Seasons,
            id: &str,
        ) -> impl Future<Output = Result<bool>> + Send;

        /// Up to `max` rows of the table of a season, starting after the position `after`. It is empty for a
        /// season or a board that does not exist. Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn rows(
            &self,
            board: &str,
            season: u32,
            after: u64,
            max: usize,
        ) -> impl Future<Output = Result<Vec<Row>>> + Send;

        /// Those of the [`rows`](Self::rows) that match `query`. [`Matches::next`] is `None` if the table had fewer than
        /// `max` rows to examine. Cancel safe.
        ///
        /// The default reads all of them, and then filters.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn matching_rows(
            &self,
            board: &str,
            season: u32,
            query: &Query,
            after: u64,
            max: usize,
        ) -> impl Future<Output = Result<Matches>> + Send {
            let rows = self.rows(board, season, after, max);
            let query = query.clone();

            async move {
                let mut rows = rows.await?;
                let next = (rows.len() == max).then_some(after.saturating_add(max as u64));
                rows.retain(|row| query.matches(&row.id, row.name.as_deref()));
                Ok(Matches { rows, next })
            }
        }

        /// The row of a participant, with up to `neighbours` rows before it and as many after it. It is empty
        /// if the participant has no points. Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn around(
            &self,
            board: &str,
            season: u32,
            id: &str,
            neighbours: usize,
        ) -> impl Future<Output = Result<Vec<Row>>> + Send;

        /// Removes the table of a season; returns whether it has had points. All seasons keep their numbers,
        /// and the present one goes on.
        ///
        /// Not cancel safe, but safe to repeat.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn remove_season(&self, board: &str, season: u32) -> impl Future<Output = Result<bool>> + Send;

        /// Checks that the backend responds. Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns an error if the backend cannot serve requests now.
        fn health(&self) -> impl Future<Output = Result<()>> + Send;

        /// Closes the store: later calls return [`Closed`](backends::ErrorKind::Closed). Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of the backend.
        fn close(&self) -> impl Future<Output = Result<()>> + Send;
    }
}

/// The object-safe twin of [`Store`], for a backend that is chosen at run time. Every type that implements
/// that one also implements this one.
// `backends::contract!` defines the macro `Store!`, which repeats the methods of the trait: `declared` with
// boxed futures, `boxed` as calls of `Store`, and `forwarded` as calls of `DynStore`.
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
pub(super) fn check_board_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    let begins_alphanumeric = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if begins_alphanumeric && name.len() <= 64 && name.bytes().all(is_allowed) {
        return Ok(());
    }

    let text = format!(
        "{} is not a valid name of a board: use 1 to 64 letters, digits, dots, dashes or _, \
         starting with a letter or a digit",
        quote(name)
    );
    Err(Error::permanent(text))
}
