//! The state that the clones of a `RedisStore` share, and how it sends commands and scripts. In every method,
//! `op` names the operation in errors.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use ::redis::{Cmd, FromRedisValue, Value, cmd};
use backends::{
    __private::redis::{Batch, Reply, Script},
    Error, ErrorKind, Redis, Result,
};

use super::keys::Keys;
use crate::{Key, Numbering, rewind::SpareNumbers};

pub(super) struct Client {
    pub(super) redis: Arc<Redis>,
    pub(super) keys: Keys,
    pub(super) numbering: Numbering,
    pub(super) scripts: Scripts,
    /// The highest number that this process has taken.
    pub(super) last_number: AtomicU64,
    pub(super) spare_numbers: SpareNumbers,
    is_closed: AtomicBool,
}

/// The Lua scripts. Each file begins with its arguments and its reply.
pub(super) struct Scripts {
    pub(super) put: Script,
    pub(super) change: Script,
    pub(super) free: Script,
    pub(super) remove: Script,
    pub(super) release: Script,
    pub(super) request: Script,
    pub(super) clicks: Script,
}

impl Client {
    /// Opens the store `name`. Reads the secret `Key` by which numbers are scattered into codes, and creates
    /// it for a new store.
    pub(super) async fn open(redis: Arc<Redis>, name: &str) -> Result<Self> {
        let scripts = Scripts {
            put: Script::new("create", include_str!("put.lua")),
            change: Script::new("change", include_str!("change.lua")),
            free: Script::new("free", include_str!("free.lua")),
            remove: Script::new("remove", include_str!("remove.lua")),
            release: Script::new("remove", include_str!("release.lua")),
            request: Script::new("create", include_str!("request.lua")),
            clicks: Script::new("add clicks", include_str!("clicks.lua")),
        };
        let mut client = Self {
            redis,
            keys: Keys { name: name.into() },
            // A placeholder until the key is read below, which needs this client.
            numbering: Numbering::Sequential,
            scripts,
            last_number: AtomicU64::new(0),
            spare_numbers: SpareNumbers::new(),
            is_closed: AtomicBool::new(false),
        };

        let settings = client.keys.settings();
        let new_key = Key::random().to_bytes();
        // `HSETNX` stores the new key only if there is none. `HGET` then returns the one that all processes
        // use.
        let commands = [
            cmd("HSETNX").arg(&settings).arg("key").arg(&new_key[..]).take(),
            cmd("HGET").arg(&settings).arg("key").take(),
        ];
        let [_, key] = client.send("open", commands).await?;

        let key: Vec<u8> = client.decode("open", key)?;
        let key = key.try_into().map_err(|_| client.bad_reply("open"))?;
        client.numbering = Numbering::Scattered(Key::from_bytes(key));
        Ok(client)
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    pub(super) fn check_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(Error::new(
                ErrorKind::Closed,
                self.redis.backend(),
                op,
                "the store was closed",
            ));
        }
        Ok(())
    }

    /// Sends a fixed number of commands in one round trip.
    pub(super) async fn send<const N: usize>(
        &self,
        op: &'static str,
        commands: [Cmd; N],
    ) -> Result<[Value; N]> {
        let replies = self.send_all(op, &commands).await?;
        replies.try_into().map_err(|_| self.bad_reply(op))
    }

    /// Sends any number of commands in one round trip. They may go to different nodes of a cluster.
    pub(super) async fn send_all(&self, op: &'static str, commands: &[Cmd]) -> Result<Vec<Value>> {
        self.check_open(op)?;

        let mut batch = Batch::with_capacity(commands.len());
        for command in commands {
            batch.push(command);
        }

        let replies = self.redis.connection()?.send(op, &batch).await;
        replies
            .into_iter()
            .map(|reply| reply.map(Reply::into_value))
            .collect()
    }

    /// Sends one command that may write, and decodes its reply.
    pub(super) async fn write<T: FromRedisValue>(&self, op: &'static str, command: &mut Cmd) -> Result<T> {
        let [reply] = self.send(op, [command.take()]).await?;
        self.decode(op, reply)
    }

    /// Sends one read-only command, whose errors are safe to retry, and decodes its reply.
    pub(super) async fn read<T: FromRedisValue>(&self, op: &'static str, command: &mut Cmd) -> Result<T> {
        self.write(op, command).await.map_err(Error::mark_idempotent)
    }

    /// Runs a script on one key, and decodes its reply.
    pub(super) async fn run_script<T: FromRedisValue>(
        &self,
        op: &'static str,
        script: &Script,
        key: String,
        arguments: &[String],
    ) -> Result<T> {
        self.check_open(op)?;
        let reply = script.run(&self.redis, &[key], &arguments).await?;
        self.decode(op, reply)
    }

    pub(super) fn decode<T: FromRedisValue>(&self, op: &'static str, reply: Value) -> Result<T> {
        T::from_redis_value(reply).map_err(|_| self.bad_reply(op))
    }

    /// The error for a reply that does not have the expected form.
    #[cold]
    pub(super) fn bad_reply(&self, op: &'static str) -> Error {
        Error::unexpected_reply(self.redis.backend(), op)
    }
}
