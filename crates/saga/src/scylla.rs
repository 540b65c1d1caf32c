//! A log in ScyllaDB and Cassandra. Feature `scylla`.
//!
//! Each saga has a partition of its own. Each call that changes it is one lightweight transaction there,
//! conditional on the epoch and the length. Lists and [`forget`](SagaLog::forget) find the sagas through an
//! index. These are the tables, in the keyspace of the connection:
//!
//! | `sagas1` | |
//! |---|---|
//! | `log`, `saga` | the partition key: the name of the log, and the id of the saga |
//! | `phase`, `epoch`, `length`, `owner`, `until`, `cancelled`, `changed` | static, the head: `phase` is 0 for running, 1 for parked, 2 for ended |
//! | `claim` | static, a random number that identifies the last claim |
//! | `part`, `entry` | static, the entry of the saga in the index |
//! | `place`, `record` | a row for each record |
//!
//! | `saga_index1` | |
//! |---|---|
//! | `log`, `part` | the partition key: a part has the entries of at most 1,000 sagas that one process began within an hour |
//! | `name`, `entry` | the id of the saga, and a number that is unique in the part |
//! | `ended` | 0 until the saga has ended, then the time of its end |
//! | `part` = `open` | not a part, but the names of all parts that may have unfinished sagas; `ended` is 1 once a part gets no more entries |
//! | `part` = `all` | the same for all parts |
//!
//! The digit at the end of the names is the version of this format.
//!
//! # Why the index finds every saga
//!
//! The index is only a hint: the partition of a saga decides. The process may be killed between any two of
//! these steps:
//!
//! 1. The process adds the name of a new part to `all` and `open` before it uses the part.
//! 2. [`begin`](SagaLog::begin) writes the entry, and then the saga, which refers to the entry. So every saga
//!    has an entry. An entry without a saga may belong to a `begin` in progress: it is skipped, and removed
//!    when it is a day old.
//! 3. The last [`append`](SagaLog::append) ends the saga, and then marks the entry. If a list finds an ended
//!    saga with an unmarked entry, it marks the entry.
//! 4. `forget` removes the saga, and then the entry. If the entry is left, the next call removes it.
//! 5. A part is removed from `open` when all its entries are marked, and from `all` when it is empty. In both
//!    cases, its process must have declared that it gets no more entries, or the part must be a day old.
//!
//! Each entry is written by a single call of `begin`. So removing an entry never removes the one of a new
//! saga with the same id. Parts without unfinished sagas are no longer read, so reads do not have to skip
//! many deleted rows.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use ::scylla::{client::session::Session, value::MaybeUnset};
use backends::{Cql, Error, ErrorKind, Result, Retry, scylla_1::was_applied, text::check_name};
use tokio::sync::{Mutex, OnceCell};

use crate::{
    Append, Capability, Head, Lease, Phase, SagaId, SagaLog, Stored, Which,
    store::{closed, taken},
};

mod forget;
mod index;
mod pages;
mod rows;
mod statements;

use index::OpenPart;
use statements::Statements;

const BACKEND: &str = "scylla";
/// How often a call is repeated because another change came first.
const ATTEMPTS: usize = 16;

/// A log in ScyllaDB or Cassandra, shared by all processes that connect to it. Clones share the log.
///
/// ```no_run
/// # async fn f() -> saga::Result<()> {
/// let config = backends::Config::parse("scylla://10.0.0.1,10.0.0.2/shop")?;
/// let log = saga::CqlLog::open(backends::Cql::connect(&config).await?, "orders")?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct CqlLog(Arc<Inner>);

struct Inner {
    cql: Cql,
    name: Box<str>,
    statements: OnceCell<Statements>,
    filling: Mutex<OpenPart>,
    /// How often a new part could not be written.
    failures: AtomicU64,
    is_closed: AtomicBool,
}

/// What a call needs to send requests.
struct CallContext<'a> {
    session: Arc<Session>,
    statements: &'a Statements,
    op: &'static str,
}

impl CqlLog {
    /// Opens the log `name` in the keyspace of the connection. Use a log of its own for each kind of saga.
    /// The call sends no request, so the server may be down. The first request creates the tables if they do
    /// not exist.
    ///
    /// # Errors
    ///
    /// `Invalid` if the name is empty, is longer than 200 bytes, or contains other characters than letters,
    /// digits, dots, dashes, colons and underscores.
    pub fn open(cql: Cql, name: &str) -> Result<Self> {
        check_name("a log", name).map_err(|text| Error::new(ErrorKind::Invalid, BACKEND, "open", text))?;

        Ok(Self(Arc::new(Inner {
            cql,
            name: name.into(),
            statements: OnceCell::new(),
            filling: Mutex::default(),
            failures: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
        })))
    }

    /// The name of the log.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Deletes all sagas of the log for all its users, including running sagas. The tables remain, since
    /// other logs use them.
    ///
    /// # Errors
    ///
    /// The errors of the connection. Part of the log may then be left.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, part of the log may be left.
    pub async fn remove(&self) -> Result<()> {
        forget::remove(&self.0).await
    }
}

impl Inner {
    async fn link(&self, op: &'static str) -> Result<CallContext<'_>> {
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(closed(BACKEND, op));
        }

        let by = self
            .statements
            .get_or_try_init(|| Statements::new(&self.cql, op))
            .await?;

        Ok(CallContext {
            session: self.cql.session()?,
            statements: by,
            op,
        })
    }

    /// Tries an append once. It succeeds only if `is_cancelled` is what the table has.
    async fn try_append(
        &self,
        link: &CallContext<'_>,
        saga: &SagaId,
        append: &Append<'_>,
        is_cancelled: bool,
    ) -> Result<bool> {
        let log = &*self.name;
        let saga = saga.as_str();
        let is_held = is_cancelled && append.record.is_some() && append.phase == Phase::Ended;
        let phase = if is_held { Phase::Running } else { append.phase };
        let phase = phase.number().cast_signed();
        let until = append
            .until
            .map_or(MaybeUnset::Unset, |until| MaybeUnset::Set(until.cast_signed()));

        let [epoch, place, at] = [append.epoch, append.place, append.at].map(u64::cast_signed);
        let answer = if let Some(record) = append.record {
            let values = (
                record,
                place + 1,
                phase,
                at,
                until,
                log,
                saga,
                place,
                epoch,
                place,
                is_cancelled,
            );

            link.session
                .execute_unpaged(&link.statements.append, values)
                .await
        } else {
            let values = (phase, at, until, log, saga, epoch, place, is_cancelled);
            link.session
                .execute_unpaged(&link.statements.change, values)
                .await
        };

        was_applied(link.op, answer)
    }
}

impl SagaLog for CqlLog {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND).durable().shared()
    }

    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        let shared = &*self.0;
        let link = shared.link("begin").await?;

        // The place keeps its part open until the result is known.
        let place = shared.enter(&link, saga, at).await?;
        let entry = &place.entry;
        let [until, at] = [lease.until, at].map(u64::cast_signed);

        for _ in 0..ATTEMPTS {
            let log = &*shared.name;
            let saga_id = saga.as_str();
            let owner = &*lease.owner;
            let values = (record, owner, until, at, &*entry.part, entry.number, log, saga_id);

            let answer = link.session.execute_unpaged(&link.statements.begin, values).await;
            if was_applied(link.op, answer)? {
                return Ok(true);
            }

            // The other saga was forgotten meanwhile, so the id is free.
            let Some((first, of)) = shared.first(&link, saga).await? else {
                continue;
            };

            if of != *entry {
                // If this fails, a list removes the entry later.
                let _ = shared.leave(&link, saga.as_str(), entry).await;
            }
            return Ok(first == record);
        }

        Err(contended(link.op))
    }

    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        let shared = &*self.0;
        let link = shared.link("append").await?;

        let mut is_cancelled = false;
        for _ in 0..ATTEMPTS {
            if shared.try_append(&link, saga, &append, is_cancelled).await? {
                if append.phase == Phase::Ended && !(is_cancelled && append.record.is_some()) {
                    shared.mark_ended(&link, saga).await;
                }
                return Ok(is_cancelled);
            }

            let found = shared.find(&link, &link.statements.head_now, saga).await?;
            let head = found
                .map(|found| found.head)
                .filter(|head| head.epoch == append.epoch);
            let head = head.ok_or_else(|| taken(BACKEND, saga))?;
            let is_ended = head.phase == Phase::Ended;
            let is_end = append.phase == Phase::Ended;

            // A repeated append, whose answer was lost.
            let is_again = match append.record {
                Some(_) => head.length == append.place + 1,
                None => head.length == append.place && is_ended && is_end,
            };

            if is_again {
                if is_ended {
                    shared.mark_ended(&link, saga).await;
                }
                return Ok(head.is_cancelled);
            }

            if head.length != append.place || is_ended {
                return Err(taken(BACKEND, saga));
            }
            is_cancelled = head.is_cancelled;
        }

        Err(contended(link.op))
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        let shared = &*self.0;
        let link = shared.link("claim").await?;
        let log = &*shared.name;
        let saga = &head.saga;

        // Each `RandomState` has different keys.
        let claim = RandomState::new().hash_one(head.epoch).cast_signed();
        let is_seen = |now: &Head| {
            (now.epoch, now.lease.until) == (head.epoch, head.lease.until) && now.phase != Phase::Ended
        };

        let mut attempt = 0;
        loop {
            attempt += 1;
            // Most concurrent claims end here, since another one has succeeded.
            let stored = shared.read(&link, &link.statements.load, saga).await?;
            let Some(mut stored) = stored.filter(|stored| is_seen(&stored.head)) else {
                return Ok(None);
            };

            let [next, until, epoch, was, length] = [
                head.epoch + 1,
                lease.until,
                head.epoch,
                head.lease.until,
                stored.head.length,
            ]
            .map(u64::cast_signed);

            let owner = &*lease.owner;
            let is_cancelled = stored.head.is_cancelled;

            let values = (
                next,
                owner,
                until,
                claim,
                log,
                saga.as_str(),
                epoch,
                was,
                length,
                is_cancelled,
            );

            let answer = link.session.execute_unpaged(&link.statements.claim, values).await;
            let is_claimed = match was_applied(link.op, answer) {
                // Concurrent transactions can end without a definite answer. The random number shows whether
                // this claim succeeded.
                Err(error) if error.retry() == Retry::Ambiguous => {
                    match shared.find(&link, &link.statements.head_now, saga).await {
                        Ok(now) if now.as_ref().is_some_and(|now| now.claim == Some(claim)) => true,
                        Ok(_) if attempt < ATTEMPTS => false,
                        _ => return Err(error),
                    }
                }
                answer => answer?,
            };

            if is_claimed {
                stored.head.epoch += 1;
                stored.head.lease = lease.clone();
                return Ok(Some(stored));
            }

            if attempt == ATTEMPTS {
                return Err(contended(link.op));
            }
        }
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        let link = self.0.link("load").await?;
        self.0.read(&link, &link.statements.load_now, saga).await
    }

    async fn list(&self, which: Which, after: Option<&SagaId>, most: usize) -> Result<Vec<Head>> {
        pages::list(&self.0, which, after, most).await
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        let link = self.0.link("cancel").await?;
        let values = (&*self.0.name, saga.as_str());

        was_applied(
            link.op,
            link.session
                .execute_unpaged(&link.statements.cancel, values)
                .await,
        )
    }

    async fn forget(&self, before: u64, most: usize) -> Result<usize> {
        forget::forget(&self.0, before, most).await
    }

    /// Also creates the tables if they do not exist, so a service can call this when it starts.
    async fn health(&self) -> Result<()> {
        self.0.link("health").await?;
        self.0.cql.health().await
    }

    /// The connection stays open for its other users.
    async fn close(&self) -> Result<()> {
        if !self.0.is_closed.swap(true, Ordering::Relaxed) {
            self.0.finish_part().await;
        }
        Ok(())
    }
}

/// The error after other changes came first each time.
#[cold]
fn contended(op: &'static str) -> Error {
    let message = format!("{ATTEMPTS} other changes of the saga came first");
    Error::new(ErrorKind::Overloaded, BACKEND, op, message)
}

backends::impl_debug!(CqlLog {
    name: 0.name,
    cql: 0.cql
});
