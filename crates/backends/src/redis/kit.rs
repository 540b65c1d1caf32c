//! Helpers for this workspace's Redis stores, to combine concurrent requests, run scripts in batches and parse
//! replies.

use std::sync::atomic::Ordering;

use redis::{ToRedisArgs, Value};
use tokio::runtime::{Handle, Id};

pub use super::{
    Acknowledged, Batch, Integers, KeyedCommand, RedisConnection, Reply, Script, Wait,
    coalesce::{Coalescer, RequestGuard, SharedCall},
    eval::{Eval, by_hash_then_text, resend, unknown_script_indices},
    is_slot_moving, is_unknown_script, redis_error,
    writes::leave_replica,
};
use super::{Keys, Redis, cluster::Redirects, connection::Server};
use crate::{BoxFuture, Result};

/// The check of [`Backend::choose`](crate::Backend::choose), for the constructors that take a connection. It fails with
/// [`Config`](crate::ErrorKind::Config) if the server would lose `what`. Cancel safe.
pub fn check_permanent_keys<'a>(redis: &'a Redis, what: &'a str) -> BoxFuture<'a, Result<()>> {
    Box::pin(redis.check_durable(what, Keys::Permanent))
}

/// Like [`check_permanent_keys`], for a pattern whose keys have a time to live. It also fails under the `volatile-*`
/// policies, which evict such keys. Cancel safe.
pub fn check_expiring_keys<'a>(redis: &'a Redis, what: &'a str) -> BoxFuture<'a, Result<()>> {
    Box::pin(redis.check_durable(what, Keys::Expiring))
}

/// Runs a script once for each entry in `calls`, in one round trip. Each entry holds the keys and arguments for
/// one run. `op` names the operation in errors.
///
/// # Errors
///
/// Returns the error from the first call that failed.
///
/// # Cancel safety
///
/// If the future is dropped, any of the calls may have run.
pub async fn run_each(
    redis: &Redis,
    op: &'static str,
    script: &Script,
    calls: &[(Vec<&str>, impl ToRedisArgs + Sync)],
) -> Result<Vec<Value>> {
    let mut batch = Batch::with_capacity(calls.len());
    for (keys, arguments) in calls {
        batch.push(&script.by_hash(keys, arguments));
    }

    let replies = redis.connection()?.send(op, &batch).await;
    let mut values = Vec::with_capacity(calls.len());
    for (reply, (keys, arguments)) in replies.into_iter().zip(calls) {
        values.push(match reply {
            // Sends the text of the script, which is needed once for each server.
            Err(error) if is_unknown_script(&error) => script.run(redis, keys, arguments).await?,
            reply => reply?.into_value(),
        });
    }

    Ok(values)
}

/// Makes single commands give up on a stuck cluster slot after as few redirects as a batch, instead of at their
/// timeout. This affects only the returned handle and its clones.
#[inline]
#[must_use]
pub fn with_few_redirects(mut connection: RedisConnection) -> RedisConnection {
    connection.max_redirects = Redirects::FEW;
    connection
}

/// Returns a counter that increases whenever the connection learns that slots have moved to another master. It
/// is always 0 on a single server.
#[must_use]
pub fn slot_map_epoch(connection: &RedisConnection) -> u64 {
    match connection.server() {
        Server::Single(_) => 0,
        Server::Cluster(cluster) => cluster.epoch(),
    }
}

/// Identifies the sockets on which the caller's requests travel.
///
/// If it is the same before one request and after another, and both are for the same slot, then both were answered on
/// the same socket. It changes with every reconnect, redirect and change of the slot map, and never changes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Routing {
    /// Each runtime has its own sockets, which may lead to different servers during a failover.
    runtime: Option<Id>,
    changes: u64,
}

impl Routing {
    /// Returns the routing of `connection` on the current runtime.
    #[must_use]
    pub fn of(connection: &RedisConnection) -> Self {
        let settings = match connection.server() {
            Server::Single(node) => &node.settings,
            Server::Cluster(cluster) => &cluster.settings,
        };

        Self {
            runtime: Handle::try_current().ok().map(|handle| handle.id()),
            changes: settings.reroutes.load(Ordering::SeqCst) + slot_map_epoch(connection),
        }
    }
}

/// Returns the reply as a non-negative integer, or `None` if it is anything else.
#[must_use]
pub fn number(reply: &Value) -> Option<u64> {
    let Value::Int(number) = reply else { return None };
    u64::try_from(*number).ok()
}

/// Returns the reply as an array of non-negative integers, or `None` if it is anything else.
#[must_use]
pub fn numbers(reply: &Value) -> Option<Vec<u64>> {
    let Value::Array(numbers) = reply else { return None };
    numbers.iter().map(number).collect()
}

/// Returns the reply as a string, or `None` if it is not a bulk string with valid UTF-8.
#[inline]
#[must_use]
pub fn text(reply: &Value) -> Option<&str> {
    let Value::BulkString(text) = reply else {
        return None;
    };
    str::from_utf8(text).ok()
}
