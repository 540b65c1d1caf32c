//! Boards in a directory of this machine, in SQLite.
//!
//! Each command is appended to the table `leaderboard_journal`, and then applied to the [`State`] in memory.
//! When the journal is long, a *checkpoint* saves the changed parts of the state in `leaderboard_parts`, and
//! truncates the journal. A start loads the parts, and replays the journal.
//!
//! A *part* is the settings of a board, under season 0, or the table of one of its seasons. It is stored as
//! numbered blocks. Commands are numbered by their rows in the journal.

use std::{
    collections::VecDeque,
    fs::File,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use backends::{__private::disk::rusqlite, Disk, Error, ErrorKind, Result};
use parking_lot::Mutex;
use rusqlite::{Connection, params};
use service::ownership;

use super::{
    local::Journal,
    state::{Outcome, Part, Removal, State},
    store::Capability,
};

/// The migrations, in order. Append to them, and never change an earlier one.
const MIGRATIONS: &[&str] = &["
CREATE TABLE leaderboard_journal (number INTEGER PRIMARY KEY AUTOINCREMENT, command BLOB NOT NULL) STRICT;
CREATE TABLE leaderboard_parts (
    board TEXT NOT NULL,
    season INTEGER NOT NULL,
    block INTEGER NOT NULL,
    data BLOB NOT NULL,
    PRIMARY KEY (board, season, block)
) STRICT;
"];

/// The length of the journal in bytes at which a checkpoint is made. It takes about a second to replay.
const CHECKPOINT_BYTES: u64 = 64 << 20;

/// Stores boards in a directory of this machine. Acknowledged points survive `kill -9` and a power cut.
///
/// Each change is written to a journal. The tables are in memory, from where they are read, so one process at
/// a time can open the boards of a directory. Clones share them.
#[derive(Clone)]
pub struct DiskStore(Arc<Inner>);

struct Inner {
    disk: Disk,
    state: Mutex<State>,
    /// Commands that were written, and perhaps not committed. They are in the order of their numbers.
    pending: Mutex<VecDeque<PendingCommand>>,
    /// The size of the commands that no checkpoint covers yet.
    journal_bytes: AtomicU64,
    /// The number of the last command in the checkpoint; 0 for the one that was loaded. Locked while a
    /// checkpoint is made.
    last_checkpoint: tokio::sync::Mutex<u64>,
    /// The file whose lock keeps other processes out. The system releases it when the process dies.
    _lock: File,
}

struct PendingCommand {
    number: u64,
    command: Arc<[u8]>,
    outcome: Arc<OutcomeSlot>,
}

/// Takes the outcome of a command from the task that applies it to the caller that waits for it.
type OutcomeSlot = OnceLock<Result<Outcome>>;

/// What a checkpoint writes.
struct Checkpoint {
    /// The number of the last command that it covers.
    last_command: u64,
    changed_parts: Vec<Part>,
    removals: Vec<Removal>,
}

impl DiskStore {
    /// Opens the boards in a directory, which other patterns may use too.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](ErrorKind::Unavailable) if another process has opened them;
    /// [`Unsupported`](ErrorKind::Unsupported) if a newer release has written the directory;
    /// [`Corrupt`](ErrorKind::Corrupt) if a stored value is damaged; otherwise the errors of the disk.
    pub async fn open(disk: Disk) -> Result<Self> {
        let lock = ownership::lock(disk.directory(), "leaderboard.lock", "the boards")?;
        disk.migrate("leaderboard", MIGRATIONS).await?;
        let (state, journal_bytes) = disk.read("open", load).await??;

        Ok(Self(Arc::new(Inner {
            disk,
            state: Mutex::new(state),
            pending: Mutex::default(),
            journal_bytes: AtomicU64::new(journal_bytes),
            last_checkpoint: tokio::sync::Mutex::new(0),
            _lock: lock,
        })))
    }

    /// Opens the boards in a directory, and waits while another process has them.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// The other errors of [`open`](Self::open).
    pub async fn stand_by(disk: Disk) -> Result<Self> {
        ownership::stand_by(|| Self::open(disk.clone()), || {}).await
    }
}

impl Inner {
    /// Appends a command to the journal and to `pending`, and returns its number. Both happen within the
    /// transaction of the command, so `pending` has the order of the journal.
    fn append(
        &self,
        connection: &Connection,
        command: Arc<[u8]>,
        outcome: Arc<OutcomeSlot>,
    ) -> rusqlite::Result<u64> {
        let sql = "INSERT INTO leaderboard_journal (command) VALUES (?1)";
        connection.prepare_cached(sql)?.execute([&*command])?;
        let number = connection.last_insert_rowid().cast_unsigned();

        // SQLite assigns the numbers of a failed transaction again, so its commands are dropped here.
        let mut pending = self.pending.lock();
        while pending.back().is_some_and(|last| last.number >= number) {
            pending.pop_back();
        }

        pending.push_back(PendingCommand {
            number,
            command,
            outcome,
        });
        Ok(number)
    }

    /// Applies the pending commands up to the one with the number `last`, which are all committed.
    fn apply_up_to(&self, last: u64) {
        let mut state = self.state.lock();
        while let Some(pending) = self.pop_pending_up_to(last) {
            let outcome = state.apply(pending.number, &pending.command);
            // Each command is applied once, so its slot is still empty.
            let _ = pending.outcome.set(outcome);
        }
    }

    fn pop_pending_up_to(&self, last: u64) -> Option<PendingCommand> {
        self.pending.lock().pop_front_if(|first| first.number <= last)
    }

    /// Saves the parts that have changed, and truncates the journal.
    async fn checkpoint(&self) -> Result<()> {
        // If another task is making a checkpoint, this one is not needed.
        let Ok(mut last_checkpoint) = self.last_checkpoint.try_lock() else {
            return Ok(());
        };

        let (checkpoint, covered_bytes) = {
            let state = self.state.lock();
            let checkpoint = Checkpoint {
                last_command: state.last_command(),
                // `changed_by` is the number of the last command that changed a part.
                changed_parts: state.parts(|changed_by| changed_by > *last_checkpoint),
                removals: state.removals(),
            };
            (checkpoint, self.journal_bytes.load(Ordering::Relaxed))
        };
        let last_command = checkpoint.last_command;

        let write = move |connection: &_| write_checkpoint(connection, &checkpoint);
        self.disk.write("store tables", write).await?;

        *last_checkpoint = last_command;
        self.state.lock().mark_saved(last_command);
        // Subtract instead of resetting, because commands may have arrived during the write.
        self.journal_bytes.fetch_sub(covered_bytes, Ordering::Relaxed);
        Ok(())
    }
}

impl Journal for DiskStore {
    fn capability(&self) -> Capability {
        Capability::new("disk").durable()
    }

    async fn execute(&self, op: &'static str, command: Vec<u8>) -> Result<Outcome> {
        let inner = Arc::clone(&self.0);
        let command: Arc<[u8]> = command.into();
        let outcome = Arc::new(OnceLock::new());
        let bytes = command.len() as u64;
        let outcome_slot = Arc::clone(&outcome);

        let write = move |connection: &Connection| inner.append(connection, command, outcome_slot);
        let number = self.0.disk.write(op, write).await?;

        // After the commit, callers wake in any order, and each applies all commands up to its own. So
        // another caller may be the one that fills `outcome`.
        self.0.apply_up_to(number);

        let journal_bytes = self.0.journal_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if journal_bytes > CHECKPOINT_BYTES {
            let inner = Arc::clone(&self.0);
            // After an error the journal continues, and the next command tries again.
            tokio::spawn(async move { inner.checkpoint().await });
        }

        // The command is applied, so its `PendingCommand` with the other reference to `outcome` is gone.
        match Arc::into_inner(outcome).and_then(OnceLock::into_inner) {
            Some(outcome) => outcome,
            None => Err(Error::new(
                ErrorKind::Corrupt,
                "disk",
                op,
                "the command was not applied",
            )),
        }
    }

    fn read<T>(&self, read: impl FnOnce(&mut State) -> T) -> Result<T> {
        Ok(read(&mut self.0.state.lock()))
    }

    async fn health(&self) -> Result<()> {
        self.0.disk.health().await
    }

    async fn close(&self) -> Result<()> {
        self.0.disk.close().await;
        Ok(())
    }
}

backends::impl_debug!(DiskStore { disk: 0.disk });

/// Loads the checkpoint and replays the journal. Returns the state, and the length of the journal in bytes.
/// The outer error is that of SQLite; the inner one says that a stored value is damaged.
fn load(connection: &Connection) -> rusqlite::Result<Result<(State, u64)>> {
    let mut state = State::default();
    let mut bytes = 0;
    let mut parts = connection
        .prepare("SELECT board, season, data FROM leaderboard_parts ORDER BY board, season, block")?;

    let mut rows = parts.query([])?;
    while let Some(row) = rows.next()? {
        let board = row.get_ref(0)?.as_str()?;
        let data = row.get_ref(2)?.as_blob()?;
        let season = row.get(1)?;
        if let Err(error) = state.restore(board, season, data) {
            return Ok(Err(error));
        }
    }

    let mut journal =
        connection.prepare("SELECT number, command FROM leaderboard_journal ORDER BY number")?;

    let mut rows = journal.query([])?;
    while let Some(row) = rows.next()? {
        let number: i64 = row.get(0)?;
        let command = row.get_ref(1)?.as_blob()?;
        if let Err(error) = state.apply(number.cast_unsigned(), command) {
            return Ok(Err(error));
        }
        bytes += command.len() as u64;
    }

    Ok(Ok((state, bytes)))
}

/// Stores a checkpoint, and deletes the commands that it covers from the journal.
fn write_checkpoint(connection: &Connection, checkpoint: &Checkpoint) -> rusqlite::Result<()> {
    // Removals come first, because a board or a season may have been created again after its removal.
    for Removal { board, season } in &checkpoint.removals {
        let sql = "DELETE FROM leaderboard_parts WHERE board = ?1 AND (?2 IS NULL OR season = ?2)";
        connection.execute(sql, params![board, season])?;
    }

    let mut remove =
        connection.prepare_cached("DELETE FROM leaderboard_parts WHERE board = ?1 AND season = ?2")?;

    let mut insert = connection.prepare_cached("INSERT INTO leaderboard_parts VALUES (?1, ?2, ?3, ?4)")?;
    for Part {
        board,
        season,
        blocks,
    } in &checkpoint.changed_parts
    {
        // Delete all old blocks of the part, because it may have fewer now.
        remove.execute(params![board, season])?;
        for (number, block) in (0_i64..).zip(blocks) {
            insert.execute(params![board, season, number, block])?;
        }
    }

    connection.execute(
        "DELETE FROM leaderboard_journal WHERE number <= ?1",
        [checkpoint.last_command.cast_signed()],
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use backends::{Backend, Storage};
    use clock::Time;

    use super::*;
    use crate::{Batch, Entry, Options, Row, Scoring, Seasons, Settings, Ties, backend::Store};

    async fn open(directory: &testkit::Scratch) -> DiskStore {
        let backend = Backend::open(&directory.path().to_string_lossy()).await.unwrap();
        let Storage::Disk(disk) = &backend.storages()[0] else {
            panic!("not on disk")
        };
        DiskStore::stand_by(disk.clone()).await.unwrap()
    }

    async fn tables(boards: &DiskStore) -> [Vec<Row>; 2] {
        [
            boards.rows("race", 1, 0, 9).await.unwrap(),
            boards.rows("race", 2, 0, 9).await.unwrap(),
        ]
    }

    #[tokio::test]
    async fn a_checkpoint_keeps_options_arrivals_and_removals() {
        let directory = testkit::Scratch::new().unwrap();
        let boards = open(&directory).await;
        let settings = Settings {
            scoring: Scoring::Lowest,
            season_ends: Some(Time::from_nanos(2)),
            ..Settings::default()
        };
        let options = Options {
            decimals: 1,
            ties: Ties::Earlier,
            calendar: None,
        };
        boards
            .save_with_options("race", &settings, &options, Time::from_nanos(1))
            .await
            .unwrap();

        let mut batch = Batch::with_decimals(1);
        for (id, points) in [("ann", 9), ("dan", 1), ("cem", 5), ("ben", 7), ("ann", 5)] {
            batch
                .push(Entry {
                    id,
                    points,
                    name: None,
                })
                .unwrap();
        }
        // The first season ends at the time 2, so both seasons get the batch.
        for now in [1, 2] {
            let _ = boards
                .report("race", &batch, None, Time::from_nanos(now))
                .await
                .unwrap();
        }
        boards.0.checkpoint().await.unwrap();

        boards
            .remove_participant("race", Seasons::All, "dan")
            .await
            .unwrap();
        boards.remove_season("race", 1).await.unwrap();
        // The settings are saved as season 0, which must not be removable like a season.
        assert!(!boards.remove_season("race", 0).await.unwrap());
        boards.0.checkpoint().await.unwrap();
        drop(boards);

        let [first, second] = tables(&open(&directory).await).await;
        let second: Vec<_> = second
            .iter()
            .map(|row| (row.rank, &*row.id, row.points))
            .collect();
        assert_eq!(first, []);
        // "ann" improved to 5 after "cem" had 5, so "cem" wins the tie.
        assert_eq!(second, [(1, "cem", 5), (2, "ann", 5), (3, "ben", 7)]);
    }
}
