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

use backends::__private::redis::{Batch, KeyedCommand, RedisConnection, Reply};
use clock::{Clock as _, WallClock};
use parking_lot::Mutex;

/// The number of keys of a probe. With two servers, all of them land on the same one with a probability of
/// 2^-31.
const KEY_COUNT: usize = 32;
/// When the keys expire that the script did not reach, in milliseconds.
const KEY_TTL_MS: u64 = 10_000;
/// How long a result is used, in microseconds. A proxy may get more servers.
const PROBE_INTERVAL_MICROS: u64 = 60_000_000;

/// Deletes its keys, and returns how many of them existed.
const DELETE_KEYS: &str = "return { redis.call('DEL', unpack(KEYS)) }";

/// Remembers the result of the latest probe.
#[derive(Debug, Default)]
pub(super) struct Probe {
    latest: Mutex<Option<ProbeResult>>,
}

#[derive(Clone, Copy, Debug)]
struct ProbeResult {
    is_one_server: bool,
    /// When the probe began, in microseconds.
    started_at: u64,
}

impl Probe {
    /// Whether one script reaches all keys that begin with `prefix`. Runs a probe first if one is due.
    pub(super) async fn is_one_server(&self, connection: &RedisConnection, prefix: &[u8]) -> bool {
        match self.fresh_result_or_claim() {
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
        if let Some(is_one_server) = self.fresh_result_or_claim() {
            return is_one_server;
        }

        let probe = Arc::clone(self);
        let connection = connection.clone();
        let prefix = prefix.to_vec();
        tokio::spawn(async move { probe.run(&connection, &prefix).await });
        false
    }

    /// The latest result if it is fresh. `None` gives the caller the duty to run a probe. Until that ends,
    /// other callers get the previous result, or `false` if there is none.
    fn fresh_result_or_claim(&self) -> Option<bool> {
        let now = WallClock.now().as_micros();
        let mut latest = self.latest.lock();

        if let Some(result) = *latest
            && now.abs_diff(result.started_at) < PROBE_INTERVAL_MICROS
        {
            return Some(result.is_one_server);
        }

        // The new start time makes the previous result fresh again, so that no other caller starts a probe.
        *latest = Some(ProbeResult {
            is_one_server: latest.is_some_and(|result| result.is_one_server),
            started_at: now,
        });
        None
    }

    async fn run(&self, connection: &RedisConnection, prefix: &[u8]) -> bool {
        let is_one_server = script_finds_all_keys(connection, prefix).await;
        if let Some(latest) = &mut *self.latest.lock() {
            latest.is_one_server = is_one_server;
        }
        is_one_server
    }
}

/// Writes random keys one by one, and returns whether one script finds them all. This needs no further
/// permissions.
async fn script_finds_all_keys(connection: &RedisConnection, prefix: &[u8]) -> bool {
    let random = RandomState::new();
    let keys: [Vec<u8>; KEY_COUNT] = std::array::from_fn(|index| {
        // A proxy may hash only the part in braces, so that part is random.
        let name = format!("{{{:016x}}}probe", random.hash_one(index));
        [prefix, name.as_bytes()].concat()
    });

    let mut batch = Batch::with_capacity(KEY_COUNT + 1);
    let mut set = KeyedCommand::new(["SET"]);
    set.arg("1").arg("PX").number(KEY_TTL_MS);

    for key in &keys {
        batch.push_keyed(&set, key);
    }

    let mut delete = KeyedCommand::new(["EVAL", DELETE_KEYS, &KEY_COUNT.to_string()]);
    for key in &keys[1..] {
        delete.arg(key);
    }

    // The batch inserts the first key before the others.
    batch.push_keyed(&delete, &keys[0]);

    let reply = connection.send("acquire", &batch).await.pop();
    matches!(reply, Some(Ok(Reply::Integers(deleted))) if deleted[..] == [KEY_COUNT as i64])
}
