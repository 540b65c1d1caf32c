//! One Redis server, alone or in a cluster, and the connections to it.
//!
//! Most requests use the *shared* connection, which a background task restores when it breaks. A request that
//! blocks its connection, such as `WAIT`, borrows a *dedicated* one from a small pool.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use redis::{Cmd, Pipeline, ServerErrorKind, Value};
use tokio::{
    runtime::{Handle, Id},
    sync::{Semaphore, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{
    endpoint::{Address, GreetingStep, Settings, auth_command, check_greeting_reply, round_trip},
    error::Failure,
    multiplexed::MultiplexedConnection,
    replies::last_value,
    resp::Reply,
};
use crate::{Backoff, ErrorKind, Retry};

/// Pauses between failed attempts to connect.
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), MAX_RECONNECT_PAUSE);
/// Short enough to detect a server within a second of its return.
pub(super) const MAX_RECONNECT_PAUSE: Duration = Duration::from_millis(800);
/// Maximum number of dedicated connections to a server.
const MAX_DEDICATED: usize = 16;

/// Sent before a command for a slot that the server is still importing.
pub(super) const ASKING: &[u8] = b"*1\r\n$6\r\nASKING\r\n";
const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

pub(super) struct Node {
    pub(super) address: Address,
    pub(super) settings: Arc<Settings>,
    /// One for each runtime: a connection is served by tasks of the runtime on which it was created, and
    /// ends with it.
    shared: Mutex<Vec<SharedConnection>>,
    /// Notified when an attempt to connect ends.
    attempt_ended: watch::Sender<()>,
    /// Limits the dedicated connections. Permits are granted in order of arrival.
    dedicated_permits: Semaphore,
    /// Dedicated connections that are not in use.
    idle: Mutex<Vec<IdleConnection>>,
}

/// The shared connection of one runtime.
#[derive(Default)]
struct SharedConnection {
    /// `None` for callers outside of a runtime.
    runtime: Option<Id>,
    connection: Option<Arc<MultiplexedConnection>>,
    /// Why the last attempt failed, or the connection was closed. Cleared by the next successful attempt.
    down_reason: Option<Failure>,
    /// When the task that connects was started; `None` if none is running.
    connecting_since: Option<Instant>,
    /// When a connection was last closed because its server does not accept writes.
    replaced_at: Option<Instant>,
}

/// A dedicated connection that is not in use.
struct IdleConnection {
    runtime: Option<Id>,
    connection: MultiplexedConnection,
}

impl Node {
    pub(super) fn new(address: Address, settings: Arc<Settings>) -> Arc<Self> {
        Arc::new(Self {
            address,
            settings,
            shared: Mutex::default(),
            attempt_ended: watch::Sender::new(()),
            dedicated_permits: Semaphore::new(MAX_DEDICATED),
            idle: Mutex::default(),
        })
    }

    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.settings.request_timeout
    }

    /// The shared connection, without waiting. If there is none, starts to connect, and returns `None` if
    /// that is worth waiting for, or a failure if the server is known to be down.
    pub(super) fn try_connection(self: &Arc<Self>) -> Result<Option<Arc<MultiplexedConnection>>, Failure> {
        let runtime = current_runtime();
        let mut shared = self.shared();

        let state = state_of(&mut shared, runtime);
        if let Some(connection) = &state.connection {
            let Some(failure) = connection.end_reason() else {
                return Ok(Some(Arc::clone(connection)));
            };

            // After a timeout, the server counts as down, so requests fail at once until it is reached again.
            // After any other end, requests wait for the next attempt.
            state.down_reason = match failure.kind() {
                ErrorKind::Timeout => Some(failure.unsent()),
                _ => None,
            };
            state.connection = None;
        }

        let now = Instant::now();
        // Start a task that connects, unless one is running. Its `ConnectGuard` clears `connecting_since`.
        if state.connecting_since.is_none() {
            tokio::spawn(connect(Arc::downgrade(self), runtime));
        }
        let connecting_since = *state.connecting_since.get_or_insert(now);

        match &state.down_reason {
            Some(failure) => Err(failure.clone()),
            // Requests wait for an attempt only until it is one request timeout old.
            None if now > connecting_since + self.settings.request_timeout => Err(self.no_reply()),
            None => Ok(None),
        }
    }

    /// Whether the shared connection is established.
    pub(super) fn is_up(&self) -> bool {
        let mut shared = self.shared();
        state_of(&mut shared, current_runtime()).is_up()
    }

    /// The shared connection. Waits for the first attempt to restore it after it broke. Fails at once while
    /// the server is known to be down.
    pub(super) async fn connection(
        self: &Arc<Self>,
        deadline: Instant,
    ) -> Result<Arc<MultiplexedConnection>, Failure> {
        // Subscribe before the check, so that the end of an attempt in between is not missed.
        let mut attempt_ended = self.attempt_ended.subscribe();
        loop {
            if let Some(connection) = self.try_connection()? {
                return Ok(connection);
            }
            if timeout_at(deadline, attempt_ended.changed()).await.is_err() {
                return Err(self.no_reply());
            }
        }
    }

    /// Sends the commands that `encode` appends on the shared connection, and waits for `reply_count`
    /// replies.
    ///
    /// Cancel safe: the replies are discarded.
    pub(super) async fn request(
        self: &Arc<Self>,
        reply_count: usize,
        deadline: Instant,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Vec<Reply>, Failure> {
        // The usual case needs no waiting, and so skips the subscription that `connection` makes first.
        let connection = match self.try_connection()? {
            Some(connection) => connection,
            None => self.connection(deadline).await?,
        };

        let pending = connection.send(reply_count, encode)?;
        let replies = connection.wait(pending, deadline).await?;

        // A `READONLY` error shows that the server has become a replica.
        if self.settings.is_single && replies.iter().any(is_read_only) {
            self.replace_connection(&connection);
        }
        Ok(replies)
    }

    /// Makes later requests use a new connection, because the master has become a replica, and its address
    /// may lead to another server by now. Requests in flight on `connection` are completed there.
    fn replace_connection(&self, connection: &Arc<MultiplexedConnection>) {
        let mut shared = self.shared();
        let state = state_of(&mut shared, current_runtime());
        let is_current = state
            .connection
            .as_ref()
            .is_some_and(|candidate| Arc::ptr_eq(candidate, connection));

        // The new connection may reach the same replica, so replacements are limited in rate.
        let was_replaced_recently = state
            .replaced_at
            .is_some_and(|replaced_at| replaced_at.elapsed() < MAX_RECONNECT_PAUSE);

        if is_current && !was_replaced_recently {
            state.connection = None;
            state.replaced_at = Some(Instant::now());
        }
    }

    /// Logs in again on the shared connections, and drops the idle dedicated ones. Fails only if a server
    /// refuses the login.
    pub(super) async fn reauthenticate(&self) -> Result<(), Failure> {
        self.idle().clear();

        let connections: Vec<_> = self
            .shared()
            .iter()
            .filter_map(|state| state.connection.clone())
            .collect();

        let Some((user, password)) = self.settings.login() else {
            return Ok(());
        };

        for connection in connections {
            // A connection that broke meanwhile is restored with the new login.
            let Ok(reply) = round_trip(&connection, &auth_command(&user, &password), self.deadline()).await
            else {
                continue;
            };
            check_greeting_reply(GreetingStep::Login, reply)?;
        }

        Ok(())
    }

    /// Sends one command on the shared connection.
    pub(super) async fn command(
        self: &Arc<Self>,
        command: &Cmd,
        deadline: Instant,
    ) -> Result<Value, Failure> {
        let replies = self
            .request(1, deadline, |out| command.write_packed_command(out))
            .await?;
        Ok(last_value(replies))
    }

    /// Sends a pipeline, or a transaction with `MULTI` and `EXEC`, and returns all replies. There are
    /// `offset + count` of them: the `redis` crate skips `offset` and uses `count`.
    pub(super) async fn pipeline(
        self: &Arc<Self>,
        pipeline: &Pipeline,
        offset: usize,
        count: usize,
        deadline: Instant,
    ) -> Result<Vec<Value>, Failure> {
        if pipeline.is_empty() {
            return Ok(Vec::new());
        }

        let replies = self.request(offset + count, deadline, |out| {
            if pipeline.is_transaction() {
                out.extend_from_slice(MULTI);
            }

            for command in pipeline.cmd_iter() {
                command.write_packed_command(out);
            }

            if pipeline.is_transaction() {
                out.extend_from_slice(EXEC);
            }
        });

        Ok(replies.await?.into_iter().map(Reply::into_value).collect())
    }

    /// Sends the bytes that `encode` appends on a connection without other requests.
    ///
    /// Waits in turn for a dedicated connection, for up to `timeout`, and then as long for the replies. If
    /// replies are missing, the connection is closed, because they may still arrive.
    ///
    /// Cancel safe: the connection is closed.
    pub(super) async fn request_dedicated(
        self: &Arc<Self>,
        reply_count: usize,
        timeout: Duration,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Vec<Reply>, Failure> {
        let deadline = Instant::now() + timeout;
        // The shared connection is not used here. Asking for it fails at once if the server is known to be
        // down, which saves each request its own attempt to connect.
        self.connection(deadline).await?;

        let Ok(permit) = timeout_at(deadline, self.dedicated_permits.acquire()).await else {
            let text = "no dedicated connection became free in time";
            return Err(Failure::new(ErrorKind::Overloaded, Retry::Safe, text));
        };

        let login_version = self.settings.login_version();
        let connection = match self.take_idle() {
            Some(connection) => connection,
            None => match timeout_at(deadline, self.settings.open(&self.address)).await {
                Ok(connection) => connection?,
                Err(_) => return Err(self.no_reply()),
            },
        };

        let pending = connection.send(reply_count, encode)?;
        let replies = connection.wait(pending, Instant::now() + timeout).await?;

        // A connection with an outdated login is not reused.
        if self.settings.login_version() == login_version {
            self.idle().push(IdleConnection {
                runtime: current_runtime(),
                connection,
            });
        }

        // The permit is held until the connection is in the pool, so that the next caller finds it there.
        drop(permit);
        Ok(replies)
    }

    fn take_idle(&self) -> Option<MultiplexedConnection> {
        let mut idle = self.idle();
        idle.retain(|entry| !entry.connection.is_ended());

        let runtime = current_runtime();
        let index = idle.iter().position(|entry| entry.runtime == runtime)?;
        Some(idle.swap_remove(index).connection)
    }

    /// Stores the result of an attempt to connect, and wakes the requests that wait for it.
    fn record_attempt(&self, runtime: Option<Id>, result: Result<MultiplexedConnection, Failure>) {
        let mut shared = self.shared();
        let state = state_of(&mut shared, runtime);
        match result {
            Ok(connection) => {
                state.connection = Some(Arc::new(connection));
                state.down_reason = None;
            }
            Err(failure) => {
                state.connection = None;
                state.down_reason = Some(failure);
            }
        }

        drop(shared);
        self.attempt_ended.send_replace(());
    }

    fn no_reply(&self) -> Failure {
        Failure::down(format!("{} does not answer", self.address))
    }

    fn shared(&self) -> MutexGuard<'_, Vec<SharedConnection>> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<IdleConnection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

crate::impl_debug!(Node { address });

impl SharedConnection {
    fn is_up(&self) -> bool {
        self.connection
            .as_ref()
            .is_some_and(|connection| !connection.is_ended())
    }
}

fn is_read_only(reply: &Reply) -> bool {
    let Reply::Value(Value::ServerError(error)) = reply else {
        return false;
    };
    error.kind() == Some(ServerErrorKind::ReadOnly)
}

fn current_runtime() -> Option<Id> {
    Handle::try_current().ok().map(|handle| handle.id())
}

/// Finds or adds the entry for `runtime`. Entries of ended runtimes are removed when a new one is added.
fn state_of(shared: &mut Vec<SharedConnection>, runtime: Option<Id>) -> &mut SharedConnection {
    if let Some(index) = shared.iter().position(|state| state.runtime == runtime) {
        return &mut shared[index];
    }

    shared.retain(|state| state.connecting_since.is_some() || state.is_up());
    let index = shared.len();
    shared.push(SharedConnection {
        runtime,
        ..SharedConnection::default()
    });
    &mut shared[index]
}

/// Tries to connect until it succeeds or the node is dropped. There is at most one such task per node and
/// runtime.
async fn connect(node: Weak<Node>, runtime: Option<Id>) {
    let guard = ConnectGuard { node, runtime };
    let mut backoff = BACKOFF;

    loop {
        // The node is not held during the attempt, so that it can be dropped.
        let Some(node) = guard.node.upgrade() else {
            return;
        };
        let settings = Arc::clone(&node.settings);
        let address = node.address.clone();
        drop(node);

        let result = settings.open(&address).await;
        let is_connected = result.is_ok();
        match guard.node.upgrade() {
            Some(node) => node.record_attempt(runtime, result),
            None => return,
        }

        if is_connected {
            return;
        }
        sleep(backoff.pause()).await;
    }
}

/// Reports the end of [`connect`], also if the runtime drops its task. The next request then starts a new
/// one.
struct ConnectGuard {
    node: Weak<Node>,
    runtime: Option<Id>,
}

impl Drop for ConnectGuard {
    fn drop(&mut self) {
        if let Some(node) = self.node.upgrade() {
            state_of(&mut node.shared(), self.runtime).connecting_since = None;
            node.attempt_ended.send_replace(());
        }
    }
}
