//! Limits in ScyllaDB or Cassandra, by lightweight transactions. Feature `scylla`.
//!
//! A decision reads the state of a key, and writes the new one if the old one is unchanged. That takes two or
//! more rounds of Paxos, so hundreds to a few thousand decisions per second are possible. With
//! [leases](crate::lease), most decisions are made in memory.
//!
//! Decisions of one store on one key take turns, because competing rounds of Paxos abort each other until
//! they time out. A decision that has waited for 10 s returns `Overloaded`.
//!
//! The time is that of the coordinator, in milliseconds, and never goes back for a key. If the clocks of the
//! nodes differ by d, at most the tokens that flow in within d are granted too early, once.

use std::{
    fmt,
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use ::scylla::{
    client::session::Session,
    statement::{Consistency, SerialConsistency, prepared::PreparedStatement},
    value::CqlTimestamp,
};
use backends::{
    Cql, Error, ErrorKind, Result,
    scylla_1::{cql_error, was_applied},
};
use tokio::{
    sync::{Mutex, MutexGuard, OnceCell},
    time::timeout,
};

use crate::{Answer, Ask, Capability, Limit, LimitState, Rule, State, Store, encoding, store::no_cost};

const BACKEND: &str = "scylla";
/// How often a decision is retried because a concurrent one came first.
const ATTEMPTS: usize = 64;
/// The number of locks that the keys are spread over.
const LOCKS: usize = 4096;
/// How long a decision waits for earlier ones of this process.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// A store in a CQL table, with a row for each key.
///
/// ```no_run
/// # async fn f() -> Result<(), Box<dyn std::error::Error>> {
/// use rate_limiter::{Limit, RateLimiter, lease::Leased, scylla::CqlStore};
///
/// let config = backends::Config::parse("scylla://127.0.0.1/limits")?;
/// let store = CqlStore::create(backends::Cql::connect(&config).await?, "rate_limits").await?;
/// let limiter =
///     RateLimiter::new(Leased::builder().build(store)?, Limit::token_bucket("100000/s".parse()?)?);
/// assert!(limiter.allow("alice").await?);
/// # Ok(())
/// # }
/// ```
pub struct CqlStore {
    cql: Cql,
    table: Box<str>,
    is_local: bool,
    statements: OnceCell<Statements>,
    locks: KeyLocks,
    /// Replaces the time of the coordinator in tests.
    time: Option<Box<dyn Fn() -> u64 + Send + Sync>>,
}

/// A lock for each key. Keys with the same hash share one.
struct KeyLocks {
    hasher: RandomState,
    locks: Box<[Mutex<()>]>,
}

struct Statements {
    read: PreparedStatement,
    first: PreparedStatement,
    update: PreparedStatement,
}

/// Settings of a [`CqlStore`].
#[derive(Debug)]
pub struct CqlBuilder {
    cql: Cql,
    is_local: bool,
}

/// The contents of a row.
struct RowState {
    /// The stored state; `None` if there is no row.
    bytes: Option<Vec<u8>>,
    state: LimitState,
    /// Microseconds.
    now: u64,
}

impl CqlStore {
    /// Uses `table` of the keyspace of `cql`, and creates it if it is missing.
    ///
    /// # Errors
    ///
    /// `Invalid` if the name of the table is not valid, otherwise the errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have created the table.
    pub async fn create(cql: Cql, table: &str) -> Result<Self> {
        Self::builder(cql).create(table).await
    }

    /// A builder with the default: a majority of the replicas in all datacentres decides.
    #[must_use]
    pub fn builder(cql: Cql) -> CqlBuilder {
        CqlBuilder { cql, is_local: false }
    }

    /// Replaces the server's time, in microseconds, in tests.
    #[doc(hidden)]
    #[must_use]
    pub fn time(self, now: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self {
            time: Some(Box::new(now)),
            ..self
        }
    }
}

impl CqlBuilder {
    /// Decides within the datacentre of the contacted node, by `LOCAL_SERIAL` and `LOCAL_QUORUM`, which saves
    /// the round trips to others. Those receive the state later: a key that is requested in several
    /// datacentres at once may get the whole quota in each. `datacenter=` in the URL restricts a process to
    /// one datacentre.
    #[must_use]
    pub fn local(self) -> Self {
        Self {
            is_local: true,
            ..self
        }
    }

    /// Uses `table` of the connection's keyspace, and creates it if it is missing.
    ///
    /// # Errors
    ///
    /// The errors of [`CqlStore::create`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have created the table.
    pub async fn create(self, table: &str) -> Result<CqlStore> {
        let store = self.create_later(table);
        store.statements("create").await?;
        Ok(store)
    }

    /// The same, but the table is looked up or created by the first request. This is for services that have
    /// to start while their database is down, with a connection that [is also made
    /// later](Cql::connect_later). Until then, requests fail with the errors of [`create`](Self::create), and
    /// [`Fallback`](crate::fallback) can decide them.
    #[must_use]
    pub fn create_later(self, table: &str) -> CqlStore {
        let Self { cql, is_local } = self;
        CqlStore {
            cql,
            table: table.into(),
            is_local,
            statements: OnceCell::new(),
            locks: KeyLocks::new(),
            time: None,
        }
    }
}

impl KeyLocks {
    fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            locks: (0..LOCKS).map(|_| Mutex::new(())).collect(),
        }
    }

    async fn lock(&self, key: &[u8]) -> Result<MutexGuard<'_, ()>> {
        let index = self.hasher.hash_one(key) as usize % LOCKS;
        timeout(LOCK_TIMEOUT, self.locks[index].lock())
            .await
            .map_err(|_| {
                Error::new(
                    ErrorKind::Overloaded,
                    BACKEND,
                    "acquire",
                    "too many decisions wait for the key",
                )
            })
    }
}

impl Statements {
    /// Finds or creates the table.
    async fn new(cql: &Cql, table: &str, is_local: bool, op: &'static str) -> Result<Self> {
        let definition = "(key blob PRIMARY KEY, state blob, at bigint) WITH gc_grace_seconds = 3600";
        let table = cql.table(op, table, definition).await?;
        let session = cql.session()?;

        let (serial, serial_read, quorum) = if is_local {
            (
                SerialConsistency::LocalSerial,
                Consistency::LocalSerial,
                Consistency::LocalQuorum,
            )
        } else {
            (
                SerialConsistency::Serial,
                Consistency::Serial,
                Consistency::Quorum,
            )
        };

        let prepare = async |statement: String, consistency| {
            let mut prepared = session
                .prepare(statement)
                .await
                .map_err(|error| cql_error(op, error))?;
            prepared.set_consistency(consistency);
            prepared.set_serial_consistency(Some(serial));
            Ok::<_, Error>(prepared)
        };

        // A serial read sees the writes of all earlier transactions.
        let read = format!("SELECT state, at, toTimestamp(now()) FROM {table} WHERE key = ?");
        // Not INSERT: the row that it creates would outlive its state if the state is rewritten with a
        // shorter TTL.
        let first = format!("UPDATE {table} USING TTL ? SET state = ?, at = ? WHERE key = ? IF state = null");
        let update =
            format!("UPDATE {table} USING TTL ? SET state = ?, at = ? WHERE key = ? IF state = ? AND at = ?");

        Ok(Self {
            read: prepare(read, serial_read).await?,
            first: prepare(first, quorum).await?,
            update: prepare(update, quorum).await?,
        })
    }
}

impl CqlStore {
    async fn statements(&self, op: &'static str) -> Result<&Statements> {
        let make = || Statements::new(&self.cql, &self.table, self.is_local, op);
        self.statements.get_or_try_init(make).await
    }

    async fn find(&self, session: &Session, by: &Statements, key: &[u8]) -> Result<(RowState, i64)> {
        type Columns = (Option<Vec<u8>>, Option<i64>, CqlTimestamp);

        let rows = session.execute_unpaged(&by.read, (key,)).await;
        let rows = rows.map_err(|error| cql_error("acquire", error).of_read())?;

        let rows = rows.into_rows_result().map_err(corrupt)?;
        let Some((bytes, at, time)) = rows.maybe_first_row::<Columns>().map_err(corrupt)? else {
            let found = RowState {
                bytes: None,
                state: LimitState::default(),
                now: self.now(session).await?,
            };
            return Ok((found, 0));
        };

        let state = match &bytes {
            None => LimitState::default(),
            Some(bytes) => encoding::decode(bytes).ok_or_else(|| corrupt("the state of a key is damaged"))?,
        };

        let at = at.unwrap_or_default();
        let now = self.time.as_ref().map_or(micros(time), |now| now());
        let now = now.max(u64::try_from(at).unwrap_or_default());
        Ok((RowState { bytes, state, now }, at))
    }

    /// The time of a coordinator, for keys without a row.
    async fn now(&self, session: &Session) -> Result<u64> {
        if let Some(now) = &self.time {
            return Ok(now());
        }

        let rows = session
            .query_unpaged("SELECT toTimestamp(now()) FROM system.local", ())
            .await;
        let rows = rows.map_err(|error| cql_error("acquire", error).of_read())?;
        let rows = rows.into_rows_result().map_err(corrupt)?;
        Ok(micros(rows.single_row::<(CqlTimestamp,)>().map_err(corrupt)?.0))
    }

    /// Writes `next` if the row is unchanged.
    async fn replace(
        &self,
        session: &Session,
        by: &Statements,
        key: &[u8],
        (found, at): &(RowState, i64),
        next: &LimitState,
    ) -> Result<bool> {
        let ttl = ttl(found.now, next.fresh_at());
        let bytes = encoding::encode(next);
        let now = i64::try_from(found.now).unwrap_or(i64::MAX);

        let result = match &found.bytes {
            None => session.execute_unpaged(&by.first, (ttl, bytes, now, key)).await,
            Some(before) => {
                session
                    .execute_unpaged(&by.update, (ttl, bytes, now, key, before, *at))
                    .await
            }
        };

        was_applied("acquire", result)
    }

    /// Changes the state of `key` by `change`, which may be called several times, each time with the latest
    /// state.
    async fn change<T>(
        &self,
        key: &[u8],
        limit: &Limit,
        change: impl Fn(&mut LimitState, u64) -> T,
    ) -> Result<T> {
        let by = self.statements("acquire").await?;
        let session = self.cql.session()?;
        let own_key = row_key(key, limit.stored_name());

        // A limit without a row takes over the state of 0.1.0, or else that of an unnamed limit.
        let mut former_keys = vec![row_key(key, limit.name()), key.to_vec()];
        former_keys.dedup();
        former_keys.retain(|former_key| *former_key != own_key);

        let _turn = self.locks.lock(&own_key).await?;
        for _ in 0..ATTEMPTS {
            let mut found = self.find(&session, by, &own_key).await?;
            if found.0.bytes.is_none() {
                for former_key in &former_keys {
                    let (former, _) = self.find(&session, by, former_key).await?;
                    found.0.now = found.0.now.max(former.now);
                    if former.bytes.is_some() {
                        found.0.state = former.state;
                        break;
                    }
                }
            }

            let now = found.0.now;
            let mut next = found.0.state.clone();
            let result = limit.change_stored(&mut next, now, |state| change(state, now));

            if next == found.0.state || self.replace(&session, by, &own_key, &found, &next).await? {
                return Ok(result);
            }
        }

        let message = format!("{ATTEMPTS} other decisions on the key came first");
        Err(Error::new(ErrorKind::Conflict, BACKEND, "acquire", message))
    }
}

impl Store for CqlStore {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND)
            .linearizable()
            .server_clock()
            .durable()
            .rolling_updates()
    }

    async fn ask(&self, key: &[u8], limit: &Limit, ask: Ask) -> Result<Answer> {
        check(key, ask.cost())?;
        self.change(key, limit, |state, at| ask.answer(limit, state, at))
            .await
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        check(key, cost)?;
        self.change(key, limit, |state, now| limit.refund(state, now, taken_at, cost))
            .await
    }

    async fn health(&self) -> Result<()> {
        self.cql.health().await
    }

    async fn close(&self) -> Result<()> {
        self.cql.close().await;
        Ok(())
    }
}

/// The primary key of the state of `key` for the limit with this name. The name 0 stands for none.
fn row_key(key: &[u8], name: u64) -> Vec<u8> {
    if name == 0 {
        key.to_vec()
    } else {
        [key, &name.to_be_bytes()].concat()
    }
}

fn check(key: &[u8], cost: u32) -> Result<()> {
    let invalid = |message| Err(Error::new(ErrorKind::Invalid, BACKEND, "acquire", message));
    match (key.len(), cost) {
        (_, 0) => Err(no_cost(BACKEND)),
        (0, _) => invalid("a key cannot be empty"),
        (65_528.., _) => invalid("a key cannot have more than 65,527 bytes"),
        _ => Ok(()),
    }
}

/// The TTL in seconds of a state that counts until `fresh_at`. It is 0, which means no expiry, if a server
/// would refuse it.
fn ttl(now: u64, fresh_at: u64) -> i32 {
    /// Twenty years, the maximum of all servers.
    const MAX_TTL: u64 = 630_720_000;

    /// Cassandra refuses an expiry after January 2038, unless its storage format was upgraded.
    const MAX_EXPIRY: u64 = i32::MAX as u64 - 86_400;

    // A minute allows for clocks that differ.
    let seconds = fresh_at.saturating_sub(now) / 1_000_000 + 60;
    let now = now / 1_000_000;
    let is_refused = seconds > MAX_TTL || (now..now + seconds).contains(&MAX_EXPIRY);
    if is_refused { 0 } else { seconds as i32 }
}

fn micros(time: CqlTimestamp) -> u64 {
    u64::try_from(time.0).unwrap_or_default().saturating_mul(1_000)
}

fn corrupt(error: impl fmt::Display) -> Error {
    Error::new(
        ErrorKind::Corrupt,
        BACKEND,
        "acquire",
        error.to_string().to_lowercase(),
    )
}

backends::impl_debug!(CqlStore { cql });
