//! The pool of connections for requests that block them, such as `WAIT`.
//!
//! These connections are not watched, since their silence is normal. They follow the shared connection
//! instead: whenever that is replaced, they are too.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use redis::Value;
use tokio::{
    runtime::Id,
    sync::Semaphore,
    time::{Instant, timeout_at},
};

use super::{Node, current_runtime, is_read_only};
use crate::{
    ErrorKind, Retry,
    redis::{
        durable::is_refusal_of_replica, error::Failure, multiplexed::MultiplexedConnection,
        packed::write_command, resp::Reply,
    },
};

/// Maximum number of dedicated connections to a server.
const MAX_DEDICATED: usize = 16;

pub(super) struct Pool {
    /// Limits the connections. Permits are granted in order of arrival.
    permits: Semaphore,
    state: Mutex<PoolState>,
}

#[derive(Default)]
struct PoolState {
    /// The connections that are not in use, each with its runtime.
    idle: Vec<(Option<Id>, MultiplexedConnection)>,
    /// How often all connections were discarded. One that was in use then does not return to the pool.
    generation: u64,
}

/// Sends a `PING` on the shared connection if a dedicated request ends without its replies. If the host has
/// vanished, the shared connection then notices, even if nobody else uses it.
struct SilenceCheck(Option<Arc<MultiplexedConnection>>);

impl Node {
    /// Sends the bytes that `encode` appends on a connection without other requests.
    ///
    /// Waits in turn for a dedicated connection, for up to `timeout`, and then as long for the replies. If
    /// replies are missing, the connection is closed, because they may still arrive.
    ///
    /// Cancel safe: the connection is closed.
    pub(in crate::redis) async fn request_dedicated(
        self: &Arc<Self>,
        reply_count: usize,
        timeout: Duration,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Vec<Reply>, Failure> {
        let deadline = Instant::now() + timeout;
        // Asking for the shared connection fails at once if the server is known to be down, which saves each
        // request its own attempt to connect.
        self.connection(deadline).await?;

        let Ok(_permit) = timeout_at(deadline, self.dedicated.permits.acquire()).await else {
            let text = "no dedicated connection became free in time";
            return Err(Failure::new(ErrorKind::Overloaded, Retry::Safe, text));
        };

        // It may have been replaced during the wait for the permit.
        let shared = self.connection(deadline).await?;
        let mut check = SilenceCheck(Some(Arc::clone(&shared)));

        let (idle, generation) = self.dedicated.take_idle();
        let connection = match idle {
            Some(connection) => connection,
            None => match timeout_at(deadline, self.settings.open(&self.address)).await {
                Ok(opened) => opened?.0,
                Err(_) => return Err(self.no_reply()),
            },
        };

        let pending = connection.send(reply_count, encode)?;
        let replies = connection.wait(pending, Instant::now() + timeout).await;
        // The idle connections would each take as long to fail.
        let replies = replies.inspect_err(|_| self.dedicated.discard_all())?;
        check.0 = None;
        self.settings.last_refusal.note(self, &replies);

        if self.settings.is_single && replies.iter().any(is_from_replica) {
            self.replace_connection(&shared);
        }

        // The permit is held until the connection is in the pool, so that the next caller finds it there.
        self.dedicated.put_back(connection, generation);
        Ok(replies)
    }
}

impl Pool {
    pub(super) fn new() -> Self {
        Self {
            permits: Semaphore::new(MAX_DEDICATED),
            state: Mutex::default(),
        }
    }

    /// Closes the idle connections now, and the others after their requests.
    pub(super) fn discard_all(&self) {
        let mut state = self.state();
        state.idle.clear();
        state.generation += 1;
    }

    /// An idle connection of the current runtime, if there is one, and the current generation.
    fn take_idle(&self) -> (Option<MultiplexedConnection>, u64) {
        let mut state = self.state();
        state.idle.retain(|(_, connection)| !connection.is_ended());

        let current = current_runtime();
        let index = state.idle.iter().position(|(runtime, _)| *runtime == current);
        (
            index.map(|index| state.idle.swap_remove(index).1),
            state.generation,
        )
    }

    fn put_back(&self, connection: MultiplexedConnection, generation: u64) {
        let mut state = self.state();
        if state.generation == generation {
            state.idle.push((current_runtime(), connection));
        }
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for SilenceCheck {
    fn drop(&mut self) {
        if let Some(shared) = &self.0 {
            // A connection that refuses the request has ended, or has others that are due.
            let _ = shared.send(1, |out| write_command(out, &[b"PING"]));
        }
    }
}

/// A script that happens to write nothing succeeds on a replica. Only the wait after it is refused then.
fn is_from_replica(reply: &Reply) -> bool {
    match reply {
        Reply::Value(Value::ServerError(error)) if is_refusal_of_replica(&error.clone().into()) => true,
        reply => is_read_only(reply),
    }
}
