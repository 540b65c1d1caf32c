//! Distinguishes a single Redis server from a proxy that spreads keys over several, such as twemproxy.
//!
//! Such a proxy sends a script to the server of its first key. The other keys would get a second state there,
//! and so a second quota.
//!
//! A *probe* writes some random keys one by one, and then lets one script delete them. Only on a single
//! server does the script find them all.

use std::{
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use backends::redis_1::{Batch, KeyedCommand, RedisConnection, Reply};
use clock::{Clock as _, WallClock};
use parking_lot::Mutex;

/// The number of keys of a probe. With two servers, all of them land on the same one with a probability of
/// 2^-31.
const KEYS: usize = 32;
/// When the keys expire that the script did not reach, in milliseconds.
const TTL: u64 = 10_000;
/// How long a result is used, in microseconds. A proxy may get more servers.
const INTERVAL: u64 = 60_000_000;

/// Deletes its keys, and returns how many of them existed.
const COUNT_KEYS: &str = "return { redis.call('DEL', unpack(KEYS)) }";

/// Remembers the result of the latest probe.
#[derive(Debug, Default)]
pub(super) struct Probe(Mutex<Option<Latest>>);

#[derive(Clone, Copy, Debug)]
struct Latest {
    is_one_server: bool,
    /// When the probe began, in microseconds.
    began: u64,
}

impl Probe {
    /// Whether one script reaches all keys that begin with `prefix`. Runs a probe first if one is due.
    pub(super) async fn is_one_server(&self, connection: &RedisConnection, prefix: &[u8]) -> bool {
        match self.result_or_begin() {
            Some(is_one_server) => is_one_server,
            None => self.run(connection, prefix).await,
        }
    }

    /// Whether the latest probe has found one server. If a probe is due, it runs in the background, so that
    /// the caller is not delayed, and the result is `false`.
    pub(super) fn is_known_as_one_server(
        self: &Arc<Self>,
        connection: &RedisConnection,
        prefix: &[u8],
    ) -> bool {
        if let Some(is_one_server) = self.result_or_begin() {
            return is_one_server;
        }

        let probe = Arc::clone(self);
        let connection = connection.clone();
        let prefix = prefix.to_vec();
        tokio::spawn(async move { probe.run(&connection, &prefix).await });
        false
    }

    /// The latest result, or `None` if the caller has to run a probe. Until that ends, other callers get the
    /// previous result, or `false` if there is none.
    fn result_or_begin(&self) -> Option<bool> {
        let now = WallClock.now().as_micros();

        match &mut *self.0.lock() {
            Some(latest) if now.abs_diff(latest.began) < INTERVAL => return Some(latest.is_one_server),
            Some(latest) => latest.began = now,
            latest @ None => {
                *latest = Some(Latest {
                    is_one_server: false,
                    began: now,
                });
            }
        }
        None
    }

    async fn run(&self, connection: &RedisConnection, prefix: &[u8]) -> bool {
        let is_one_server = script_finds_all_keys(connection, prefix).await;
        if let Some(latest) = &mut *self.0.lock() {
            latest.is_one_server = is_one_server;
        }
        is_one_server
    }
}

/// Writes random keys one by one, and counts how many of them a script finds. This needs no further
/// permissions.
async fn script_finds_all_keys(connection: &RedisConnection, prefix: &[u8]) -> bool {
    let random = RandomState::new();
    let keys: [Vec<u8>; KEYS] = std::array::from_fn(|index| {
        let name = format!("{{{:016x}}}probe", random.hash_one(index));
        [prefix, name.as_bytes()].concat()
    });

    let mut batch = Batch::with_capacity(KEYS + 1);
    let mut set = KeyedCommand::new(["SET"]);
    set.arg("1").arg("PX").number(TTL);

    for key in &keys {
        batch.push_keyed(&set, key);
    }

    let mut count = KeyedCommand::new(["EVAL", COUNT_KEYS, &KEYS.to_string()]);
    for key in &keys[1..] {
        count.arg(key);
    }

    batch.push_keyed(&count, &keys[0]);

    let found = connection.send("acquire", &batch).await.pop();
    matches!(found, Some(Ok(Reply::Integers(found))) if found[..] == [KEYS as i64])
}
