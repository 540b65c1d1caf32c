//! Logouts on Redis, in the sorted set `NAME:logins1`, with their times as scores.

use backends::{
    __private::redis::{Script, text},
    BoxFuture, Error, Redis, Result,
};

use super::{Entry, Store, oldest_needed};

/// The removal comes first, since a full server lets a script go on once it has written.
const ADD: &str = "redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', ARGV[1])
return redis.call('ZADD', KEYS[1], ARGV[2], ARGV[3])";
const READ: &str = r"return table.concat(redis.call('ZRANGEBYSCORE', KEYS[1], ARGV[1], '+inf'), '\n')";

#[derive(Debug)]
pub(super) struct RedisStore {
    redis: Redis,
    key: [String; 1],
    add: Script,
    read: Script,
}

impl RedisStore {
    pub(super) fn new(redis: &Redis, name: &str) -> Self {
        Self {
            redis: redis.clone(),
            key: [format!("{name}:logins1")],
            add: Script::new("store a logout", ADD),
            read: Script::new("read logouts", READ),
        }
    }
}

impl Store for RedisStore {
    fn add(&self, entry: Entry) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let arguments = (oldest_needed(), entry.at, entry.text());
            self.add.run(&self.redis, &self.key, &arguments).await.map(drop)
        })
    }

    fn read(&self, since: u64) -> BoxFuture<'_, Result<Vec<Entry>>> {
        Box::pin(async move {
            let backend = self.redis.backend();
            let reply = self.read.run(&self.redis, &self.key, &since).await?;
            let lines = text(&reply).ok_or_else(|| Error::unexpected_reply(backend, "read logouts"))?;
            lines.lines().map(|line| Entry::parse(backend, line)).collect()
        })
    }
}
