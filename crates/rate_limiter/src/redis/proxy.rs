//! Tells a single server from a proxy that spreads keys over several, such as twemproxy.
//!
//! Such a proxy sends a script to the server of its first key. The other keys would get a second state there,
//! and so a second quota.

use std::hash::{BuildHasher, RandomState};

use backends::redis_1::{Batch, KeyedCommand, RedisConnection, Reply};
use clock::{Clock as _, WallClock};
use parking_lot::Mutex;

/// The number of keys of a probe. Over two servers, all of them are on one in one of 2^31 probes.
const KEYS: usize = 32;
/// When the keys expire that the script did not reach, in milliseconds.
const TTL: u64 = 10_000;
/// How long a result is used, in microseconds. A proxy may get more servers.
const INTERVAL: u64 = 60_000_000;

const COUNT_KEYS: &str = "return { redis.call('DEL', unpack(KEYS)) }";

/// The result of the latest probe, and when that began.
#[derive(Debug, Default)]
pub(super) struct Probe(Mutex<Option<(bool, u64)>>);

impl Probe {
    /// Whether one script reaches all keys that begin with `prefix`; `false` while that is not known.
    pub(super) async fn is_one_server(&self, connection: &RedisConnection, prefix: &[u8]) -> bool {
        let now = WallClock.now().as_micros();
        match &mut *self.0.lock() {
            Some((is_one, at)) if now.abs_diff(*at) < INTERVAL => return *is_one,
            // Concurrent calls do not wait for this probe.
            Some((_, at)) => *at = now,
            latest => *latest = Some((false, now)),
        }

        let is_one = run(connection, prefix).await;
        *self.0.lock() = Some((is_one, now));
        is_one
    }
}

/// Writes random keys one by one, and counts how many of them a script finds. This needs no further
/// permissions.
async fn run(connection: &RedisConnection, prefix: &[u8]) -> bool {
    let random = RandomState::new();
    let name = |number| {
        [
            prefix,
            format!("{{{:016x}}}probe", random.hash_one(number)).as_bytes(),
        ]
        .concat()
    };

    let keys: [Vec<u8>; KEYS] = std::array::from_fn(name);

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
