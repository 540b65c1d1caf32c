//! [`Semaphore`]: a limit on concurrent work for each key. Feature `semaphore`.
//!
//! Whoever holds a permit or waits for one has a *ticket* in the queue of its key, and [`rule`] says which tickets
//! hold permits. [`memory`] keeps the queues in this process. On a [`server`], each ticket has a lease, and the
//! [`keeper`] makes all requests for the tickets of this process, in the order of its [`schedule`].

use std::{future::pending, ops::RangeInclusive, sync::Arc, time::Duration};

use backends::{
    __private::{compile_once, in_memory},
    Backend, Error, ErrorKind, Name, Result, Storage,
};

#[cfg(feature = "redis")]
use self::redis::RedisServer;
use self::{keeper::Keeper, memory::Memory};
use crate::Refusal;

mod keeper;
mod memory;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
mod rule;
mod schedule;
mod server;
mod tickets;

const DEFAULT_LEASE: Duration = Duration::from_secs(10);
/// Servers count whole milliseconds, and the end of the longest lease has to fit into an `Instant`.
const LEASES: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_hours(36_500 * 24);
/// Nobody knows when a holder will finish, so the delay is a guess.
const ALL_TAKEN: Refusal = Refusal::denied(Duration::from_secs(1));

/// Limits how much work runs at once for each key, across all processes that share a server. Requires the
/// `semaphore` feature.
///
/// ```
/// use rate_limiter::{Backend, Refusal, Semaphore};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Refusal> {
/// let backend = Backend::open("memory:").await?; // or "redis://10.0.0.1", "postgres://10.0.0.1/shop"
/// let exports = Semaphore::open(&backend, "exports", 1).await?;
///
/// let permit = exports.try_acquire("tenant-7").await?;
/// assert!(matches!(exports.try_acquire("tenant-7").await, Err(Refusal::Denied(_))));
///
/// drop(permit);
/// assert_eq!(exports.held("tenant-7").await?, 0);
/// # Ok(())
/// # }
/// ```
///
/// Clones share their permits, as do all semaphores with the same name on the same storage. A key without permits
/// takes no space. In memory, keys are told apart by a hash, as in a limiter's [`Memory`](crate::Memory).
///
/// # Crashes and failovers
///
/// On a server, a permit has a [lease](Self::lease), which a background task renews. If its process crashes, the
/// permit is free when the lease ends, as are the places of its waiters. If the process stalls or cannot reach the
/// server, [`Permit::lost`] resolves before then.
///
/// **A server that forgets a permit grants it again.** This can happen in a failover to an asynchronous replica, if
/// Redis restarts without its latest writes or evicts the key, and if the server's clock jumps forward. The key can
/// then have twice its limit at work until `lost` resolves, which is at the next renewal on that server. A process
/// that still reaches a former primary goes on renewing there.
///
/// If the server's clock is set back, a crashed holder's permit is free one lease after the next call for its key.
///
/// # Multiple runtimes
///
/// The semaphores of one name on one [`Backend`] share their background task, which runs on the runtime of the call
/// that started it. If that runtime ends, pending calls fail and permits are lost, also those of other runtimes. See
/// [`Backend::open`] for how to avoid this.
///
/// # Changing the limit
///
/// Each caller applies its own limit to all permits of the key. While two releases run, the larger limit is never
/// exceeded, and callers with the smaller one still get their turn if they wait.
///
/// # Cost
///
/// Acquiring and releasing take one round trip each. A process has one request in flight for each key, and the calls
/// that arrive meanwhile share the next one. The server reads all permits of the key for each request, so keep the
/// limit below a few thousand.
///
/// Renewals have requests of their own, which go before all others. On PostgreSQL, the pool keeps one connection back
/// for renewals and releases, so no other use of it costs a permit its lease. A full Redis still grants permits.
#[derive(Clone)]
pub struct Semaphore {
    store: Store,
    terms: Terms,
}

/// The right to work on a key of a [`Semaphore`]. It is renewed until you drop it.
///
/// You can drop it on any thread. On a server, a drop sends the release in the background, so call
/// [`release`](Self::release) if your process is about to exit. Otherwise the permit may stay taken until its lease
/// ends.
#[must_use = "the permit is released as soon as it is dropped"]
pub struct Permit(Ticket);

#[derive(Clone)]
enum Store {
    Memory(Arc<Memory>),
    Server(Arc<Keeper>),
}

enum Ticket {
    Memory(#[expect(dead_code, reason = "kept for its destructor")] memory::Ticket),
    Server(keeper::Ticket),
}

/// The settings of a semaphore. Each ticket has its own, because semaphores of one name may differ in them.
#[derive(Clone, Copy, Debug, Default)]
struct Terms {
    limit: u32,
    lease: Duration,
}

impl Semaphore {
    /// Opens the semaphore `name` on `backend`, with `limit` permits for each key. It can live in memory, on Redis
    /// or on PostgreSQL. If `backend` has only a directory, it is kept in memory.
    ///
    /// # Errors
    ///
    /// - [`Unsupported`](ErrorKind::Unsupported) if `backend` has none of these storages, or if this crate's feature
    ///   for that storage is not enabled.
    /// - [`Invalid`](ErrorKind::Invalid) if `name` is not a valid [`Name`].
    /// - [`Config`](ErrorKind::Config) if `limit` is zero.
    /// - Any error from the storage itself.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the table on PostgreSQL may already have been created.
    pub async fn open(backend: &Backend, name: &str, limit: u32) -> Result<Self> {
        if limit == 0 {
            return Err(invalid_setting("a semaphore needs at least one permit"));
        }

        let lease = DEFAULT_LEASE;
        Ok(Self {
            store: open_boxed(backend, name).await?,
            terms: Terms { limit, lease },
        })
    }

    /// Sets how long a permit outlives a process that has crashed. The default is 10 seconds. Permits in memory need
    /// no lease.
    ///
    /// Permits are renewed four times per lease. So a holder survives a stall or an outage of up to about half the
    /// lease.
    ///
    /// # Errors
    ///
    /// [`Config`](ErrorKind::Config) if `lease` is shorter than 100 ms or longer than 100 years.
    pub fn lease(mut self, lease: Duration) -> Result<Self> {
        if !LEASES.contains(&lease) {
            return Err(invalid_setting("a lease has to be between 100 ms and 100 years"));
        }

        self.terms.lease = lease;
        Ok(self)
    }

    /// Takes a permit for `key` if one is free and nobody waits for it.
    ///
    /// Keep the permit in a variable while you work. `is_ok()` drops it at once, and so limits nothing.
    ///
    /// # Errors
    ///
    /// [`Refusal::Denied`] with a delay of one second if there is no such permit, and [`Refusal::Failed`] if the
    /// store fails. You can retry after either.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. If you drop the future, or if the server's reply is lost, the permit is released in the
    /// background. If its request is overtaken by that release, the permit is free after one lease.
    pub async fn try_acquire(&self, key: impl AsRef<[u8]> + Send) -> Result<Permit, Refusal> {
        // The future of `acquire` would take as long as the rest of a call in memory.
        if let Store::Memory(memory) = &self.store {
            let ticket = memory.try_acquire(key.as_ref(), self.terms.limit);
            return ticket
                .map(|ticket| Permit(Ticket::Memory(ticket)))
                .ok_or(ALL_TAKEN);
        }
        self.acquire(key, Duration::ZERO).await
    }

    /// Takes a permit for `key`, and waits for up to `max_wait` if none is free.
    ///
    /// The waiters of a process are served in order, and processes take turns. A waiter notices a release in its own
    /// process at once, and one in another process within 200 ms. For that, the process polls the server with one
    /// request for all waiters of the key, unless it holds all permits itself.
    ///
    /// # Errors
    ///
    /// [`Refusal::Denied`] with a delay of one second if `max_wait` has passed, and [`Refusal::Failed`] as soon as a
    /// request for the key fails. The call waits for the server's first reply even if that takes longer than
    /// `max_wait`.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. If you drop the future, it gives up its place in the queue.
    pub async fn acquire(&self, key: impl AsRef<[u8]> + Send, max_wait: Duration) -> Result<Permit, Refusal> {
        let ticket = match &self.store {
            Store::Memory(memory) => {
                Ticket::Memory(memory.acquire(key.as_ref(), self.terms.limit, max_wait).await?)
            }
            Store::Server(keeper) => {
                Ticket::Server(keeper.acquire(key.as_ref(), self.terms, max_wait).await?)
            }
        };
        Ok(Permit(ticket))
    }

    /// Returns how many permits of `key` are held, in all processes.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Any error from the store.
    pub async fn held(&self, key: impl AsRef<[u8]> + Send) -> Result<u32> {
        match &self.store {
            Store::Memory(memory) => Ok(memory.held(key.as_ref())),
            Store::Server(keeper) => keeper.held(key.as_ref()).await,
        }
    }

    /// Returns the SQL that creates the table of all semaphores and its function in `schema`, so that you can add it
    /// to your own migrations. The default schema is `patterns`.
    #[cfg(feature = "postgres")]
    #[must_use]
    pub fn postgres_migration(schema: &str) -> String {
        backends::__private::postgres::migration(schema, postgres::PATTERN, postgres::MIGRATIONS)
    }
}

impl Permit {
    /// Resolves when the permit could not be renewed in time, so that you can stop your work before somebody else
    /// gets it. A lost permit stays lost. In memory, this never resolves.
    ///
    /// It needs no reply from the server, but goes by this process's monotonic clock: it resolves nine tenths of a
    /// lease after the last successful renewal was *sent*. See [`Semaphore`] for what a failover can do. On some
    /// systems, that clock stops while the whole machine is suspended.
    ///
    /// Cancel safe.
    pub async fn lost(&self) {
        match &self.0 {
            Ticket::Memory(_) => pending().await,
            Ticket::Server(ticket) => ticket.lost().await,
        }
    }

    /// Releases the permit, and waits until the store has confirmed it. Releasing a lost permit is not an error.
    ///
    /// # Errors
    ///
    /// Any error from the store. The release is then repeated in the background until the lease has ended.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. If you drop the future, the permit is released in the background.
    pub async fn release(self) -> Result<()> {
        match self.0 {
            Ticket::Memory(_) => Ok(()),
            Ticket::Server(ticket) => ticket.release().await,
        }
    }

    /// Whether its release takes a request.
    #[cfg(feature = "tower")]
    pub(crate) const fn is_on_server(&self) -> bool {
        matches!(self.0, Ticket::Server(_))
    }
}

fn open_boxed(backend: &Backend, name: &str) -> impl Future<Output = Result<Store>> {
    compile_once(open_store(backend, name))
}

async fn open_store(backend: &Backend, name: &str) -> Result<Store> {
    let name = Name::new(name)?;

    let store = match backend.choose_volatile("semaphores", &["memory", "redis", "postgres"])? {
        Storage::Memory => Store::Memory(Arc::default()),
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => Store::Server(Keeper::new(RedisServer::new(redis.clone(), name))),
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => Store::Server(Keeper::new(
            postgres::PostgresServer::open(postgres.clone(), name).await?,
        )),
        other => return Err(other.not_compiled("rate_limiter")),
    };

    // All semaphores of this name use the first store. On a server, their waiters then share one order and one task.
    in_memory(backend, name.as_str(), async |_| Ok(()), || Ok(store)).await
}

fn invalid_setting(message: &'static str) -> Error {
    Error::new(ErrorKind::Config, "any", "open", message)
}

backends::impl_debug!(Semaphore {
    limit: terms.limit,
    lease: terms.lease
});

backends::impl_debug!(Permit {});
