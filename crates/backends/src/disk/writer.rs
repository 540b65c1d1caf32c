//! The thread that writes, by group commit: jobs that wait at the same time share one transaction and one
//! fsync.
//!
//! A job is a closure that gets the SQLite connection. Each runs in a savepoint, so one that fails is rolled
//! back alone. No caller gets its result before the commit.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
};

use rusqlite::{Connection, ErrorCode, TransactionBehavior, ffi};
use tokio::sync::{mpsc, oneshot};

use super::{Job, Output, disk_error, wal::Wal};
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

/// Writes until all senders of jobs are dropped.
pub(super) fn run(mut connection: Connection, mut queue: mpsc::Receiver<PendingWrite>) {
    let mut wal = Wal::of(&connection);
    let mut batch = Vec::new();
    while let Some(write) = queue.blocking_recv() {
        batch.push(write);

        // Adds the jobs that have arrived during the last commit, without waiting for more.
        while batch.len() < MAX_BATCH
            && let Ok(write) = queue.try_recv()
        {
            batch.push(write);
        }

        let commit_result = run_and_commit(&mut connection, &mut batch);
        for write in batch.drain(..) {
            write.respond(commit_result.as_ref().err());
        }

        // If this fails, the log only stays larger.
        let _ = wal.limit(&connection);
    }
}

/// Runs the jobs of `batch` in one transaction. Each job keeps its own outcome; an error means that the whole
/// transaction has failed.
fn run_and_commit(connection: &mut Connection, batch: &mut [PendingWrite]) -> rusqlite::Result<()> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;

    for write in batch {
        execute(&transaction, "SAVEPOINT job")?;
        let has_succeeded = write.run_job(&transaction)?;
        if !has_succeeded {
            execute(&transaction, "ROLLBACK TO job")?;
        }
        execute(&transaction, "RELEASE job")?;
    }

    transaction.commit()
}

impl PendingWrite {
    /// Returns the write, and the receiver of its result.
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

    /// Runs the job, stores its outcome, and returns whether it has succeeded. Fails if SQLite has rolled
    /// back the whole transaction.
    fn run_job(&mut self, connection: &Connection) -> rusqlite::Result<bool> {
        // Each write runs only once, so the job is always there.
        let Some(job) = self.job.take() else {
            return Ok(false);
        };

        let outcome = catch_unwind(AssertUnwindSafe(|| job(connection)));
        let has_succeeded = if connection.is_autocommit() {
            // No transaction is open any more: SQLite has aborted it, as it does if the disk is full.
            Err(abort_reason(&outcome))
        } else {
            Ok(matches!(outcome, Ok(Ok(_))))
        };

        self.outcome = Some(match outcome {
            Ok(result) => Ok(result.map_err(|error| disk_error(self.op, error))),
            Err(panic) => Err(panic),
        });
        has_succeeded
    }

    /// Sends the result to the caller, once the whole transaction was committed or has failed.
    fn respond(self, transaction_error: Option<&rusqlite::Error>) {
        let response = match (self.outcome, transaction_error) {
            // A panic always reaches its caller.
            (Some(Err(panic)), _) => Err(panic),
            // After a commit, each job gets its own result.
            (Some(outcome), None) => outcome,
            // After a failed transaction, every job gets the error of the transaction. That includes a job
            // that returned an error itself, which may have been caused by changes that are now undone.
            (outcome, Some(error)) => {
                let mut error = disk_error(self.op, clone_error(error));

                // A job that failed was rolled back, whether the transaction reached the disk or not.
                let has_job_failed = matches!(outcome, Some(Ok(Err(_))));
                if has_job_failed && error.retry() == Retry::Ambiguous {
                    error = error.with_retry(Retry::Safe);
                }
                Ok(Err(error))
            }
            // Does not occur: a transaction is committed only after all its jobs have run.
            (None, None) => return,
        };

        // The caller may no longer wait.
        let _ = self.sender.send(response);
    }
}

fn execute(connection: &Connection, sql: &str) -> rusqlite::Result<()> {
    connection.prepare_cached(sql)?.execute([]).map(drop)
}

/// Why SQLite has aborted the transaction during a job. It is known only if the job has returned it.
fn abort_reason(job_outcome: &thread::Result<rusqlite::Result<Output>>) -> rusqlite::Error {
    if let Ok(Err(error)) = job_outcome
        && error
            .sqlite_error_code()
            .is_some_and(|code| code != ErrorCode::Unknown)
    {
        return clone_error(error);
    }
    rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ABORT_ROLLBACK), None)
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
