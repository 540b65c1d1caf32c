//! Lua scripts, which are called by their hashes.

use redis::{Cmd, ToRedisArgs, Value};

use super::{Redis, is_unknown_script, redis_error};
use crate::Result;

/// A Lua script that a server runs as one atomic step.
///
/// It is called by its hash. The text is sent only to servers that do not know the script.
#[derive(Clone, Debug)]
pub struct Script {
    op: &'static str,
    text: &'static str,
    hash: Box<str>,
}

impl Script {
    /// A script with this text. `op` is used in errors.
    #[must_use]
    pub fn new(op: &'static str, text: &'static str) -> Self {
        Self {
            op,
            text,
            hash: redis::Script::new(text).get_hash().into(),
        }
    }

    /// The call by hash, for example for a [`Batch`](super::Batch). If the server does not know the script,
    /// [`is_unknown_script`] returns true for the error.
    #[must_use]
    pub fn by_hash(&self, keys: &[impl ToRedisArgs], arguments: &impl ToRedisArgs) -> Cmd {
        call("EVALSHA", &self.hash, keys, arguments)
    }

    /// Runs the script. All keys must be in one slot.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](crate::ErrorKind::Unavailable), [`Timeout`](crate::ErrorKind::Timeout) or
    /// [`Closed`](crate::ErrorKind::Closed); [`Invalid`](crate::ErrorKind::Invalid) if the script fails.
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
        let mut connection = redis.connection()?;
        let mut send = async |command: Cmd| {
            let reply = command.query_async::<Value>(&mut connection).await;
            reply.map_err(|error| redis_error(redis.backend(), self.op, error))
        };

        // `EVAL` also stores the script on the server, so later calls by hash succeed.
        match send(self.by_hash(keys, arguments)).await {
            Err(error) if is_unknown_script(&error) => send(call("EVAL", self.text, keys, arguments)).await,
            reply => reply,
        }
    }
}

fn call(name: &str, script: &str, keys: &[impl ToRedisArgs], arguments: &impl ToRedisArgs) -> Cmd {
    let mut command = Cmd::new();
    command
        .arg(name)
        .arg(script)
        .arg(keys.len())
        .arg(keys)
        .arg(arguments);

    command
}
