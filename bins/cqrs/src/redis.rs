//! The event store on Redis, and its *ceiling*:
//! the throughput of bare writes to the same server.

use std::sync::Arc;

use backends::{
    Redis,
    redis_1::{Batch, RedisConnection},
};
use bench::{Config, Label, Rng};
use binkit::{Ceiling, Part, Target};
use cqrs::RedisStore;

use crate::opened::Opened;

pub(crate) fn open(target: &Target, redis: &Redis, config: &Config, shards: u32) -> anyhow::Result<Opened> {
    let ceiling = ceiling(target, redis, config, shards)?;
    let store = target.block_on(RedisStore::open_with_shards(redis.clone(), target.name(), shards))?;
    let to_remove = store.clone();
    target.defer(async move { to_remove.remove().await });

    Ok((Arc::new(store), ceiling))
}

/// Entries of the size of an event. Each is appended separately to one of several streams.
struct Entries {
    connection: RedisConnection,
    keys: Vec<String>,
}

impl Part for Entries {
    type Input = usize;

    fn input(&self, rng: &mut Rng) -> usize {
        rng.below(self.keys.len() as u64) as usize
    }

    async fn op(&self, key: &usize) -> bool {
        let mut add = Batch::with_capacity(1);
        // `XADD key * p VALUE`, with a value of 32 bytes.
        let words: [&[u8]; 4] = [b"XADD", self.keys[*key].as_bytes(), b"*", b"p"];
        add.push_filled(&words, 32, |out| out.extend([b'x'; 32]));
        self.connection.send("bare", &add).await.iter().all(Result::is_ok)
    }
}

/// Measures plain `XADD`s to temporary streams: a throughput to compare the run with.
fn ceiling(target: &Target, redis: &Redis, config: &Config, shards: u32) -> anyhow::Result<Ceiling> {
    let name = target.name();
    let keys: Vec<_> = (0..shards)
        .map(|shard| format!("{{{name}:{shard}}}:bare"))
        .collect();
    let connection = redis.connection()?;

    // These commands delete the streams after the measurement. They are built now, since `keys` is moved
    // below.
    let mut unlink = Batch::with_capacity(keys.len());
    for key in &keys {
        unlink.push_filled(&[b"UNLINK"], key.len(), |out| out.extend(key.as_bytes()));
    }

    let entries = Entries {
        connection: connection.clone(),
        keys,
    };
    let label = Label::new("server", "bare XADD on the same server");
    let ceiling = binkit::alone(config, label, entries);

    for unlinked in target.block_on(connection.send("bare", &unlink)) {
        unlinked?;
    }
    ceiling
}
