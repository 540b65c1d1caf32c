//! The thread that writes, by group commit: jobs that wait at the same time share one transaction and one
//! fsync.
//!
//! Each job runs in a savepoint, so one that fails is rolled back alone. No caller gets its result before the
//! commit.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
};

use rusqlite::{Connection, ErrorCode, TransactionBehavior, ffi};
use tokio::sync::{mpsc, oneshot};

use super::{Job, Output, disk_error};
use crate::{Result, Retry};

/// Maximum number of jobs in a transaction.
const MAX_BATCH: usize = 4_096;

/// The result of a job, or its panic, which the caller resumes.
type Outcome = thread::Result<Result<Output>>;

/// A job that waits for its transaction.
pub(super) struct PendingWrite {
    op: &'static str,
    /// Taken when it runs.
    job: Option<Job>,
    /// `None` until the job has run.
    outcome: Option<Outcome>,
    sender: oneshot::Sender<Outcome>,
}

impl PendingWrite {
    /// Returns the write, and the receiver of its result.
    #[cfg(feature = "rusqlite-0_39")]
    pub(super) fn new(op: &'static str, job: Job) -> (Self, oneshot::Receiver<Outcome>) {
        let (sender, receiver) = oneshot::channel();
        let write = Self {
            op,
            job: Some(job),
            outcome: None,
            sender,
        };
        (write, receiver)
    }

    /// Runs the job, and returns whether its changes are kept. Fails if SQLite has rolled back the whole
    /// transaction.
    fn run(&mut self, connection: &Connection) -> rusqlite::Result<bool> {
        let Some(job) = self.job.take() else {
            return Ok(false);
        };

        let outcome = catch_unwind(AssertUnwindSafe(|| job(connection)));
        let is_kept = if connection.is_autocommit() {
            // No transaction is open any more: SQLite has aborted it, as it does if the disk is full. The
            // reason is known only if the job has returned it.
            Err(match &outcome {
                Ok(Err(error))
                    if error
                        .sqlite_error_code()
                        .is_some_and(|code| code != ErrorCode::Unknown) =>
                {
                    clone_error(error)
                }
                _ => rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ABORT_ROLLBACK), None),
            })
        } else {
            Ok(matches!(outcome, Ok(Ok(_))))
        };

        self.outcome = Some(outcome.map(|result| result.map_err(|error| disk_error(self.op, error))));
        is_kept
    }

    /// Sends the result to the caller, once the whole transaction was `committed` or has failed.
    fn respond(self, committed: std::result::Result<(), &rusqlite::Error>) {
        // A panic always reaches its caller. After a commit, each job gets its own result. After a failed
        // transaction, every job gets the error of the transaction.
        let response = match (committed, self.outcome) {
            (_, Some(panic @ Err(_))) => panic,
            (Ok(()), Some(outcome)) => outcome,
            (Err(error), outcome) => {
                let error = disk_error(self.op, clone_error(error));
                // A job that returned an error gets the error of the transaction too: its own may have been
                // caused by an earlier job whose changes are now undone. Its changes were rolled back in any
                // case, so it is safe to repeat.
                let is_refused = matches!(outcome, Some(Ok(Err(_))));

                let is_safe = is_refused && error.retry() == Retry::Ambiguous;
                Ok(Err(if is_safe {
                    error.with_retry(Retry::Safe)
                } else {
                    error
                }))
            }
            // Does not occur: a transaction is committed only after all its jobs have run.
            (Ok(()), None) => return,
        };

        // The caller may no longer wait.
        let _ = self.sender.send(response);
    }
}

/// Writes until all senders of jobs are dropped.
pub(super) fn run(mut connection: Connection, mut jobs: mpsc::Receiver<PendingWrite>) {
    let mut batch = Vec::new();
    while let Some(job) = jobs.blocking_recv() {
        batch.push(job);

        while batch.len() < MAX_BATCH
            && let Ok(job) = jobs.try_recv()
        {
            batch.push(job);
        }

        let committed = commit(&mut connection, &mut batch);
        for job in batch.drain(..) {
            job.respond(committed.as_ref().copied());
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
fn clone_error(error: &rusqlite::Error) -> rusqlite::Error {
    match error {
        rusqlite::Error::SqliteFailure(code, message) => {
            rusqlite::Error::SqliteFailure(*code, message.clone())
        }
        other => rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ERROR), Some(other.to_string())),
    }
}
