//! Runs the benchmark on a Redis server or a cluster. The report compares it with a *ceiling*: the throughput
//! of bare `XADD`s on the same server.

use std::sync::Arc;

use backends::{
    Redis,
    redis_1::{Batch, RedisConnection},
};
use bench::{ExitStatus, Label, Rng};
use binkit::{Ceiling, Part, servers};
use cqrs::RedisStore;

use crate::run::RunSettings;

pub(crate) fn drive(settings: &RunSettings<'_>) -> anyhow::Result<ExitStatus> {
    let shop = &settings.args.shop;
    let runtime = &settings.runtime;
    let config = shop.backend.config(shop.url.as_deref())?;
    let redis = Arc::new(runtime.block_on(Redis::connect(&config))?);
    let name = servers::run_name("cqrs");
    let ceiling = ceiling(settings, &redis, &name)?;
    let store = runtime.block_on(RedisStore::open_with_shards(redis, &name, shop.shards))?;
    let memory = || runtime.block_on(servers::memory(&config));
    let status = settings.measure_stored(store.clone(), ceiling, &memory);

    // The store is removed after a failed run, too.
    runtime.block_on(store.remove())?;
    status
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
fn ceiling(settings: &RunSettings<'_>, redis: &Redis, name: &str) -> anyhow::Result<Ceiling> {
    let keys: Vec<_> = (0..settings.args.shop.shards)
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
    let ceiling = binkit::alone(
        &settings.config,
        Label::new("server", "bare XADD on the same server"),
        entries,
    );

    for unlinked in settings.runtime.block_on(connection.send("bare", &unlink)) {
        unlinked?;
    }
    ceiling
}
