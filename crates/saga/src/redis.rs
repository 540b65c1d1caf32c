//! A log on Redis and Valkey, single servers and clusters. Feature `redis`.
//!
//! A hash of its id assigns each saga to one of 16 partitions. All keys of a partition are in the same slot,
//! so that each call is one atomic script. These are the keys of partition 3 of the log `name`:
//!
//! | key | holds |
//! |---|---|
//! | `{name:3}:saga1:h:ID` | a hash, the head of a saga: `phase` (0 running, 1 parked, 2 ended), `epoch`, `length`, `owner`, `until`, `cancelled`, `changed` |
//! | `{name:3}:saga1:r:ID` | a list, the records of a saga |
//! | `{name:3}:saga1:all` | a sorted set, the ids of all sagas, each with the score 0 |
//! | `{name:3}:saga1:running` | a sorted set, the ids of running sagas, each with the score 0 |
//! | `{name:3}:saga1:leases` | a sorted set, the ids of running sagas by the end of their lease |
//! | `{name:3}:saga1:parked` | a sorted set, the ids of parked sagas, each with the score 0 |
//! | `{name:3}:saga1:ended` | a sorted set, the ids of ended sagas by the time of their last change |
//!
//! The digit after `saga` is the version of this format.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use ::redis::Value;
use backends::{
    __private::{
        excerpt,
        redis::{Script, check_permanent_keys, run_each},
    },
    Error, ErrorKind, Redis, Result,
    text::check_name,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    Head, ListFilter, SagaId, SagaLog,
    backend::{Append, Capability, DefaultRetention, Lease, Stored},
    store::{closed_error, taken_over_error},
};

mod keys;
mod pages;
mod reply;

use keys::Keys;

/// The number of partitions. It is part of the format, and must not change.
const PARTITIONS: usize = 16;
/// The reply of `append.lua` to an engine that no longer owns the saga.
const APPEND_REJECTED: i64 = -1;
/// The arguments of scripts that need none.
const NO_ARGUMENTS: &[&str] = &[];
/// The maximum number of sagas that a script forgets: the server handles no other request meanwhile.
const FORGET_BATCH: usize = 100;

/// A saga log on Redis or Valkey, shared by all processes that connect to it. Clones share the log.
///
/// The server holds all sagas in memory, so an engine needs a [`retention`](crate::EngineBuilder::retention).
///
/// Whether acknowledged records survive a crash or a failover depends on the server's settings, which
/// `docs/durability.md` describes.
///
/// ```no_run
/// # async fn f() -> saga::Result<()> {
/// let config = backends::Config::parse("redis://127.0.0.1")?;
/// let log = saga::RedisLog::open(backends::Redis::connect(&config).await?, "orders").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RedisLog(Arc<Inner>);

struct Inner {
    redis: Arc<Redis>,
    name: Box<str>,
    partitions: Box<[Keys]>,
    scripts: Scripts,
    is_closed: AtomicBool,
}

struct Scripts {
    begin: Script,
    append: Script,
    claim: Script,
    load: Script,
    cancel: Script,
    list: Script,
    forget: Script,
}

impl RedisLog {
    /// Opens the log `name`. Use a separate log for each kind of saga.
    ///
    /// This checks the server's settings, like [`open`](crate::open()). It also works while the server is down, at the
    /// latest after the request timeout. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`Invalid`](crate::ErrorKind::Invalid) if the name is empty, is longer than 200 bytes, or
    /// contains anything but letters, digits, dots, dashes, colons and underscores. Returns
    /// [`Config`](crate::ErrorKind::Config) if the server's settings [lose acknowledged writes](crate::Backend::choose).
    pub async fn open(redis: impl Into<Arc<Redis>>, name: &str) -> Result<Self> {
        let log = Self::on_checked_server(redis.into(), name)?;
        check_permanent_keys(&log.0.redis, "sagas").await?;
        Ok(log)
    }

    /// Like `open`, for a caller that checks the server itself.
    pub(crate) fn on_checked_server(redis: Arc<Redis>, name: &str) -> Result<Self> {
        check_name("a log", name)
            .map_err(|text| Error::new(ErrorKind::Invalid, redis.backend(), "open", text))?;

        Ok(Self(Arc::new(Inner {
            redis,
            name: name.into(),
            partitions: (0..PARTITIONS).map(|number| Keys::new(name, number)).collect(),
            scripts: Scripts {
                begin: Script::new("begin", include_str!("redis/lua/begin.lua")),
                append: Script::new("append", include_str!("redis/lua/append.lua")),
                claim: Script::new("claim", include_str!("redis/lua/claim.lua")),
                load: Script::new("load", include_str!("redis/lua/load.lua")),
                cancel: Script::new("cancel", include_str!("redis/lua/cancel.lua")),
                list: Script::new("list", include_str!("redis/lua/list.lua")),
                forget: Script::new("forget", include_str!("redis/lua/forget.lua")),
            },
            is_closed: AtomicBool::new(false),
        })))
    }

    /// Returns the name that the log was opened with.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The names of all logs that have a saga. This scans all keys of the server.
    pub(crate) async fn names(redis: &Redis) -> Result<Vec<String>> {
        let mut scan = redis.scan(b"{").await?;
        let mut names = Vec::new();
        while let Some(keys) = scan.next().await? {
            names.extend(keys.iter().filter_map(|key| {
                let tag = str::from_utf8(key).ok()?.strip_prefix('{')?;
                let (tag, rest) = tag.split_once('}')?;
                let (name, _partition) = tag.rsplit_once(':')?;
                (rest == ":saga1:all").then(|| name.to_owned())
            }));
        }
        Ok(names)
    }

    /// Deletes the log and all its sagas, including running ones, for every process that uses it.
    ///
    /// # Errors
    ///
    /// Returns an error if the connection fails, in which case part of the log may remain.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, part of the log may be left.
    pub async fn remove(&self) -> Result<()> {
        let inner = &*self.0;
        inner.check_open("remove")?;
        // Every saga has the score 0 in the set of all, so it is below 1.
        inner
            .remove_sagas("remove", usize::MAX, "1", |keys| keys.all_sets().to_vec())
            .await
            .map(drop)
    }
}

impl Inner {
    fn backend(&self) -> &'static str {
        self.redis.backend()
    }

    fn check_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed.load(Ordering::Relaxed) {
            Err(closed_error(self.backend(), op))
        } else {
            Ok(())
        }
    }

    /// The keys of the partition of a saga.
    fn keys(&self, saga: &SagaId) -> &Keys {
        let hash = xxh3_64(saga.as_str().as_bytes());
        let partition = (hash % PARTITIONS as u64) as usize;
        &self.partitions[partition]
    }

    /// The error for a reply of an unknown form.
    #[cold]
    fn unexpected_reply(&self, op: &'static str) -> Error {
        Error::unexpected_reply(self.backend(), op)
    }

    /// Parses the reply of a script that returns a saga with its records.
    fn parse_saga(&self, op: &'static str, saga: &SagaId, reply: Value) -> Result<Option<Stored>> {
        if reply == Value::Nil {
            return Ok(None);
        }

        let stored = reply::parse_stored(saga, reply).ok_or_else(|| self.unexpected_reply(op))?;
        let found = stored.records.len();

        let length = stored.head.length;
        // The head and the records are separate keys, so a server that evicts keys may have dropped only the
        // records.
        if found as u64 != length {
            let text = format!(
                "saga {} has only {found} of its {length} records: check whether the server evicts keys",
                excerpt(saga)
            );
            return Err(Error::new(ErrorKind::Corrupt, self.backend(), op, text));
        }

        Ok(Some(stored))
    }

    /// Removes at most `limit` sagas, each completely, and returns their number. `sets` returns the sorted
    /// sets of a partition from which the ids are removed. The sagas are chosen from the first of these, by a
    /// score below `score_below`.
    async fn remove_sagas<'a>(
        &'a self,
        op: &'static str,
        limit: usize,
        score_below: &str,
        sets: impl Fn(&'a Keys) -> Vec<&'a str>,
    ) -> Result<usize> {
        let mut total = 0;
        // The partitions that may have more such sagas.
        let mut partitions: Vec<&Keys> = self.partitions.iter().collect();

        while total < limit && !partitions.is_empty() {
            let quotas = split_evenly(limit - total, partitions.len());

            // One call of `forget.lua` for each partition that has a share of the remaining limit.
            let mut calls = Vec::new();
            for (&keys, &quota) in partitions.iter().zip(&quotas) {
                if quota > 0 {
                    let arguments = vec![
                        keys.head_prefix.clone(),
                        keys.records_prefix.clone(),
                        score_below.to_owned(),
                        quota.to_string(),
                    ];
                    calls.push((sets(keys), arguments));
                }
            }
            let mut replies = run_each(&self.redis, op, &self.scripts.forget, &calls)
                .await?
                .into_iter();

            let mut unfinished = Vec::with_capacity(partitions.len());
            for (keys, quota) in partitions.into_iter().zip(quotas) {
                // This partition was not called in this round, so it has no reply.
                if quota == 0 {
                    unfinished.push(keys);
                    continue;
                }

                let Some(Value::Int(removed @ 0..)) = replies.next() else {
                    return Err(self.unexpected_reply(op));
                };
                total += removed as usize;

                // A partition that removed fewer than requested has no more.
                if removed as usize >= quota {
                    unfinished.push(keys);
                }
            }
            partitions = unfinished;
        }

        Ok(total)
    }
}

/// Divides `sagas` among the partitions, with at most [`FORGET_BATCH`] for each.
fn split_evenly(sagas: usize, partitions: usize) -> Vec<usize> {
    let share = sagas / partitions;
    let remainder = sagas % partitions;

    // The first `remainder` partitions get one more.
    (0..partitions)
        .map(|index| (share + usize::from(index < remainder)).min(FORGET_BATCH))
        .collect()
}

impl SagaLog for RedisLog {
    fn capability(&self) -> Capability {
        Capability::new(self.0.backend())
            .durable()
            .shared()
            .default_retention(DefaultRetention::MustBeChosen)
    }

    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        let inner = &*self.0;
        inner.check_open("begin")?;
        let partition = inner.keys(saga);
        let (head_key, records_key) = partition.of_saga(saga);
        let until = lease.until.to_string();
        let at = at.to_string();

        let arguments: [&[u8]; 5] = [
            saga.as_str().as_bytes(),
            record,
            lease.owner.as_bytes(),
            until.as_bytes(),
            at.as_bytes(),
        ];

        let keys = [
            &head_key,
            &records_key,
            &partition.all,
            &partition.running,
            &partition.leases,
        ];
        let reply = inner
            .scripts
            .begin
            .run(&inner.redis, &keys, &&arguments[..])
            .await?;
        match reply {
            // 0 means that another saga has this id. A repetition with the same record gets 1.
            Value::Int(begun @ 0..=1) => Ok(begun == 1),
            _ => Err(inner.unexpected_reply("begin")),
        }
    }

    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        let inner = &*self.0;
        inner.check_open("append")?;
        let partition = inner.keys(saga);
        let (head_key, records_key) = partition.of_saga(saga);
        let [epoch, index, at] = [append.epoch, append.index, append.at].map(|number| number.to_string());
        // An empty string leaves the lease as it is.
        let until = append.until.map_or_else(String::new, |until| until.to_string());
        let phase = append.phase.number().to_string();
        // The record is the last argument, and is left out if there is none.
        let fixed_arguments = [saga.as_str(), &epoch, &index, &phase, &until, &at].map(str::as_bytes);
        let arguments: Vec<&[u8]> = fixed_arguments.into_iter().chain(append.record).collect();

        let keys = [
            &head_key,
            &records_key,
            &partition.running,
            &partition.leases,
            &partition.parked,
            &partition.ended,
        ];

        let reply = inner.scripts.append.run(&inner.redis, &keys, &arguments).await?;
        match reply {
            // The record was appended. The reply says whether a cancel was requested.
            Value::Int(cancelled @ 0..=1) => Ok(cancelled == 1),
            Value::Int(APPEND_REJECTED) => Err(taken_over_error(inner.backend(), saga)),
            _ => Err(inner.unexpected_reply("append")),
        }
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        let inner = &*self.0;
        inner.check_open("claim")?;
        let partition = inner.keys(&head.saga);
        // The claim succeeds only if the saga still has the epoch and the end of the lease that `head` shows.
        let [epoch, expected_until, until] =
            [head.epoch, head.lease.until, lease.until].map(|number| number.to_string());
        let arguments = [head.saga.as_str(), &epoch, &expected_until, &lease.owner, &until];
        let (head_key, records_key) = partition.of_saga(&head.saga);
        let keys = [&head_key, &records_key, &partition.leases];

        let claimed = inner
            .scripts
            .claim
            .run(&inner.redis, &keys, &&arguments[..])
            .await?;
        inner.parse_saga("claim", &head.saga, claimed)
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        let inner = &*self.0;
        inner.check_open("load")?;
        let (head_key, records_key) = inner.keys(saga).of_saga(saga);

        let loaded = inner
            .scripts
            .load
            .run(&inner.redis, &[&head_key, &records_key], &NO_ARGUMENTS)
            .await;
        inner.parse_saga("load", saga, loaded.map_err(Error::mark_idempotent)?)
    }

    async fn list(&self, filter: ListFilter, after: Option<&SagaId>, limit: usize) -> Result<Vec<Head>> {
        self.0.check_open("list")?;
        pages::list(&self.0, filter, after, limit)
            .await
            .map_err(Error::mark_idempotent)
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        let inner = &*self.0;
        inner.check_open("cancel")?;

        let (head_key, _) = inner.keys(saga).of_saga(saga);
        let reply = inner
            .scripts
            .cancel
            .run(&inner.redis, &[&head_key], &NO_ARGUMENTS)
            .await?;
        match reply {
            Value::Int(requested @ 0..=1) => Ok(requested == 1),
            _ => Err(inner.unexpected_reply("cancel")),
        }
    }

    async fn forget(&self, before: u64, limit: usize) -> Result<usize> {
        self.0.check_open("forget")?;
        self.0
            .remove_sagas("forget", limit, &before.to_string(), |keys| {
                vec![&keys.ended, &keys.all]
            })
            .await
    }

    async fn health(&self) -> Result<()> {
        self.0.check_open("health")?;
        self.0.redis.health_for_writes().await
    }

    /// The connection stays open for its other users.
    async fn close(&self) -> Result<()> {
        self.0.is_closed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

backends::impl_debug!(RedisLog {
    name: 0.name,
    redis: 0.redis
});
