//! Events on Redis and Valkey, single and cluster. Feature `redis`.
//!
//! A *stream* is the events of one aggregate, and belongs to one *shard*. Each shard has a *log* of all its
//! events. An event has a *version* in its stream and a *number* in its log. The *end* of a log is the number
//! of its last event. A *register* is a small named value, such as a checkpoint.
//!
//! | key | holds |
//! |---|---|
//! | `{name}:events1:shards` | the number of shards |
//! | `{name:3}:events1` | the log of shard 3: a Redis stream whose ids are `1-0`, `2-0`, .. without gaps |
//! | `{name:3}:events1:large` | the number of the last event of more than 8 KiB in that log, or of one shortly after it |
//! | `{name:3}:events1:s:account-alice` | a list: the numbers of the events of a stream in that log. Its length is the version of the stream |
//! | `{name:3}:events1:c:account-alice` | a hash: for each command of the stream, by its id in 32 hexadecimal digits, the version and the number of its last event, such as `7:4711` |
//! | `{name:3}:events1:r:progress` | a register: a hash of its revision `r` and its value `v` |
//!
//! An event in a log has the fields `s` (stream), `v` (version), `k` (kind), `kv` (version of the kind) and
//! `p` (payload), followed by `m` (metadata) and `st` (stamp), which an event may lack. The shard of a stream
//! or a register is the 64-bit XXH3 of its name, modulo the number of shards. All keys of a shard are in the
//! same slot, so an append is one script.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ::redis::{Cmd, RedisWrite, ToRedisArgs, Value, cmd};
use backends::{
    __private::{
        excerpt,
        redis::{Batch as Commands, Script, check_permanent_keys, number, redis_error},
    },
    Error, ErrorKind, Redis, Result, Retry,
};

use crate::{
    AppendError, Appended, Checkpoint, CommandId, EventStore, Feed, NewEvents, Polling, StreamId,
    backend::{Batch, BatchBuilder, Capability, CheckpointStore, DynCheckpointStore, Register},
    memory::{check_store, closed, revision_conflict},
    notifier::Notifier,
    shard_ends::ShardEnds,
};

mod keys;
mod reply;

use keys::Keys;
use reply::Append;

/// The maximum number of events that a script reads: the server handles no other request meanwhile.
const MAX_READ: usize = 1_024;

/// An event store on Redis or Valkey, shared by all processes that open the same name there. Clones are handles
/// to the same store.
///
/// Each append takes one round trip. Whether acknowledged events survive a crash or a failover depends on the
/// server's settings, which `docs/durability.md` describes.
///
/// ```no_run
/// # async fn f() -> cqrs::Result<()> {
/// let config = backends::Config::parse("redis://127.0.0.1")?;
/// let bank = cqrs::RedisStore::open(backends::Redis::connect(&config).await?, "bank").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RedisStore(Arc<Inner>);

struct Inner {
    redis: Arc<Redis>,
    name: Box<str>,
    keys: Keys,
    append_script: Script,
    log_script: Script,
    read_script: Script,
    save_script: Script,
    /// The number of the last known event of each log, and which events are known to be small.
    ends: ShardEnds,
    /// Wakes the readers that wait in `wait_for_events`.
    notifier: Notifier,
    is_closed: AtomicBool,
}

impl RedisStore {
    /// Opens the store `name`, and creates it with one shard if it does not exist. Stores with different names
    /// are independent.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`Invalid`](crate::ErrorKind::Invalid) unless the name is 1 to 200 letters, digits, dots,
    /// dashes, colons and underscores, and [`Config`](crate::ErrorKind::Config) if the server's settings
    /// [lose acknowledged writes](backends::Backend::choose). Also fails if a request to the server fails.
    pub async fn open(redis: impl Into<Arc<Redis>>, name: &str) -> Result<Self> {
        Self::open_with_shards(redis, name, 1).await
    }

    /// Opens the store `name`, and creates it with `shards` shards if it does not exist.
    ///
    /// `shards` must be from 1 to [`Checkpoint::MAX_SHARDS`]. An existing store keeps the number of shards that
    /// it was created with. Shards [have no common order](crate::open_with_shards), but a cluster spreads them
    /// over its nodes.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`Invalid`](crate::ErrorKind::Invalid) if `shards` is out of range, and otherwise the same
    /// errors as [`open`](Self::open).
    pub async fn open_with_shards(redis: impl Into<Arc<Redis>>, name: &str, shards: u32) -> Result<Self> {
        let redis = redis.into();
        let backend = redis.backend();

        // The name is part of the hash tag `{..}` of the keys, so it must not contain braces.
        check_store(backend, name, shards)?;
        check_permanent_keys(&redis, "events").await?;
        let count_key = Keys::shard_count(name);

        let mut stored_shards = read_shard_count(&redis, &count_key).await?;
        if stored_shards.is_none() {
            // If several processes create the store, the first one decides the number of shards. So it is
            // read again.
            let created = query(&redis, "open", cmd("SET").arg(&count_key).arg(shards).arg("NX")).await;
            created.map_err(Error::mark_idempotent)?;
            stored_shards = read_shard_count(&redis, &count_key).await?;
        }

        let keys = Keys::new(
            name,
            stored_shards.ok_or_else(|| Error::unexpected_reply(backend, "open"))?,
        );
        Ok(Self(Arc::new(Inner {
            name: name.into(),
            ends: ShardEnds::new(keys.shards()),
            keys,
            append_script: Script::new("append", include_str!("redis/lua/append.lua")),
            log_script: Script::new("read", include_str!("redis/lua/log.lua")),
            read_script: Script::new("read", include_str!("redis/lua/read.lua")),
            save_script: Script::new("save", include_str!("redis/lua/save.lua")),
            notifier: Notifier::default(),
            is_closed: AtomicBool::new(false),
            redis,
        })))
    }

    /// Deletes the store with all its events, checkpoints and snapshots, for every process that uses it.
    ///
    /// This is meant for tests and experiments, because it scans all keys on the server. No process may use the
    /// store during this call.
    ///
    /// # Errors
    ///
    /// Returns an error if the connection fails, in which case part of the store may remain.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, part of the store may remain.
    pub async fn remove(&self) -> Result<()> {
        let inner = &*self.0;
        let mut scan = inner.redis.scan(format!("{{{}:", inner.name).as_bytes()).await?;
        while let Some(keys) = scan.next().await? {
            let mut unlink = Commands::with_capacity(keys.len());
            // The scan also finds other stores whose names begin alike, such as `bank:3` for `bank`.
            for key in keys.iter().filter(|key| inner.keys.contains(key)) {
                unlink.push(cmd("UNLINK").arg(key));
            }
            let unlinked = inner.redis.connection()?.send("remove", &unlink).await;
            unlinked.into_iter().try_for_each(|unlinked| unlinked.map(drop))?;
        }

        // The key with the number of shards is `{name}:..`, which the scan for `{name:` has not found.
        query(
            &inner.redis,
            "remove",
            cmd("UNLINK").arg(Keys::shard_count(&inner.name)),
        )
        .await
        .map(drop)
    }
}

impl Inner {
    fn backend(&self) -> &'static str {
        self.redis.backend()
    }

    fn ensure_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed.load(Ordering::Acquire) {
            Err(closed(self.backend(), op))
        } else {
            Ok(())
        }
    }

    fn unexpected_reply(&self, op: &'static str) -> Error {
        Error::unexpected_reply(self.backend(), op)
    }

    /// The error for a log or a stream that is shorter than before.
    fn lost_events(&self, what: fmt::Arguments<'_>, end: u64, after: u64) -> Error {
        let text = format!(
            "the server has lost events: {what} had reached event {after}, but now ends at event {end}"
        );
        Error::new(ErrorKind::Corrupt, self.backend(), "read", text)
    }

    /// The error for events that no append can have stored in this way.
    fn damaged_events(&self, what: fmt::Arguments<'_>, after: u64) -> Error {
        let text = format!(
            "{what} has a missing, repeated or malformed event after number {after}: its Redis keys were \
             changed, or the server has loaded a truncated append-only file"
        );
        Error::new(ErrorKind::Corrupt, self.backend(), "read", text)
    }

    /// Returns two raw replies: the length of a log, which is the number of its last event, and its entries
    /// after the number `after`.
    async fn read_log(&self, shard: u32, after: u64, limit: u64) -> Result<[Value; 2]> {
        let log = &self.keys.logs()[shard as usize];
        // Plain commands are faster, but only the script can limit the size of a reply with large events.
        // `safe_count` is how many events are sure to fit into a reply. It is `None` if a large one may lie
        // ahead.
        match self.ends.safe_read_count(shard, after) {
            Some(safe_count) => self.read_small_events(shard, after, limit.min(safe_count)).await,
            None => {
                let arguments = (after, limit, BatchBuilder::MAX_BYTES);
                let reply = self
                    .log_script
                    .run(&self.redis, &[log], &arguments)
                    .await
                    .map_err(Error::mark_idempotent)?;
                reply::pair(reply).ok_or_else(|| self.unexpected_reply("read"))
            }
        }
    }

    /// Reads like `read_log`, by plain commands. Also reads the number of the last large event, and notes
    /// that those after it are small, so that the next read can use plain commands too.
    async fn read_small_events(&self, shard: u32, after: u64, limit: u64) -> Result<[Value; 2]> {
        let log = &self.keys.logs()[shard as usize];
        let mut read = Commands::with_capacity(3);
        // The length is read first, so that events which arrive meanwhile do not count as small.
        read.push(cmd("XLEN").arg(log))
            .push(cmd("GET").arg(self.keys.large(shard)));

        let first = format!("{}-0", after.saturating_add(1));
        read.push(cmd("XRANGE").arg(log).arg(first).arg("+").arg("COUNT").arg(limit));

        let mut replies = Vec::with_capacity(3);
        for reply in self.redis.connection()?.send("read", &read).await {
            replies.push(reply.map_err(Error::mark_idempotent)?.into_value());
        }

        let [end, large, entries] = replies.try_into().map_err(|_| self.unexpected_reply("read"))?;
        if let (Some(large), Some(end)) = (reply::number_or_zero(&large), number(&end)) {
            self.ends.set_small_range(shard, large, end);
        }
        Ok([end, entries])
    }

    /// Reads the ends of the logs from the server.
    async fn refresh_ends(&self) -> Result<()> {
        // `apply_reply` needs the ends from before the request, to tell a stale reply from a log that has
        // shrunk.
        let ends_at_request = self.ends.all();
        let mut lengths = Commands::with_capacity(ends_at_request.len());
        for log in self.keys.logs() {
            lengths.push(cmd("XLEN").arg(log));
        }

        let replies = self.redis.connection()?.send("news", &lengths).await;
        for (shard, (reply, end_at_request)) in (0..).zip(replies.into_iter().zip(ends_at_request)) {
            let end = number(&reply.map_err(Error::mark_idempotent)?.into_value());
            self.ends.apply_reply(
                shard,
                end_at_request,
                end.ok_or_else(|| self.unexpected_reply("news"))?,
            );
        }

        self.notifier.notify();
        Ok(())
    }
}

impl Feed for RedisStore {
    fn capability(&self) -> Capability {
        Capability::new(self.0.backend(), self.0.keys.shards())
            .durable()
            .shared()
            .stamps()
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        let inner = &*self.0;
        inner.ensure_open("read")?;

        if shard >= inner.keys.shards() || limit == 0 {
            return Ok(Batch::empty(shard));
        }

        // A reply may report an earlier end than the known one, because it is stale or because the log has
        // shrunk. `apply_reply` tells these apart by the end that was known before the request.
        let end_at_request = inner.ends.at(shard);
        let [length, entries] = inner.read_log(shard, after, limit.min(MAX_READ) as u64).await?;
        let Some((end, batch)) = reply::log(&length, &entries, shard, after) else {
            return Err(inner.damaged_events(format_args!("the log of shard {shard}"), after));
        };

        inner.ends.apply_reply(shard, end_at_request, end);
        if after > end {
            return Err(inner.lost_events(format_args!("the log of shard {shard}"), end, after));
        }
        Ok(batch)
    }

    /// Waits until there are events that `seen` does not cover. Appends through this handle wake it at once.
    /// Those of other processes are found by polling the ends of the logs.
    async fn wait_for_events(&self, seen: &Checkpoint, polling: Polling) -> Result<()> {
        let inner = &*self.0;
        let is_ready = || {
            inner
                .ensure_open("news")
                .map(|()| inner.ends.has_new_events(seen))
        };

        inner
            .ends
            .throttle
            .until(polling, &inner.notifier, is_ready, || inner.refresh_ends())
            .await
    }

    fn known_end(&self, _: u32) -> Option<u64> {
        None
    }

    async fn health(&self) -> Result<()> {
        self.0.ensure_open("health")?;
        self.0.redis.health_for_writes().await
    }

    /// The connection stays open for its other users.
    async fn close(&self) -> Result<()> {
        self.0.is_closed.store(true, Ordering::Release);
        self.0.notifier.notify();
        Ok(())
    }
}

impl EventStore for RedisStore {
    async fn append(
        &self,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        let inner = &*self.0;
        inner.ensure_open("append")?;
        let stream = stream.as_str();
        let shard = inner.keys.shard(stream);
        let log = &inner.keys.logs()[shard as usize];

        let keys = [
            log,
            &inner.keys.numbers(stream),
            &inner.keys.commands(stream),
            &inner.keys.large(shard),
        ];

        let arguments = AppendArguments {
            stream,
            expected,
            events,
        };
        let reply = inner.append_script.run(&inner.redis, &keys, &arguments).await?;

        // The script has run, so the events may have been appended.
        let unreadable_reply = || inner.unexpected_reply("append").with_retry(Retry::Ambiguous);
        match reply::append(&reply, shard) {
            Some(Append::Appended(appended)) => {
                inner.ends.observe(shard, appended.position.number);
                inner.notifier.notify();
                Ok(appended)
            }
            Some(Append::Conflict(version)) => Err(AppendError::Conflict { version }),
            // The script names a repeated command by its index among the commands of this append.
            Some(Append::Repeated(index, first)) => match events.commands().nth(index) {
                Some((command, _)) => Err(AppendError::Repeated { command, first }),
                None => Err(unreadable_reply().into()),
            },
            None => Err(unreadable_reply().into()),
        }
    }

    async fn read(&self, stream: &StreamId, after: u64, limit: usize) -> Result<Batch> {
        let inner = &*self.0;
        inner.ensure_open("read")?;
        let name = stream.as_str();
        let shard = inner.keys.shard(name);

        if limit == 0 {
            return Ok(Batch::empty(shard));
        }

        let keys = [&inner.keys.logs()[shard as usize], &inner.keys.numbers(name)];
        let arguments = (after, limit.min(MAX_READ), BatchBuilder::MAX_BYTES);

        let reply = inner
            .read_script
            .run(&inner.redis, &keys, &arguments)
            .await
            .map_err(Error::mark_idempotent)?;

        let [end, entries] = reply::pair(reply).ok_or_else(|| inner.unexpected_reply("read"))?;
        match reply::stream(&end, &entries, shard, after) {
            Some((version, _)) if after > version => {
                Err(inner.lost_events(format_args!("the stream {}", excerpt(stream)), version, after))
            }
            Some((_, batch)) => Ok(batch),
            None => Err(inner.damaged_events(format_args!("the stream {}", excerpt(stream)), after)),
        }
    }

    async fn find(&self, stream: &StreamId, command: CommandId) -> Result<Option<Appended>> {
        let inner = &*self.0;
        inner.ensure_open("find")?;
        let stream = stream.as_str();
        let mut find = cmd("HGET");
        find.arg(inner.keys.commands(stream)).arg(hex_id(command));

        let reply = query(&inner.redis, "find", &find)
            .await
            .map_err(Error::mark_idempotent)?;
        parse_optional(inner.backend(), "find", &reply, |reply| {
            reply::command(reply, inner.keys.shard(stream))
        })
    }

    fn registers(&self) -> Arc<dyn DynCheckpointStore> {
        Arc::new(self.clone())
    }
}

impl CheckpointStore for RedisStore {
    async fn load(&self, name: &str) -> Result<Option<Register>> {
        let inner = &*self.0;
        inner.ensure_open("load")?;
        let mut load = cmd("HMGET");
        load.arg(inner.keys.register(name)).arg("r").arg("v");
        let reply = query(&inner.redis, "load", &load)
            .await
            .map_err(Error::mark_idempotent)?;
        parse_optional(inner.backend(), "load", &reply, reply::register)
    }

    async fn save(&self, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
        let inner = &*self.0;
        inner.ensure_open("save")?;
        let arguments = (revision, value);
        let reply = inner
            .save_script
            .run(&inner.redis, &[inner.keys.register(name)], &arguments)
            .await?;
        let saved = reply::saved(&reply)
            .ok_or_else(|| inner.unexpected_reply("save").with_retry(Retry::Ambiguous))?;

        // The script has refused the write if the register is at another revision, `found`.
        saved.map_err(|found| revision_conflict(inner.backend(), name, found))
    }
}

/// The arguments of `append.lua`.
struct AppendArguments<'a> {
    stream: &'a str,
    expected: u64,
    events: &'a NewEvents,
}

impl ToRedisArgs for AppendArguments<'_> {
    fn write_redis_args<W: ?Sized + RedisWrite>(&self, out: &mut W) {
        let Self {
            stream,
            expected,
            events,
        } = self;

        out.write_arg(stream.as_bytes());
        out.write_arg_fmt(expected);
        out.write_arg_fmt(events.stamp());

        let (base_number, base_stamp) = events.base().map_or((0, 0), |base| (base.number, base.stamp));
        out.write_arg_fmt(base_number);
        out.write_arg_fmt(base_stamp);
        out.write_arg_fmt(events.commands().count());

        // `count` is the number of events up to the last one of the command.
        for (command, count) in events.commands() {
            out.write_arg_fmt(hex_id(command));
            out.write_arg_fmt(count);
        }

        for ((kind, payload), metadata) in events.iter().zip(events.raw_metadata()) {
            out.write_arg(kind.name().as_bytes());
            out.write_arg_fmt(kind.version());
            out.write_arg(payload);
            out.write_arg(metadata);
        }
    }
}

/// The id of a command as it is stored: 32 hexadecimal digits.
fn hex_id(command: CommandId) -> String {
    format!("{:032x}", command.0)
}

async fn read_shard_count(redis: &Redis, key: &str) -> Result<Option<u32>> {
    let reply = query(redis, "open", cmd("GET").arg(key))
        .await
        .map_err(Error::mark_idempotent)?;
    parse_optional(redis.backend(), "open", &reply, reply::shards)
}

/// Parses a reply with `read`; `None` if the key or the fields do not exist.
fn parse_optional<T>(
    backend: &'static str,
    op: &'static str,
    reply: &Value,
    read: impl FnOnce(&Value) -> Option<T>,
) -> Result<Option<T>> {
    if reply::is_missing(reply) {
        return Ok(None);
    }
    read(reply)
        .map(Some)
        .ok_or_else(|| Error::unexpected_reply(backend, op))
}

async fn query(redis: &Redis, op: &'static str, command: &Cmd) -> Result<Value> {
    let reply = command.query_async(&mut redis.connection()?).await;
    reply.map_err(|error| redis_error(redis.backend(), op, error))
}

backends::impl_debug!(RedisStore {
    redis: 0.redis,
    name: 0.name
});
