//! Runs the Lua scripts of a [`RedisStore`]. A script is called by its hash, and sent as text if the server
//! does not know it.

use ::redis::{Cmd, RedisError, Value};
use backends::{
    __private::redis::{
        Batch, Eval, RedisConnection, Wait, by_hash_then_text, is_unknown_script, redis_error,
        with_few_redirects,
    },
    Error, ErrorKind, Result,
};

use super::{
    RedisStore,
    script::{self, Script},
};
use crate::Acks;

impl<K, V, C> RedisStore<K, V, C> {
    /// Returns the connection for the commands of a read. It gives up early on a stuck cluster slot, because a read
    /// can go to the database instead.
    pub(super) fn read_connection(&self) -> Result<RedisConnection> {
        self.redis.connection().map(with_few_redirects)
    }

    /// Returns the time for a script; 0 selects the clock of the server.
    fn time_argument(&self) -> u64 {
        if self.overrides_server_clock {
            (self.clock)()
        } else {
            0
        }
    }

    fn script_command(&self, eval: Eval, script: Script, key: &[u8], arguments: impl Fn(&mut Cmd)) -> Cmd {
        let [name, source] = eval.words(&self.script_hashes[script as usize], script.text());
        script::command(name, source, key, self.time_argument(), arguments)
    }

    /// Runs `script` on `key`. `arguments` appends the script's own arguments.
    pub(super) async fn run(
        &self,
        script: Script,
        key: &[u8],
        arguments: impl Fn(&mut Cmd) + Send + Sync,
    ) -> Result<Value> {
        let arguments = &arguments;
        by_hash_then_text(|eval| async move {
            let mut connection = match script {
                Script::Lease | Script::Fill | Script::Touch => self.read_connection()?,
                // A release runs in the background. If it gave up, later reads would wait for the lease to expire.
                Script::Release | Script::Renew | Script::Invalidate | Script::Put => {
                    self.redis.connection()?
                }
            };
            let command = self.script_command(eval, script, key, arguments);
            let reply = command.query_async::<Value>(&mut connection).await;
            reply.map_err(|error| redis_error(self.redis.backend(), script.op(), error))
        })
        .await
    }

    /// Runs `script` on each of `keys`, in one round trip for each server.
    pub(super) async fn run_each(
        &self,
        script: Script,
        keys: &[Vec<u8>],
        arguments: impl Fn(&mut Cmd) + Send + Sync,
    ) -> Result<()> {
        let connection = self.redis.connection()?;

        let mut by_hash = Batch::with_capacity(keys.len());
        for key in keys {
            by_hash.push(&self.script_command(Eval::ByHash, script, key, &arguments));
        }
        let replies = connection.send(script.op(), &by_hash).await;

        // A server that does not have the script receives its text.
        let mut by_text = Batch::default();
        for (key, reply) in keys.iter().zip(replies) {
            match reply {
                Ok(_) => {}
                Err(error) if is_unknown_script(&error) => {
                    by_text.push(&self.script_command(Eval::ByText, script, key, &arguments));
                }
                Err(error) => return Err(error),
            }
        }

        for reply in connection.send(script.op(), &by_text).await {
            reply?;
        }
        Ok(())
    }

    /// Runs `script` on `key`, and then waits for replicas or disks.
    pub(super) async fn run_durably(
        &self,
        script: Script,
        key: &[u8],
        arguments: impl Fn(&mut Cmd) + Send + Sync,
        wait: Wait,
    ) -> Result<Acks> {
        let arguments = &arguments;
        let acknowledged = by_hash_then_text(|eval| async move {
            let command = self.script_command(eval, script, key, arguments);
            self.redis.durable(script.op(), &command, wait).await
        })
        .await?;

        Ok(Acks::new(acknowledged.replicas, acknowledged.fsynced))
    }

    #[cold]
    pub(super) fn unexpected_reply(&self, op: &'static str, reply: &Value) -> Error {
        // Do not print the content, which may be a cached value.
        let description = match reply {
            Value::Nil => "nil",
            Value::Int(_) => "an integer",
            Value::Array(_) => "an array",
            _ => "a value of another type",
        };

        Error::new(
            ErrorKind::Corrupt,
            self.redis.backend(),
            op,
            format!("unexpected reply from the server: {description}"),
        )
    }
}

/// Returns the error of the `redis` crate that has caused `error`, if there is one.
pub(super) fn driver_error(error: &Error) -> Option<&RedisError> {
    error.cause()?.downcast_ref()
}
