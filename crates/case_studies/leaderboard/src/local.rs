//! Boards in the memory of this process, from where they are read. A journal may keep the changes.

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
    Batch, BoardInfo, Capability, Reported, Row, Settings, Store,
    batch::check_id,
    command::{Command, RequestId},
    state::{Outcome, State},
    store::check_board,
};

/// Applies commands to a [`State`] in their order.
pub(super) trait Journal: fmt::Debug + Send + Sync + 'static {
    fn capability(&self) -> Capability;

    /// Keeps the command, and then applies it.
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

    async fn save(&self, board: &str, settings: &Settings, now: Time) -> Result<bool> {
        check_board(board)?;
        settings.check(now)?;
        done(
            self.execute("save", Command::Save(settings.clone()).write(board, now))
                .await,
        )
    }

    async fn remove(&self, board: &str) -> Result<bool> {
        check_board(board)?;
        done(
            self.execute("remove", Command::Remove.write(board, Time::default()))
                .await,
        )
    }

    async fn boards(&self, after: &str, most: usize, now: Time) -> Result<Vec<BoardInfo>> {
        self.read(|state| state.boards(after, most, now))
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
        check_board(board)?;
        let request = request.map(|id| RequestId::new(id, points));

        let command = Command::Report {
            request,
            points: points.as_bytes(),
        }
        .write(board, now);

        match self.execute("report", command).await? {
            Outcome::Reported(reported) => Ok(reported),
            Outcome::Done(_) => Err(unlike()),
        }
    }

    async fn remove_participant(&self, board: &str, id: &str, now: Time) -> Result<bool> {
        check_board(board)?;
        check_id(id)?;

        done(
            self.execute(
                "remove_participant",
                Command::RemoveParticipant(id).write(board, now),
            )
            .await,
        )
    }

    async fn rows(&self, board: &str, season: u32, after: u64, most: usize) -> Result<Vec<Row>> {
        self.read(|state| state.rows(board, season, after, most))
    }

    async fn around(&self, board: &str, season: u32, id: &str, near: usize) -> Result<Vec<Row>> {
        self.read(|state| state.around(board, season, id, near))
    }

    async fn health(&self) -> Result<()> {
        Journal::health(self).await
    }

    async fn close(&self) -> Result<()> {
        Journal::close(self).await
    }
}

fn done(outcome: Result<Outcome>) -> Result<bool> {
    match outcome? {
        Outcome::Done(is) => Ok(is),
        Outcome::Reported(_) => Err(unlike()),
    }
}

#[cold]
fn unlike() -> Error {
    Error::new(
        ErrorKind::Corrupt,
        "any",
        "execute",
        "the command has an unexpected result",
    )
}

/// Boards in the memory of this process. Clones share them.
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
        let outcome = state.apply(0, &command);
        state.saved(0);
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
