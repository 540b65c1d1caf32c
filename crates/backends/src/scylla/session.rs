//! The session of the CQL driver, which is its connection to a whole cluster.
//!
//! The driver cannot create one while all nodes are down. [`LazySession`] retries in the background until it
//! succeeds; from then on, the driver reconnects by itself.

#[cfg(feature = "scylla-1")]
use std::sync::atomic::AtomicBool;
use std::{
    mem,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use scylla::{
    client::{execution_profile::ExecutionProfile, session::Session, session_builder::SessionBuilder},
    errors::NewSessionError,
    policies::load_balancing::DefaultPolicy,
};
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{sleep, timeout},
};

use super::{BACKEND, error::classify_session};
use crate::{Backoff, Config, Error, ErrorKind, Result};

/// Pause between two attempts to reach a node, at first and at most.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));

/// How long a statement that changes the schema waits until the nodes agree on it. A node of Cassandra that
/// missed a change queries the others for it after a minute.
const SCHEMA_AGREEMENT_TIMEOUT: Duration = Duration::from_secs(90);

/// The state shared by the clones of a connection.
pub(super) struct LazySession {
    config: Config,
    session: OnceLock<Arc<Session>>,
    /// The state of the task that connects. Callers watch it to wait for the first attempt.
    attempts: watch::Sender<ConnectState>,
    /// Whether an earlier wait for schema agreement between the nodes timed out.
    #[cfg(feature = "scylla-1")]
    pub(super) schemas_disagree: AtomicBool,
}

#[derive(Default)]
struct ConnectState {
    /// Whether the task that connects is running.
    is_trying: bool,
    /// Why the last attempt failed.
    last_error: Option<(ErrorKind, &'static str)>,
}

impl LazySession {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            config: config.clone(),
            session: OnceLock::new(),
            attempts: watch::Sender::default(),
            #[cfg(feature = "scylla-1")]
            schemas_disagree: AtomicBool::new(false),
        }
    }

    pub(super) fn connected_to(config: &Config, session: Session) -> Self {
        Self {
            session: OnceLock::from(Arc::new(session)),
            ..Self::new(config)
        }
    }

    /// The session. Waits for the first attempt, for up to the request timeout. After that has failed, calls
    /// fail at once until there is a session.
    pub(super) async fn session(self: &Arc<Self>, op: &'static str) -> Result<Arc<Session>> {
        if let Some(session) = self.session.get() {
            return Ok(Arc::clone(session));
        }

        let mut attempts = self.attempts.subscribe();
        self.connect_in_background();

        // The sender exists for as long as `self`, so this cannot fail.
        let first = attempts.wait_for(|attempts| !attempts.is_trying || attempts.last_error.is_some());
        if timeout(self.config.effective_request_timeout(), first)
            .await
            .is_err()
        {
            // With a frozen node, an attempt of the driver takes a minute. Later callers do not have to wait
            // for it as well.
            let last_error = (ErrorKind::Unavailable, "no node has answered yet");
            self.attempts
                .send_modify(|attempts| _ = attempts.last_error.get_or_insert(last_error));
        }

        self.session_now(op)
    }

    /// The session, if it exists.
    pub(super) fn session_now(self: &Arc<Self>, op: &'static str) -> Result<Arc<Session>> {
        if let Some(session) = self.session.get() {
            return Ok(Arc::clone(session));
        }

        self.connect_in_background();
        let last_error = self.attempts.borrow().last_error;
        let (kind, text) = last_error.unwrap_or((ErrorKind::Unavailable, "no node was reached yet"));
        Err(Error::new(kind, BACKEND, op, text))
    }

    /// Tries to connect in the background until it succeeds, unless such a task is running.
    fn connect_in_background(self: &Arc<Self>) {
        let Ok(runtime) = Handle::try_current() else {
            return;
        };

        if self
            .attempts
            .send_if_modified(|attempts| !mem::replace(&mut attempts.is_trying, true))
        {
            runtime.spawn(connect_until_success(ConnectGuard(Arc::downgrade(self))));
        }
    }
}

/// Reports the end of the task, also if the runtime drops it. The next request then starts a new one.
struct ConnectGuard(Weak<LazySession>);

impl Drop for ConnectGuard {
    fn drop(&mut self) {
        if let Some(lazy_session) = self.0.upgrade() {
            lazy_session
                .attempts
                .send_modify(|attempts| attempts.is_trying = false);
        }
    }
}

async fn connect_until_success(guard: ConnectGuard) {
    let mut backoff = BACKOFF;
    loop {
        // The task ends once all handles of the connection are dropped, so it holds none during an attempt or
        // a pause.
        let Some(config) = guard.0.upgrade().map(|lazy_session| lazy_session.config.clone()) else {
            return;
        };

        let result = connect(&config).await;
        let Some(lazy_session) = guard.0.upgrade() else {
            return;
        };

        match result {
            Ok(session) => {
                let _ = lazy_session.session.set(Arc::new(session));
                return;
            }
            Err(error) => {
                lazy_session
                    .attempts
                    .send_modify(|attempts| attempts.last_error = Some(classify_session(&error)));
            }
        }

        drop(lazy_session);
        sleep(backoff.pause()).await;
    }
}

/// Makes one attempt.
pub(super) async fn connect(config: &Config) -> Result<Session, NewSessionError> {
    let mut profile = ExecutionProfile::builder().request_timeout(Some(config.effective_request_timeout()));
    if let Some(datacenter) = config.datacenter() {
        let policy = DefaultPolicy::builder().prefer_datacenter(datacenter.to_owned());
        profile = profile.load_balancing_policy(policy.permit_dc_failover(true).build());
    }

    let mut builder = SessionBuilder::new()
        .known_nodes(config.addresses())
        .connection_timeout(config.effective_connect_timeout())
        .schema_agreement_timeout(SCHEMA_AGREEMENT_TIMEOUT)
        .default_execution_profile_handle(profile.build().into_handle());

    if let Some((user, password)) = config.login() {
        builder = builder.user(user, password);
    }

    let session = builder.build().await?;
    if let Some(keyspace) = config.path() {
        // `true` makes the name case-sensitive. It is tried as written, and then in lower case.
        let used = match session.use_keyspace(keyspace, true).await {
            Err(_) if keyspace.bytes().any(|byte| byte.is_ascii_uppercase()) => {
                session.use_keyspace(keyspace.to_lowercase(), true).await
            }
            used => used,
        };

        used.map_err(NewSessionError::UseKeyspaceError)?;
    }

    Ok(session)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::Cql;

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

        // Calls one after the other, like stores that need a table.
        let all = async {
            for _ in 0..1_000 {
                assert_eq!(later.health().await.unwrap_err().kind(), ErrorKind::Unavailable);
            }
        };

        timeout(max_wait, all).await.unwrap();
        let connected = timeout(max_wait, Cql::connect(&config)).await.unwrap();
        assert_eq!(connected.unwrap_err().kind(), ErrorKind::Unavailable);
    }
}
