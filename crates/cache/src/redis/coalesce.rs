//! Lets concurrent reads share one `MGET`, which saves work on the server and in this process.
//!
//! A [`Coalescer`](backends::__private::redis::Coalescer) collects the keys, and this file reads them. On a
//! cluster, they lie in different slots, so they are sent as a pipeline of `GET`s. That is also the fallback
//! for a server that refuses `MGET`.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use ::redis::{RedisError, Value};
use backends::{
    __private::redis::{Batch, KeyedCommand, RedisConnection, Reply, RequestGuard, SharedCall},
    Error, Result,
};
use tokio::sync::oneshot;

use super::call::driver_error;

/// A read of many keys in one round trip.
pub(super) struct SharedRead {
    connection: RedisConnection,
    /// Shared by all reads of a store. Cleared for good once the server has refused `MGET`.
    uses_mget: Arc<AtomicBool>,
}

impl SharedCall for SharedRead {
    type Output = Result<Value>;
    const MAX_KEYS: usize = 128;

    async fn send(self, keys: &[&[u8]]) -> Vec<Result<Value>> {
        if !self.uses_mget.load(Relaxed) {
            return self.get_each(keys).await;
        }

        match self.mget(keys).await {
            Some(Ok(Value::Array(values))) if values.len() == keys.len() => {
                return values.into_iter().map(Ok).collect();
            }
            // The connection has failed or timed out, as it would have for each key alone.
            Some(Err(error)) if server_code(&error).is_none() => {
                return keys.iter().map(|_| Err(error.clone())).collect();
            }
            Some(Err(error)) if is_permanent(&error) => self.uses_mget.store(false, Relaxed),
            // Any other refusal, or a reply of an unexpected form, affects only this read.
            _ => {}
        }

        // The server has refused the command, perhaps because of only one of its keys.
        self.get_each(keys).await
    }
}

impl SharedRead {
    /// Adds `key` to a read that has not been sent yet. Unlike the store, this is not generic, so it is compiled once.
    pub(super) fn join(
        guard: &RequestGuard<'_, Self>,
        key: &[u8],
        connection: RedisConnection,
        uses_mget: &Arc<AtomicBool>,
    ) -> oneshot::Receiver<Result<Value>> {
        let new_read = || Self {
            connection,
            uses_mget: Arc::clone(uses_mget),
        };

        // The predicate accepts every waiting command, since any two reads can share one.
        guard.join(key, |_| true, new_read)
    }

    /// Returns the reply to one `MGET`, or `None` if there are no keys.
    async fn mget(&self, keys: &[&[u8]]) -> Option<Result<Value>> {
        let (first_key, other_keys) = keys.split_first()?;
        let mut mget = KeyedCommand::new(["MGET"]);
        for key in other_keys {
            mget.arg(key);
        }

        // The batch inserts the first key before the others.
        let mut batch = Batch::with_capacity(1);
        batch.push_keyed(&mget, first_key);

        let reply = self.connection.send("get", &batch).await.pop()?;
        Some(reply.map(Reply::into_value))
    }

    async fn get_each(&self, keys: &[&[u8]]) -> Vec<Result<Value>> {
        let get = KeyedCommand::new(["GET"]);
        let mut batch = Batch::with_capacity(keys.len());
        for key in keys {
            batch.push_keyed(&get, key);
        }

        let replies = self.connection.send("get", &batch).await;
        replies
            .into_iter()
            .map(|reply| reply.map(Reply::into_value))
            .collect()
    }
}

/// Returns the code of an error that the server has replied, such as `NOPERM`.
fn server_code(error: &Error) -> Option<&str> {
    driver_error(error).and_then(RedisError::code)
}

/// Returns whether `MGET` will keep failing: the user may not run it, or a proxy does not support it.
fn is_permanent(error: &Error) -> bool {
    matches!(server_code(error), Some("NOPERM" | "CROSSSLOT" | "ERR"))
}
