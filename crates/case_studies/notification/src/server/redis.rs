//! A queue and its recipients on Redis and Valkey, single and cluster.
//!
//! The queue called `main` has these keys. All are in one slot, so that a script can change them in one step.
//! `server.rs` describes the values. The digit is the version of this layout.
//!
//! | key | holds |
//! |---|---|
//! | `{main}:notification1:lease` | a hash: `holder`, the name of the process that owns the queue, `at`, when the server last heard of it, and `until`, when another process may take over, in milliseconds since 1970 |
//! | `{main}:notification1:notices`, `states`, `dead`, `keys`, `people`, `secrets`, `counters` | a hash for each kind of value, whose fields are the texts of the keys |

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ::redis::{Cmd, FromRedisValue, Value, cmd};
use backends::{
    __private::redis::{Script, check_permanent_keys, redis_error},
    Error, ErrorKind, Redis, Result,
};

use super::{
    batch::{Key, WriteBatch},
    loaded::{LoadedValues, decode_named_value},
    storage::{self, Ownership, QueueStorage},
};
use crate::provider::BoxFuture;

/// A reply of `write.lua`.
const WRITTEN_WHILE_FULL: i64 = 2;

#[derive(Debug)]
pub(super) struct RedisStorage {
    redis: Arc<Redis>,
    /// The key of the lease, then one for each kind of value.
    keys: Vec<String>,
    /// The name of this process in the lease, which no other process has.
    holder: String,
    claim: Script,
    write: Script,
    release: Script,
    is_full: AtomicBool,
}

impl RedisStorage {
    pub(super) fn new(redis: Arc<Redis>, name: &str) -> Self {
        let parts = ["lease"].into_iter().chain(Key::KINDS);
        Self {
            redis,
            keys: parts
                .map(|part| format!("{{{name}}}:notification1:{part}"))
                .collect(),
            holder: storage::new_holder_name(),
            claim: Script::new("open", include_str!("lua/claim.lua")),
            write: Script::new("write", include_str!("lua/write.lua")),
            release: Script::new("release", include_str!("lua/release.lua")),
            is_full: AtomicBool::new(false),
        }
    }

    /// The key of the lease, as a list of keys for a script.
    fn lease_key(&self) -> &[String] {
        &self.keys[..1]
    }

    /// The keys of the hashes, by kind of value.
    fn hash_keys(&self) -> &[String] {
        &self.keys[1..]
    }

    /// Runs a script, whose reply is zero if another process holds the lease.
    async fn run_script(&self, script: &Script, keys: &[String], args: &[&[u8]]) -> Result<i64> {
        match script.run(&self.redis, keys, &args).await? {
            Value::Int(reply) => Ok(reply),
            _ => Err(Error::unexpected_reply(self.backend(), "write")),
        }
    }

    async fn query<T: FromRedisValue>(&self, op: &'static str, command: &Cmd) -> Result<T> {
        let reply = command.query_async(&mut self.redis.connection()?).await;
        reply.map_err(|error| redis_error(self.backend(), op, error))
    }

    /// Adds all values of one kind to `loaded`.
    async fn load_hash(&self, kind: usize, hash: &str, loaded: &mut LoadedValues) -> Result<()> {
        let mut cursor = "0".to_owned();
        loop {
            let (next_cursor, pairs) = self.scan(hash, &cursor).await?;
            // `HSCAN` returns fields and values in turn.
            for pair in pairs.as_chunks::<2>().0 {
                let [Value::BulkString(field), Value::BulkString(value)] = pair else {
                    return Err(Error::unexpected_reply(self.backend(), "open"));
                };

                loaded.add(kind, field, Some(value)).ok_or_else(|| {
                    let text = format!("{hash} has a value that this version cannot read");
                    Error::new(ErrorKind::Corrupt, self.backend(), "open", text)
                })?;
            }

            if next_cursor == "0" {
                return Ok(());
            }
            cursor = next_cursor;
        }
    }

    /// Returns the cursor of the next part of a hash, and this part. The cursor `0` begins and ends a scan.
    async fn scan(&self, hash: &str, cursor: &str) -> Result<(String, Vec<Value>)> {
        /// Pages are small, because the server serves no other client while it reads one.
        const PAGE_SIZE: usize = 500;
        self.query(
            "open",
            cmd("HSCAN").arg(hash).arg(cursor).arg("COUNT").arg(PAGE_SIZE),
        )
        .await
        .map_err(Error::mark_idempotent)
    }
}

impl QueueStorage for RedisStorage {
    fn backend(&self) -> &'static str {
        self.redis.backend()
    }

    fn max_value_bytes(&self) -> usize {
        16 << 20
    }

    fn check_durable(&self) -> BoxFuture<'_, Result<()>> {
        check_permanent_keys(&self.redis, "notifications")
    }

    fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    fn claim(&self, lease: Duration) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let lease = lease.as_millis().to_string();
            let args = [self.holder.as_bytes(), lease.as_bytes()];
            Ok(self.run_script(&self.claim, self.lease_key(), &args).await? > 0)
        })
    }

    fn holder(&self) -> BoxFuture<'_, Result<Option<String>>> {
        Box::pin(async {
            self.query("open", cmd("HGET").arg(self.lease_key()).arg("holder"))
                .await
                .map_err(Error::mark_idempotent)
        })
    }

    fn peek<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Box<[u8]>>>> {
        Box::pin(async move {
            let hash = &self.hash_keys()[Key::Secret(name.into()).kind()];
            let stored: Option<Vec<u8>> = self
                .query("peek", cmd("HGET").arg(hash).arg(name))
                .await
                .map_err(Error::mark_idempotent)?;
            stored
                .map(|bytes| decode_named_value(self.backend(), &bytes))
                .transpose()
        })
    }

    fn load(&self) -> BoxFuture<'_, Result<LoadedValues>> {
        Box::pin(async {
            let mut loaded = LoadedValues::default();
            for (kind, hash) in self.hash_keys().iter().enumerate() {
                self.load_hash(kind, hash, &mut loaded).await?;
            }

            Ok(loaded)
        })
    }

    fn write<'a>(&'a self, batch: &'a WriteBatch, lease: Duration) -> BoxFuture<'a, Result<Ownership>> {
        const KINDS: usize = Key::KINDS.len();

        Box::pin(async move {
            // The fields to delete and those to set, by kind.
            let mut removed = <[Vec<_>; KINDS]>::default();
            let mut set = <[Vec<_>; KINDS]>::default();
            for (key, value) in batch.iter() {
                match value {
                    Some(value) => set[key.kind()].push((key.to_string(), value)),
                    None => removed[key.kind()].push(key.to_string()),
                }
            }

            let lease = lease.as_millis().to_string();
            let removed_counts = removed.each_ref().map(|fields| fields.len().to_string());
            // These count arguments, and each pair is two: a field and its value.
            let set_counts = set.each_ref().map(|pairs| (2 * pairs.len()).to_string());

            // The arguments: the holder and the lease; for each kind, a count and the fields to delete; then
            // for each kind, a count and the pairs to set.
            let mut args = vec![self.holder.as_bytes(), lease.as_bytes()];
            for (count, fields) in removed_counts.iter().zip(&removed) {
                args.push(count.as_bytes());
                args.extend(fields.iter().map(String::as_bytes));
            }

            for (count, pairs) in set_counts.iter().zip(&set) {
                args.push(count.as_bytes());
                args.extend(pairs.iter().flat_map(|(field, value)| [field.as_bytes(), value]));
            }

            let reply = self.run_script(&self.write, &self.keys, &args).await?;
            self.is_full.store(reply == WRITTEN_WHILE_FULL, Ordering::Relaxed);
            Ok(Ownership::kept_if(reply > 0))
        })
    }

    fn release(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            // The reply is ignored: if another process holds the lease, there is nothing to release.
            self.run_script(&self.release, self.lease_key(), &[self.holder.as_bytes()])
                .await
                .map(drop)
        })
    }

    fn remove(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { self.query("remove", cmd("UNLINK").arg(&self.keys)).await })
    }
}
