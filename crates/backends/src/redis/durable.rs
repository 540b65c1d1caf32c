//! Writes that wait for replicas (`WAIT`), or for disks (`WAITAOF`).
//!
//! Both commands refer to the earlier writes of their connection, and block it. So the write and the wait are
//! sent together, on a dedicated connection.

use std::{sync::Arc, time::Duration};

use redis::{Cmd, RedisError, Value, cmd};
use tokio::time::Instant;

use super::{
    connection::Server,
    error::{Failure, redis_error},
    node::{ASKING, Node},
    resp::Reply,
    route::{Route, route},
};
use crate::{Ack, BoxFuture, Error, ErrorKind, Retry, config::MAX_TIMEOUT};

/// The condition that a durable write waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    replicas: u32,
    timeout: Duration,
    /// `None` to wait until replicas have received the write, on disk or not. Otherwise waits for disks; the
    /// value says whether that of the server itself is included.
    fsync: Option<bool>,
}

/// The result of a durable write.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Acknowledged<T = Value> {
    /// The reply to the command.
    pub value: T,
    /// How many replicas have received the write; after [`Wait::fsync`], how many have it on disk. This may
    /// be fewer than requested. The caller has to decide what that means: the master has executed the write
    /// in any case.
    pub replicas: u32,
    /// Whether the server reports that the write is on its disk. Always `false` after [`Wait::for_replicas`].
    pub fsynced: bool,
}

impl Wait {
    /// Waits until `replicas` replicas have received the write, for up to `timeout`, which is rounded up to
    /// milliseconds.
    #[must_use]
    pub const fn for_replicas(replicas: u32, timeout: Duration) -> Self {
        Self {
            replicas,
            timeout,
            fsync: None,
        }
    }

    /// Waits until the write is on disk in the append-only files of `replicas` replicas, and with `local`
    /// also of the server itself. Waits for up to `timeout`, which is rounded up to milliseconds. Needs Redis
    /// or Valkey >= 7.2.
    ///
    /// Under `appendfsync everysec`, it may take a second until the write is on disk. A server may report
    /// this too early; [`Redis::probe_fsync`](crate::Redis::probe_fsync) detects such servers.
    #[must_use]
    pub const fn fsync(local: bool, replicas: u32, timeout: Duration) -> Self {
        Self {
            replicas,
            timeout,
            fsync: Some(local),
        }
    }

    /// The condition for `ack`; `None` if it requires nothing.
    #[must_use]
    pub const fn for_ack(ack: Ack, timeout: Duration) -> Option<Self> {
        match ack {
            Ack::None => None,
            Ack::Replicas(replicas) => Some(Self::for_replicas(replicas, timeout)),
            Ack::Fsync { local, replicas } => Some(Self::fsync(local, replicas, timeout)),
        }
    }

    /// The required number of replicas.
    #[must_use]
    pub const fn replicas(self) -> u32 {
        self.replicas
    }

    /// The maximum waiting time.
    #[must_use]
    pub const fn timeout(self) -> Duration {
        self.timeout
    }

    /// Whether the write has to be on the server's own disk.
    #[must_use]
    pub const fn local(self) -> bool {
        matches!(self.fsync, Some(true))
    }

    /// The waiting time that is used, limited to what the server accepts.
    fn capped_timeout(self) -> Duration {
        self.timeout.min(MAX_TIMEOUT)
    }

    /// `WAIT replicas timeout` or `WAITAOF local replicas timeout`, with the timeout in milliseconds.
    pub(super) fn command(self) -> Cmd {
        // The server would interpret 0 as forever.
        let timeout = self.capped_timeout().as_nanos().div_ceil(1_000_000).max(1);
        let mut wait = cmd(if self.fsync.is_some() { "WAITAOF" } else { "WAIT" });
        if let Some(local) = self.fsync {
            wait.arg(u8::from(local));
        }

        wait.arg(self.replicas)
            .arg(u64::try_from(timeout).unwrap_or(u64::MAX));
        wait
    }

    /// Parses the reply: whether the write is on the server's disk, and how many replicas have it.
    pub(super) fn parse_reply(self, reply: &Value) -> Option<(bool, u32)> {
        let (local, replicas) = match (self.fsync, reply) {
            (None, Value::Int(replicas)) => (0, *replicas),
            (Some(_), Value::Array(counts)) => match counts[..] {
                [Value::Int(local), Value::Int(replicas)] => (local, replicas),
                _ => return None,
            },
            _ => return None,
        };

        Some((local > 0, u32::try_from(replicas).unwrap_or_default()))
    }
}

/// Converts the error of a server that refuses to wait. The write before it was executed, so these errors are
/// never safe to repeat.
pub(super) fn wait_error(backend: &'static str, op: &'static str, error: RedisError) -> Error {
    let text = error.detail().unwrap_or_default();
    let (kind, text) = if text.contains("appendonly is disabled") {
        (
            ErrorKind::Config,
            "the write happened, but the server keeps no append-only file",
        )
    } else if text.contains("unknown command") {
        (
            ErrorKind::Unsupported,
            "the write happened, but the server is too old to wait for a disk",
        )
    } else if text.contains("replica instances") || error.code() == Some("UNBLOCKED") {
        (
            ErrorKind::Unavailable,
            "the write happened, but the server became a replica",
        )
    } else {
        return redis_error(backend, op, error).with_retry(Retry::Ambiguous);
    };

    Error::new(kind, backend, op, text)
        .with_retry(Retry::Ambiguous)
        .with_source(error)
}

/// Runs `command`, and waits for `wait`. Boxed, so that the body is compiled once, here, and not in each
/// crate that awaits it.
pub(super) fn durable<'a>(
    server: &'a Server,
    backend: &'static str,
    op: &'static str,
    command: &'a Cmd,
    wait: Wait,
) -> BoxFuture<'a, Result<Acknowledged, Error>> {
    Box::pin(write_and_wait(server, backend, op, command, wait))
}

async fn write_and_wait(
    server: &Server,
    backend: &'static str,
    op: &'static str,
    command: &Cmd,
    wait: Wait,
) -> Result<Acknowledged, Error> {
    let wait_command = wait.command();
    // Sends both commands to one node, and returns the reply to the write and the reply to the wait.
    let exchange = |node: Arc<Node>, asking: bool| {
        let wait_command = &wait_command;
        let timeout = node.settings.request_timeout + wait.capped_timeout();

        async move {
            // The write, the wait, and `ASKING` before them if the slot is moving to this node.
            let reply_count = 2 + usize::from(asking);
            let encode = |out: &mut Vec<u8>| {
                if asking {
                    out.extend_from_slice(ASKING);
                }
                command.write_packed_command(out);
                // `WAIT` applies to the writes of its own connection, so it follows directly.
                wait_command.write_packed_command(out);
            };

            let mut replies = node.request_dedicated(reply_count, timeout, encode).await?;
            let wait_reply = replies.pop().map(Reply::into_value);
            let value = replies.pop().map(Reply::into_value);
            value.zip(wait_reply).ok_or_else(Failure::broken)
        }
    };

    let replies = match server {
        Server::Single(node) => exchange(Arc::clone(node), false).await,
        Server::Cluster(cluster) => {
            let deadline = Instant::now() + cluster.settings.request_timeout + wait.capped_timeout();
            match route(command) {
                Route::Slot(slot) => cluster.with_redirects(slot, deadline, exchange).await,
                Route::Masters | Route::Any => Err(Failure::new(
                    ErrorKind::Invalid,
                    Retry::Never,
                    "a durable command needs a key",
                )),
            }
        }
    };

    let (value, wait_reply) = replies.map_err(|failure| failure.into_error(backend, op))?;
    if let Value::ServerError(error) = value {
        return Err(redis_error(backend, op, RedisError::from(error)));
    }

    // The write was executed, whatever the result of the wait.
    if let Value::ServerError(error) = wait_reply {
        return Err(wait_error(backend, op, RedisError::from(error)));
    }

    let Some((fsynced, replicas)) = wait.parse_reply(&wait_reply) else {
        let text = "the reply to the wait has no counts";
        return Err(Failure::new(ErrorKind::Corrupt, Retry::Ambiguous, text).into_error(backend, op));
    };

    Ok(Acknowledged {
        value,
        replicas,
        fsynced,
    })
}
