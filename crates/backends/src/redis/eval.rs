//! The rule for calls of Lua scripts: by hash, then by text.
//!
//! A server that does not know a hash has executed nothing, so the call is safe to repeat. The repetition
//! uses `EVAL`, which also stores the script. `SCRIPT LOAD` would need another permission, and a proxy may
//! close the connection at it.

use super::{Batch, RedisConnection, Reply, is_unknown_script};
use crate::Result;

/// Whether a script call sends the script's hash or its source.
#[derive(Clone, Copy, Debug)]
pub enum Eval {
    /// Sends the hash with `EVALSHA`, which fails if the server has not cached the script.
    ByHash,
    /// Sends the source with `EVAL`.
    ByText,
}

impl Eval {
    /// Returns the first two words of the command that runs a script: `EVALSHA` and the script's `hash`, or
    /// `EVAL` and its source `text`.
    #[inline]
    #[must_use]
    pub const fn words<'a>(self, hash: &'a str, text: &'a str) -> [&'a str; 2] {
        match self {
            Self::ByHash => ["EVALSHA", hash],
            Self::ByText => ["EVAL", text],
        }
    }
}

/// Runs `call` with the script's hash, and again with its source if the server has not cached the script.
///
/// # Errors
///
/// Returns the error from the last call.
///
/// # Cancel safety
///
/// Cancel safe if `call` is.
pub async fn by_hash_then_text<T, F>(call: impl Fn(Eval) -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    match call(Eval::ByHash).await {
        Err(error) if is_unknown_script(&error) => {}
        result => return result,
    }

    call(Eval::ByText).await
}

/// Returns the indices of the replies that failed because the server has not cached the script.
#[must_use]
pub fn unknown_script_indices(replies: &[Result<Reply>]) -> Vec<usize> {
    (0..replies.len())
        .filter(|index| replies[*index].as_ref().is_err_and(is_unknown_script))
        .collect()
}

/// Resends failed commands, and overwrites their earlier results in `replies`.
///
/// `batch` holds only the commands to resend. For each of them, `indices` gives the position in `replies` to
/// overwrite. `op` names the operation in errors.
///
/// # Panics
///
/// Panics if an index is outside of `replies`.
///
/// # Cancel safety
///
/// If the future is dropped, any of the commands may have run.
pub async fn resend(
    connection: &RedisConnection,
    op: &'static str,
    batch: &Batch,
    indices: &[usize],
    replies: &mut [Result<Reply>],
) {
    let new_replies = connection.send(op, batch).await;
    for (index, reply) in indices.iter().zip(new_replies) {
        replies[*index] = reply;
    }
}
