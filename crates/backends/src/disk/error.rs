use rusqlite::{Error as Sqlite, ErrorCode};

use super::BACKEND;
use crate::{Error, ErrorKind, Retry};

/// Converts an error of SQLite in operation `op`.
#[must_use]
pub fn disk_error(op: &'static str, error: Sqlite) -> Error {
    let (kind, retry, message) = match &error {
        Sqlite::SqliteFailure(failure, message) => {
            let (kind, retry, what) = classify(failure.code);
            let detail = message.as_deref().unwrap_or_default();
            let message = if detail.is_empty() { what.to_owned() } else { format!("{what}: {detail}") };
            (kind, retry, message)
        }
        Sqlite::FromSqlConversionFailure(..)
        | Sqlite::IntegralValueOutOfRange(..)
        | Sqlite::Utf8Error(..)
        | Sqlite::InvalidColumnType(..) => {
            (ErrorKind::Corrupt, Retry::Never, format!("a stored value cannot be read: {error}"))
        }
        _ => (ErrorKind::Invalid, Retry::Never, error.to_string()),
    };
    Error::new(kind, BACKEND, op, message).with_retry(retry).with_source(error)
}

fn classify(code: ErrorCode) -> (ErrorKind, Retry, &'static str) {
    match code {
        ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked => {
            (ErrorKind::Unavailable, Retry::Safe, "another process holds the file")
        }
        ErrorCode::DiskFull => (ErrorKind::Unavailable, Retry::Safe, "the disk is full"),
        ErrorCode::OperationAborted => {
            (ErrorKind::Unavailable, Retry::Safe, "the transaction was rolled back")
        }
        ErrorCode::OutOfMemory => (ErrorKind::Unavailable, Retry::Safe, "no memory is left"),
        // The journal may contain the change although its synchronization failed.
        ErrorCode::SystemIoFailure => (ErrorKind::Unavailable, Retry::Ambiguous, "the disk failed"),
        ErrorCode::DatabaseCorrupt => (ErrorKind::Corrupt, Retry::Never, "the file is damaged"),
        ErrorCode::NotADatabase => (ErrorKind::Config, Retry::Never, "the file is not a database"),
        ErrorCode::CannotOpen => {
            (ErrorKind::Config, Retry::Never, "the file cannot be opened for reading and writing")
        }
        ErrorCode::ReadOnly | ErrorCode::PermissionDenied => {
            (ErrorKind::Config, Retry::Never, "the file cannot be written")
        }
        ErrorCode::ConstraintViolation => (ErrorKind::Conflict, Retry::Never, "a constraint was violated"),
        ErrorCode::TooBig => (ErrorKind::Invalid, Retry::Never, "the value is too large"),
        _ => (ErrorKind::Invalid, Retry::Never, "the statement failed"),
    }
}
