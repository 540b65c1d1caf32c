//! Converts the errors of SQLite: decides their kind, and whether the call may be repeated.

use rusqlite::{Error as SqliteError, ErrorCode, ffi};

use super::BACKEND;
use crate::{Error, ErrorKind, Retry};

/// Converts a SQLite error to an [`Error`]. `op` names the operation that failed.
#[must_use]
pub fn disk_error(op: &'static str, error: SqliteError) -> Error {
    let (kind, retry, message) = match &error {
        SqliteError::SqliteFailure(failure, message) => {
            let (kind, retry, summary) = classify(*failure);
            let detail = message.as_deref().unwrap_or_default();
            let message = if detail.is_empty() {
                summary.to_owned()
            } else {
                format!("{summary}: {detail}")
            };

            (kind, retry, message)
        }
        SqliteError::FromSqlConversionFailure(..)
        | SqliteError::IntegralValueOutOfRange(..)
        | SqliteError::Utf8Error(..)
        | SqliteError::InvalidColumnType(..) => (
            ErrorKind::Corrupt,
            Retry::Never,
            format!("a stored value cannot be read: {error}"),
        ),
        SqliteError::ToSqlConversionFailure(_) | SqliteError::NulError(_) => {
            (ErrorKind::Invalid, Retry::Never, error.to_string())
        }
        _ => (ErrorKind::Config, Retry::Never, error.to_string()),
    };

    Error::new(kind, BACKEND, op, message)
        .with_retry(retry)
        .with_source(error)
}

/// The kind of a failure, whether the call may be repeated, and a summary for the message.
fn classify(failure: ffi::Error) -> (ErrorKind, Retry, &'static str) {
    match failure.code {
        ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked => (
            ErrorKind::Unavailable,
            Retry::Safe,
            "another process has locked the file",
        ),
        ErrorCode::DiskFull => (ErrorKind::Unavailable, Retry::Safe, "the disk is full"),
        ErrorCode::OperationAborted => (
            ErrorKind::Unavailable,
            Retry::Safe,
            "the transaction was rolled back",
        ),
        ErrorCode::OutOfMemory => (ErrorKind::Unavailable, Retry::Safe, "out of memory"),
        // The index of the journal cannot grow. It is written last, so the journal may contain the change.
        ErrorCode::SystemIoFailure if failure == ffi::Error::new(ffi::SQLITE_IOERR_SHMSIZE) => {
            (ErrorKind::Unavailable, Retry::Ambiguous, "the disk is full")
        }
        // The journal may contain the change although its synchronization failed.
        ErrorCode::SystemIoFailure => (ErrorKind::Unavailable, Retry::Ambiguous, "the disk failed"),
        ErrorCode::DatabaseCorrupt => (ErrorKind::Corrupt, Retry::Never, "the file is corrupt"),
        ErrorCode::NotADatabase => (ErrorKind::Config, Retry::Never, "the file is not a database"),
        ErrorCode::CannotOpen => (
            ErrorKind::Config,
            Retry::Never,
            "the file cannot be opened for reading and writing",
        ),
        ErrorCode::ReadOnly | ErrorCode::PermissionDenied => {
            (ErrorKind::Config, Retry::Never, "the file cannot be written")
        }
        ErrorCode::ConstraintViolation => (ErrorKind::Conflict, Retry::Never, "a constraint was violated"),
        ErrorCode::TooBig => (ErrorKind::Invalid, Retry::Never, "the value is too large"),
        ErrorCode::TypeMismatch => (ErrorKind::Invalid, Retry::Never, "the value has the wrong type"),
        // For example, a table is missing. That is no fault of the request.
        _ => (ErrorKind::Config, Retry::Never, "the statement failed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_value_that_cannot_be_stored_is_invalid() {
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        let kind_of = |sql| disk_error("append", connection.execute_batch(sql).unwrap_err()).kind();

        assert_eq!(kind_of("SELECT zeroblob(2000000000)"), ErrorKind::Invalid);
        assert_eq!(kind_of("INSERT INTO missing VALUES (1)"), ErrorKind::Config);
    }

    #[test]
    fn no_space_for_the_index_of_the_journal_is_a_full_disk() {
        let error = disk_error(
            "append",
            SqliteError::SqliteFailure(ffi::Error::new(ffi::SQLITE_IOERR_SHMSIZE), None),
        );
        assert!(error.to_string().contains("the disk is full"), "{error}");
        assert_eq!(error.retry(), Retry::Ambiguous);
    }
}
