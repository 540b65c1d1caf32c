//! A queue and its recipients on a server.
//!
//! The process that owns the queue has the notices in progress in memory. Each change is on the server before
//! it takes effect. Other processes stand by.
//!
//! Each value has a kind and a key, whose texts are part of the stored format. The value begins with a byte
//! for the version of its format; the rest is in the order of this table:
//!
//! | kind | key | value |
//! |---|---|---|
//! | `notices` | the id | a notice as it was accepted: its progress, the tenant, the recipient, the category, the priority, the route, the local time, its zone, the content |
//! | `states` | the id | the progress since then, which stays for a while after the notice has ended: the number of changes, when it starts, when it expires, and for each channel the state, the attempts, the round, the doubt, and when it is due |
//! | `dead` | `4711.sms` | a dead letter: when it was given up, and why |
//! | `keys` | the key of a notice | the id, and when it was accepted |
//! | `people` | the number | choices, name, zone, quiet hours, addresses |
//! | `secrets` | `links` and others | a value that a service has stored |
//! | `counters` | `last` | the last id that was assigned |

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{Error, ErrorKind, Result, Retry, text::check_name};
use clock::{Clock, Time, WallClock};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    delivery_queue::{Change, Entry},
    journaled_queue::{Inserted, Journal, JournaledQueue, Written},
    memory::Keys,
    notice::{Notice, Person},
    people::{Record, Register},
    provider::BoxFuture,
    queue::{Queue as _, Receipt, Settings},
    telemetry,
};

mod batch;
#[cfg(feature = "kafka")]
mod kafka;
mod loaded;
#[cfg(feature = "postgres")]
mod postgres;
mod record;
#[cfg(feature = "redis")]
mod redis;
mod storage;
mod writer;

use batch::Key;
use record::Progress;
use storage::QueueStorage;
use writer::{End, LeasedWriter};

#[cfg(feature = "postgres")]
use self::postgres::PostgresStorage;
#[cfg(feature = "redis")]
use self::redis::RedisStorage;

/// A queue that survives its process and its machine, and a [`Register`] of its recipients.
///
/// One process owns the queue at a time, and others [stand by](Opening::stand_by). When the owner dies,
/// freezes or is cut off, one of them takes over within seconds. Nothing that was acknowledged is lost, and
/// what may have been sent is sent again as a [`repeat`](super::Letter::repeat). The former owner can write
/// nothing more. It sends nothing more either, except for the message that each of its workers was just
/// handing over.
///
/// ```no_run
/// # async fn f() -> backends::Result<()> {
/// use notification::{People, ServerQueue, Category};
///
/// let config = backends::Config::parse("redis://127.0.0.1")?;
/// let redis = backends::Redis::connect(&config).await?;
/// let queue = ServerQueue::redis(redis, "main")?.stand_by().await?;
/// let people = People::open([Category::new("news")], std::sync::Arc::new(queue.clone())).await?;
/// # Ok(())
/// # }
/// ```
///
/// Clones share one queue. When the last one is dropped, another process can take over.
#[derive(Clone, Debug)]
pub struct ServerQueue(pub(super) JournaledQueue<ServerJournal>);

/// The options with which a [`ServerQueue`] is opened.
#[must_use = "nothing is opened yet"]
pub struct Opening {
    storage: Arc<dyn QueueStorage>,
    name: Box<str>,
    settings: Settings,
    clock: Arc<dyn Clock>,
    lease: Duration,
}

/// The writer to the server, and copies of the values that are looked up.
#[derive(Debug)]
pub(super) struct ServerJournal {
    writer: LeasedWriter,
    keys: Mutex<Keys>,
    people: Mutex<BTreeMap<u32, Box<[u8]>>>,
    secrets: Mutex<HashMap<Arc<str>, Box<[u8]>>>,
    last: AtomicU64,
}

impl ServerQueue {
    /// The queue called `name` on Redis or Valkey, single or cluster. This call does not contact the server.
    ///
    /// An acknowledged notice is as durable as the server makes it: set `appendonly yes`, and
    /// `appendfsync always` to survive a power cut. A failover may lose what the replica had not received.
    /// The server must not evict keys: set `maxmemory-policy noeviction`.
    ///
    /// # Errors
    ///
    /// `Invalid` for a name that is not 1 to 200 letters, digits, dots, dashes, colons and underscores.
    #[cfg(feature = "redis")]
    pub fn redis(redis: impl Into<Arc<backends::Redis>>, name: &str) -> Result<Opening> {
        let redis = redis.into();
        Opening::new(redis.backend(), name, |name| {
            Arc::new(RedisStorage::new(redis, name))
        })
    }

    /// The queue called `name` on Apache Kafka, in a topic of one partition, which is created if it is
    /// missing. Needs a Tokio runtime.
    ///
    /// A process that stands by reads along, so it has everything in memory when it takes over. After a
    /// crash, it waits until the lease of the last owner has ended.
    ///
    /// # Errors
    ///
    /// `Invalid` for a name that is not 1 to 200 letters, digits, dots, dashes and underscores.
    #[cfg(feature = "kafka")]
    pub fn kafka(kafka: impl Into<Arc<backends::Kafka>>, name: &str) -> Result<Opening> {
        const BACKEND: &str = "kafka";

        if name.contains(':') {
            let text = format!("{name:?} is not a valid name of a topic, which has no colons");
            return Err(Error::new(ErrorKind::Invalid, BACKEND, "open", text));
        }

        Opening::new(BACKEND, name, |name| {
            Arc::new(kafka::KafkaStorage::new(kafka.into(), name))
        })
    }

    /// The queue called `name` in PostgreSQL, whose tables are created if they are missing. This call does
    /// not contact the server.
    ///
    /// # Errors
    ///
    /// `Invalid` for a name that is not 1 to 200 letters, digits, dots, dashes, colons and underscores.
    #[cfg(feature = "postgres")]
    pub fn postgres(postgres: backends::Postgres, name: &str) -> Result<Opening> {
        Opening::new("postgres", name, |name| {
            Arc::new(PostgresStorage::new(postgres, name))
        })
    }

    /// The SQL that creates the tables and functions of queues in `schema`, by default `patterns`, for your
    /// own migrations.
    #[cfg(feature = "postgres")]
    #[must_use]
    pub fn postgres_migration(schema: &str) -> String {
        PostgresStorage::migration(schema)
    }

    /// The secret of this queue, which is `new` if it has none yet. Links that are signed with it stay valid
    /// whichever process owns the queue.
    ///
    /// # Errors
    ///
    /// Errors of [`keep`](Self::keep).
    ///
    /// # Cancel safety
    ///
    /// The next call returns the same secret.
    pub async fn secret(&self, new: [u8; 32]) -> Result<[u8; 32]> {
        let secret = self.keep("links", &new).await?;
        let damaged = |_| {
            Error::new(
                ErrorKind::Corrupt,
                self.0.journal.backend(),
                "secret",
                "the secret is damaged",
            )
        };

        (*secret).try_into().map_err(damaged)
    }

    /// Returns the value that is stored under `name`, which is `new` if there is none yet. It is meant for
    /// keys that every owner of the queue needs.
    ///
    /// # Errors
    ///
    /// `Invalid` for a value that is too long; `Closed` if another process owns the queue; errors of the
    /// server.
    ///
    /// # Cancel safety
    ///
    /// The next call returns the same value.
    pub async fn keep(&self, name: &str, new: &[u8]) -> Result<Box<[u8]>> {
        let journal = &self.0.journal;
        journal.check_size("keep", new)?;
        journal.check_ready("keep")?;

        let (secret, written) = {
            let mut secrets = journal.secrets.lock();
            match secrets.get(name) {
                Some(secret) => (secret.clone(), journal.writer.written("keep")),
                None => {
                    let name: Arc<str> = name.into();
                    secrets.insert(Arc::clone(&name), new.into());

                    (
                        new.into(),
                        journal
                            .writer
                            .write("keep", |batch| batch.set(Key::Secret(name), new)),
                    )
                }
            }
        };

        journal.written("keep", written).await?;
        Ok(secret)
    }

    /// Waits until another process has taken over, since the lease of this one expired. This queue can then
    /// do nothing more, and the process may stand by again.
    ///
    /// Does not complete while this process owns the queue, nor after it has handed it over.
    ///
    /// Cancel safe.
    pub async fn lost(&self) {
        if self.0.journal.writer.end().await == End::Released {
            std::future::pending::<()>().await;
        }
    }

    /// Closes the queue, stores what was settled, and lets another process take over at once.
    ///
    /// # Cancel safety
    ///
    /// After a dropped call, this happens in the background.
    pub async fn hand_over(&self) {
        self.close();
        self.0.journal.writer.leave().await;
    }

    /// Deletes the queue with all its notices and recipients, after tests and trials. No process may use it
    /// meanwhile.
    ///
    /// # Errors
    ///
    /// Errors of the server, after which some of the queue may be left.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may leave some of the queue.
    pub async fn remove(&self) -> Result<()> {
        self.hand_over().await;
        self.0.journal.writer.storage().remove().await
    }
}

impl Opening {
    fn new(
        backend: &'static str,
        name: &str,
        storage: impl FnOnce(&str) -> Arc<dyn QueueStorage>,
    ) -> Result<Self> {
        check_name("a queue", name).map_err(|text| Error::new(ErrorKind::Invalid, backend, "open", text))?;

        Ok(Self {
            storage: storage(name),
            name: name.into(),
            settings: Settings::default(),
            clock: Arc::new(WallClock),
            lease: Duration::from_secs(10),
        })
    }

    /// Sets the limits of the queue, instead of the [default](Settings::default).
    pub fn settings(self, settings: Settings) -> Self {
        Self { settings, ..self }
    }

    /// Sets the clock by which notices are due, which has to count from 1970. The lease on the queue does not
    /// depend on it.
    pub fn clock(self, clock: Arc<dyn Clock>) -> Self {
        Self { clock, ..self }
    }

    /// Sets how long the owner of the queue may be silent before another process can take over. The default
    /// is 10 seconds, and the minimum is 100 ms. If it is shorter than the request time-out of the
    /// connection, a slow answer can cost the queue.
    pub fn lease(self, lease: Duration) -> Self {
        /// A century, since a longer time could not be added to others.
        const LONGEST: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);
        Self {
            lease: lease.clamp(Duration::from_millis(100), LONGEST),
            ..self
        }
    }

    /// Opens the queue, with all notices that were in progress.
    ///
    /// # Errors
    ///
    /// `Unavailable` if another process owns the queue; `Corrupt` if a value is damaged; errors of the
    /// server.
    ///
    /// # Cancel safety
    ///
    /// After a dropped call, other processes may have to wait for the end of the lease.
    pub async fn open(self) -> Result<ServerQueue> {
        if let Some(queue) = self.try_open().await? {
            return Ok(queue);
        }

        let holder = self
            .holder()
            .await
            .ok()
            .flatten()
            .map(|holder| format!(": {holder}"));

        let text = format!(
            "the notifications called {} are with another process{}",
            self.name,
            holder.unwrap_or_default()
        );

        Err(Error::new(
            ErrorKind::Unavailable,
            self.storage.backend(),
            "open",
            text,
        ))
    }

    /// The process that owns the queue, like `process 4711 on web-1`. `None` if there is none, or if it runs
    /// an earlier release.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Errors of the server.
    pub async fn holder(&self) -> Result<Option<Box<str>>> {
        let holder = self.storage.holder().await?;
        Ok(holder.as_deref().and_then(storage::place_of).map(Box::from))
    }

    /// Waits until no other process owns the queue, and opens it. Goes on waiting while the server is
    /// unreachable.
    ///
    /// With the feature `tracing`, an event names the process that it waits for. That can be this one: a
    /// queue is owned until its last clone is dropped, and a [`Center`](super::Center) has a clone.
    ///
    /// # Errors
    ///
    /// Errors of [`open`](Self::open) that are permanent.
    ///
    /// # Cancel safety
    ///
    /// As [`open`](Self::open).
    pub async fn stand_by(self) -> Result<ServerQueue> {
        const LONGEST: Duration = Duration::from_millis(500);

        /// The last event that was logged, so that none is repeated.
        #[derive(PartialEq)]
        enum LastLogged {
            Nothing,
            Holder(Option<Box<str>>),
            Failure,
        }

        let mut said = LastLogged::Nothing;
        loop {
            match self.try_open().await {
                Ok(Some(queue)) => return Ok(queue),
                Ok(None) => {
                    let holder = self.holder().await.ok().flatten();
                    if said != LastLogged::Holder(holder.clone()) {
                        telemetry::standing_by(&self.name, holder.as_deref());
                        said = LastLogged::Holder(holder);
                    }
                }
                Err(error) if error.retry() == Retry::Never => return Err(error),
                Err(error) if said != LastLogged::Failure => {
                    telemetry::waits(&self.name, &error);
                    said = LastLogged::Failure;
                }
                Err(_) => {}
            }

            sleep((self.lease / 10).min(LONGEST)).await;
        }
    }

    /// Boxed, so that the queue is compiled in this crate, and not again in each caller.
    fn try_open(&self) -> BoxFuture<'_, Result<Option<ServerQueue>>> {
        Box::pin(self.claim_and_load())
    }

    async fn claim_and_load(&self) -> Result<Option<ServerQueue>> {
        let claimed = Instant::now();
        if !self.storage.claim(self.lease).await? {
            return Ok(None);
        }

        let writer = LeasedWriter::new(Arc::clone(&self.storage), self.lease, claimed);
        let mut found = match self.storage.load().await {
            Ok(found) => found,
            Err(error) => {
                // If the writer went on, it could release what the next attempt has claimed.
                writer.leave().await;
                return Err(error);
            }
        };

        let stored = found.stored();
        let journal = ServerJournal {
            writer,
            keys: Mutex::new(Keys::restore(found.known)),
            people: Mutex::new(found.people),
            secrets: Mutex::new(found.secrets),
            last: AtomicU64::new(stored.last),
        };

        let end = journal.writer.end();
        let queue = JournaledQueue::new(journal, self.settings, Arc::clone(&self.clock), stored);
        let close = queue.closing();
        let name = self.name.clone();

        tokio::spawn(async move {
            if end.await == End::Lost {
                telemetry::taken_over(&name);
            }
            close();
        });

        Ok(Some(ServerQueue(queue)))
    }
}

backends::impl_debug!(Opening { storage, name });

impl ServerJournal {
    /// Waits for `written`, unless the server accepts no writes.
    async fn written(&self, op: &'static str, written: Written<()>) -> Result<()> {
        tokio::select! {
            biased;
            written = written => written,
            error = self.writer.stuck(op) => Err(error),
        }
    }

    /// Stores that `id` was assigned. Another call may have written a greater one.
    fn note_id(&self, batch: &mut batch::WriteBatch, id: u64) {
        let last = self.last.fetch_max(id, Ordering::Relaxed).max(id);
        batch.set(Key::Last, last.to_le_bytes());
    }

    fn note(&self, batch: &mut batch::WriteBatch, change: Change) {
        match change {
            Change::Stored(entry) => {
                batch.set(Key::Notice(entry.id), record::notice_to(&entry, None));
                self.note_id(batch, entry.id);
            }
            Change::Updated {
                id,
                version,
                at,
                expires,
                deliveries,
            } => {
                batch.set(
                    Key::State(id),
                    record::progress_to(&Progress {
                        version,
                        at,
                        expires,
                        deliveries,
                    }),
                );
            }
            Change::Completed {
                id,
                version,
                at,
                expires,
                deliveries,
            } => {
                batch.remove(Key::Notice(id));

                batch.set(
                    Key::State(id),
                    record::progress_to(&Progress {
                        version,
                        at,
                        expires,
                        deliveries,
                    }),
                );
            }
            Change::Forgotten { id } => batch.remove(Key::State(id)),
            Change::Removed { id } => {
                batch.remove(Key::Notice(id));
                batch.remove(Key::State(id));
            }
            Change::Died { id, channel, at, why } => {
                batch.set(Key::Dead(id, channel), record::death_to(at, &why));
            }
            Change::Revived { id, channel } => batch.remove(Key::Dead(id, channel)),
        }
    }

    /// Fails if the server would never accept these bytes as one value.
    fn check_size(&self, op: &'static str, bytes: &[u8]) -> Result<()> {
        let most = self.writer.storage().most_bytes();
        if bytes.len() <= most {
            return Ok(());
        }

        let text = format!(
            "{} bytes are too many for one value; the maximum is {most}",
            bytes.len()
        );
        Err(Error::new(ErrorKind::Invalid, self.backend(), op, text))
    }
}

impl Journal for ServerJournal {
    fn backend(&self) -> &'static str {
        self.writer.storage().backend()
    }

    fn insert(&self, new: Vec<(Entry, Notice)>, now: Time, settings: &Settings) -> Written<Inserted> {
        /// The server writes them in one step, and serves no other client meanwhile.
        const MOST: usize = 10_000;

        /// Servers accept only a few times as much in one request.
        const MOST_BYTES: usize = 100_000_000;

        let values: Vec<_> = new
            .iter()
            .map(|(entry, notice)| record::notice_to(entry, Some(notice)))
            .collect();

        let check = || {
            let bytes: usize = values.iter().map(Vec::len).sum();
            if new.len() > MOST || bytes > MOST_BYTES {
                let text = format!(
                    "{} notices of {bytes} bytes in one call; the maximum is {MOST} notices and {MOST_BYTES} bytes",
                    new.len()
                );
                return Err(Error::new(ErrorKind::Invalid, self.backend(), "put", text));
            }

            values.iter().try_for_each(|value| self.check_size("put", value))
        };

        if let Err(error) = check() {
            return Box::pin(async { Err(error) });
        }

        let mut receipts = Vec::with_capacity(new.len());
        // Held until the key is in the batch, so that a later notice with the same key is acknowledged later.
        let mut keys = new
            .iter()
            .any(|(_, notice)| notice.key.is_some())
            .then(|| self.keys.lock());

        let written = self.writer.write("put", |batch| {
            for ((entry, notice), value) in new.iter().zip(values) {
                if let (Some(keys), Some(key)) = (&mut keys, &notice.key) {
                    let known = keys.claim(now, key, entry.id, settings, |old| batch.remove(Key::Known(old)));
                    if let Some(id) = known {
                        receipts.push(Receipt { id, known: true });
                        continue;
                    }
                    batch.set(Key::Known((&**key).into()), record::known_to(entry.id, now));
                }

                batch.set(Key::Notice(entry.id), value);
                receipts.push(Receipt {
                    id: entry.id,
                    known: false,
                });
            }

            self.note_id(batch, new.last().map_or(0, |(entry, _)| entry.id));
        });

        drop(keys);
        Box::pin(async move { written.await.map(|()| (receipts, new)) })
    }

    fn record(&self, op: &'static str, changes: Vec<Change>) -> Written<()> {
        if changes.is_empty() {
            return Box::pin(async { Ok(()) });
        }
        self.writer.write(op, |batch| {
            changes.into_iter().for_each(|change| self.note(batch, change));
        })
    }

    fn replace(&self, changes: Vec<Change>, entry: Entry, notice: Notice) -> Written<()> {
        let value = record::notice_to(&entry, Some(&notice));
        self.writer.write("replace", |batch| {
            changes.into_iter().for_each(|change| self.note(batch, change));
            batch.set(Key::Notice(entry.id), value);
        })
    }

    fn check_held(&self, op: &'static str) -> Result<()> {
        self.writer.check_held(op)
    }

    fn check_ready(&self, op: &'static str) -> Result<()> {
        self.writer.check_ready(op)
    }

    fn failure(&self, op: &'static str) -> impl Future<Output = Error> + Send {
        self.writer.stuck(op)
    }

    fn is_held(&self) -> bool {
        self.writer.is_held()
    }
}

impl Register for ServerQueue {
    fn load(&self, from: Person, most: usize) -> BoxFuture<'_, Result<Vec<Record>>> {
        Box::pin(async move {
            let journal = &self.0.journal;
            journal.check_held("load")?;

            let people = journal.people.lock();
            let records = people.range(from.0..).take(most).map(|(person, bytes)| {
                record::person_from(Person(*person), bytes).ok_or_else(|| {
                    let text = format!("the person {person} is damaged");
                    Error::new(ErrorKind::Corrupt, journal.backend(), "load", text)
                })
            });
            records.collect()
        })
    }

    fn save(&self, record: Record) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let journal = &self.0.journal;
            let bytes = record::person_to(&record);
            journal.check_size("save", &bytes)?;
            journal.check_ready("save")?;

            let written = {
                let mut people = journal.people.lock();
                let written = journal
                    .writer
                    .write("save", |batch| batch.set(Key::Person(record.person.0), &bytes));
                people.insert(record.person.0, bytes.into());
                written
            };

            journal.written("save", written).await
        })
    }
}
