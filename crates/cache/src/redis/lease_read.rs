//! Reads that take the *lease* of a missing key, the right to fill it. That saves a miss one round trip.
//!
//! The command is `SET .. NX GET`, with a value that holds only the lease. On a hit it writes nothing, and costs the
//! server as much as a `GET`; a script would cost several times that. It cannot read the clock of the server, so
//! the lease ends with the expiry of the key.
//!
//! The read is a plain one in two cases: if it can share an `MGET` while few reads miss, and for a while after the
//! server has refused the command, as it does when it is full or takes no writes.

use std::{
    sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use ::redis::{Cmd, Value};
use backends::{
    __private::redis::{RedisConnection, redis_error},
    Result,
};

use super::{RedisStore, millis_rounded_up, script::is_wrong_type};
use crate::{backend::LeaseToken, envelope};

/// For how long reads take no lease after a refusal, in milliseconds.
const PAUSE_MS: u64 = 10_000;
/// A miss adds this to the score, and a hit subtracts 1. So the score rises if more than a fifth of the reads miss.
const MISS_SCORE: u8 = 4;
const MAX_SCORE: u8 = 32;

/// The lease that a read is to take.
pub(crate) struct ReadLease<'a> {
    pub(crate) token: LeaseToken,
    pub(crate) ttl: Duration,
    /// Set while the server may hold the lease. After a successful read, it tells whether the lease was granted.
    pub(crate) may_be_held: &'a mut bool,
}

/// What a store has learnt about its reads.
#[derive(Default)]
pub(super) struct LeaseReads {
    miss_score: AtomicU8,
    /// When the server last refused the command, in milliseconds since 1970.
    refused_at: AtomicU64,
}

impl LeaseReads {
    /// Whether a read should take the lease. `could_share` tells that it would otherwise share an `MGET`.
    pub(super) fn should_lease(&self, could_share: bool, now: impl FnOnce() -> u64) -> bool {
        if could_share && self.miss_score.load(Relaxed) < MAX_SCORE / 2 {
            return false;
        }

        let refused_at = self.refused_at.load(Relaxed);
        refused_at == 0 || now().abs_diff(refused_at) >= PAUSE_MS
    }

    pub(super) fn record(&self, reply: &Result<Value>) {
        let score = self.miss_score.load(Relaxed);
        let next = match reply {
            Ok(Value::Nil) => (score + MISS_SCORE).min(MAX_SCORE),
            _ => score.saturating_sub(1),
        };

        // While all reads hit, none writes to this memory, which all threads share.
        if next != score {
            self.miss_score.store(next, Relaxed);
        }
    }
}

impl<K, V, C> RedisStore<K, V, C> {
    /// Reads the key `name`, and takes its lease if it does not exist. Returns the reply that a `GET` would have, or
    /// `None` if the server refuses the command.
    pub(super) async fn send_lease_read(
        &self,
        connection: &mut RedisConnection,
        name: &[u8],
        lease: ReadLease<'_>,
    ) -> Option<Result<Value>> {
        let mut set = Cmd::new();
        set.arg("SET")
            .arg(name)
            .arg(&envelope::bare_lease(lease.token)[..]);
        set.arg("NX")
            .arg("GET")
            .arg("PX")
            .arg(millis_rounded_up(lease.ttl));

        *lease.may_be_held = true;
        let reply = set.query_async::<Value>(connection).await;

        // Only the errors that a server has replied have a code.
        let is_refused = reply.as_ref().is_err_and(|error| error.code().is_some());
        *lease.may_be_held = !is_refused && matches!(reply, Ok(Value::Nil) | Err(_));

        if is_refused && !reply.as_ref().is_err_and(is_wrong_type) {
            self.lease_reads.refused_at.store((self.clock)(), Relaxed);
            return None;
        }
        Some(reply.map_err(|error| redis_error(self.redis.backend(), "get", error)))
    }
}
