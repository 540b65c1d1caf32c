//! Converts the errors of the CQL driver: decides their kind, and whether the statement may be repeated.

use scylla::errors::{
    DbError, ExecutionError, NewSessionError, PrepareError, RequestAttemptError, UseKeyspaceError,
};

use super::BACKEND;
use crate::{Error, ErrorKind as Kind, Retry};

/// Converts a driver error of `op`: `Safe` if a node refused the statement or it was never sent, `Ambiguous`
/// if it may have been applied. Errors of prepared statements and of the schema can be passed as well.
///
/// Too few replicas are [`Unavailable`](crate::ErrorKind::Unavailable) and `Safe`. A lightweight transaction,
/// however, may have been applied before the replicas were counted; mark its error by [`Error::with_retry`].
pub fn cql_error(op: &'static str, error: impl Into<ExecutionError>) -> Error {
    let error = error.into();
    let (kind, retry, text) = classify(&error);
    Error::new(kind, BACKEND, op, text)
        .with_retry(retry)
        .with_source(error)
}

/// Converts an error of connecting. No statement was sent yet, so it is never ambiguous.
pub(super) fn new_session_error(op: &'static str, error: NewSessionError) -> Error {
    let (kind, text) = classify_session(&error);
    Error::new(kind, BACKEND, op, text).with_source(error)
}

pub(super) fn classify_session(error: &NewSessionError) -> (Kind, &'static str) {
    match error {
        NewSessionError::EmptyKnownNodesList | NewSessionError::IllegalConfig(_) => {
            (Kind::Config, "the configuration cannot work")
        }
        NewSessionError::UseKeyspaceError(UseKeyspaceError::RequestError(RequestAttemptError::DbError(
            DbError::Invalid,
            _,
        ))) => (Kind::Config, "the keyspace is unknown"),
        _ => (Kind::Unavailable, "no node can be reached"),
    }
}

fn classify(error: &ExecutionError) -> (Kind, Retry, &'static str) {
    match error {
        ExecutionError::BadQuery(_) => (
            Kind::Invalid,
            Retry::Never,
            "the statement or its values are wrong",
        ),
        ExecutionError::EmptyPlan | ExecutionError::ConnectionPoolError(_) => {
            (Kind::Unavailable, Retry::Safe, "no node can be reached")
        }
        // Preparing a statement does not execute it.
        ExecutionError::PrepareError(PrepareError::AllAttemptsFailed { first_attempt }) => {
            match classify_attempt(first_attempt) {
                (kind, Retry::Ambiguous, text) => (kind, Retry::Safe, text),
                other => other,
            }
        }
        ExecutionError::PrepareError(_) => (Kind::Unavailable, Retry::Safe, "the statement was not prepared"),
        ExecutionError::LastAttemptError(attempt) => classify_attempt(attempt),
        ExecutionError::RequestTimeout(_) => (Kind::Timeout, Retry::Ambiguous, "no reply in time"),
        ExecutionError::UseKeyspaceError(_) => (Kind::Invalid, Retry::Never, "the keyspace cannot be used"),
        ExecutionError::SchemaAgreementError(_) => (
            Kind::Unavailable,
            Retry::Ambiguous,
            "the nodes do not agree on the schema",
        ),
        _ => (Kind::Unavailable, Retry::Ambiguous, "the driver failed"),
    }
}

fn classify_attempt(error: &RequestAttemptError) -> (Kind, Retry, &'static str) {
    match error {
        RequestAttemptError::SerializationError(_) | RequestAttemptError::CqlRequestSerialization(_) => (
            Kind::Invalid,
            Retry::Never,
            "the values do not suit the statement",
        ),
        RequestAttemptError::UnableToAllocStreamId => (
            Kind::Overloaded,
            Retry::Safe,
            "too many requests are on the connection",
        ),
        RequestAttemptError::DbError(error, _) => classify_db(error),
        RequestAttemptError::BrokenConnectionError(_) => {
            (Kind::Unavailable, Retry::Ambiguous, "the connection broke")
        }
        _ => (Kind::Corrupt, Retry::Ambiguous, "the reply cannot be understood"),
    }
}

fn classify_db(error: &DbError) -> (Kind, Retry, &'static str) {
    match error {
        DbError::Unavailable { .. } => (Kind::Unavailable, Retry::Safe, "too few replicas are up"),
        DbError::IsBootstrapping => (Kind::Unavailable, Retry::Safe, "the node is starting"),
        DbError::Unprepared { .. } => (
            Kind::Unavailable,
            Retry::Safe,
            "the node does not know the statement",
        ),
        DbError::Overloaded | DbError::RateLimitReached { .. } => {
            (Kind::Overloaded, Retry::Safe, "the node is overloaded")
        }
        DbError::ReadTimeout { .. } | DbError::WriteTimeout { .. } => {
            // A lightweight transaction may also fail with a read timeout after it was applied.
            (
                Kind::Timeout,
                Retry::Ambiguous,
                "the replicas did not reply in time",
            )
        }
        DbError::AlreadyExists { .. } => (Kind::Conflict, Retry::Never, "the keyspace or table exists"),
        DbError::AuthenticationError | DbError::Unauthorized => {
            (Kind::Config, Retry::Never, "the user lacks the permission")
        }
        DbError::SyntaxError | DbError::Invalid | DbError::ConfigError | DbError::FunctionFailure { .. } => {
            (Kind::Invalid, Retry::Never, "the statement was refused")
        }
        _ => (Kind::Unavailable, Retry::Ambiguous, "the node failed"),
    }
}

#[cfg(test)]
mod tests {
    use std::{error::Error as _, time::Duration};

    use scylla::{errors::WriteType, statement::Consistency};

    use super::*;

    fn check(error: impl Into<ExecutionError>, kind: Kind, retry: Retry) {
        let error = cql_error("append", error);
        assert_eq!((error.kind(), error.retry()), (kind, retry), "{error:?}");
        assert!(error.source().is_some());
    }

    fn reply(error: DbError) -> RequestAttemptError {
        RequestAttemptError::DbError(error, String::new())
    }

    #[test]
    fn only_what_was_refused_or_never_sent_is_safe() {
        let consistency = Consistency::LocalQuorum;
        let unavailable = DbError::Unavailable {
            consistency,
            required: 2,
            alive: 1,
        };

        check(reply(unavailable), Kind::Unavailable, Retry::Safe);

        let timeout = DbError::WriteTimeout {
            consistency,
            received: 1,
            required: 2,
            write_type: WriteType::Cas,
        };

        check(reply(timeout.clone()), Kind::Timeout, Retry::Ambiguous);
        check(reply(DbError::ServerError), Kind::Unavailable, Retry::Ambiguous);
        check(reply(DbError::Overloaded), Kind::Overloaded, Retry::Safe);
        check(reply(DbError::SyntaxError), Kind::Invalid, Retry::Never);

        check(
            ExecutionError::RequestTimeout(Duration::ZERO),
            Kind::Timeout,
            Retry::Ambiguous,
        );

        check(ExecutionError::EmptyPlan, Kind::Unavailable, Retry::Safe);
        // A statement whose preparation timed out was not executed.
        check(
            PrepareError::AllAttemptsFailed {
                first_attempt: reply(timeout),
            },
            Kind::Timeout,
            Retry::Safe,
        );
    }
}
