//! A barrier in SQLite, which makes the steps of a saga idempotent in the service that they call.
//!
//! The table has a row for each step that has arrived: its response, or null once it is undone. The row
//! is written in the transaction of the effect, and [`admit`] decides by it what to do with a call.
//!
//! The row is written before the effect. If the effect ends the transaction, the row is then committed or rolled back
//! with it. Written afterwards, it would be committed by itself.
//!
//! Results in a transaction are nested: the outer one is that of SQLite, and the inner one that of the step.

use std::sync::Arc;

use backends::{
    __private::disk::rusqlite::{self, Connection, OptionalExtension, params},
    Disk, HandlerError, HandlerResult, Result,
};
use clock::{Clock, WallClock};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Key,
    backend::{Admission, Mark, admit},
    barrier::{LATE_STEP, decode_response, encode_response},
};

/// The column `answer` has the response of the step as JSON, or null for a step that was undone.
const MIGRATIONS: &[&str] = &["
    CREATE TABLE saga_barriers (
        barrier TEXT NOT NULL,
        saga TEXT NOT NULL,
        step TEXT NOT NULL,
        answer TEXT,
        at INTEGER NOT NULL,
        PRIMARY KEY (barrier, saga, step)
    ) STRICT, WITHOUT ROWID;
    "];

/// The JSON of `()`, which a step has as its response while its effect runs.
const NO_RESPONSE: &str = "null";

/// Makes a step and its compensation idempotent, for a service that stores its rows in a local directory.
///
/// Each effect is applied at most once and undone at most once, even if calls arrive repeatedly or out of
/// order. The effect and the barrier's record of it are written in one transaction. That record stays until you
/// call `forget`.
#[derive(Clone, Debug)]
pub struct DiskBarrier {
    disk: Disk,
    name: Arc<str>,
}

impl DiskBarrier {
    /// Opens the barrier `name`. Use a separate barrier for each service that a saga calls.
    ///
    /// Not cancel safe, but safe to retry.
    ///
    /// # Errors
    ///
    /// Returns [`Unsupported`](crate::ErrorKind::Unsupported) if a newer version of this crate has written to
    /// the directory, or an error from [`Disk`].
    pub async fn open(disk: Disk, name: &str) -> Result<Self> {
        disk.migrate("saga_barrier", MIGRATIONS).await?;
        Ok(Self {
            disk,
            name: name.into(),
        })
    }

    /// Applies the effect of a step. If it was applied before, returns the same response instead. If `effect`
    /// fails, its writes are rolled back.
    ///
    /// Not cancel safe: the effect may be applied after the future is dropped.
    ///
    /// # Errors
    ///
    /// Returns the error from `effect`, or a refusal if the step was already undone. Returns a
    /// [transient](crate::RetryClass::Transient) error if the disk fails. If the response does not round-trip through
    /// JSON (NaN, for example), it rolls back the effect and returns a transient error too.
    pub async fn act<R: Serialize + DeserializeOwned + Send + 'static>(
        &self,
        key: Key<'_>,
        effect: impl FnOnce(&Connection) -> rusqlite::Result<HandlerResult<R>> + Send + 'static,
    ) -> HandlerResult<R> {
        let step = StepKey::new(&self.name, key);
        let written = self.disk.write("act", move |connection| {
            let stored = step.read(connection)?;
            let is_undo = false;
            let admission = admit(stored.as_ref().map(StepState::mark), is_undo);

            match (admission, stored) {
                (Admission::Repeat, Some(StepState::Acted(response))) => return Ok(Ok(response)),
                // The compensation has arrived first.
                (Admission::Late, _) => return Ok(Err(HandlerError::permanent(LATE_STEP))),
                // The step arrives for the first time, so its effect is applied.
                _ => {}
            }

            in_savepoint(connection, |connection| {
                step.mark_acted(connection)?;
                let json = match effect(connection)? {
                    Ok(response) => encode_response(&response),
                    Err(error) => Err(error),
                };

                if let Ok(json) = &json {
                    step.store_response(connection, json)?;
                }
                Ok(json)
            })
        });

        // A first call and a repetition both decode the stored JSON, so they return the same response.
        // The two `?` are for the disk and the step.
        let step_result = written.await?;
        decode_response(&step_result?)
    }

    /// Undoes the effect of a step if it was applied and has not been undone. `effect` receives the response
    /// that the step returned from [`act`](Self::act).
    ///
    /// Not cancel safe: the effect may be undone after the future is dropped.
    ///
    /// # Errors
    ///
    /// Returns the error from `effect`, or a [transient](crate::RetryClass::Transient) error if the disk fails.
    pub async fn undo<R: DeserializeOwned + Send + 'static>(
        &self,
        key: Key<'_>,
        effect: impl FnOnce(&Connection, R) -> rusqlite::Result<HandlerResult> + Send + 'static,
    ) -> HandlerResult {
        let step = StepKey::new(&self.name, key);
        let undone = self.disk.write("undo", move |connection| {
            let stored = step.read(connection)?;
            let is_undo = true;
            let admission = admit(stored.as_ref().map(StepState::mark), is_undo);

            match (admission, stored) {
                // The step was undone before.
                (Admission::Repeat, _) => Ok(Ok(())),
                (Admission::Run, Some(StepState::Acted(response))) => {
                    in_savepoint(connection, |connection| {
                        step.mark_undone(connection)?;
                        match decode_response(&response) {
                            Ok(response) => effect(connection, response),
                            Err(error) => Ok(Err(error)),
                        }
                    })
                }
                // The step has not arrived. It is marked as undone, so that it is refused if it comes later.
                _ => step.mark_undone(connection).map(Ok),
            }
        });

        undone.await?
    }

    /// Deletes the barrier's records of old steps, and returns how many it deleted. A record is old if it was
    /// written before `before`, in microseconds since the Unix epoch. Choose a time far enough in the past that
    /// no delayed call for those steps can still arrive. Each call reads all of the barrier's records, so call it
    /// rarely.
    ///
    /// Not cancel safe, but safe to retry.
    ///
    /// # Errors
    ///
    /// Returns an error if the [`Disk`] fails or is closed.
    pub async fn forget(&self, before: u64) -> Result<usize> {
        let name = Arc::clone(&self.name);
        let before = i64::try_from(before).unwrap_or(i64::MAX);

        self.disk
            .write("forget", move |connection| {
                let sql = "DELETE FROM saga_barriers WHERE barrier = ?1 AND at < ?2";
                connection.prepare_cached(sql)?.execute(params![&*name, before])
            })
            .await
    }
}

/// Identifies a step and its compensation.
struct StepKey {
    barrier: Arc<str>,
    saga: String,
    step: String,
}

impl StepKey {
    fn new(barrier: &Arc<str>, key: Key<'_>) -> Self {
        Self {
            barrier: Arc::clone(barrier),
            saga: key.saga.to_owned(),
            step: key.step.to_owned(),
        }
    }

    fn read(&self, connection: &Connection) -> rusqlite::Result<Option<StepState>> {
        let sql = "SELECT answer FROM saga_barriers WHERE barrier = ?1 AND saga = ?2 AND step = ?3";
        let values = params![&*self.barrier, self.saga, self.step];
        let stored = |response: Option<String>| response.map_or(StepState::Undone, StepState::Acted);
        connection
            .prepare_cached(sql)?
            .query_row(values, |row| row.get(0).map(stored))
            .optional()
    }

    fn mark_acted(&self, connection: &Connection) -> rusqlite::Result<()> {
        self.write(connection, Some(NO_RESPONSE))
    }

    /// Adds the response to the mark, if that still exists.
    fn store_response(&self, connection: &Connection, response: &str) -> rusqlite::Result<()> {
        if response == NO_RESPONSE {
            return Ok(());
        }

        let sql = "UPDATE saga_barriers SET answer = ?4 WHERE barrier = ?1 AND saga = ?2 AND step = ?3 AND answer = ?5";
        let values = params![&*self.barrier, self.saga, self.step, response, NO_RESPONSE];
        connection.prepare_cached(sql)?.execute(values).map(|_| ())
    }

    fn mark_undone(&self, connection: &Connection) -> rusqlite::Result<()> {
        self.write(connection, None)
    }

    fn write(&self, connection: &Connection, response: Option<&str>) -> rusqlite::Result<()> {
        let sql = "INSERT OR REPLACE INTO saga_barriers (barrier, saga, step, answer, at) VALUES (?1, ?2, ?3, ?4, ?5)";
        let at = i64::try_from(WallClock.now().as_micros()).unwrap_or(i64::MAX);
        let values = params![&*self.barrier, self.saga, self.step, response, at];
        connection.prepare_cached(sql)?.execute(values).map(|_| ())
    }
}

/// The stored state of a step.
enum StepState {
    /// The response of the step as JSON.
    Acted(String),
    Undone,
}

impl StepState {
    const fn mark(&self) -> Mark {
        match self {
            Self::Acted(_) => Mark::Acted,
            Self::Undone => Mark::Undone,
        }
    }
}

/// Runs `effect` in a savepoint. Rolls back its writes if it returns a `HandlerError`; an error of SQLite is
/// passed on, and fails the whole write.
fn in_savepoint<R>(
    connection: &Connection,
    effect: impl FnOnce(&Connection) -> rusqlite::Result<HandlerResult<R>>,
) -> rusqlite::Result<HandlerResult<R>> {
    let execute = |sql| connection.prepare_cached(sql)?.execute([]).map(|_| ());
    execute("SAVEPOINT effect")?;

    let result = effect(connection)?;
    if result.is_err() {
        execute("ROLLBACK TO effect")?;
    }

    execute("RELEASE effect")?;
    Ok(result)
}
