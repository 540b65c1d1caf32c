//! Clears or counts a whole cache.

use std::collections::HashSet;

use ::redis::{Value, cmd};
use backends::{
    __private::redis::{Batch, Reply, redis_error},
    Result,
};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    RedisStore,
    call::driver_error,
    get_header,
    script::{Script, is_wrong_type},
};
use crate::{Codec, Floor, envelope};

impl<K, V, C> RedisStore<K, V, C> {
    /// Removes all cached values, and prevents loads that are already running from caching their results. Returns
    /// the number of keys that it cleared. Use this after you import data or restore a backup.
    ///
    /// Local copies in all processes, including this one, are dropped shortly afterwards. The store still remembers
    /// recent invalidations, so it keeps rejecting row versions that a recent write made stale.
    ///
    /// This scans the keyspace of each server in batches, so the servers keep serving requests. On a cluster, call
    /// it again if slots were migrated during the call. If loads read other entries of the cache, call it once more for
    /// each level of nesting, because a load during the scan can still read an old entry.
    ///
    /// # Errors
    ///
    /// Returns connection errors. The cache may be only partly cleared in that case, so retry the call.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the cache may be only partly cleared.
    pub async fn clear(&self) -> Result<u64> {
        let mut scan = self.redis.scan(&self.prefix).await?;
        let mut cleared = 0;
        while let Some(keys) = scan.next().await? {
            cleared += keys.len() as u64;

            self.run_each(Script::Invalidate, &keys, |command| {
                // The arguments are the floor, its duration, the channel and the length of the prefix. The
                // duration 0 adds no floor. The empty channel prevents a message for each key; one for all
                // keys follows below.
                command
                    .arg(Floor::UNKNOWN.version().get())
                    .arg(0)
                    .arg("")
                    .arg(self.prefix.len());
            })
            .await?;
        }

        if self.publishes_invalidations {
            // The message names no key, so receivers discard all of their copies.
            let mut connection = self.redis.connection()?;
            let published = cmd("PUBLISH")
                .arg(&*self.channel)
                .arg("")
                .exec_async(&mut connection)
                .await;
            published.map_err(|error| redis_error(self.redis.backend(), "clear", error))?;
        }

        Ok(cleared)
    }
}

impl<K, V, C: Codec<V>> RedisStore<K, V, C> {
    /// Returns the number of keys that have content of this codec, fresh or stale.
    pub(crate) async fn count_entries(&self) -> Result<u64> {
        let mut scan = self.redis.scan(&self.prefix).await?;
        // A scan returns some keys twice if the server shrinks its table meanwhile.
        let mut seen = HashSet::new();
        let mut count = 0;

        while let Some(keys) = scan.next().await? {
            let mut get_headers = Batch::with_capacity(keys.len());
            for key in keys.iter().filter(|key| seen.insert(xxh3_128(key))) {
                get_headers.push(&get_header(key));
            }

            let replies = self.redis.connection()?.send("entry_count", &get_headers).await;
            let now = (self.clock)();
            for reply in replies {
                match reply.map(Reply::into_value) {
                    Ok(Value::BulkString(header)) => {
                        count += u64::from(envelope::has_content(&header, self.codec.fingerprint(), now));
                    }
                    Ok(reply) => return Err(self.unexpected_reply("entry_count", &reply)),
                    // Another program has stored something other than a string.
                    Err(error) if driver_error(&error).is_some_and(is_wrong_type) => {}
                    Err(error) => return Err(error),
                }
            }
        }

        Ok(count)
    }
}
