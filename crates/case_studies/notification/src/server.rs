//! A queue and its recipients on a server.
//!
//! The server is Redis, Kafka or PostgreSQL. The process that owns the queue has the notifications in
//! progress in memory, and each change is on the server before it is acknowledged. The owner proves that it
//! is alive by renewing a *lease* with each write. Other processes stand by, and take over when the lease
//! expires.
//!
//! The server stores values by *kind* and key; both are part of the stored format. `record` has the bytes of
//! the values, `journal` turns changes into writes, `writer` sends these and renews the lease, and `storage`
//! is what each server implements.
//!
//! | kind | key | value |
//! |---|---|---|
//! | `notices` | the id | a notification as it was accepted |
//! | `states` | the id | its progress since then, which stays for a while after it has ended |
//! | `dead` | `4711.sms` | a dead letter: when it was given up, and why |
//! | `keys` | the key of a notification | the id, when it was accepted, and the fingerprint of its request |
//! | `people` | the number | opt-outs, name, zone, quiet hours, addresses |
//! | `secrets` | `links`, `category names` and others | a value that every owner needs |
//! | `counters` | `last` | the last id that was assigned |

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use backends::{Error, ErrorKind, Result, Retry, text::check_name};
use clock::{Clock, WallClock};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::{
    idempotency::IdempotencyKeys,
    journal::Journal,
    notification::RecipientId,
    provider::BoxFuture,
    queue::{Queue, Settings},
    recipient_store::{RecipientRecord, RecipientStore},
    telemetry,
};

mod batch;
mod journal;
#[cfg(feature = "kafka")]
mod kafka;
mod loaded;
#[cfg(feature = "postgres")]
mod postgres;
pub(crate) mod record;
#[cfg(feature = "redis")]
mod redis;
mod storage;
mod writer;

use batch::Key;
use journal::ServerJournal;
use storage::QueueStorage;
use writer::{LeasedWriter, OwnershipEnd};

#[cfg(feature = "postgres")]
use self::postgres::PostgresStorage;
#[cfg(feature = "redis")]
use self::redis::RedisStorage;

/// The name of the value with the names of the categories. It is among the secrets, since a new kind of value
/// would make earlier releases refuse the queue.
const CATEGORY_NAMES: &str = "category names";

/// A queue that survives its process and its machine, and a [`RecipientStore`] of its recipients.
///
/// One process owns the queue at a time, and others [stand by](ServerQueueOptions::stand_by). When the owner
/// dies, freezes or is cut off, one of them takes over within seconds. Nothing that was acknowledged is lost,
/// and what may have been sent is sent again as a [`repeat`](crate::OutgoingMessage::repeat). The former
/// owner can write nothing more. It sends nothing more either, except for the message that each of its
/// workers was just handing over.
///
/// ```no_run
/// # async fn f() -> backends::Result<()> {
/// use notification::{Recipients, ServerQueue, Category};
///
/// let config = backends::Config::parse("redis://127.0.0.1")?;
/// let redis = backends::Redis::connect(&config).await?;
/// let queue = ServerQueue::redis(redis, "main")?.stand_by().await?;
/// let recipients = Recipients::open([Category::new("news")], std::sync::Arc::new(queue.clone())).await?;
/// # Ok(())
/// # }
/// ```
///
/// Clones share one queue. When the last one is dropped, another process can take over.
///
/// # Limits
///
/// - A notification may have up to 16 MB, or 900 kB on Kafka.
/// - After a crash, a standby takes over when the [lease](ServerQueueOptions::lease) ends. On Kafka, that
///   takes up to 12.5 s with the default lease.
/// - If the owner's whole machine is suspended and resumes, its workers may still send the messages that they
///   held.
/// - A worker records each message before sending it. On Kafka, that is a transaction of tens of
///   milliseconds, which limits throughput unless your provider is much slower. Add
///   [workers](crate::WorkerConfig::general) to make up for it.
#[derive(Clone)]
pub struct ServerQueue {
    queue: Queue,
    journal: Arc<ServerJournal>,
}

/// The options with which a [`ServerQueue`] is opened.
#[must_use = "the queue is not opened until you call `open`"]
pub struct ServerQueueOptions {
    storage: Arc<dyn QueueStorage>,
    name: Box<str>,
    settings: Settings,
    clock: Arc<dyn Clock>,
    lease: Duration,
}

impl ServerQueue {
    /// The queue called `name` on Redis or Valkey, single or cluster. This call does not contact the server.
    ///
    /// Opening it fails if the server's settings [lose acknowledged writes](backends::Backend::choose). Set
    /// `appendfsync always` to survive a power cut as well. A failover may lose what the replica had not received.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for a name that is not 1 to 200 letters, digits, dots, dashes, colons
    /// and underscores.
    #[cfg(feature = "redis")]
    pub fn redis(redis: impl Into<Arc<backends::Redis>>, name: &str) -> Result<ServerQueueOptions> {
        let redis = redis.into();
        ServerQueueOptions::new(redis.backend(), name, |name| {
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
    /// [`Invalid`](ErrorKind::Invalid) for a name that is not 1 to 200 letters, digits, dots, dashes and
    /// underscores.
    #[cfg(feature = "kafka")]
    pub fn kafka(kafka: impl Into<Arc<backends::Kafka>>, name: &str) -> Result<ServerQueueOptions> {
        const BACKEND: &str = "kafka";

        if name.contains(':') {
            let text = format!(
                "{} is not a valid name for a Kafka topic, because it contains a colon",
                service::quote(name)
            );
            return Err(Error::new(ErrorKind::Invalid, BACKEND, "open", text));
        }

        ServerQueueOptions::new(BACKEND, name, |name| {
            Arc::new(kafka::KafkaStorage::new(kafka.into(), name))
        })
    }

    /// The queue called `name` in PostgreSQL, whose tables are created if they are missing. This call does
    /// not contact the server.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for a name that is not 1 to 200 letters, digits, dots, dashes, colons
    /// and underscores.
    #[cfg(feature = "postgres")]
    pub fn postgres(postgres: backends::Postgres, name: &str) -> Result<ServerQueueOptions> {
        ServerQueueOptions::new("postgres", name, |name| {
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

    /// The queue, for [`Builder::queue`](crate::Builder::queue). A clone of it keeps the lease.
    #[must_use]
    pub fn queue(&self) -> &Queue {
        &self.queue
    }

    /// Waits until another process has taken over, since the lease of this one expired. This queue can then
    /// do nothing more, and the process may stand by again.
    ///
    /// Does not complete while this process owns the queue, nor after it has handed it over.
    ///
    /// Cancel safe.
    pub async fn lost(&self) {
        if self.journal.writer.ownership_end().await == OwnershipEnd::Released {
            std::future::pending::<()>().await;
        }
    }

    /// Closes the queue, stores what was settled, and lets another process take over at once.
    ///
    /// # Cancel safety
    ///
    /// After a dropped call, this happens in the background.
    pub async fn hand_over(&self) {
        self.queue.close();
        self.journal.writer.release().await;
    }

    /// Deletes the queue with all its notifications and recipients, after tests and trials. No process may
    /// use it meanwhile.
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
        self.journal.writer.storage().remove().await
    }
}

impl ServerQueueOptions {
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

    /// Sets the clock by which notifications are due, which has to count from 1970. The lease on the queue
    /// does not depend on it.
    pub fn clock(self, clock: Arc<dyn Clock>) -> Self {
        Self { clock, ..self }
    }

    /// Sets how long the owner of the queue may be silent before another process can take over. The default
    /// is 10 seconds, and the minimum is 100 ms. If it is shorter than the request timeout of the connection,
    /// one slow reply can make this process lose the queue.
    pub fn lease(self, lease: Duration) -> Self {
        /// A century, since a longer time could not be added to others.
        const MAX_LEASE: Duration = Duration::from_hours(36_500 * 24);
        Self {
            lease: lease.clamp(Duration::from_millis(100), MAX_LEASE),
            ..self
        }
    }

    /// Opens the queue, with all notifications that were in progress.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](ErrorKind::Unavailable) if another process owns the queue;
    /// [`Corrupt`](ErrorKind::Corrupt) if a value is damaged; [`Config`](ErrorKind::Config) if the server's settings
    /// [lose acknowledged writes](backends::Backend::choose); errors of the server.
    ///
    /// # Cancel safety
    ///
    /// After a dropped call, other processes may have to wait for the end of the lease.
    pub async fn open(self) -> Result<ServerQueue> {
        self.storage.check_durable().await?;
        if let Some(queue) = self.try_open().await? {
            return Ok(queue);
        }

        let mut text = format!(
            "cannot open the queue, because the notifications called {} are with another process",
            self.name
        );
        // The holder only improves the message, so a failure to read it is ignored.
        if let Ok(Some(holder)) = self.holder().await {
            text = format!("{text}: {holder}");
        }

        Err(Error::new(
            ErrorKind::Unavailable,
            self.storage.backend(),
            "open",
            text,
        ))
    }

    /// The process that owns the queue, like `process 4711 on web-1`. `None` if there is none, or if it runs
    /// version 0.1.0.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Errors of the server.
    pub async fn holder(&self) -> Result<Option<Box<str>>> {
        let holder = self.storage.holder().await?;
        Ok(holder.as_deref().and_then(storage::process_of).map(Box::from))
    }

    /// Reads the value that the queue has [stored](Queue::set) under `name`, even while another process owns the queue. So
    /// a process can check its configuration before it stands by. On Kafka, the owner's last write can take a moment to
    /// appear.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Corrupt`](ErrorKind::Corrupt) if a value is damaged; errors of the server.
    pub async fn peek(&self, name: &str) -> Result<Option<Box<[u8]>>> {
        self.storage.peek(name).await
    }

    /// Waits until no other process owns the queue, and opens it. Goes on waiting while the server is
    /// unreachable.
    ///
    /// A log event names the process that it waits for. That can be this one: a
    /// queue is owned until its last clone is dropped, and a [`Center`](crate::Center) has a clone.
    ///
    /// # Errors
    ///
    /// [`Corrupt`](ErrorKind::Corrupt) if a value is damaged; [`Config`](ErrorKind::Config) if the server's settings
    /// [lose acknowledged writes](backends::Backend::choose); permanent errors of the server.
    ///
    /// # Cancel safety
    ///
    /// After a dropped call, other processes may have to wait for the end of the lease.
    pub async fn stand_by(self) -> Result<ServerQueue> {
        const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);

        /// The last event that was logged, so that none is repeated.
        #[derive(PartialEq)]
        enum LastLogged {
            Nothing,
            Holder(Option<Box<str>>),
            Failure,
        }

        self.storage.check_durable().await?;

        let mut last_logged = LastLogged::Nothing;
        loop {
            match self.try_open().await {
                Ok(Some(queue)) => return Ok(queue),
                Ok(None) => {
                    // The holder is only for the log, so a failure to read it is ignored.
                    let holder = self.holder().await.ok().flatten();
                    if last_logged != LastLogged::Holder(holder.clone()) {
                        telemetry::standing_by(&self.name, holder.as_deref());
                        last_logged = LastLogged::Holder(holder);
                    }
                }
                Err(error) if error.retry() == Retry::Never => return Err(error),
                Err(error) if last_logged != LastLogged::Failure => {
                    telemetry::server_unreachable(&self.name, &error);
                    last_logged = LastLogged::Failure;
                }
                // The outage is logged already.
                Err(_) => {}
            }

            sleep((self.lease / 10).min(MAX_POLL_INTERVAL)).await;
        }
    }

    /// Boxed, so that the queue is compiled in this crate, and not again in each caller.
    fn try_open(&self) -> BoxFuture<'_, Result<Option<ServerQueue>>> {
        Box::pin(self.claim_and_load())
    }

    /// Takes the lease, and loads the queue. Returns `None` if another process owns it.
    async fn claim_and_load(&self) -> Result<Option<ServerQueue>> {
        // The time is read before the request, so the lease ends here no later than on the server.
        let claimed_at = Instant::now();
        if !self.storage.claim(self.lease).await? {
            return Ok(None);
        }

        let writer = LeasedWriter::new(Arc::clone(&self.storage), self.lease, claimed_at);
        let mut loaded = match self.storage.load().await {
            Ok(loaded) => loaded,
            Err(error) => {
                // Give the lease back, and wait for that. In the background, the release could come after the
                // next attempt has claimed the queue again, and would end its lease.
                writer.release().await;
                return Err(error);
            }
        };

        let stored = loaded.take_queue();
        let journal = Arc::new(ServerJournal {
            writer,
            idempotency_keys: Mutex::new(IdempotencyKeys::restore(loaded.idempotency_keys)),
            recipients: Mutex::new(loaded.recipients),
            secrets: Mutex::new(loaded.secrets),
            last_id: AtomicU64::new(stored.last_id),
        });

        let ownership_end = journal.writer.ownership_end();
        let queue = Queue::durable(journal.clone(), self.settings, Arc::clone(&self.clock), stored);
        let close = queue.closer();
        let name = self.name.clone();

        // The queue is closed as soon as this process no longer owns it.
        tokio::spawn(async move {
            if ownership_end.await == OwnershipEnd::Lost {
                telemetry::taken_over(&name);
            }
            close();
        });

        Ok(Some(ServerQueue { queue, journal }))
    }
}

backends::impl_debug!(ServerQueue {
    queue,
    writer: journal.writer
});
backends::impl_debug!(ServerQueueOptions { storage, name });

impl RecipientStore for ServerQueue {
    fn load(&self, from: RecipientId, max: usize) -> BoxFuture<'_, Result<Vec<RecipientRecord>>> {
        Box::pin(async move {
            let journal = &self.journal;
            journal.check_ownership("load")?;

            let recipients = journal.recipients.lock();
            let records = recipients.range(from.0..).take(max).map(|(number, bytes)| {
                record::decode_recipient(RecipientId(*number), bytes).ok_or_else(|| {
                    let text = format!("the stored record of recipient {number} is corrupt");
                    Error::new(ErrorKind::Corrupt, journal.backend(), "load", text)
                })
            });
            records.collect()
        })
    }

    fn save(&self, records: Vec<RecipientRecord>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let journal = &self.journal;
            let mut encoded = Vec::with_capacity(records.len());
            for record in &records {
                let bytes = record::encode_recipient(record);
                journal.check_size("save", &bytes)?;
                encoded.push((record.person.0, bytes.into_boxed_slice()));
            }
            journal.check_writable("save")?;

            // Under the lock, saves reach the copy in memory and the server in the same order.
            let written = {
                let mut recipients = journal.recipients.lock();
                // Changes such as an opt-out are stored on a full server too.
                if encoded.iter().any(|(number, _)| !recipients.contains_key(number)) {
                    journal.check_room("save")?;
                }

                let written = journal.writer.write("save", |batch| {
                    for (number, bytes) in &encoded {
                        batch.set(Key::Recipient(*number), bytes);
                    }
                });
                recipients.extend(encoded);
                written
            };

            journal.wait_for("save", written).await
        })
    }

    fn load_category_names(&self) -> BoxFuture<'_, Result<Option<String>>> {
        Box::pin(async move {
            let journal = &self.journal;
            journal.check_ownership("load")?;

            let bytes = journal.secrets.lock().get(CATEGORY_NAMES).cloned();
            let names = bytes.map(|bytes| String::from_utf8(bytes.into())).transpose();
            names.map_err(|_| {
                let text = "the names of the categories are corrupt";
                Error::new(ErrorKind::Corrupt, journal.backend(), "load", text)
            })
        })
    }

    fn save_category_names(&self, names: String) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.queue.set(CATEGORY_NAMES, names.as_bytes()).await })
    }
}
