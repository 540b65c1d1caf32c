//! Writes that wait for replicas (`WAIT`), or for disks (`WAITAOF`).
//!
//! Both commands refer to the earlier writes of their connection, and block it. So the write and the wait are
//! sent together, on a dedicated connection.

use std::{sync::Arc, time::Duration};

use redis::{Cmd, RedisError, Value};
use tokio::time::Instant;

use super::{
    cluster::{Redirects, Refusal, Target},
    connection::Server,
    error::{Failure, redis_error},
    node::ASKING,
    resp::Reply,
    route::{Route, route},
};
use crate::{Ack, BoxFuture, Error, ErrorKind, Retry, config::MAX_TIMEOUT};

/// What a durable write waits for: replicas that receive it, or disks that store it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    replicas: u32,
    timeout: Duration,
    kind: WaitKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitKind {
    /// Until replicas have received the write, on disk or not.
    Replication,
    /// Until replicas have it on disk, and with `local` also the server itself.
    Fsync { local: bool },
}

/// The parsed reply to `WAIT` or `WAITAOF`.
pub(super) struct WaitReply {
    /// Whether the write is on the server's own disk.
    pub(super) fsynced: bool,
    replicas: u32,
}

/// What one node has replied to a write, and to the wait after it.
struct Replies {
    write: Value,
    wait: Value,
}

/// The result of a durable write.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Acknowledged<T = Value> {
    /// The reply to the command.
    pub value: T,
    /// How many replicas have received the write. With [`Wait::fsync`], this counts only those that have it on
    /// disk. The number can be lower than you requested, so check it. The master has executed the write either
    /// way.
    pub replicas: u32,
    /// Whether the server reports that the write is on its disk. Always `false` after [`Wait::for_replicas`].
    pub fsynced: bool,
}

impl Wait {
    /// Waits until `replicas` replicas have received the write. `timeout` limits the wait, and is rounded up to
    /// milliseconds.
    #[must_use]
    pub const fn for_replicas(replicas: u32, timeout: Duration) -> Self {
        Self {
            replicas,
            timeout,
            kind: WaitKind::Replication,
        }
    }

    /// Waits until the write is on disk in the append-only files of `replicas` replicas and, if `local` is set,
    /// of the server itself. `timeout` limits the wait, and is rounded up to milliseconds. Needs Redis or
    /// Valkey 7.2 or later.
    ///
    /// Under `appendfsync everysec`, it may take a second until the write is on disk. Some servers report a
    /// write as on disk too early, and [`Redis::probe_fsync`](crate::Redis::probe_fsync) detects them.
    #[must_use]
    pub const fn fsync(local: bool, replicas: u32, timeout: Duration) -> Self {
        Self {
            replicas,
            timeout,
            kind: WaitKind::Fsync { local },
        }
    }

    /// Returns the wait that `ack` requires, or `None` if it requires no waiting.
    #[must_use]
    pub const fn for_ack(ack: Ack, timeout: Duration) -> Option<Self> {
        match ack {
            Ack::None => None,
            Ack::Replicas(replicas) => Some(Self::for_replicas(replicas, timeout)),
            Ack::Fsync { local, replicas } => Some(Self::fsync(local, replicas, timeout)),
        }
    }

    /// Returns the number of replicas to wait for.
    #[must_use]
    pub const fn replicas(self) -> u32 {
        self.replicas
    }

    /// Returns the maximum time to wait.
    #[must_use]
    pub const fn timeout(self) -> Duration {
        self.timeout
    }

    /// Returns `true` if the write must be on the server's own disk.
    #[must_use]
    pub const fn local(self) -> bool {
        matches!(self.kind, WaitKind::Fsync { local: true })
    }

    /// The waiting time that is used, limited to what the server accepts.
    fn capped_timeout(self) -> Duration {
        self.timeout.min(MAX_TIMEOUT)
    }

    /// `WAIT replicas timeout` or `WAITAOF local replicas timeout`, with the timeout in milliseconds.
    pub(super) fn command(self) -> Cmd {
        // The server would interpret 0 as forever.
        let timeout_ms = self.capped_timeout().as_nanos().div_ceil(1_000_000).max(1);

        let mut command = Cmd::new();
        match self.kind {
            WaitKind::Replication => command.arg("WAIT"),
            WaitKind::Fsync { local } => command.arg("WAITAOF").arg(u8::from(local)),
        };
        command
            .arg(self.replicas)
            .arg(u64::try_from(timeout_ms).unwrap_or(u64::MAX));
        command
    }

    /// `WAIT` replies with the number of replicas. `WAITAOF` replies with two numbers: 1 if the server's own
    /// disk has the write, and the number of replicas.
    pub(super) fn parse_reply(self, reply: &Value) -> Option<WaitReply> {
        let (local, replicas) = match (self.kind, reply) {
            (WaitKind::Replication, Value::Int(replicas)) => (0, *replicas),
            (WaitKind::Fsync { .. }, Value::Array(counts)) => match counts[..] {
                [Value::Int(local), Value::Int(replicas)] => (local, replicas),
                _ => return None,
            },
            _ => return None,
        };

        Some(WaitReply {
            fsynced: local > 0,
            replicas: u32::try_from(replicas).unwrap_or_default(),
        })
    }
}

/// Converts the error of a server that refuses to wait. The write before it was executed, so these errors are
/// never safe to repeat.
pub(super) fn wait_error(backend: &'static str, op: &'static str, error: RedisError) -> Error {
    let detail = error.detail().unwrap_or_default();
    let (kind, text) = if lacks_append_only_file(&error) {
        (
            ErrorKind::Config,
            "the write happened, but the server keeps no append-only file",
        )
    } else if detail.contains("unknown command") {
        (
            ErrorKind::Unsupported,
            "the write happened, but the server is too old to confirm that it is on disk",
        )
    } else if is_refusal_of_replica(&error) {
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

/// Whether a server refuses to wait for its disk because it keeps no append-only file.
pub(super) fn lacks_append_only_file(error: &RedisError) -> bool {
    error
        .detail()
        .unwrap_or_default()
        .contains("appendonly is disabled")
}

/// Whether a server refuses to wait because it is a replica, or has become one during the wait.
pub(super) fn is_refusal_of_replica(error: &RedisError) -> bool {
    error.detail().unwrap_or_default().contains("replica instances") || error.code() == Some("UNBLOCKED")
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
    let replies = send(server, command, wait).await;
    let replies = replies.map_err(|failure| failure.into_error(backend, op))?;
    if let Value::ServerError(error) = replies.write {
        return Err(redis_error(backend, op, RedisError::from(error)));
    }

    // The write was executed, whatever the result of the wait.
    if let Value::ServerError(error) = replies.wait {
        return Err(wait_error(backend, op, RedisError::from(error)));
    }

    let Some(WaitReply { fsynced, replicas }) = wait.parse_reply(&replies.wait) else {
        let text = "the reply to WAIT or WAITAOF does not say how many servers have the write";
        return Err(Failure::new(ErrorKind::Corrupt, Retry::Ambiguous, text).into_error(backend, op));
    };

    Ok(Acknowledged {
        value: replies.write,
        replicas,
        fsynced,
    })
}

/// Sends the write and the wait to the node that serves the key of `write`.
async fn send(server: &Server, write: &Cmd, wait: Wait) -> Result<Replies, Failure> {
    let cluster = match server {
        Server::Single(node) => return send_to(Target::new(Arc::clone(node)), write, wait).await,
        Server::Cluster(cluster) => cluster,
    };

    let Route::Slot(slot) = route(write) else {
        return Err(Failure::new(
            ErrorKind::Invalid,
            Retry::Never,
            "a command must have a key to wait for replicas or fsync",
        ));
    };

    let deadline = Instant::now() + cluster.settings.request_timeout + wait.capped_timeout();
    let attempt = |target| send_to(target, write, wait);
    // A node that does not serve the key refuses the write. Both commands are then sent to the node that it
    // names.
    let find_refusal = |replies: &Replies| Refusal::parse(&replies.write);
    cluster
        .with_redirects(slot, deadline, Redirects::UNLIMITED, attempt, find_refusal)
        .await
}

async fn send_to(target: Target, write: &Cmd, wait: Wait) -> Result<Replies, Failure> {
    let Target { node, needs_asking } = target;
    let timeout = node.settings.request_timeout + wait.capped_timeout();
    let wait_command = wait.command();

    // There is one reply each for the write and the wait. A node of a cluster needs `ASKING` before them if
    // the slot is still moving to it, which adds a third.
    let reply_count = 2 + usize::from(needs_asking);
    let encode = |out: &mut Vec<u8>| {
        if needs_asking {
            out.extend_from_slice(ASKING);
        }
        write.write_packed_command(out);
        wait_command.write_packed_command(out);
    };

    let mut replies = node.request_dedicated(reply_count, timeout, encode).await?;
    // The replies are taken from the end, which leaves out that to `ASKING`.
    let mut pop_reply = || replies.pop().map(Reply::into_value).ok_or_else(Failure::broken);
    let wait = pop_reply()?;
    let write = pop_reply()?;
    Ok(Replies { write, wait })
}
