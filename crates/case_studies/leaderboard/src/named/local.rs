//! The stores that keep all boards in the memory of this process: [`MemoryStore`], and those on disk and on
//! Kafka.
//!
//! They differ only in how they keep commands, which is their [`Journal`]. This file makes a [`Store`] of
//! every journal: a change becomes a command, and a read goes to the [`State`].
//!
//! The commands that remove a board, a season, or a participant from given seasons do not depend on the time,
//! and pass `Time::default()`.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use backends::{Error, ErrorKind, Result};
use clock::Time;
use parking_lot::{Mutex, MutexGuard};

use super::{
    batch::check_id,
    command::{Command, Report},
    query::Query,
    requests::RequestId,
    state::{Outcome, State},
    store::{Capability, Store, check_board_name},
};
use crate::{Batch, BoardInfo, Matches, Options, Reported, Row, Seasons, Settings};

/// Applies commands to a [`State`] in their order.
pub(super) trait Journal: fmt::Debug + Send + Sync + 'static {
    fn capability(&self) -> Capability;

    /// Stores the encoded command, and then applies it. `op` names the operation in errors.
    fn execute(&self, op: &'static str, command: Vec<u8>) -> impl Future<Output = Result<Outcome>> + Send;

    /// Reads the state after all commands that were acknowledged.
    fn read<T>(&self, read: impl FnOnce(&mut State) -> T) -> Result<T>;

    fn health(&self) -> impl Future<Output = Result<()>> + Send;

    fn close(&self) -> impl Future<Output = Result<()>> + Send;
}

impl<J: Journal> Store for J {
    fn capability(&self) -> Capability {
        Journal::capability(self)
    }

    async fn save_with_options(
        &self,
        board: &str,
        settings: &Settings,
        options: &Options,
        now: Time,
    ) -> Result<bool> {
        settings.check(options, now)?;
        let command = Command::Save(settings.clone(), options.clone());
        execute_change(self, "save", board, command, now).await
    }

    async fn remove(&self, board: &str) -> Result<bool> {
        execute_change(self, "remove", board, Command::Remove, Time::default()).await
    }

    async fn boards(&self, after: &str, max: usize, now: Time) -> Result<Vec<BoardInfo>> {
        self.read(|state| state.boards(after, max, now))
    }

    async fn board(&self, board: &str, now: Time) -> Result<Option<BoardInfo>> {
        self.read(|state| state.board(board, now))
    }

    async fn report(
        &self,
        board: &str,
        points: &Batch,
        request: Option<&str>,
        now: Time,
    ) -> Result<Reported> {
        let command = Command::Report(Report {
            request: request.map(|id| RequestId::new(id, points)),
            decimals: points.decimals(),
            entries: points.as_bytes(),
        });

        match execute(self, "report", board, command, now).await? {
            Outcome::Reported(reported) => Ok(reported),
            _ => Err(unexpected_outcome()),
        }
    }

    async fn remove_participant(&self, board: &str, seasons: Seasons, id: &str) -> Result<bool> {
        check_id(id)?;
        let remove_from = |season| (Command::RemoveParticipantFrom { season, id }, Time::default());
        let (command, now) = match seasons {
            Seasons::At(now) => (Command::RemoveParticipant(id), now),
            Seasons::Number(season) => remove_from(Some(season)),
            Seasons::All => remove_from(None),
        };
        execute_change(self, "remove_participant", board, command, now).await
    }

    async fn remove_season(&self, board: &str, season: u32) -> Result<bool> {
        let command = Command::RemoveSeason(season);
        execute_change(self, "remove_season", board, command, Time::default()).await
    }

    async fn rows(&self, board: &str, season: u32, after: u64, max: usize) -> Result<Vec<Row>> {
        self.read(|state| state.rows(board, season, after, max))
    }

    async fn matching_rows(
        &self,
        board: &str,
        season: u32,
        query: &Query,
        after: u64,
        max: usize,
    ) -> Result<Matches> {
        let matches =
            self.read(|state| Some(state.table(board, season)?.matching_rows(query, after, max)))?;
        Ok(matches.unwrap_or_default())
    }

    async fn around(&self, board: &str, season: u32, id: &str, neighbours: usize) -> Result<Vec<Row>> {
        self.read(|state| state.around(board, season, id, neighbours))
    }

    async fn health(&self) -> Result<()> {
        Journal::health(self).await
    }

    async fn close(&self) -> Result<()> {
        Journal::close(self).await
    }
}

/// Executes a command, and turns a refusal into an error.
async fn execute(
    journal: &impl Journal,
    op: &'static str,
    board: &str,
    command: Command<'_>,
    now: Time,
) -> Result<Outcome> {
    check_board_name(board)?;

    match journal.execute(op, command.write(board, now)).await? {
        Outcome::Refused(conflict) => Err(conflict.into_error(Journal::capability(journal).backend, op)),
        outcome => Ok(outcome),
    }
}

/// Executes a command that creates or removes something, and returns whether it did.
async fn execute_change(
    journal: &impl Journal,
    op: &'static str,
    board: &str,
    command: Command<'_>,
    now: Time,
) -> Result<bool> {
    match execute(journal, op, board, command, now).await? {
        Outcome::Done { created_or_removed } => Ok(created_or_removed),
        _ => Err(unexpected_outcome()),
    }
}

#[cold]
fn unexpected_outcome() -> Error {
    Error::new(
        ErrorKind::Corrupt,
        "any",
        "execute",
        "the store returned an unexpected result for the command",
    )
}

/// Boards in the memory of this process. Clones share them.
///
/// A participant takes about 100 bytes per season, as in the stores on disk and on Kafka. These three stores
/// forget an expired request id only when the board gets a new one.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore {
    state: Arc<Mutex<State>>,
    is_closed: Arc<AtomicBool>,
}

impl MemoryStore {
    fn lock(&self, op: &'static str) -> Result<MutexGuard<'_, State>> {
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(Error::new(
                ErrorKind::Closed,
                "memory",
                op,
                "the boards were closed",
            ));
        }

        Ok(self.state.lock())
    }
}

impl Journal for MemoryStore {
    fn capability(&self) -> Capability {
        Capability::new("memory")
    }

    async fn execute(&self, op: &'static str, command: Vec<u8>) -> Result<Outcome> {
        let mut state = self.lock(op)?;

        // Stores that save the state number their commands, and the state remembers removals until they are
        // saved. This store saves nothing. So every command gets the number 0, and `mark_saved` drops the
        // removals at once.
        let outcome = state.apply(0, &command);
        state.mark_saved(0);
        outcome
    }

    fn read<T>(&self, read: impl FnOnce(&mut State) -> T) -> Result<T> {
        Ok(read(&mut *self.lock("read")?))
    }

    async fn health(&self) -> Result<()> {
        self.lock("health").map(drop)
    }

    async fn close(&self) -> Result<()> {
        self.is_closed.store(true, Ordering::Relaxed);
        Ok(())
    }
}
