//! One Redis server, alone or in a cluster, and the connections to it.
//!
//! Most requests use the *shared* connection, which a background task opens and watches (`node/keeper.rs`). A
//! request that blocks its connection, such as `WAIT`, borrows a *dedicated* one from a small pool
//! (`node/dedicated.rs`).

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use redis::{Cmd, Pipeline, ServerErrorKind, Value};
use tokio::{
    runtime::{Handle, Id},
    sync::watch,
    task::AbortHandle,
    time::{Instant, timeout_at},
};

use super::{
    endpoint::{Address, GreetingStep, Settings, auth_command, check_greeting_reply, round_trip},
    error::Failure,
    multiplexed::MultiplexedConnection,
    replies::last_value,
    resp::Reply,
    sentinel::Watcher,
};
use crate::{__private::Pauses, ErrorKind};

mod dedicated;
mod keeper;

use dedicated::Pool;

/// Pauses between failed attempts to connect.
pub(super) const BACKOFF: Pauses = Pauses::new(Duration::from_millis(50), MAX_RECONNECT_PAUSE);
/// Short enough to detect a server within a second of its return.
pub(super) const MAX_RECONNECT_PAUSE: Duration = Duration::from_millis(800);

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
    dedicated: Pool,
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
    /// The task that connects, and then watches the connection.
    keeper: Option<AbortHandle>,
    /// Keeps the reports of the sentinels from one connection to the next.
    sentinel_watcher: Option<Arc<Watcher>>,
    /// When a connection was last closed because its server does not accept writes.
    replaced_at: Option<Instant>,
}

impl Node {
    pub(super) fn new(address: Address, settings: Arc<Settings>) -> Arc<Self> {
        Arc::new(Self {
            address,
            settings,
            shared: Mutex::default(),
            attempt_ended: watch::Sender::new(()),
            dedicated: Pool::new(),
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

            state.remove_ended(failure);
        }

        let connecting_since = self.start_connecting(state);
        let now = Instant::now();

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
        self.settings.last_refusal.note(self, &replies);

        // A `READONLY` error shows that the server has become a replica.
        if self.settings.is_single && replies.iter().any(is_read_only) {
            self.replace_connection(&connection);
        }
        Ok(replies)
    }

    /// Makes later requests use a new connection, because the master has become a replica, and its address
    /// may lead to another server by now. Requests in flight on `connection` are completed there.
    pub(super) fn replace_connection(&self, connection: &Arc<MultiplexedConnection>) {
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
            self.dedicated.discard_all();
            state.replaced_at = Some(Instant::now());
        }
    }

    /// Logs in again on the shared connections, and drops the idle dedicated ones. Fails only if a server
    /// refuses the login.
    pub(super) async fn reauthenticate(&self) -> Result<(), Failure> {
        self.dedicated.discard_all();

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

    fn no_reply(&self) -> Failure {
        Failure::down(format!("{} does not answer", self.address))
    }

    fn shared(&self) -> MutexGuard<'_, Vec<SharedConnection>> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // An attempt to connect would otherwise continue until its timeout.
        for keeper in self.shared().iter().filter_map(|state| state.keeper.as_ref()) {
            keeper.abort();
        }
    }
}

crate::impl_debug!(Node { address });

impl SharedConnection {
    /// Removes the connection, which has ended with `failure`.
    ///
    /// After a timeout, the server counts as down, so requests fail at once until it is reached again. After
    /// any other end, requests wait for the next attempt.
    fn remove_ended(&mut self, failure: Failure) {
        self.down_reason = (failure.kind() == ErrorKind::Timeout).then(|| failure.unsent());
        self.connection = None;
    }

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
