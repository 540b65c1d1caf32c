//! Lua scripts, which are called by their hashes.

use redis::{Cmd, ToRedisArgs, Value};

use super::{
    Redis,
    eval::{Eval, by_hash_then_text},
    redis_error,
};
use crate::Result;

/// A Lua script that the server runs atomically.
///
/// Calls send only the script's hash. The source is sent only if the server has not cached the script.
#[derive(Clone, Debug)]
pub struct Script {
    op: &'static str,
    text: &'static str,
    hash: Box<str>,
}

impl Script {
    /// Creates a script from its Lua source. `op` names the operation in errors.
    #[must_use]
    pub fn new(op: &'static str, text: &'static str) -> Self {
        Self {
            op,
            text,
            hash: redis::Script::new(text).get_hash().into(),
        }
    }

    /// Builds the `EVALSHA` command for this script, for example to add to a [`Batch`](super::Batch). If the
    /// server has not cached the script, the command fails with an error for which
    /// [`is_unknown_script`](super::is_unknown_script) returns `true`.
    #[must_use]
    pub fn by_hash(&self, keys: &[impl ToRedisArgs], arguments: &impl ToRedisArgs) -> Cmd {
        self.command(Eval::ByHash, keys, arguments)
    }

    /// Runs the script. All keys must be in one slot.
    ///
    /// # Errors
    ///
    /// Returns [`Unavailable`](crate::ErrorKind::Unavailable), [`Timeout`](crate::ErrorKind::Timeout) or
    /// [`Closed`](crate::ErrorKind::Closed) if the request fails, and [`Config`](crate::ErrorKind::Config) if
    /// the script itself fails.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have run the script.
    pub async fn run(
        &self,
        redis: &Redis,
        keys: &[impl ToRedisArgs + Sync],
        arguments: &(impl ToRedisArgs + Sync),
    ) -> Result<Value> {
        by_hash_then_text(|eval| async move {
            let mut connection = redis.connection()?;
            let command = self.command(eval, keys, arguments);
            let reply = command.query_async::<Value>(&mut connection).await;
            reply.map_err(|error| redis_error(redis.backend(), self.op, error))
        })
        .await
    }

    fn command(&self, eval: Eval, keys: &[impl ToRedisArgs], arguments: &impl ToRedisArgs) -> Cmd {
        let [name, script] = eval.words(&self.hash, self.text);
        let mut command = redis::cmd(name);
        command.arg(script).arg(keys.len()).arg(keys).arg(arguments);
        command
    }
}
