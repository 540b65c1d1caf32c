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
    endpoint::{Address, Greeting, Settings, check_greeting_reply, login, round_trip},
    error::Failure,
    multiplexed::MultiplexedConnection,
    resp::Reply,
};
use crate::{Backoff, ErrorKind, Retry};

/// Pauses between failed attempts.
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
    /// One state per runtime: a connection is served by tasks of the runtime on which it was created, and
    /// ends with it.
    states: Mutex<Vec<(Option<Id>, State)>>,
    /// Notified when an attempt to connect ends.
    attempts: watch::Sender<()>,
    /// Limits the dedicated connections. Permits are granted in order of arrival.
    permits: Semaphore,
    /// Dedicated connections that are not in use, each with the id of its runtime.
    idle: Mutex<Vec<(Option<Id>, MultiplexedConnection)>>,
}

/// The shared connection of one runtime.
#[derive(Default)]
struct State {
    connection: Option<Arc<MultiplexedConnection>>,
    /// Why the last attempt failed, or the connection was closed. Cleared by the next successful attempt.
    down: Option<Failure>,
    /// When the current attempt began.
    connecting: Option<Instant>,
    /// When a connection was last closed because its server does not accept writes.
    replaced_at: Option<Instant>,
}

impl Node {
    pub(super) fn new(address: Address, settings: Arc<Settings>) -> Arc<Self> {
        Arc::new(Self {
            address,
            settings,
            states: Mutex::default(),
            attempts: watch::Sender::new(()),
            permits: Semaphore::new(MAX_DEDICATED),
            idle: Mutex::default(),
        })
    }

    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.settings.request_timeout
    }

    /// The shared connection, without waiting. If there is none, starts to connect, and returns `None` if
    /// that is worth waiting for, or a failure if the server is known to be down.
    pub(super) fn ready(self: &Arc<Self>) -> Result<Option<Arc<MultiplexedConnection>>, Failure> {
        let runtime = runtime();
        let mut states = self.states();

        let state = state_of(&mut states, runtime);
        if let Some(connection) = &state.connection {
            let Some(failure) = connection.ended() else {
                return Ok(Some(Arc::clone(connection)));
            };

            // After a timeout, the server counts as down, so requests fail at once until it is reached again.
            // After any other end, requests wait for the next attempt.
            let was_silent = failure.kind() == ErrorKind::Timeout;
            state.down = was_silent.then(|| failure.unsent());
            state.connection = None;
        }

        let now = Instant::now();
        // Starts the task that connects, unless it is running.
        let began = *state.connecting.get_or_insert_with(|| {
            tokio::spawn(connect(Arc::downgrade(self), runtime));
            now
        });

        match &state.down {
            Some(failure) => Err(failure.clone()),
            // Requests wait for an attempt only until it is one request timeout old.
            None if now > began + self.settings.request_timeout => {
                Err(Failure::down(format!("{} does not answer", self.address)))
            }
            None => Ok(None),
        }
    }

    /// Whether the shared connection is established.
    pub(super) fn is_up(&self) -> bool {
        let mut states = self.states();
        state_of(&mut states, runtime())
            .connection
            .as_ref()
            .is_some_and(|connection| !connection.is_ended())
    }

    /// The shared connection. Waits for the first attempt to restore it after it broke. Fails at once while
    /// the server is known to be down.
    pub(super) async fn connection(
        self: &Arc<Self>,
        deadline: Instant,
    ) -> Result<Arc<MultiplexedConnection>, Failure> {
        let mut attempts = self.attempts.subscribe();
        loop {
            if let Some(connection) = self.ready()? {
                return Ok(connection);
            }
            if timeout_at(deadline, attempts.changed()).await.is_err() {
                return Err(Failure::down(format!("{} does not answer", self.address)));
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
        let connection = match self.ready()? {
            Some(connection) => connection,
            None => self.connection(deadline).await?,
        };

        let replies = connection
            .wait(connection.send(reply_count, encode)?, deadline)
            .await?;
        if self.settings.is_single && replies.iter().any(is_read_only) {
            self.replace_connection(&connection);
        }
        Ok(replies)
    }

    /// Makes later requests use a new connection, because the master has become a replica, and its address
    /// may lead to another server by now. Requests in flight on `connection` are completed there.
    fn replace_connection(&self, connection: &Arc<MultiplexedConnection>) {
        let mut states = self.states();
        let state = state_of(&mut states, runtime());
        let is_current = state
            .connection
            .as_ref()
            .is_some_and(|candidate| Arc::ptr_eq(candidate, connection));

        // The new connection may reach the same replica, so replacements are limited in rate.
        if is_current
            && state
                .replaced_at
                .is_none_or(|at| at.elapsed() >= MAX_RECONNECT_PAUSE)
        {
            state.connection = None;
            state.replaced_at = Some(Instant::now());
        }
    }

    /// Logs in again on the shared connections, and drops the idle dedicated ones. Fails only if a server
    /// refuses the login.
    pub(super) async fn reauthenticate(&self) -> Result<(), Failure> {
        self.idle().clear();

        let connections: Vec<_> = self
            .states()
            .iter()
            .filter_map(|(_, state)| state.connection.clone())
            .collect();

        let Some((user, password)) = self.settings.login() else {
            return Ok(());
        };

        for connection in connections {
            // A connection that broke meanwhile is restored with the new login.
            let Ok(reply) = round_trip(&connection, &login(&user, &password), self.deadline()).await else {
                continue;
            };
            check_greeting_reply(Greeting::Login, reply)?;
        }

        Ok(())
    }

    /// Sends one command on the shared connection, preceded by `ASKING` if `asking` is set.
    pub(super) async fn command(
        self: &Arc<Self>,
        command: &Cmd,
        asking: bool,
        deadline: Instant,
    ) -> Result<Value, Failure> {
        let replies = self.request(1 + usize::from(asking), deadline, |out| {
            if asking {
                out.extend_from_slice(ASKING);
            }
            command.write_packed_command(out);
        });
        Ok(last_value(replies.await?))
    }

    /// Sends a pipeline, or a transaction with `MULTI` and `EXEC`, and returns all replies. There are
    /// `offset + count` of them: the driver skips `offset` and uses `count`.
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

        let Ok(permit) = timeout_at(deadline, self.permits.acquire()).await else {
            let text = "no dedicated connection became free in time";
            return Err(Failure::new(ErrorKind::Overloaded, Retry::Safe, text));
        };

        let login_version = self.settings.login_version();
        let connection = match self.take_idle() {
            Some(connection) => connection,
            None => match timeout_at(deadline, self.settings.open(&self.address)).await {
                Ok(connection) => connection?,
                Err(_) => return Err(Failure::down(format!("{} does not answer", self.address))),
            },
        };

        let replies = connection
            .wait(connection.send(reply_count, encode)?, Instant::now() + timeout)
            .await?;

        // A connection with an outdated login is not reused.
        if self.settings.login_version() == login_version {
            self.idle().push((runtime(), connection));
        }

        drop(permit);
        Ok(replies)
    }

    fn take_idle(&self) -> Option<MultiplexedConnection> {
        let mut idle = self.idle();
        idle.retain(|(_, connection)| !connection.is_ended());
        let index = idle.iter().position(|(candidate, _)| *candidate == runtime())?;
        Some(idle.swap_remove(index).1)
    }

    /// Stores the result of an attempt to connect. Returns whether it succeeded.
    fn record_attempt(&self, runtime: Option<Id>, opened: Result<MultiplexedConnection, Failure>) -> bool {
        let mut states = self.states();
        let state = state_of(&mut states, runtime);
        (state.connection, state.down) = match opened {
            Ok(connection) => (Some(Arc::new(connection)), None),
            Err(failure) => (None, Some(failure)),
        };

        let connected = state.connection.is_some();
        drop(states);
        self.attempts.send_replace(());
        connected
    }

    fn states(&self) -> MutexGuard<'_, Vec<(Option<Id>, State)>> {
        self.states.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(Option<Id>, MultiplexedConnection)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

crate::impl_debug!(Node { address });

fn is_read_only(reply: &Reply) -> bool {
    let Reply::Value(Value::ServerError(error)) = reply else {
        return false;
    };
    error.kind() == Some(ServerErrorKind::ReadOnly)
}

/// The runtime of the caller.
fn runtime() -> Option<Id> {
    Handle::try_current().ok().map(|handle| handle.id())
}

/// The state for `runtime`. States of ended runtimes are removed when a new one is added.
fn state_of(states: &mut Vec<(Option<Id>, State)>, runtime: Option<Id>) -> &mut State {
    let index = states
        .iter()
        .position(|(candidate, _)| *candidate == runtime)
        .unwrap_or_else(|| {
            let is_used = |state: &State| {
                state.connecting.is_some()
                    || state
                        .connection
                        .as_ref()
                        .is_some_and(|connection| !connection.is_ended())
            };

            states.retain(|(_, state)| is_used(state));
            states.push((runtime, State::default()));
            states.len() - 1
        });

    &mut states[index].1
}

/// The last of some replies.
fn last_value(mut replies: Vec<Reply>) -> Value {
    replies.pop().map_or(Value::Nil, Reply::into_value)
}

/// Tries to connect until it succeeds or the node is dropped. There is at most one such task per node and
/// runtime.
async fn connect(node: Weak<Node>, runtime: Option<Id>) {
    /// Reports the end of the task, also if the runtime drops it. The next request then starts a new one.
    struct ConnectGuard(Weak<Node>, Option<Id>);

    impl Drop for ConnectGuard {
        fn drop(&mut self) {
            if let Some(node) = self.0.upgrade() {
                state_of(&mut node.states(), self.1).connecting = None;
                node.attempts.send_replace(());
            }
        }
    }

    let attempting = ConnectGuard(node, runtime);
    let mut backoff = BACKOFF;
    loop {
        // The node is not held during the attempt, so that it can be dropped.
        let Some(node) = attempting.0.upgrade() else {
            return;
        };
        let settings = Arc::clone(&node.settings);
        let address = node.address.clone();
        drop(node);

        let opened = settings.open(&address).await;
        let Some(node) = attempting.0.upgrade() else {
            return;
        };

        if node.record_attempt(runtime, opened) {
            return;
        }

        drop(node);
        sleep(backoff.pause()).await;
    }
}
