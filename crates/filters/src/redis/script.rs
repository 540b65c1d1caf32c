//! The Lua scripts of the Bloom filter on Redis, and how they are run: by their hash, or as text if a server
//! does not know it.

use ::redis::{Cmd, Value};
use backends::{
    __private::redis::{
        Acknowledged, Batch, Eval, Reply, Wait, by_hash_then_text, resend, unknown_script_indices,
    },
    Redis, Result,
};

/// A Lua script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Script {
    /// Adds keys to the current table, and to that of a rebuild.
    Announce,
    /// Begins a rebuild with an empty table.
    Open,
    /// Adds a piece of the table that a rebuild makes.
    Fill,
    /// Ends a rebuild: its table becomes the current one.
    Swap,
    /// Removes the table of an unfinished rebuild.
    Abandon,
    /// Takes or extends the lock of the process that rebuilds the filter.
    Lock,
    /// Releases that lock.
    Unlock,
    /// Reads where a table was built, and where it is now.
    Origin,
}

impl Script {
    const ALL: [Self; 8] = [
        Self::Announce,
        Self::Open,
        Self::Fill,
        Self::Swap,
        Self::Abandon,
        Self::Lock,
        Self::Unlock,
        Self::Origin,
    ];

    const fn text(self) -> &'static str {
        match self {
            Self::Announce => include_str!("lua/announce.lua"),
            Self::Open => include_str!("lua/open.lua"),
            Self::Fill => include_str!("lua/fill.lua"),
            Self::Swap => include_str!("lua/swap.lua"),
            Self::Abandon => include_str!("lua/abandon.lua"),
            Self::Lock => include_str!("lua/lock.lua"),
            Self::Unlock => include_str!("lua/unlock.lua"),
            Self::Origin => include_str!("lua/origin.lua"),
        }
    }

    /// Returns how many of the arguments of a call are Redis keys.
    const fn key_count(self) -> usize {
        match self {
            Self::Open | Self::Swap => 6,
            Self::Announce | Self::Fill => 5,
            Self::Abandon => 3,
            Self::Lock | Self::Unlock | Self::Origin => 1,
        }
    }

    /// Returns the name of the operation in errors.
    const fn op(self) -> &'static str {
        match self {
            Self::Announce => "announce",
            Self::Origin => "check",
            _ => "rebuild",
        }
    }
}

/// Runs the scripts on a server.
#[derive(Debug)]
pub(super) struct Scripts {
    /// The SHA-1 hashes that identify the scripts, in the order of the variants of `Script`.
    hashes: [String; Script::ALL.len()],
}

impl Scripts {
    pub(super) fn new() -> Self {
        let hashes = Script::ALL.map(|script| ::redis::Script::new(script.text()).get_hash().to_owned());
        Self { hashes }
    }

    fn command(&self, eval: Eval, script: Script, add_arguments: impl FnOnce(&mut Cmd)) -> Cmd {
        let [name, source] = eval.words(&self.hashes[script as usize], script.text());
        let mut command = ::redis::cmd(name);
        command.arg(source).arg(script.key_count());
        add_arguments(&mut command);
        command
    }

    /// Runs `script` once for each index below `count`, with the keys and arguments that `add_arguments`
    /// adds. This takes one round trip for each server. Returns the results in order.
    pub(super) async fn run(
        &self,
        redis: &Redis,
        script: Script,
        count: usize,
        add_arguments: impl Fn(usize, &mut Cmd) + Send + Sync,
    ) -> Result<Vec<Result<Value>>> {
        let connection = redis.connection()?;
        let mut batch = Batch::with_capacity(count);
        for index in 0..count {
            batch.push(&self.command(Eval::ByHash, script, |command| add_arguments(index, command)));
        }

        let mut replies = connection.send(script.op(), &batch).await;

        let unknown = unknown_script_indices(&replies);
        if !unknown.is_empty() {
            let mut batch = Batch::with_capacity(unknown.len());
            for index in &unknown {
                batch.push(&eval_command(script, |command| add_arguments(*index, command)));
            }
            resend(&connection, script.op(), &batch, &unknown, &mut replies).await;
        }

        let results = replies.into_iter().map(|reply| reply.map(Reply::into_value));
        Ok(results.collect())
    }

    /// Runs `script` once, and waits for replicas or disks.
    pub(super) async fn run_durably(
        &self,
        redis: &Redis,
        script: Script,
        wait: Wait,
        add_arguments: impl Fn(&mut Cmd) + Send + Sync,
    ) -> Result<Acknowledged> {
        let add_arguments = &add_arguments;
        by_hash_then_text(|eval| async move {
            let command = self.command(eval, script, add_arguments);
            redis.durable(script.op(), &command, wait).await
        })
        .await
    }
}

/// Creates a call with the text of the script, for a server that may not have it cached.
pub(super) fn eval_command(script: Script, add_arguments: impl FnOnce(&mut Cmd)) -> Cmd {
    let mut command = Cmd::new();
    command.arg("EVAL").arg(script.text()).arg(script.key_count());
    add_arguments(&mut command);
    command
}
