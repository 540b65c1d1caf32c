//! Streams on Redis and Valkey, single and cluster. Feature `redis`.
//!
//! | key | holds |
//! |---|---|
//! | `{name}:streams1` | a hash: the number of partitions |
//! | `{name:0}:streams1`, .. | the partitions, each a Redis stream with the server's own consumer groups |
//! | `{name}:streams1:group` | a hash: the members of a group and their partitions |
//! | `{name:0}:streams1:attempts:group`, .. | a hash: the attempts of the entries that are pending in a group |
//!
//! An entry has the fields `k` (key), `p` (payload) and `h.name` (headers), so any program that reads Redis
//! streams can read it. An append also publishes to the channel `name:streams1`, which wakes waiting members.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use ::redis::{Cmd, Value, cmd};
use backends::{
    Error, ErrorKind, Redis, Result,
    redis_1::{Batch, Reply, Script, redis_error},
};
use tokio::{task::AbortHandle, time::Instant};

use crate::{
    Capability, EntryId, Group, Record, Stream,
    backend::Member,
    dead::check_name,
    groups::{CAPACITY, check},
    notifier::Notifier,
    store::{closed, fail_all},
    telemetry,
};

mod attempts;
mod groups;
mod member;
mod partition;
mod permits;
mod reply;

pub use permits::RedisPermits;

use member::RedisMember;

const PARTITIONS: u32 = 16;
/// A consumer without pending entries is removed from the server after this time of silence.
const MAX_CONSUMER_IDLE_MILLIS: &str = "60000";
/// Waiting members are woken at most this often. Between two of these, they poll.
const WAKE_INTERVAL: Duration = Duration::from_millis(1);

/// A stream on Redis or Valkey. A clone is the same handle.
///
/// ```no_run
/// # async fn f() -> streams::Result<()> {
/// let config = backends::Config::parse("redis://127.0.0.1")?;
/// let orders = streams::RedisStream::open(backends::Redis::connect(&config).await?, "orders").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RedisStream(Arc<Inner>);

struct Inner {
    redis: Arc<Redis>,
    name: Box<str>,
    /// The key of each partition.
    keys: Box<[String]>,
    /// The channel on which appends wake waiting members.
    channel: String,
    /// The script that renews a lease and assigns partitions.
    assign: Script,
    /// The script that deletes what all groups have handled.
    trim: Script,
    /// The script that counts the members of a group.
    members: Script,
    /// The script that reads the eviction policy, and the expiry of a key.
    eviction: Script,
    notifier: Arc<Notifier>,
    /// The task that passes the messages of `channel` on to `notifier`.
    listener: AbortHandle,
    /// When members were last woken, in microseconds since the stream was opened.
    last_wakeup: AtomicU64,
    origin: Instant,
    /// Distributes records without a key over the partitions.
    rotation: AtomicU64,
    is_closed: AtomicBool,
}

impl RedisStream {
    /// Opens the stream of this name, or creates it with 16 partitions. Needs a Tokio runtime.
    ///
    /// # Errors
    ///
    /// [`Config`](backends::ErrorKind::Config) if it has another number of partitions;
    /// [`Invalid`](backends::ErrorKind::Invalid) if the name has characters other than letters, digits, dots,
    /// dashes, colons and underscores; otherwise the errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn open(redis: impl Into<Arc<Redis>>, name: &str) -> Result<Self> {
        Self::open_with_partitions(redis, name, PARTITIONS).await
    }

    /// Opens or creates the stream with this number of partitions. It cannot be changed later, and all users
    /// of the stream must pass the same one.
    ///
    /// # Errors
    ///
    /// The errors of [`open`](Self::open).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn open_with_partitions(
        redis: impl Into<Arc<Redis>>,
        name: &str,
        partitions: u32,
    ) -> Result<Self> {
        let redis = redis.into();
        let backend = redis.backend();
        check_name(backend, "stream", name)?;

        if !(1..=4_096).contains(&partitions) {
            let text = format!("{partitions} partitions: use 1 to 4,096");
            return Err(Error::new(ErrorKind::Invalid, backend, "open", text));
        }

        let meta_key = format!("{{{name}}}:streams1");
        let mut connection = redis.connection()?;
        let mut query = async |command: &Cmd| {
            let reply = command.query_async::<Option<i64>>(&mut connection).await;
            reply.map_err(|error| redis_error(backend, "open", error))
        };

        let created = query(cmd("HSETNX").arg(&meta_key).arg("partitions").arg(partitions)).await;
        // A full server refuses to write, even if the stream exists. So its error counts only if the read
        // below finds nothing.
        let refusal = match created {
            Err(error) if !is_full(&error) => return Err(error),
            created => created.err(),
        };

        let found = query(cmd("HGET").arg(&meta_key).arg("partitions")).await?;
        let found =
            found.ok_or_else(|| refusal.unwrap_or_else(|| Error::unexpected_reply(backend, "open")))?;
        if found != i64::from(partitions) {
            let text = format!("the stream {name} has {found} partitions, not {partitions}");
            return Err(Error::new(ErrorKind::Config, backend, "open", text));
        }

        let channel = format!("{name}:streams1");
        let notifier = Arc::<Notifier>::default();
        let mut subscription = redis.subscribe(&[&channel], 64)?;
        let waker = Arc::clone(&notifier);

        let listener = tokio::spawn(async move {
            // The subscription may have lost messages, so a reported loss wakes the members as well.
            while subscription.next().await.is_some() {
                waker.notify();
            }
        });

        Ok(Self(Arc::new(Inner {
            name: name.into(),
            keys: (0..partitions)
                .map(|number| format!("{{{name}:{number}}}:streams1"))
                .collect(),
            channel,
            assign: Script::new("beat", include_str!("redis/lua/assign.lua")),
            trim: Script::new("trim", include_str!("redis/lua/trim.lua")),
            members: Script::new("groups", include_str!("redis/lua/members.lua")),
            eviction: Script::new("health", include_str!("redis/lua/eviction.lua")),
            notifier,
            listener: listener.abort_handle(),
            last_wakeup: AtomicU64::new(0),
            origin: Instant::now(),
            rotation: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            redis,
        })))
    }

    /// Deletes the stream with all its groups, for all its users.
    ///
    /// # Errors
    ///
    /// The errors of the connection. Parts of the stream may then be left.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may leave parts of the stream.
    pub async fn remove(&self) -> Result<()> {
        let shared = &*self.0;
        let mut batch = Batch::with_capacity(shared.keys.len());
        for key in &shared.keys {
            batch.push(cmd("XINFO").arg("GROUPS").arg(key));
        }

        let replies = shared.send("remove", &batch).await?.into_iter().flatten();
        let groups: BTreeSet<String> = replies.flat_map(|groups| reply::names(&groups)).collect();

        let mut keys = shared.keys.to_vec();
        keys.extend(groups.iter().map(|group| shared.group_key(group)));
        keys.extend(groups.iter().flat_map(|group| shared.attempts_keys(group)));
        keys.push(format!("{{{}}}:streams1", shared.name));

        let mut batch = Batch::with_capacity(keys.len());
        for key in keys {
            batch.push(cmd("UNLINK").arg(key));
        }

        for reply in shared.send("remove", &batch).await? {
            reply?;
        }
        Ok(())
    }
}

impl Inner {
    fn backend(&self) -> &'static str {
        self.redis.backend()
    }

    fn check_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed.load(Ordering::Acquire) {
            Err(closed(self.backend(), op))
        } else {
            Ok(())
        }
    }

    fn group_key(&self, group: &str) -> String {
        format!("{{{}}}:streams1:{group}", self.name)
    }

    fn attempts_key(&self, group: &str, partition: u32) -> String {
        format!("{}:attempts:{group}", self.keys[partition as usize])
    }

    /// The keys with the attempts of a group, in all partitions.
    fn attempts_keys(&self, group: &str) -> Vec<String> {
        (0..self.keys.len() as u32)
            .map(|partition| self.attempts_key(group, partition))
            .collect()
    }

    /// Whether it is time to wake waiting members.
    fn is_wake_due(&self) -> bool {
        let interval = WAKE_INTERVAL.as_micros() as u64;
        // Shifted by an interval, so that the first append wakes them.
        let now = self.origin.elapsed().as_micros() as u64 + interval;
        let last = self.last_wakeup.load(Ordering::Relaxed);
        if now < last + interval {
            return false;
        }

        // Of concurrent appends, one wins.
        self.last_wakeup
            .compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
    }

    async fn send(&self, op: &'static str, batch: &Batch) -> Result<Vec<Result<Value>>> {
        let replies = self.redis.connection()?.send(op, batch).await;
        Ok(replies
            .into_iter()
            .map(|reply| reply.map(Reply::into_value))
            .collect())
    }

    /// Creates the group in all partitions where it is missing.
    async fn create_group(&self, group: &str) -> Result<()> {
        let mut batch = Batch::with_capacity(self.keys.len());
        for key in &self.keys {
            batch.push(
                cmd("XGROUP")
                    .arg("CREATE")
                    .arg(key)
                    .arg(group)
                    // The group starts with the oldest entry.
                    .arg(0)
                    .arg("MKSTREAM"),
            );
        }

        for (key, created) in self.keys.iter().zip(self.send("join", &batch).await?) {
            match created {
                // A full server refuses the command before it looks for the group.
                Err(error) if is_full(&error) && self.has_group(key, group).await => {}
                // `BUSYGROUP` means that the group exists already.
                Err(error) if error_code(&error) != Some("BUSYGROUP") => return Err(error),
                _ => {}
            }
        }

        Ok(())
    }

    /// Whether the partition with this key is known to have the group.
    async fn has_group(&self, key: &str, group: &str) -> bool {
        let mut batch = Batch::with_capacity(1);
        batch.push(cmd("XINFO").arg("GROUPS").arg(key));

        let replies = self.send("join", &batch).await.unwrap_or_default();
        replies
            .iter()
            .flatten()
            .flat_map(reply::names)
            .any(|name| name == group)
    }
}

impl Stream for RedisStream {
    fn capability(&self) -> Capability {
        Capability::new(self.0.backend(), self.0.keys.len() as u32)
            .shared()
            .durable()
            .leases()
    }

    fn name(&self) -> &str {
        &self.0.name
    }

    async fn append(&self, records: Vec<Record>) -> Vec<Result<EntryId>> {
        let shared = &*self.0;
        if let Err(error) = shared.check_open("append") {
            return fail_all(&error, records.len());
        }

        let mut batch = Batch::with_capacity(records.len() + 1);
        let mut partitions = Vec::with_capacity(records.len());
        for record in &records {
            let selector = match record.key_hash() {
                // The record has no key.
                0 => shared.rotation.fetch_add(1, Ordering::Relaxed),
                selector => selector,
            };

            let partition = selector % shared.keys.len() as u64;
            partitions.push(partition as u32);
            push_xadd(&mut batch, &shared.keys[partition as usize], record);
        }

        if !records.is_empty() && shared.is_wake_due() {
            batch.push(cmd("PUBLISH").arg(&shared.channel).arg(""));
        }

        let mut replies = match shared.send("append", &batch).await {
            Ok(replies) => replies,
            // Only a closed connection fails a batch as a whole.
            Err(_) => return fail_all(&closed(shared.backend(), "append"), records.len()),
        };

        // The reply to the wake-up message is not needed.
        replies.truncate(records.len());

        let to_id = |(partition, reply): (u32, Result<Value>)| {
            let position = reply::position(&reply?);
            let position = position.ok_or_else(|| Error::unexpected_reply(shared.backend(), "append"))?;
            Ok(EntryId { partition, position })
        };

        let ids: Vec<_> = partitions.into_iter().zip(replies).map(to_id).collect();
        telemetry::appended(shared.backend(), &shared.name, ids.iter().flatten().count());
        ids
    }

    async fn join(&self, group: &str, lease: Duration) -> Result<Box<dyn Member>> {
        self.0.check_open("join")?;
        self.0.create_group(group).await?;

        // A random name for the member, because each `RandomState` has different keys.
        let id = RandomState::new().hash_one(group);
        Ok(Box::new(RedisMember::new(
            Arc::clone(&self.0),
            group,
            format!("{id:016x}"),
            lease,
        )))
    }

    async fn waiting(&self, group: &str) -> Result<u64> {
        self.0.check_open("waiting")?;
        let mut batch = Batch::with_capacity(2 * self.0.keys.len());
        for key in &self.0.keys {
            batch
                .push(cmd("XLEN").arg(key))
                .push(cmd("XINFO").arg("GROUPS").arg(key));
        }

        let mut count = 0;
        let mut replies = self.0.send("waiting", &batch).await?.into_iter();
        while let (Some(length), Some(groups)) = (replies.next(), replies.next()) {
            let Value::Int(length) = length? else { continue };
            count += match groups {
                // If the group is unknown, or the server does not know its lag, all entries count.
                Ok(groups) => reply::waiting(&groups, group).unwrap_or(length),
                // The Redis stream does not exist.
                Err(_) => length,
            };
        }

        let count = u64::try_from(count).unwrap_or(0);
        Ok(telemetry::waiting(self.0.backend(), &self.0.name, group, count))
    }

    async fn groups(&self) -> Result<Vec<Group>> {
        self.0.check_open("groups")?;
        self.0.groups().await
    }

    async fn remove_group(&self, name: &str) -> Result<bool> {
        self.0.check_open("remove_group")?;
        self.0.remove_group(name).await
    }

    async fn health(&self) -> Result<()> {
        self.0.check_open("health")?;
        self.0.redis.health().await?;
        self.0.check_server().await?;
        check(self, CAPACITY).await
    }

    /// Leaves the connection open for its other users.
    async fn close(&self) -> Result<()> {
        self.0.is_closed.store(true, Ordering::Release);
        self.0.notifier.notify();
        Ok(())
    }
}

/// Adds the command that appends a record.
fn push_xadd(batch: &mut Batch, key: &str, record: &Record) {
    let mut words: Vec<&[u8]> = vec![b"XADD", key.as_bytes(), b"*"];
    if let Some(key) = record.key() {
        words.extend([&b"k"[..], key]);
    }

    let names: Vec<_> = record.headers().map(|(name, _)| format!("h.{name}")).collect();
    for (name, (_, value)) in names.iter().zip(record.headers()) {
        words.extend([name.as_bytes(), value]);
    }

    words.push(b"p");
    let payload = record.payload();
    batch.push_filled(&words, payload.len(), |out| out.extend_from_slice(payload));
}

/// The error code of the server's reply.
fn error_code(error: &Error) -> Option<&str> {
    std::error::Error::source(error)?
        .downcast_ref::<::redis::RedisError>()?
        .code()
}

/// Whether the server has refused a command because it has reached `maxmemory`.
fn is_full(error: &Error) -> bool {
    error_code(error) == Some("OOM")
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

backends::impl_debug!(RedisStream {
    name: 0.name,
    redis: 0.redis
});
