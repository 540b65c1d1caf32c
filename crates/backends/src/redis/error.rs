//! Decides the kind of each Redis error, and whether the request may be repeated.
//!
//! Errors have two origins. The driver (the `redis` crate) parses error replies of the server into
//! `RedisError`. Our connections report a [`Failure`], which travels inside a `RedisError` where the driver's
//! traits require one.

use std::{error, error::Error as _, fmt, io, sync::Arc};

use redis::{ErrorKind as Driver, RedisError, ServerErrorKind as Server};

use crate::{Error, ErrorKind as Kind, Retry, Scheme};

/// Converts a driver error of `op`: `Ambiguous` if the request may have been executed, `Safe` if the server
/// refused it or was never reached.
pub fn redis_error(backend: &'static str, op: &'static str, error: RedisError) -> Error {
    if let Some(failure) = Failure::find_in(&error) {
        return failure.clone().into_error(backend, op);
    }

    let (kind, mut retry, text) = match error.kind() {
        // A connection to a single server does not follow redirects.
        Driver::Server(Server::Moved | Server::Ask) if backend == Scheme::Redis.as_str() => (
            Kind::Config,
            Retry::Never,
            "the server is a node of a cluster: its url begins with redis-cluster://",
        ),
        _ => classify(&error),
    };

    // The driver reports the first failure of a pipeline. The other commands may have been executed, except
    // in an aborted transaction.
    let is_aborted = error.kind() == Driver::Server(Server::ExecAbort);
    let is_pipeline = error.source().is_none() && error.clone().into_server_errors().is_some();
    if is_pipeline && !is_aborted && retry == Retry::Safe {
        retry = Retry::Ambiguous;
    }

    Error::new(kind, backend, op, text)
        .with_retry(retry)
        .with_source(error)
}

/// Whether the server did not know the script of an `EVALSHA`, and therefore executed nothing.
pub fn is_unknown_script(error: &Error) -> bool {
    let driver = error
        .source()
        .and_then(|source| source.downcast_ref::<RedisError>());
    driver.is_some_and(|error| error.kind() == Driver::Server(Server::NoScript))
}

/// Whether a cluster refused a request with several keys because their slot is moving. Nothing was executed.
/// The cluster accepts the request again once the slot has moved; a connection waits for that for up to its
/// request timeout.
pub fn is_slot_moving(error: &Error) -> bool {
    let driver = error
        .source()
        .and_then(|source| source.downcast_ref::<RedisError>());
    driver.is_some_and(|error| error.kind() == Driver::Server(Server::TryAgain))
}

/// Why a request got no reply. All requests on a broken connection share the text.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    kind: Kind,
    retry: Retry,
    text: Arc<str>,
}

impl Failure {
    pub(super) fn new(kind: Kind, retry: Retry, text: impl Into<Arc<str>>) -> Self {
        Self {
            kind,
            retry,
            text: text.into(),
        }
    }

    /// The server is known to be unavailable, and nothing was sent.
    pub(super) fn down(text: impl Into<Arc<str>>) -> Self {
        Self::new(Kind::Unavailable, Retry::Safe, text)
    }

    /// The connection ended after the request was sent.
    pub(super) fn broken() -> Self {
        Self::new(Kind::Unavailable, Retry::Ambiguous, "the connection broke")
    }

    /// No reply in time.
    pub(super) fn timed_out() -> Self {
        Self::new(Kind::Timeout, Retry::Ambiguous, "no answer in time")
    }

    /// An error that the server returned.
    pub(super) fn from_server(error: &RedisError) -> Self {
        let (kind, retry, text) = classify(error);
        Self::new(
            kind,
            retry,
            format!("{text} ({})", error.code().unwrap_or_default().to_lowercase()),
        )
    }

    pub(super) fn retry(&self) -> Retry {
        self.retry
    }

    pub(super) fn kind(&self) -> Kind {
        self.kind
    }

    /// The failure for a request that was never sent, and therefore is safe to repeat.
    pub(super) fn unsent(self) -> Self {
        match self.retry {
            Retry::Ambiguous => Self {
                kind: Kind::Unavailable,
                retry: Retry::Safe,
                text: self.text,
            },
            _ => self,
        }
    }

    pub(super) fn into_error(self, backend: &'static str, op: &'static str) -> Error {
        Error::new(self.kind, backend, op, &*self.text).with_retry(self.retry)
    }

    /// Wraps the failure for the driver's traits. [`redis_error`] unwraps it.
    pub(super) fn into_driver(self) -> RedisError {
        let kind = match (self.kind, self.retry) {
            (Kind::Timeout, _) => io::ErrorKind::TimedOut,
            (Kind::Unavailable, Retry::Ambiguous) => io::ErrorKind::ConnectionReset,
            (Kind::Unavailable, _) => io::ErrorKind::ConnectionRefused,
            _ => io::ErrorKind::Other,
        };

        io::Error::new(kind, self).into()
    }

    /// The failure that [`into_driver`](Self::into_driver) has wrapped.
    fn find_in(error: &RedisError) -> Option<&Self> {
        type Shared = Arc<dyn error::Error + Send + Sync>;
        let shared: &Shared = error.source()?.downcast_ref()?;
        shared.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl error::Error for Failure {}

fn classify(error: &RedisError) -> (Kind, Retry, &'static str) {
    match error.kind() {
        Driver::Io if error.is_connection_refusal() => (Kind::Unavailable, Retry::Safe, "connection refused"),
        Driver::Io if error.is_timeout() => (Kind::Timeout, Retry::Ambiguous, "no answer in time"),
        Driver::Io => (Kind::Unavailable, Retry::Ambiguous, "the connection broke"),
        Driver::ClusterConnectionNotFound => (
            Kind::Unavailable,
            Retry::Safe,
            "no node of the cluster can be reached",
        ),
        Driver::Parse => (
            Kind::Corrupt,
            Retry::Ambiguous,
            "the answer is not redis protocol",
        ),
        Driver::UnexpectedReturnType => (Kind::Corrupt, Retry::Never, "the answer has an unexpected type"),
        Driver::AuthenticationFailed => (Kind::Config, Retry::Never, "the login was refused"),
        Driver::InvalidClientConfig | Driver::RESP3NotSupported => (
            Kind::Config,
            Retry::Never,
            "the configuration does not suit the server",
        ),
        // This error has no code of its own.
        Driver::Server(Server::ResponseError)
            if error
                .detail()
                .is_some_and(|detail| detail.starts_with("max number of clients")) =>
        {
            (Kind::Overloaded, Retry::Safe, "the server has too many clients")
        }
        Driver::Server(server) => classify_server(server),
        Driver::Extension => classify_code(error.code().unwrap_or_default()),
        _ => (Kind::Invalid, Retry::Never, "the request cannot be sent"),
    }
}

fn classify_server(error: Server) -> (Kind, Retry, &'static str) {
    match error {
        Server::BusyLoading => (Kind::Unavailable, Retry::Safe, "the server is loading its data"),
        Server::ReadOnly => (Kind::Unavailable, Retry::Safe, "the server is a replica"),
        Server::ClusterDown => (Kind::Unavailable, Retry::Safe, "the cluster is down"),
        Server::MasterDown => (Kind::Unavailable, Retry::Safe, "the link to the master is down"),
        Server::TryAgain | Server::Moved | Server::Ask => {
            (Kind::Unavailable, Retry::Safe, "the slot is moving")
        }
        Server::NoScript => (
            Kind::Unavailable,
            Retry::Safe,
            "the server does not know the script",
        ),
        Server::ExecAbort => (Kind::Invalid, Retry::Never, "the transaction was aborted"),
        Server::CrossSlot => (Kind::Invalid, Retry::Never, "the keys are in different slots"),
        Server::NoPerm => (Kind::Config, Retry::Never, "the user lacks the permission"),
        _ => (Kind::Invalid, Retry::Never, "the server refused the request"),
    }
}

/// Classifies errors without a name in the driver, and errors that scripts raise.
fn classify_code(code: &str) -> (Kind, Retry, &'static str) {
    match code {
        "OOM" => (Kind::Overloaded, Retry::Safe, "the server is out of memory"),
        "BUSY" => (Kind::Unavailable, Retry::Safe, "the server is busy with a script"),
        "NOREPLICAS" => (Kind::Unavailable, Retry::Safe, "the master has too few replicas"),
        "MISCONF" => (Kind::Unavailable, Retry::Safe, "the server cannot persist"),
        "WRONGTYPE" => (
            Kind::Corrupt,
            Retry::Never,
            "the key holds a value of another type",
        ),
        "NOAUTH" | "WRONGPASS" => (Kind::Config, Retry::Never, "the login was refused"),
        _ => (Kind::Invalid, Retry::Never, "the server refused the request"),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    fn check(error: impl Into<RedisError>, kind: Kind, retry: Retry) {
        check_on("redis-cluster", error, kind, retry);
    }

    fn check_on(backend: &'static str, error: impl Into<RedisError>, kind: Kind, retry: Retry) {
        let error = error.into();
        let mapped = redis_error(backend, "acquire", error.clone());
        assert_eq!((mapped.kind(), mapped.retry()), (kind, retry), "{error}");
        let text = mapped.to_string();
        assert!(!text.contains('\n') && text == text.to_lowercase(), "{text}");
        assert!(mapped.source().is_some() || Failure::find_in(&error).is_some());
    }

    fn reply(line: &str) -> RedisError {
        let value = redis::parse_redis_value(format!("{line}\r\n").as_bytes()).unwrap();
        value.extract_error().unwrap_err()
    }

    #[test]
    fn only_what_was_never_sent_or_was_refused_is_safe() {
        check(
            io::Error::from(io::ErrorKind::ConnectionRefused),
            Kind::Unavailable,
            Retry::Safe,
        );

        check(
            io::Error::from(io::ErrorKind::ConnectionReset),
            Kind::Unavailable,
            Retry::Ambiguous,
        );

        check(
            io::Error::from(io::ErrorKind::BrokenPipe),
            Kind::Unavailable,
            Retry::Ambiguous,
        );

        check(
            io::Error::from(io::ErrorKind::TimedOut),
            Kind::Timeout,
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
            check(reply(refusal), Kind::Unavailable, Retry::Safe);
        }

        check(
            reply("-ERR max number of clients reached"),
            Kind::Overloaded,
            Retry::Safe,
        );

        check(
            reply("-OOM command not allowed when used memory > 'maxmemory'."),
            Kind::Overloaded,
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
            check(unsent, Kind::Unavailable, Retry::Safe);
        }
    }

    #[test]
    fn mistakes_are_never_repeated() {
        check(
            reply("-ERR wrong number of arguments"),
            Kind::Invalid,
            Retry::Never,
        );

        check(
            reply("-CROSSSLOT Keys in request don't hash to the same slot"),
            Kind::Invalid,
            Retry::Never,
        );

        check(
            reply("-WRONGTYPE Operation against a key"),
            Kind::Corrupt,
            Retry::Never,
        );

        check(
            reply("-WRONGPASS invalid username-password pair"),
            Kind::Config,
            Retry::Never,
        );

        check(
            reply("-NOPERM this user has no permissions"),
            Kind::Config,
            Retry::Never,
        );

        check(
            (Driver::UnexpectedReturnType, "not a list"),
            Kind::Corrupt,
            Retry::Never,
        );

        check_on(
            "redis",
            reply("-MOVED 1 127.0.0.1:7001"),
            Kind::Config,
            Retry::Never,
        );
    }
}
