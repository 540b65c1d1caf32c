//! The thread that writes: jobs that wait at the same time share a transaction and its synchronization.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
};

use rusqlite::{Connection, ErrorCode, TransactionBehavior, ffi};
use tokio::sync::{mpsc, oneshot};

use super::{Job, Output, disk_error};
use crate::{Result, Retry};

/// Maximum number of jobs in a transaction.
const MOST: usize = 4_096;

type Answer = thread::Result<Result<Output>>;

/// A job that waits for its transaction.
pub(super) struct PendingWrite {
    op: &'static str,
    job: Option<Job>,
    done: Option<Answer>,
    answer: oneshot::Sender<Answer>,
}

impl PendingWrite {
    /// Returns the write, and the receiver of its result.
    #[cfg(feature = "rusqlite-0_39")]
    pub(super) fn new(op: &'static str, job: Job) -> (Self, oneshot::Receiver<Answer>) {
        let (answer, answered) = oneshot::channel();
        (
            Self {
                op,
                job: Some(job),
                done: None,
                answer,
            },
            answered,
        )
    }

    /// Runs the job, and returns whether its changes are kept. Fails if SQLite has rolled back the whole
    /// transaction.
    fn run(&mut self, connection: &Connection) -> rusqlite::Result<bool> {
        let Some(job) = self.job.take() else {
            return Ok(false);
        };

        let done = catch_unwind(AssertUnwindSafe(|| job(connection)));
        let stays = if connection.is_autocommit() {
            // SQLite aborts the transaction if the disk is full. The job may have hidden the reason.
            Err(match &done {
                Ok(Err(error))
                    if error
                        .sqlite_error_code()
                        .is_some_and(|code| code != ErrorCode::Unknown) =>
                {
                    again(error)
                }
                _ => rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ABORT_ROLLBACK), None),
            })
        } else {
            Ok(matches!(done, Ok(Ok(_))))
        };

        self.done = Some(done.map(|result| result.map_err(|error| disk_error(self.op, error))));
        stays
    }

    /// Sends the result to the caller, once the whole transaction was `committed` or has failed.
    fn answer(self, committed: std::result::Result<(), &rusqlite::Error>) {
        let answer = match (committed, self.done) {
            (_, Some(panic @ Err(_))) => panic,
            (Ok(()), Some(done)) => done,
            (Err(error), done) => {
                let error = disk_error(self.op, again(error));
                // The job was refused, perhaps because of a change that is now undone. It has changed nothing
                // itself.
                let is_refused = matches!(done, Some(Ok(Err(_))));

                let is_safe = is_refused && error.retry() == Retry::Ambiguous;
                Ok(Err(if is_safe {
                    error.with_retry(Retry::Safe)
                } else {
                    error
                }))
            }
            (Ok(()), None) => return,
        };

        // The caller may no longer wait.
        let _ = self.answer.send(answer);
    }
}

/// Writes until all senders of jobs are dropped.
pub(super) fn run(mut connection: Connection, mut jobs: mpsc::Receiver<PendingWrite>) {
    let mut batch = Vec::new();
    while let Some(job) = jobs.blocking_recv() {
        batch.push(job);

        while batch.len() < MOST
            && let Ok(job) = jobs.try_recv()
        {
            batch.push(job);
        }

        let committed = commit(&mut connection, &mut batch);
        for job in batch.drain(..) {
            job.answer(committed.as_ref().copied());
        }
    }
}

fn commit(connection: &mut Connection, batch: &mut [PendingWrite]) -> rusqlite::Result<()> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let execute = |sql| transaction.prepare_cached(sql)?.execute([]).map(|_| ());

    for job in batch {
        execute("SAVEPOINT job")?;
        if !job.run(&transaction)? {
            execute("ROLLBACK TO job")?;
        }
        execute("RELEASE job")?;
    }

    transaction.commit()
}

/// A copy of the error, for another caller.
fn again(error: &rusqlite::Error) -> rusqlite::Error {
    match error {
        rusqlite::Error::SqliteFailure(code, message) => {
            rusqlite::Error::SqliteFailure(*code, message.clone())
        }
        other => rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ERROR), Some(other.to_string())),
    }
}
