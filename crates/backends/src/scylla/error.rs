//! Converts the errors of the CQL driver: decides their kind, and whether the statement may be repeated.

use scylla::errors::{
    ConnectionError, ConnectionPoolError, ConnectionSetupRequestErrorKind as SetupError, DbError,
    ExecutionError, MetadataError, NewSessionError, OperationType, PrepareError, RequestAttemptError,
    UseKeyspaceError,
};

use super::BACKEND;
use crate::{Error, ErrorKind as Kind, Retry};

/// Converts a driver error, including a prepare or schema error, to an [`Error`]. `op` names the operation that
/// failed. The error is `Retry::Safe` if the statement was rejected or never sent, and `Retry::Ambiguous` if
/// the statement may have been applied.
///
/// The kind is [`Invalid`](crate::ErrorKind::Invalid) only if the statement's values are to blame. Any other rejection,
/// such as that of a missing table, is [`Config`](crate::ErrorKind::Config).
///
/// If too few replicas are available, the error is [`Unavailable`](crate::ErrorKind::Unavailable) and `Safe`.
/// However, a lightweight transaction can fail in this way after some replicas have applied it. For such a
/// transaction, mark the error as ambiguous yourself, with [`Error::with_retry`].
pub fn cql_error(op: &'static str, error: impl Into<ExecutionError>) -> Error {
    let error = error.into();
    let (kind, retry, text) = classify(&error);
    Error::new(kind, BACKEND, op, text)
        .with_retry(retry)
        .with_source(error)
}

/// The error of an attempt to connect. No statement was sent yet, so it is never ambiguous.
pub(super) fn connect_error(kind: Kind, text: impl Into<Box<str>>) -> Error {
    Error::new(kind, BACKEND, "connect", text)
}

/// Converts the driver's error of an attempt to connect.
pub(super) fn session_error(error: NewSessionError) -> Error {
    let converted = match &error {
        NewSessionError::EmptyKnownNodesList | NewSessionError::IllegalConfig(_) => {
            connect_error(Kind::Config, "the configuration is invalid")
        }
        NewSessionError::UseKeyspaceError(UseKeyspaceError::RequestError(RequestAttemptError::DbError(
            DbError::Invalid,
            _,
        ))) => connect_error(Kind::Config, "the keyspace is unknown"),
        NewSessionError::FailedToResolveAnyHostname(_) => {
            connect_error(Kind::Unavailable, "the host name is unknown")
        }
        NewSessionError::MetadataError(MetadataError::ConnectionPoolError(ConnectionPoolError::Broken {
            last_connection_error,
        })) => match classify_connection(last_connection_error) {
            (Kind::Unavailable, cause) => {
                connect_error(Kind::Unavailable, format!("no node can be reached: {cause}"))
            }
            // The reply to a login repeats the name of the user, so it does not become the source.
            (kind, cause) => return connect_error(kind, cause),
        },
        _ => connect_error(Kind::Unavailable, "no node can be reached"),
    };
    converted.with_source(error)
}

/// The kind and the cause of the failure of one connection.
pub(super) fn classify_connection(error: &ConnectionError) -> (Kind, String) {
    let text = error.to_string().to_lowercase();
    let setup_error = match error {
        ConnectionError::ConnectionSetupRequestError(error) => Some(&error.error),
        _ => None,
    };

    // The driver does not expose the alert of TLS, nor do servers have a code for a login that they cannot
    // check while replicas are down. Both are recognized by their text.
    let refuses_certificate =
        text.contains("alert") && (text.contains("certificate") || text.contains("unknown ca"));
    let lacks_replicas =
        text.contains("consistency level") || text.contains("unable to perform authentication");

    let (kind, cause) = match setup_error {
        Some(SetupError::MissingAuthentication) => (
            Kind::Config,
            "the server wants a login; add credentials to the url: scylla://user:password@host",
        ),
        Some(SetupError::DbError(DbError::AuthenticationError, _)) if lacks_replicas => (
            Kind::Unavailable,
            "the login cannot be verified because too few replicas are up",
        ),
        Some(SetupError::DbError(DbError::AuthenticationError, _)) => (Kind::Config, "the login was refused"),
        _ if refuses_certificate => (
            Kind::Config,
            "the node requires a client certificate that it trusts: set the options cert and key",
        ),
        _ if text.contains("wrong version number") => {
            (Kind::Config, "the node does not speak tls on this port")
        }
        Some(SetupError::BrokenConnection(_)) => (
            Kind::Unavailable,
            "the node closed the connection, so it may require tls (scylla+ssl://) or a client certificate",
        ),
        _ => (Kind::Unavailable, &*text),
    };
    (kind, cause.to_owned())
}

fn classify(error: &ExecutionError) -> (Kind, Retry, &'static str) {
    match error {
        ExecutionError::BadQuery(_) => (
            Kind::Invalid,
            Retry::Never,
            "the statement or its values are invalid",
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
        ExecutionError::UseKeyspaceError(_) => (Kind::Config, Retry::Never, "the keyspace cannot be used"),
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
            "the values do not match the statement",
        ),
        RequestAttemptError::UnableToAllocStreamId => (
            Kind::Overloaded,
            Retry::Safe,
            "too many requests are in flight on the connection",
        ),
        // Cassandra changes how it derives ids once it has heard from all nodes, but accepts both forms.
        RequestAttemptError::RepreparedIdChanged { .. } => (
            Kind::Unavailable,
            Retry::Safe,
            "the statement was not prepared on the node",
        ),
        // ScyllaDB reports a key of 65,534 or 65,535 bytes as a failure of its own.
        RequestAttemptError::DbError(DbError::ServerError, text)
            if text.starts_with("Key size too large") =>
        {
            (Kind::Invalid, Retry::Never, "the key is too long")
        }
        RequestAttemptError::DbError(DbError::Invalid, text) if blames_value(text) => {
            (Kind::Invalid, Retry::Never, "a value was rejected")
        }
        RequestAttemptError::DbError(error, _) => classify_db(error),
        RequestAttemptError::BrokenConnectionError(_) => {
            (Kind::Unavailable, Retry::Ambiguous, "the connection broke")
        }
        _ => (Kind::Corrupt, Retry::Ambiguous, "the reply cannot be parsed"),
    }
}

/// Whether a rejection is about the statement's values. Servers use the same code for a missing table, and Cassandra
/// for a disk that is nearly full. As `Invalid`, those would turn good jobs into dead letters.
fn blames_value(text: &str) -> bool {
    const PROBLEMS: [&str; 10] = [
        "may not be empty",
        "longer than maximum",
        "too large",
        "too big",
        "oversized",
        "invalid null value",
        "invalid byte",
        "didn't validate",
        "marshaling error",
        "ttl must be",
    ];

    let text = text.to_lowercase();
    PROBLEMS.iter().any(|problem| text.contains(problem))
}

fn classify_db(error: &DbError) -> (Kind, Retry, &'static str) {
    match error {
        DbError::Unavailable { .. } => (Kind::Unavailable, Retry::Safe, "too few replicas are up"),
        DbError::IsBootstrapping => (Kind::Unavailable, Retry::Safe, "the node is starting"),
        DbError::Unprepared { .. } => (
            Kind::Unavailable,
            Retry::Safe,
            "the statement is not prepared on the node",
        ),
        // Each replica decides for itself, so others may have applied the write.
        DbError::RateLimitReached {
            op_type,
            rejected_by_coordinator: false,
        } if *op_type != OperationType::Read => {
            (Kind::Overloaded, Retry::Ambiguous, "a replica is overloaded")
        }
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
        DbError::AlreadyExists { .. } => (
            Kind::Conflict,
            Retry::Never,
            "the keyspace or table already exists",
        ),
        DbError::AuthenticationError | DbError::Unauthorized => {
            (Kind::Config, Retry::Never, "the user does not have permission")
        }
        DbError::SyntaxError | DbError::Invalid | DbError::ConfigError | DbError::FunctionFailure { .. } => {
            (Kind::Config, Retry::Never, "the statement was rejected")
        }
        _ => (Kind::Unavailable, Retry::Ambiguous, "the node failed"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use scylla::{errors::WriteType, statement::Consistency};

    use super::*;

    fn check(error: impl Into<ExecutionError>, kind: Kind, retry: Retry) {
        let error = cql_error("append", error);
        assert_eq!((error.kind(), error.retry()), (kind, retry), "{error:?}");
        assert!(error.cause().is_some());
    }

    fn reply(error: DbError) -> RequestAttemptError {
        RequestAttemptError::DbError(error, String::new())
    }

    #[test]
    fn a_write_that_a_replica_has_rate_limited_may_be_applied() {
        for (op_type, rejected_by_coordinator, retry) in [
            (OperationType::Write, false, Retry::Ambiguous),
            (OperationType::Other(7), false, Retry::Ambiguous),
            (OperationType::Write, true, Retry::Safe),
            (OperationType::Read, false, Retry::Safe),
            (OperationType::Read, true, Retry::Safe),
        ] {
            let limited = DbError::RateLimitReached {
                op_type,
                rejected_by_coordinator,
            };
            check(reply(limited), Kind::Overloaded, retry);
        }
    }

    #[test]
    fn a_key_that_is_too_long_is_not_an_outage() {
        let failure = |text: &str| RequestAttemptError::DbError(DbError::ServerError, text.to_owned());
        check(
            failure("Key size too large: 65536 > 65535"),
            Kind::Invalid,
            Retry::Never,
        );
        check(failure("std::bad_alloc"), Kind::Unavailable, Retry::Ambiguous);
    }

    #[test]
    fn only_a_rejected_value_is_invalid() {
        for (text, kind) in [
            ("Key may not be empty", Kind::Invalid),
            (
                "Key length of 70000 is longer than maximum of 65535",
                Kind::Invalid,
            ),
            ("Batch too large", Kind::Invalid),
            ("unconfigured table sagas", Kind::Config),
            (
                "Guardrail replica_disk_usage violated: Write request failed",
                Kind::Config,
            ),
        ] {
            let rejected = RequestAttemptError::DbError(DbError::Invalid, text.to_owned());
            check(rejected, kind, Retry::Never);
        }
    }

    #[test]
    fn a_statement_whose_id_has_changed_was_not_executed() {
        let changed = RequestAttemptError::RepreparedIdChanged {
            statement: String::new(),
            expected_id: vec![1],
            reprepared_id: vec![2],
        };
        check(changed, Kind::Unavailable, Retry::Safe);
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
        check(reply(DbError::SyntaxError), Kind::Config, Retry::Never);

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
