//! The session of the CQL driver, which is its connection to a whole cluster.
//!
//! The driver cannot create one while all nodes are down. [`LazySession`] retries in the background until it
//! succeeds; from then on, the driver reconnects by itself.

use std::{
    mem,
    sync::{Arc, OnceLock, Weak, atomic::AtomicBool},
    time::Duration,
};

use scylla::client::session::Session;
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{sleep, timeout},
};

use super::{connect::Connector, error::connect_error};
use crate::{__private::Pauses, Error, ErrorKind, Result};

/// Pause between two attempts to reach a node, at first and at most.
const BACKOFF: Pauses = Pauses::new(Duration::from_millis(100), Duration::from_secs(3));

/// The state shared by the clones of a connection.
pub(super) struct LazySession {
    connector: Connector,
    /// The session, and the runtime that drives its connections.
    pub(super) session: OnceLock<(Arc<Session>, Handle)>,
    /// The state of the task that connects. Callers watch it to wait for the first attempt.
    connect_state: watch::Sender<ConnectState>,
    /// Whether an earlier wait for schema agreement between the nodes timed out.
    pub(super) schemas_disagree: AtomicBool,
    /// How sagas and events write their indexes, once that is known.
    pub(super) index_sync: OnceLock<super::index_sync::IndexSync>,
    pub(super) commit_log_warning: std::sync::Once,
}

#[derive(Default)]
struct ConnectState {
    /// Whether the task that connects is running.
    is_connecting: bool,
    /// Why the last attempt failed.
    last_error: Option<Error>,
}

impl LazySession {
    pub(super) fn new(connector: Connector) -> Self {
        Self {
            connector,
            session: OnceLock::new(),
            connect_state: watch::Sender::default(),
            schemas_disagree: AtomicBool::new(false),
            index_sync: OnceLock::new(),
            commit_log_warning: std::sync::Once::new(),
        }
    }

    pub(super) fn connected_to(connector: Connector, session: Session) -> Self {
        Self {
            session: OnceLock::from((Arc::new(session), Handle::current())),
            ..Self::new(connector)
        }
    }

    /// The session. Waits for the first attempt, for up to the request timeout. After that has failed, calls
    /// fail at once until there is a session.
    pub(super) async fn session(self: &Arc<Self>, op: &'static str) -> Result<Arc<Session>> {
        if let Some((session, _)) = self.session.get() {
            return Ok(Arc::clone(session));
        }

        let mut state_changes = self.connect_state.subscribe();
        self.connect_in_background();

        // Waits until the task has connected, or has failed once. The wait itself cannot fail, since its
        // sender exists for as long as `self`.
        let first_attempt =
            state_changes.wait_for(|state| !state.is_connecting || state.last_error.is_some());
        if timeout(self.connector.config.effective_request_timeout(), first_attempt)
            .await
            .is_err()
        {
            // With a frozen node, an attempt takes longer than that. An error is recorded now, so that
            // later callers fail at once instead of waiting as well.
            let error = connect_error(ErrorKind::Unavailable, "no node has replied yet");
            self.connect_state.send_modify(|state| {
                state.last_error.get_or_insert(self.connector.with_hosts(error));
            });
        }

        self.session_now(op)
    }

    /// The session, without waiting. If there is none yet, starts to connect, and returns the error of the
    /// last attempt.
    pub(super) fn session_now(self: &Arc<Self>, op: &'static str) -> Result<Arc<Session>> {
        if let Some((session, _)) = self.session.get() {
            return Ok(Arc::clone(session));
        }

        self.connect_in_background();
        let last_error = self.connect_state.borrow().last_error.clone();
        let failure = last_error
            .unwrap_or_else(|| connect_error(ErrorKind::Unavailable, "no node has been reached yet"));
        Err(failure.with_op(op))
    }

    /// Tries to connect in the background until it succeeds, unless such a task is running.
    fn connect_in_background(self: &Arc<Self>) {
        // No task can be spawned outside a runtime. A later call from within one starts it.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };

        let is_first_caller = self.connect_state.send_if_modified(|state| {
            let was_connecting = mem::replace(&mut state.is_connecting, true);
            !was_connecting
        });

        if is_first_caller {
            runtime.spawn(connect_until_success(ConnectGuard {
                lazy_session: Arc::downgrade(self),
            }));
        }
    }
}

/// Owned by the task that connects. Its drop clears `is_connecting`, even if the runtime drops the task
/// unfinished. The next request can then start a new task.
struct ConnectGuard {
    lazy_session: Weak<LazySession>,
}

impl Drop for ConnectGuard {
    fn drop(&mut self) {
        if let Some(lazy_session) = self.lazy_session.upgrade() {
            lazy_session
                .connect_state
                .send_modify(|state| state.is_connecting = false);
        }
    }
}

async fn connect_until_success(guard: ConnectGuard) {
    let mut backoff = BACKOFF;
    loop {
        // The task must end once all clones of the connection are dropped. So it keeps only a weak reference
        // during an attempt or a pause, and copies the configuration.
        let Some(connector) = guard
            .lazy_session
            .upgrade()
            .map(|lazy_session| lazy_session.connector.clone())
        else {
            return;
        };

        let result = connector.connect().await;
        let Some(lazy_session) = guard.lazy_session.upgrade() else {
            return;
        };

        match result {
            Ok(session) => {
                // If there is a session already, that one stays. Dropping `guard` then wakes the callers that
                // wait.
                let _ = lazy_session.session.set((Arc::new(session), Handle::current()));
                return;
            }
            Err(failure) => {
                lazy_session
                    .connect_state
                    .send_modify(|state| state.last_error = Some(failure));
            }
        }

        drop(lazy_session);
        sleep(backoff.pause()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::{Config, Cql, ErrorKind};

    #[tokio::test]
    async fn a_frozen_node_delays_no_request_beyond_its_deadline() {
        // The operating system accepts connections, but there is never a reply.
        let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!(
            "scylla://{}?timeout=250ms&connect_timeout=250ms",
            frozen.local_addr().unwrap()
        );
        let config = Config::parse(&url).unwrap();
        let max_wait = Duration::from_secs(30);
        let later = Cql::connect_later(&config).unwrap();

        // Only the first call may wait for the timeout. If each did, they would take 250 s, far more than
        // `max_wait`.
        let all = async {
            for _ in 0..1_000 {
                assert_eq!(later.health().await.unwrap_err().kind(), ErrorKind::Unavailable);
            }
        };

        timeout(max_wait, all).await.unwrap();
        // `connect`, which waits for a session, must give up in time too.
        let connected = timeout(max_wait, Cql::connect(&config)).await.unwrap();
        let error = connected.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);

        let cause = format!("{}: no reply in time", frozen.local_addr().unwrap());
        assert!(error.to_string().contains(&cause), "{error}");
    }
}
