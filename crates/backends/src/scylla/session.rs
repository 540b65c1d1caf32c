//! A session, and the attempts to create it.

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
/// missed a change asks the others for it after a minute.
const AGREEMENT: Duration = Duration::from_secs(90);

/// The state shared by the clones of a connection.
pub(super) struct LazySession {
    config: Config,
    session: OnceLock<Arc<Session>>,
    attempts: watch::Sender<ConnectState>,
    /// Whether an earlier wait for schema agreement between the nodes timed out.
    #[cfg(feature = "scylla-1")]
    pub(super) disagree: AtomicBool,
}

#[derive(Default)]
struct ConnectState {
    is_trying: bool,
    /// Why the last attempt failed.
    why: Option<(ErrorKind, &'static str)>,
}

impl LazySession {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            config: config.clone(),
            session: OnceLock::new(),
            attempts: watch::Sender::default(),
            #[cfg(feature = "scylla-1")]
            disagree: AtomicBool::new(false),
        }
    }

    pub(super) fn made(config: &Config, session: Session) -> Self {
        Self {
            session: OnceLock::from(Arc::new(session)),
            ..Self::new(config)
        }
    }

    /// The session. Waits for the first attempt, for up to the request time-out. After that has failed, calls
    /// fail at once until there is a session.
    pub(super) async fn session(self: &Arc<Self>, op: &'static str) -> Result<Arc<Session>> {
        if let Some(session) = self.session.get() {
            return Ok(Arc::clone(session));
        }

        let mut attempts = self.attempts.subscribe();
        self.try_soon();

        // The sender exists for as long as `self`, so this cannot fail.
        let first = attempts.wait_for(|attempts| !attempts.is_trying || attempts.why.is_some());
        if timeout(self.config.request_deadline(), first).await.is_err() {
            // With a frozen node, an attempt of the driver takes a minute. Later callers do not have to wait
            // for it as well.
            let why = (ErrorKind::Unavailable, "no node has answered yet");
            self.attempts
                .send_modify(|attempts| _ = attempts.why.get_or_insert(why));
        }

        self.session_now(op)
    }

    /// The session, if it exists.
    pub(super) fn session_now(self: &Arc<Self>, op: &'static str) -> Result<Arc<Session>> {
        if let Some(session) = self.session.get() {
            return Ok(Arc::clone(session));
        }

        self.try_soon();
        let why = self.attempts.borrow().why;
        let (kind, text) = why.unwrap_or((ErrorKind::Unavailable, "no node was reached yet"));
        Err(Error::new(kind, BACKEND, op, text))
    }

    /// Tries to connect in the background until it succeeds, unless such a task is running.
    fn try_soon(self: &Arc<Self>) {
        let Ok(runtime) = Handle::try_current() else {
            return;
        };

        if self
            .attempts
            .send_if_modified(|attempts| !mem::replace(&mut attempts.is_trying, true))
        {
            runtime.spawn(attempt(ConnectGuard(Arc::downgrade(self))));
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

async fn attempt(trying: ConnectGuard) {
    let mut backoff = BACKOFF;
    loop {
        // All handles of the connection were dropped.
        let Some(config) = trying.0.upgrade().map(|lazy_session| lazy_session.config.clone()) else {
            return;
        };

        let made = connect(&config).await;
        let Some(lazy_session) = trying.0.upgrade() else {
            return;
        };

        match made {
            Ok(session) => {
                let _ = lazy_session.session.set(Arc::new(session));
                return;
            }
            Err(error) => {
                lazy_session
                    .attempts
                    .send_modify(|attempts| attempts.why = Some(classify_session(&error)));
            }
        }

        drop(lazy_session);
        sleep(backoff.pause()).await;
    }
}

/// Makes one attempt.
pub(super) async fn connect(config: &Config) -> Result<Session, NewSessionError> {
    let mut profile = ExecutionProfile::builder().request_timeout(Some(config.request_deadline()));
    if let Some(datacenter) = config.datacenter() {
        let policy = DefaultPolicy::builder().prefer_datacenter(datacenter.to_owned());
        profile = profile.load_balancing_policy(policy.permit_dc_failover(true).build());
    }

    let mut builder = SessionBuilder::new()
        .known_nodes(config.addresses())
        .connection_timeout(config.connect_deadline())
        .schema_agreement_timeout(AGREEMENT)
        .default_execution_profile_handle(profile.build().into_handle());

    if let Some((user, password)) = config.login() {
        builder = builder.user(user, password);
    }

    let session = builder.build().await?;
    if let Some(keyspace) = config.path() {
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
        // The operating system accepts connections, but there is never an answer.
        let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!(
            "scylla://{}?timeout=250ms&connect_timeout=250ms",
            frozen.local_addr().unwrap()
        );
        let config = Config::parse(&url).unwrap();
        let patience = Duration::from_secs(30);
        let later = Cql::connect_later(&config).unwrap();

        // Calls one after the other, like stores that need a table.
        let all = async {
            for _ in 0..1_000 {
                assert_eq!(later.health().await.unwrap_err().kind(), ErrorKind::Unavailable);
            }
        };

        timeout(patience, all).await.unwrap();
        let connected = timeout(patience, Cql::connect(&config)).await.unwrap();
        assert_eq!(connected.unwrap_err().kind(), ErrorKind::Unavailable);
    }
}
