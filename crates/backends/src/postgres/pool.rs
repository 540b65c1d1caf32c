//! The pool of PostgreSQL connections.
//!
//! A caller takes a permit, and then an idle session or a new one. A session that comes back *clean* is
//! reused at once; a *dirty* one is first reset in the background. It keeps its permit until then, so the
//! server never has more connections than the limit.

use std::{
    mem,
    ops::{Deref, DerefMut},
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout},
};
use tokio_postgres::{
    Client, Error as DriverError, Row,
    types::{ToSql, Type},
};

use super::{
    BACKEND,
    connect::{Connector, mismatch},
    error::{is_read_only, is_serialization_failure, postgres_error},
    session::{GRACE, Session, is_utility},
};
use crate::{Backoff, Config, Error, ErrorKind, Result, config::postgres::Target};

/// A parameter of a statement, and its type. The type saves a round trip.
pub type Value<'a> = (&'a (dyn ToSql + Sync), Type);

/// The size of a pool.
const DEFAULT_MAX_CONNECTIONS: usize = 16;
/// A connection that was idle for this long is checked before it is used.
const MAX_IDLE: Duration = Duration::from_secs(10);
/// A busy connection is checked this often: the role and the settings of its server may change, also behind a
/// pooler.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Pauses after a serialization failure or a deadlock.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));

/// The connections that the clones of a handle share.
pub(super) struct Pool {
    connector: Connector,
    /// The kind of server that the URL requests by `target_session_attrs`.
    target: Target,
    connect_timeout: Duration,
    request_timeout: Duration,
    permits: Arc<Semaphore>,
    /// Reused in LIFO order, so that connections which are not needed stay unused.
    idle: Mutex<Vec<IdleSession>>,
    /// The patterns whose tables are known to be up to date, each with its number of migration steps.
    pub(super) migrated: Mutex<Vec<(&'static str, usize)>>,
}

struct IdleSession {
    session: Session,
    since: Instant,
}

/// A connection of the pool. It is a `tokio_postgres::Client`.
///
/// When it is dropped, the pool rolls back an open transaction, cancels a statement that runs for another
/// second, and resets settings, role, cursors, temporary tables and advisory locks. If that fails, it closes
/// the connection. Behind a pooler such as PgBouncer, only the transaction and the statement are ended.
pub struct Connection {
    /// Only `drop` takes it.
    held: Option<(Session, OwnedSemaphorePermit)>,
    pool: Arc<Pool>,
    state: State,
    /// Whether it was opened for this caller.
    is_new: bool,
}

/// What has to happen to a connection when it is dropped.
#[derive(Clone, Copy, PartialEq)]
enum State {
    /// It can be used at once.
    Clean,
    /// It may have a running statement, an open transaction or other settings.
    Dirty,
    /// It is closed.
    Retired,
}

impl Pool {
    pub(super) fn new(config: &Config) -> Result<Self> {
        let options = config.postgres();
        Ok(Self {
            connector: Connector::new(config)?,
            target: options.target,
            connect_timeout: config.effective_connect_timeout(),
            request_timeout: config.effective_request_timeout(),
            permits: Arc::new(Semaphore::new(
                options.max_connections.unwrap_or(DEFAULT_MAX_CONNECTIONS),
            )),
            idle: Mutex::default(),
            migrated: Mutex::default(),
        })
    }

    /// Takes a connection for exclusive use. It counts as dirty until the caller marks it clean.
    pub(super) async fn take(self: &Arc<Self>, op: &'static str) -> Result<Connection> {
        let permit = timeout(self.request_timeout, Arc::clone(&self.permits).acquire_owned()).await;
        let Ok(Ok(permit)) = permit else {
            let text = "all connections of the pool are in use";
            return Err(Error::new(ErrorKind::Overloaded, BACKEND, op, text));
        };

        let reused = self.reuse().await;
        let is_new = reused.is_none();

        let session = match reused {
            Some(session) => session,
            // Boxed, so that the future of every statement is small.
            None => Box::pin(self.connector.connect(op)).await?,
        };

        Ok(Connection {
            held: Some((session, permit)),
            pool: Arc::clone(self),
            state: State::Dirty,
            is_new,
        })
    }

    /// An idle session that still works.
    async fn reuse(&self) -> Option<Session> {
        loop {
            let IdleSession { mut session, since } = self.idle().pop()?;
            if session.client.is_closed() {
                continue;
            }

            if since.elapsed() < MAX_IDLE && session.checked_at.elapsed() < CHECK_INTERVAL {
                return Some(session);
            }

            match timeout(GRACE, session.check()).await {
                Ok(Ok(())) if self.matches_target(&session) => return Some(session),
                Ok(_) => {}
                Err(_) => {
                    // The server is silent. Other sessions that were idle for long would each take as long to
                    // fail, so they are dropped unchecked.
                    session.abort();
                    self.idle().retain(|idle| idle.since.elapsed() < MAX_IDLE);
                }
            }
        }
    }

    /// Runs a statement. Until the request timeout, it is repeated after a serialization failure or a
    /// deadlock, and after a reused connection has turned out to be read-only.
    pub(super) async fn query(
        self: &Arc<Self>,
        op: &'static str,
        sql: &str,
        values: &[Value<'_>],
    ) -> Result<Vec<Row>> {
        let started = Instant::now();
        let mut backoff = BACKOFF;

        loop {
            let mut connection = self.take(op).await?;
            let error = match connection.run(op, sql, values).await? {
                Ok(rows) => return Ok(rows),
                Err(error) => error,
            };

            let mut is_worth_repeating = is_serialization_failure(&error);
            if is_read_only(&error)
                && matches!(
                    self.target,
                    Target::PreferReadWrite | Target::ReadWrite | Target::Primary
                )
            {
                // The name of the host may lead to the primary by now.
                is_worth_repeating = !connection.is_new;
                connection.retire_with_idle();
            }

            if !is_worth_repeating || started.elapsed() >= self.request_timeout {
                return Err(postgres_error(op, error));
            }

            drop(connection);
            sleep(backoff.pause()).await;
        }
    }

    /// Checks that a server replies, and is of the kind that the URL requires.
    pub(super) async fn health(self: &Arc<Self>) -> Result<()> {
        let op = "health";
        let mut connection = self.take(op).await?;

        let mut problem = connection.check(op).await?;

        // After a failover, a new connection may lead to the right server.
        if problem.is_some() && !connection.is_new {
            drop(connection);
            problem = self.take(op).await?.check(op).await?;
        }

        problem.map_or(Ok(()), |text| {
            Err(Error::new(ErrorKind::Unavailable, BACKEND, op, text))
        })
    }

    /// Resets a dirty session and returns it to the pool. Closes a retired session, and one whose reset
    /// fails. The permit is held until then.
    async fn recycle(self: Arc<Self>, mut session: Session, state: State, _permit: OwnedSemaphorePermit) {
        if state == State::Dirty {
            match timeout(GRACE, session.reset()).await {
                Ok(Ok(())) if self.matches_target(&session) => return self.put_back(session),
                Ok(_) => {}
                Err(_) => session.cancel(),
            }
        }

        // `close` may have to cancel a statement, which takes a new connection. So it gets as long as
        // connecting may take.
        session.close(self.connect_timeout.min(CHECK_INTERVAL)).await;
    }

    fn put_back(&self, session: Session) {
        self.idle().push(IdleSession {
            session,
            since: Instant::now(),
        });
    }

    fn matches_target(&self, session: &Session) -> bool {
        mismatch(self.target, session.status()).is_none()
    }

    fn idle(&self) -> MutexGuard<'_, Vec<IdleSession>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection {
    /// Declares that nothing is left in the session, which saves its reset.
    pub(super) fn mark_clean(&mut self) {
        self.state = State::Clean;
    }

    /// Runs a statement within the request timeout, and sets `state` by how it ended. The outer error is a
    /// timeout after which the statement may have been executed. The inner one is that of the driver.
    async fn run(
        &mut self,
        op: &'static str,
        sql: &str,
        values: &[Value<'_>],
    ) -> Result<Result<Vec<Row>, DriverError>> {
        let Some((session, _)) = &self.held else {
            unreachable!("only `drop` takes the session")
        };

        let mut reply = pin!(session.query(sql, values));

        let (reply, is_cancelled) = match timeout(self.pool.request_timeout, &mut reply).await {
            Ok(reply) => (Some(reply), false),
            Err(_) => {
                // A statement that waits for a lock would otherwise be executed some time later.
                self.state = State::Retired;
                session.cancel();
                (timeout(GRACE, reply).await.ok(), true)
            }
        };

        let ambiguous = |text| Err(Error::new(ErrorKind::Timeout, BACKEND, op, text));
        match reply {
            None => ambiguous("no answer in time"),
            Some(Ok(_)) if session.has_skipped_replication() => {
                self.state = State::Retired;
                ambiguous("committed, but no synchronous standby has confirmed it")
            }
            // A cancel also ends the wait for the standbys, and the statement succeeds. A proxy may have
            // dropped the warning.
            Some(Ok(_)) if is_cancelled => ambiguous("no answer in time"),
            Some(reply) => {
                // Unless the default is READ COMMITTED, `Session::query` wraps the statement in a
                // transaction, which an error may have left open.
                let has_ended = reply.is_ok() || session.status().is_read_committed;
                let is_conflict = reply.as_ref().is_err_and(is_serialization_failure);

                // After a conflict, the reset finds out whether the default isolation level has changed.
                if has_ended && !is_cancelled && !is_conflict && !is_utility(sql) {
                    self.state = State::Clean;
                }
                Ok(reply)
            }
        }
    }

    /// Reads the status of the server, and returns why it does not suit the URL.
    async fn check(&mut self, op: &'static str) -> Result<Option<&'static str>> {
        let request_timeout = self.pool.request_timeout;
        match timeout(request_timeout, self.session_mut().check()).await {
            Ok(checked) => checked.map_err(|error| postgres_error(op, error))?,
            Err(_) => return Err(Error::new(ErrorKind::Timeout, BACKEND, op, "no answer in time")),
        }

        let problem = mismatch(self.pool.target, self.session().status());
        match problem {
            Some(_) => self.retire_with_idle(),
            None => self.mark_clean(),
        }

        Ok(problem)
    }

    /// Closes this connection when it is dropped, and the idle ones now, which probably lead to the same
    /// server.
    fn retire_with_idle(&mut self) {
        self.state = State::Retired;
        let idle = mem::take(&mut *self.pool.idle());
        drop(idle);
    }

    fn session(&self) -> &Session {
        &self.held.as_ref().expect("only `drop` takes the session").0
    }

    fn session_mut(&mut self) -> &mut Session {
        &mut self.held.as_mut().expect("only `drop` takes the session").0
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let Some((session, permit)) = self.held.take() else {
            return;
        };

        if session.client.is_closed() {
            return;
        }

        if self.state == State::Clean {
            self.pool.put_back(session);
        } else {
            // At once rather than before the next use: an open transaction holds locks.
            let runtime = session.runtime.clone();
            runtime.spawn(Arc::clone(&self.pool).recycle(session, self.state, permit));
        }
    }
}

impl Deref for Connection {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.session().client
    }
}

impl DerefMut for Connection {
    fn deref_mut(&mut self) -> &mut Client {
        &mut self.session_mut().client
    }
}

crate::impl_debug!(Connection {});
