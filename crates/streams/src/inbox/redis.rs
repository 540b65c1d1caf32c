//! The store of an inbox on Redis. Feature `redis`.
//!
//! Each message is the key `inbox1:NAME:PUBLISHER:SEQUENCE`. Its value is `handled`, or its claim as `OWNER:LEASE`, with
//! the lease in milliseconds. Releases up to 0.1.12 write only `OWNER`. The key expires with the lease or the retention.
//! It has no hash tag, so an inbox is spread over a cluster.

use std::{sync::Arc, time::Duration};

use ::redis::cmd;
use backends::{
    __private::redis::{Script, check_expiring_keys, redis_error, text},
    Error, ErrorKind, Redis, Result,
};

use super::{
    Claim, Id, InboxStore,
    store::{check_retention, millis},
};
use crate::dead::check_name;

/// A Redis or Valkey store for an [`Inbox`](super::Inbox), shared between processes. It keeps the id of each
/// handled message for a retention period. Clones refer to the same store.
///
/// A message is handled again if its id is lost in a failover.
#[derive(Clone, Debug)]
pub struct RedisInbox(Arc<Inner>);

struct Inner {
    redis: Redis,
    /// The part of each key before the publisher.
    prefix: String,
    retention: Duration,
    claim: Script,
    complete: Script,
    release: Script,
    eviction: Script,
}

impl RedisInbox {
    /// Opens the store for the inbox with this name. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if the name has characters other than letters, digits, dots,
    /// dashes, colons and underscores. [`Config`](backends::ErrorKind::Config) if `retention` is zero, or the
    /// server's settings [lose acknowledged writes](crate::Backend::choose). That includes the `volatile-*` policies,
    /// because the ids have a time to live.
    pub async fn open(redis: Redis, name: &str, retention: Duration) -> Result<Self> {
        check_name(redis.backend(), "inbox", name)?;
        let retention = check_retention(redis.backend(), retention)?;
        check_expiring_keys(&redis, "inboxes").await?;

        Ok(Self(Arc::new(Inner {
            redis,
            prefix: format!("inbox1:{name}:"),
            retention,
            claim: Script::new("claim", include_str!("redis/claim.lua")),
            complete: Script::new("insert", include_str!("redis/complete.lua")),
            release: Script::new("release", include_str!("redis/release.lua")),
            eviction: Script::new("health", include_str!("redis/eviction.lua")),
        })))
    }

    fn key(&self, id: Id) -> String {
        format!("{}{}:{}", self.0.prefix, id.publisher, id.sequence)
    }

    /// The message of a key. `None` for a key of the inbox `NAME:MORE`, which has the same prefix.
    fn id_of(&self, key: &[u8]) -> Option<Id> {
        let numbers = str::from_utf8(key).ok()?.strip_prefix(&self.0.prefix)?;
        let (publisher, sequence) = numbers.split_once(':')?;

        Some(Id {
            publisher: publisher.parse().ok()?,
            sequence: sequence.parse().ok()?,
        })
    }
}

impl InboxStore for RedisInbox {
    async fn contains(&self, id: Id) -> Result<bool> {
        let redis = &self.0.redis;
        let mut connection = redis.connection()?;

        let reply = cmd("GET").arg(self.key(id)).query_async(&mut connection).await;
        let value =
            reply.map_err(|error| redis_error(redis.backend(), "contains", error).mark_idempotent())?;
        Ok(text(&value) == Some("handled"))
    }

    async fn insert(&self, id: Id) -> Result<()> {
        let Inner {
            redis,
            complete,
            retention,
            ..
        } = &*self.0;
        complete
            .run(redis, &[self.key(id)], &millis(*retention))
            .await
            .map(drop)
    }

    /// Scans all keys of the server, and may visit a message twice.
    async fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> Result<()> {
        let mut scan = self.0.redis.scan(self.0.prefix.as_bytes()).await?;

        while let Some(keys) = scan.next().await? {
            // The keys of a page are read side by side, so that they share round trips.
            let ids: Vec<Id> = keys.iter().filter_map(|key| self.id_of(key)).collect();
            let reads: Vec<_> = ids.iter().map(|id| self.contains(*id)).collect();
            let replies = futures_util::future::try_join_all(reads).await?;

            for (id, is_handled) in ids.into_iter().zip(replies) {
                if is_handled {
                    visit(id);
                }
            }
        }

        Ok(())
    }

    async fn claim(&self, id: Id, owner: u64, lease: Duration) -> Result<Claim> {
        let Inner { redis, claim, .. } = &*self.0;
        let reply = claim.run(redis, &[self.key(id)], &(owner, millis(lease))).await?;

        text(&reply)
            .and_then(Claim::from_reply)
            .ok_or_else(|| Error::unexpected_reply(redis.backend(), "claim"))
    }

    async fn release(&self, id: Id, owner: u64) -> Result<()> {
        let Inner { redis, release, .. } = &*self.0;
        release.run(redis, &[self.key(id)], &owner).await.map(drop)
    }

    /// Checks that the store works, and that the server is not configured to evict message ids. The second check is
    /// skipped if the Redis user is not allowed to run `INFO`.
    async fn health(&self) -> Result<()> {
        let redis = &self.0.redis;
        redis.health_for_writes().await?;

        let reply = self.0.eviction.run(redis, &[self.key(Id::default())], &0).await?;
        let Some(policy) = text(&reply) else {
            return Ok(());
        };

        let text = format!(
            "the server may evict the ids of handled messages, because its maxmemory-policy is {policy}: set it to noeviction"
        );
        Err(Error::new(ErrorKind::Config, redis.backend(), "health", text))
    }
}

backends::impl_debug!(Inner { prefix, retention });
