//! Boards in a folder of this machine. Feature `disk`.

use std::{
    collections::VecDeque,
    fs::File,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use backends::{Disk, Error, ErrorKind, Result, rusqlite_0_39::rusqlite};
use parking_lot::Mutex;
use rusqlite::{Connection, params};
use service::ownership;

use super::{
    Capability,
    local::Journal,
    state::{Outcome, Part, State},
};

/// The migrations, in order. Append to them, and never change an earlier one.
const STEPS: &[&str] = &["
CREATE TABLE leaderboard_journal (number INTEGER PRIMARY KEY AUTOINCREMENT, command BLOB NOT NULL) STRICT;
CREATE TABLE leaderboard_parts (
    board TEXT NOT NULL,
    season INTEGER NOT NULL,
    block INTEGER NOT NULL,
    data BLOB NOT NULL,
    PRIMARY KEY (board, season, block)
) STRICT;
"];

/// The length of the journal in bytes at which the tables are stored, so that it can be truncated. It takes
/// about a second to read.
const JOURNAL: u64 = 64 << 20;

/// Stores boards in a folder of this machine. Acknowledged points survive `kill -9` and a power cut.
///
/// Each change is written to a journal. The tables are in memory, from where they are read, so one process at
/// a time can open the boards of a folder. Clones share them.
#[derive(Clone)]
pub struct DiskStore(Arc<Inner>);

struct Inner {
    disk: Disk,
    state: Mutex<State>,
    /// Commands that were written, and perhaps not committed. They are in the order of their numbers.
    written: Mutex<VecDeque<Written>>,
    /// The bytes in the journal.
    journal: AtomicU64,
    /// The number of the last command in the stored tables; 0 for those that were loaded. Held while tables
    /// are stored.
    saved: tokio::sync::Mutex<u64>,
    /// Holds the lock until it is closed, which the system does when the process dies.
    _lock: File,
}

struct Written {
    number: u64,
    command: Arc<[u8]>,
    outcome: Arc<OnceLock<Result<Outcome>>>,
}

impl DiskStore {
    /// Opens the boards in a folder, which other patterns may use too.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// `Unavailable` if another process has opened them; `Unsupported` if a newer release has written the
    /// folder; `Corrupt` if a stored value is damaged; otherwise the errors of the disk.
    pub async fn open(disk: Disk) -> Result<Self> {
        let lock = ownership::lock(disk.folder(), "leaderboard.lock", "the boards")?;
        disk.migrate("leaderboard", STEPS).await?;
        let (state, journal) = disk.read("open", load).await??;

        Ok(Self(Arc::new(Inner {
            disk,
            state: Mutex::new(state),
            written: Mutex::default(),
            journal: AtomicU64::new(journal),
            saved: tokio::sync::Mutex::new(0),
            _lock: lock,
        })))
    }

    /// The same, but waits while another process has the boards.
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
    /// Applies the commands up to this one, which are all committed.
    fn apply(&self, number: u64) {
        let mut state = self.state.lock();
        loop {
            let mut written = self.written.lock();
            if written.front().is_none_or(|next| next.number > number) {
                return;
            }

            let next = written.pop_front();
            drop(written);

            if let Some(Written {
                number,
                command,
                outcome,
            }) = next
            {
                let _ = outcome.set(state.apply(number, &command));
            }
        }
    }

    /// Stores the tables that have changed, and removes the journal up to there.
    async fn store_tables(&self) -> Result<()> {
        // Another task may be at it.
        let Ok(mut saved) = self.saved.try_lock() else {
            return Ok(());
        };

        let (last, parts, removed, bytes) = {
            let state = self.state.lock();
            (
                state.last(),
                state.parts(|changed| changed > *saved),
                state.removed(),
                self.journal.load(Ordering::Relaxed),
            )
        };

        let write = move |connection: &_| replace(connection, last, &parts, &removed);
        self.disk.write("store tables", write).await?;
        *saved = last;
        self.state.lock().saved(last);
        self.journal.fetch_sub(bytes, Ordering::Relaxed);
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
        let set = Arc::clone(&outcome);

        let write = move |connection: &Connection| {
            let sql = "INSERT INTO leaderboard_journal (command) VALUES (?1)";
            connection.prepare_cached(sql)?.execute([&*command])?;
            let number = connection.last_insert_rowid().cast_unsigned();
            let mut written = inner.written.lock();

            // The numbers of a transaction that has failed are assigned again.
            while written.back().is_some_and(|last| last.number >= number) {
                written.pop_back();
            }

            written.push_back(Written {
                number,
                command,
                outcome: set,
            });

            Ok(number)
        };

        let number = self.0.disk.write(op, write).await?;
        self.0.apply(number);

        if self.0.journal.fetch_add(bytes, Ordering::Relaxed) + bytes > JOURNAL {
            let inner = Arc::clone(&self.0);
            // After an error the journal continues, and the next command tries again.
            tokio::spawn(async move { inner.store_tables().await });
        }

        let lost = || Error::new(ErrorKind::Corrupt, "disk", op, "the command was not applied");
        Arc::into_inner(outcome)
            .and_then(OnceLock::into_inner)
            .unwrap_or_else(|| Err(lost()))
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

/// Loads the tables, applies the journal, and returns the bytes of the latter.
fn load(connection: &Connection) -> rusqlite::Result<Result<(State, u64)>> {
    let mut state = State::default();
    let mut bytes = 0;
    let mut parts = connection
        .prepare("SELECT board, season, data FROM leaderboard_parts ORDER BY board, season, block")?;

    let mut rows = parts.query([])?;
    while let Some(row) = rows.next()? {
        let board = row.get_ref(0)?.as_str()?;
        let data = row.get_ref(2)?.as_blob()?;
        if let Err(error) = state.restore(board, row.get(1)?, data) {
            return Ok(Err(error));
        }
    }

    let mut journal =
        connection.prepare("SELECT number, command FROM leaderboard_journal ORDER BY number")?;

    let mut rows = journal.query([])?;
    while let Some(row) = rows.next()? {
        let command = row.get_ref(1)?.as_blob()?;
        if let Err(error) = state.apply(row.get::<_, i64>(0)?.cast_unsigned(), command) {
            return Ok(Err(error));
        }
        bytes += command.len() as u64;
    }

    Ok(Ok((state, bytes)))
}

fn replace(connection: &Connection, last: u64, parts: &[Part], removed: &[Box<str>]) -> rusqlite::Result<()> {
    for board in removed {
        connection.execute("DELETE FROM leaderboard_parts WHERE board = ?1", [board])?;
    }

    let mut remove =
        connection.prepare_cached("DELETE FROM leaderboard_parts WHERE board = ?1 AND season = ?2")?;

    let mut insert = connection.prepare_cached("INSERT INTO leaderboard_parts VALUES (?1, ?2, ?3, ?4)")?;
    for Part {
        board,
        season,
        blocks,
    } in parts
    {
        remove.execute(params![board, season])?;
        for (number, block) in (0_i64..).zip(blocks) {
            insert.execute(params![board, season, number, block])?;
        }
    }

    connection.execute(
        "DELETE FROM leaderboard_journal WHERE number <= ?1",
        [last.cast_signed()],
    )?;
    Ok(())
}
