//! Decides the kind of each Redis error, and whether the request may be repeated.
//!
//! Errors have two origins. The driver (the `redis` crate) parses error replies of the server into
//! `RedisError`. Our connections report a [`Failure`], which travels inside a `RedisError` where the driver's
//! traits require one.

use std::{error, error::Error as _, fmt, io, sync::Arc};

use redis::{ErrorKind as DriverErrorKind, RedisError, ServerErrorKind};

use crate::{Error, ErrorKind, Retry, Scheme};

const BROKEN: &str = "the connection broke";

/// A reply that we do not know can have any cause, such as a provider's quota or a command that is disabled. As
/// `Invalid`, it would blame the request, and turn good jobs into dead letters.
const UNKNOWN_REPLY: Class = Class::never(ErrorKind::Config, "the server rejected the request");
const FORBIDDEN: Class = Class::never(ErrorKind::Config, "the user does not have permission");
const TOO_LARGE: Class = Class::never(ErrorKind::Invalid, "a value is too large for the server");

/// The replies that have only the code `ERR`, by a part of their text.
const BY_TEXT: [(&str, Class); 7] = [
    (
        "max number of clients",
        Class::safe(ErrorKind::Overloaded, "the server has too many clients"),
    ),
    // A command that a script may not call. The second text is that of Redis 7.0.
    ("ACL failure in script", FORBIDDEN),
    ("The user executing the script can't", FORBIDDEN),
    ("invalid bulk length", TOO_LARGE),
    ("string exceeds maximum allowed size", TOO_LARGE),
    ("Elements are too large to be stored", TOO_LARGE),
    (
        "invalid expire time",
        Class::never(ErrorKind::Invalid, "the time to live is out of range"),
    ),
];

/// Converts a driver error from the operation `op`. The error is `Retry::Ambiguous` if the request may have
/// been executed. It is `Retry::Safe` if the server was never reached, or rejected the request for a temporary
/// reason.
///
/// The kind is [`Invalid`](ErrorKind::Invalid) only if the reply blames the request, for example for a value that is
/// too large. Any other rejection is [`Config`](ErrorKind::Config).
pub fn redis_error(backend: &'static str, op: &'static str, error: RedisError) -> Error {
    if let Some(failure) = Failure::find_in(&error) {
        return failure.clone().into_error(backend, op);
    }

    let Class {
        kind,
        mut retry,
        text,
    } = if backend == Scheme::Redis.as_str() && is_redirect(&error) {
        // A connection to a single server does not follow redirects.
        Class::never(
            ErrorKind::Config,
            "the server is a node of a cluster: use a redis-cluster:// url",
        )
    } else {
        classify(&error)
    };

    if retry == Retry::Safe && is_partly_executed_pipeline(&error) {
        retry = Retry::Ambiguous;
    }

    Error::new(kind, backend, op, text)
        .with_retry(retry)
        .with_source(error)
}

/// Returns `true` if an `EVALSHA` failed because the script is not in the server's cache. Nothing was executed.
pub fn is_unknown_script(error: &Error) -> bool {
    is_caused_by(error, ServerErrorKind::NoScript)
}

/// Returns `true` if a cluster rejected a multi-key request because its slot is being migrated. Nothing was
/// executed, and you can retry once the migration is complete. You get this error only after the connection has
/// waited up to the request timeout for the migration to finish.
pub fn is_slot_moving(error: &Error) -> bool {
    is_caused_by(error, ServerErrorKind::TryAgain)
}

/// Why a request got no reply. All requests on a broken connection share the text.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    kind: ErrorKind,
    retry: Retry,
    text: Arc<str>,
}

impl Failure {
    pub(super) fn new(kind: ErrorKind, retry: Retry, text: impl Into<Arc<str>>) -> Self {
        Self {
            kind,
            retry,
            text: text.into(),
        }
    }

    /// The server is known to be unavailable, and nothing was sent.
    pub(super) fn down(text: impl Into<Arc<str>>) -> Self {
        Self::new(ErrorKind::Unavailable, Retry::Safe, text)
    }

    /// The connection ended after the request was sent.
    pub(super) fn broken() -> Self {
        Self::new(ErrorKind::Unavailable, Retry::Ambiguous, BROKEN)
    }

    /// Whether the connection ended without a reply, before or after the request was sent.
    pub(super) fn is_broken(&self) -> bool {
        *self.text == *BROKEN
    }

    /// No reply in time.
    pub(super) fn timed_out() -> Self {
        Self::new(ErrorKind::Timeout, Retry::Ambiguous, "no reply in time")
    }

    /// The server has sent bytes that cannot be parsed.
    pub(super) fn invalid_protocol() -> Self {
        Self::new(
            ErrorKind::Corrupt,
            Retry::Ambiguous,
            "the reply is not redis protocol",
        )
    }

    /// An error that the server returned.
    pub(super) fn from_server(error: &RedisError) -> Self {
        let Class { kind, retry, text } = classify(error);
        Self::new(
            kind,
            retry,
            format!("{text} ({})", error.code().unwrap_or_default().to_lowercase()),
        )
    }

    pub(super) fn retry(&self) -> Retry {
        self.retry
    }

    pub(super) fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The failure for a request that was never sent, and therefore is safe to repeat.
    pub(super) fn unsent(self) -> Self {
        match self.retry {
            Retry::Ambiguous => Self {
                kind: ErrorKind::Unavailable,
                retry: Retry::Safe,
                text: self.text,
            },
            _ => self,
        }
    }

    /// Selects the failure to report after several servers have failed. A permanent one, such as a wrong
    /// password, says more than a server that is down.
    pub(super) fn or_more_useful(self, earlier: Option<Self>) -> Self {
        match earlier {
            Some(earlier) if earlier.retry == Retry::Never => earlier,
            _ => self,
        }
    }

    pub(super) fn into_error(self, backend: &'static str, op: &'static str) -> Error {
        Error::new(self.kind, backend, op, &*self.text).with_retry(self.retry)
    }

    /// Wraps the failure for the driver's traits. [`redis_error`] unwraps it.
    pub(super) fn into_driver(self) -> RedisError {
        let kind = match (self.kind, self.retry) {
            (ErrorKind::Timeout, _) => io::ErrorKind::TimedOut,
            (ErrorKind::Unavailable, Retry::Ambiguous) => io::ErrorKind::ConnectionReset,
            (ErrorKind::Unavailable, _) => io::ErrorKind::ConnectionRefused,
            _ => io::ErrorKind::Other,
        };

        io::Error::new(kind, self).into()
    }

    /// The failure that [`into_driver`](Self::into_driver) has wrapped.
    fn find_in(error: &RedisError) -> Option<&Self> {
        // The driver keeps the `io::Error` in an `Arc`.
        let source: &Arc<dyn error::Error + Send + Sync> = error.source()?.downcast_ref()?;
        let io_error: &io::Error = source.downcast_ref()?;
        io_error.get_ref()?.downcast_ref()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl error::Error for Failure {}

fn is_caused_by(error: &Error, kind: ServerErrorKind) -> bool {
    let cause = error.cause().and_then(|cause| cause.downcast_ref::<RedisError>());
    cause.is_some_and(|cause| cause.kind() == DriverErrorKind::Server(kind))
}

/// Whether the server has rejected a command for none of the reasons that we know, such as a missing permission or
/// an outage. That is how it answers a command that it does not support.
pub(super) fn is_unknown_reply(error: &RedisError) -> bool {
    classify(error) == UNKNOWN_REPLY
}

fn is_redirect(error: &RedisError) -> bool {
    matches!(
        error.kind(),
        DriverErrorKind::Server(ServerErrorKind::Moved | ServerErrorKind::Ask)
    )
}

/// The driver reports only the first failure of a pipeline. The other commands may have been executed, except
/// in an aborted transaction.
fn is_partly_executed_pipeline(error: &RedisError) -> bool {
    // The error of a pipeline is recognized by its form: it has a list of server errors, and no source.
    let is_pipeline = error.source().is_none() && error.clone().into_server_errors().is_some();
    let is_aborted = error.kind() == DriverErrorKind::Server(ServerErrorKind::ExecAbort);
    is_pipeline && !is_aborted
}

/// What an error of the driver means for the caller. The constructors are named after the value of `retry`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Class {
    kind: ErrorKind,
    retry: Retry,
    text: &'static str,
}

impl Class {
    const fn safe(kind: ErrorKind, text: &'static str) -> Self {
        Self {
            kind,
            retry: Retry::Safe,
            text,
        }
    }

    const fn ambiguous(kind: ErrorKind, text: &'static str) -> Self {
        Self {
            kind,
            retry: Retry::Ambiguous,
            text,
        }
    }

    const fn never(kind: ErrorKind, text: &'static str) -> Self {
        Self {
            kind,
            retry: Retry::Never,
            text,
        }
    }
}

fn classify(error: &RedisError) -> Class {
    match error.kind() {
        DriverErrorKind::Io if error.is_connection_refusal() => {
            Class::safe(ErrorKind::Unavailable, "connection refused")
        }
        DriverErrorKind::Io if error.is_timeout() => Class::ambiguous(ErrorKind::Timeout, "no reply in time"),
        DriverErrorKind::Io => Class::ambiguous(ErrorKind::Unavailable, BROKEN),
        DriverErrorKind::ClusterConnectionNotFound => {
            Class::safe(ErrorKind::Unavailable, "no node of the cluster can be reached")
        }
        DriverErrorKind::Parse => Class::ambiguous(ErrorKind::Corrupt, "the reply is not redis protocol"),
        DriverErrorKind::UnexpectedReturnType => {
            Class::never(ErrorKind::Corrupt, "the reply has an unexpected type")
        }
        DriverErrorKind::AuthenticationFailed => Class::never(ErrorKind::Config, "the login was refused"),
        DriverErrorKind::InvalidClientConfig | DriverErrorKind::RESP3NotSupported => {
            Class::never(ErrorKind::Config, "the configuration does not match the server")
        }
        DriverErrorKind::Server(ServerErrorKind::ResponseError) => {
            let detail = error.detail().unwrap_or_default();
            let known = BY_TEXT.iter().find(|(text, _)| detail.contains(text));
            known.map_or(UNKNOWN_REPLY, |&(_, class)| class)
        }
        DriverErrorKind::Server(server) => classify_server(server),
        DriverErrorKind::Extension => classify_code(error.code().unwrap_or_default()),
        DriverErrorKind::Client => Class::never(ErrorKind::Invalid, "the request cannot be sent"),
        _ => Class::never(ErrorKind::Config, "the driver failed"),
    }
}

fn classify_server(error: ServerErrorKind) -> Class {
    match error {
        ServerErrorKind::BusyLoading => Class::safe(ErrorKind::Unavailable, "the server is loading its data"),
        ServerErrorKind::ReadOnly => Class::safe(ErrorKind::Unavailable, "the server is a replica"),
        ServerErrorKind::ClusterDown => Class::safe(ErrorKind::Unavailable, "the cluster is down"),
        ServerErrorKind::MasterDown => Class::safe(ErrorKind::Unavailable, "the link to the master is down"),
        ServerErrorKind::TryAgain | ServerErrorKind::Moved | ServerErrorKind::Ask => Class::safe(
            ErrorKind::Unavailable,
            "the key's hash slot is moving or has moved to another node",
        ),
        ServerErrorKind::NoScript => {
            Class::safe(ErrorKind::Unavailable, "the script is not in the server's cache")
        }
        ServerErrorKind::ExecAbort => Class::never(ErrorKind::Config, "the transaction was aborted"),
        ServerErrorKind::CrossSlot => Class::never(
            ErrorKind::Invalid,
            "the keys of the request must be in the same hash slot",
        ),
        ServerErrorKind::NoPerm => FORBIDDEN,
        _ => UNKNOWN_REPLY,
    }
}

/// Classifies errors without a name in the driver, and errors that scripts raise.
fn classify_code(code: &str) -> Class {
    match code {
        "OOM" => Class::safe(ErrorKind::Overloaded, "the server is out of memory"),
        "BUSY" => Class::safe(ErrorKind::Unavailable, "the server is busy with a script"),
        "NOREPLICAS" => Class::safe(ErrorKind::Unavailable, "the master has too few replicas"),
        "MISCONF" => Class::safe(ErrorKind::Unavailable, "the server cannot persist writes to disk"),
        "WRONGTYPE" => Class::never(ErrorKind::Corrupt, "the key holds a value of another type"),
        "NOAUTH" | "WRONGPASS" => Class::never(ErrorKind::Config, "the login was refused"),
        _ => UNKNOWN_REPLY,
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    /// Checks on a cluster, where a redirect is not a mistake in the URL.
    fn check(error: impl Into<RedisError>, kind: ErrorKind, retry: Retry) {
        check_on("redis-cluster", error, kind, retry);
    }

    /// Checks the kind and the retry of the converted error, that its text is one line in lower case, and
    /// that it keeps its source unless it was a `Failure`.
    fn check_on(backend: &'static str, error: impl Into<RedisError>, kind: ErrorKind, retry: Retry) {
        let error = error.into();
        let mapped = redis_error(backend, "acquire", error.clone());
        assert_eq!((mapped.kind(), mapped.retry()), (kind, retry), "{error}");
        let text = mapped.to_string();
        assert!(!text.contains('\n') && text == text.to_lowercase(), "{text}");
        assert!(mapped.cause().is_some() || Failure::find_in(&error).is_some());
    }

    fn reply(line: &str) -> RedisError {
        let value = redis::parse_redis_value(format!("{line}\r\n").as_bytes()).unwrap();
        value.extract_error().unwrap_err()
    }

    #[test]
    fn only_what_was_never_sent_or_was_refused_is_safe() {
        check(
            io::Error::from(io::ErrorKind::ConnectionRefused),
            ErrorKind::Unavailable,
            Retry::Safe,
        );

        check(
            io::Error::from(io::ErrorKind::ConnectionReset),
            ErrorKind::Unavailable,
            Retry::Ambiguous,
        );

        check(
            io::Error::from(io::ErrorKind::BrokenPipe),
            ErrorKind::Unavailable,
            Retry::Ambiguous,
        );

        check(
            io::Error::from(io::ErrorKind::TimedOut),
            ErrorKind::Timeout,
            Retry::Ambiguous,
        );

        for refusal in [
            "-READONLY You can't write against a read only replica.",
            "-LOADING Redis is loading the dataset in memory",
            "-CLUSTERDOWN Hash slot not served",
            "-TRYAGAIN Multiple keys request during rehashing of slot",
            "-MASTERDOWN Link with MASTER is down",
            "-MOVED 1 127.0.0.1:7001",
            "-NOSCRIPT No matching script.",
            "-NOREPLICAS Not enough good replicas to write.",
            "-MISCONF Errors writing to the AOF file",
            "-BUSY Redis is busy running a script.",
        ] {
            check(reply(refusal), ErrorKind::Unavailable, Retry::Safe);
        }

        check(
            reply("-ERR max number of clients reached"),
            ErrorKind::Overloaded,
            Retry::Safe,
        );

        check(
            reply("-OOM command not allowed when used memory > 'maxmemory'."),
            ErrorKind::Overloaded,
            Retry::Safe,
        );
    }

    #[test]
    fn a_failure_goes_through_the_driver_unchanged() {
        for failure in [Failure::down("refused"), Failure::broken(), Failure::timed_out()] {
            let kind = failure.kind();
            let retry = failure.retry();
            check(failure.clone().into_driver(), kind, retry);
            let unsent = failure.unsent().into_driver();
            check(unsent, ErrorKind::Unavailable, Retry::Safe);
        }
    }

    #[test]
    fn an_unknown_reply_does_not_blame_the_request() {
        for line in [
            "-ERR max requests limit exceeded. Limit: 500000, Usage: 500000",
            "-ERR unknown command 'XAUTOCLAIM'",
            "-ERR ACL failure in script: User shop has no permissions to run the 'get' command",
            "-EXECABORT Transaction discarded because of previous errors.",
            "-QUOTA of this plan is used up",
        ] {
            check(reply(line), ErrorKind::Config, Retry::Never);
        }
    }

    #[test]
    fn mistakes_are_never_repeated() {
        check(
            reply("-ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
            ErrorKind::Invalid,
            Retry::Never,
        );

        check(
            reply("-CROSSSLOT Keys in request don't hash to the same slot"),
            ErrorKind::Invalid,
            Retry::Never,
        );

        check(
            reply("-WRONGTYPE Operation against a key"),
            ErrorKind::Corrupt,
            Retry::Never,
        );

        check(
            reply("-WRONGPASS invalid username-password pair"),
            ErrorKind::Config,
            Retry::Never,
        );

        check(
            reply("-NOPERM this user has no permissions"),
            ErrorKind::Config,
            Retry::Never,
        );

        check(
            (DriverErrorKind::UnexpectedReturnType, "not a list"),
            ErrorKind::Corrupt,
            Retry::Never,
        );

        check_on(
            "redis",
            reply("-MOVED 1 127.0.0.1:7001"),
            ErrorKind::Config,
            Retry::Never,
        );
    }
}
