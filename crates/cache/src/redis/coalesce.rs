//! Lets concurrent reads share one `MGET`, which saves work on the server and in this process.
//!
//! While few reads are in progress, each caller sends its own `GET`. Beyond that, a caller adds its key to
//! the open *group* of its runtime. The first caller of a group spawns a task, which lets the other runnable
//! tasks add their keys, and then sends the group. It waits for no timer and no earlier reply.
//!
//! A group is closed before it is sent. Every key is thus read after its call began, and a call never returns
//! what an earlier write has invalidated.
//!
//! On a cluster, the keys of a group lie in different slots, so they are sent as a pipeline of `GET`s. That
//! is also the fallback for a server that refuses `MGET`.

use std::{
    mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use ::redis::{Cmd, RedisError, Value};
use backends::{
    Error, Redis, Result, Scheme,
    redis_1::{Batch, KeyedCommand, RedisConnection, Reply},
};
use parking_lot::Mutex;
use tokio::{
    runtime::{self, Handle},
    select,
    sync::oneshot,
    task::yield_now,
};

use super::call::driver_error;

/// With fewer other reads in progress, a group costs more than it saves.
const MIN_CONCURRENCY: usize = 8;
/// Further reads go to the connection one by one, whose own limit refuses them.
const MAX_CONCURRENCY: usize = 1 << 17;
/// The maximum number of keys in a group, which keeps a command from occupying the server for long.
const MAX_KEYS: usize = 128;
/// Longer keys get a command of their own, so that they cannot make that of others too large.
const MAX_KEY_LEN: usize = 1_024;

/// Combines the concurrent reads of one store.
pub(super) struct Coalescer {
    in_progress: AtomicUsize,
    /// The newest group of each runtime. With a common group, a runtime that is blocked would delay the
    /// callers on the others. Only its task owns a group, so the callers notice if the runtime drops that
    /// task.
    groups: Mutex<Vec<(runtime::Id, Weak<Mutex<Group>>)>>,
    /// Cleared for good once the server has refused `MGET`.
    uses_mget: Arc<AtomicBool>,
}

/// Counts a read as in progress until it is dropped.
pub(super) struct ReadGuard<'a> {
    in_progress: &'a AtomicUsize,
    /// The number of reads in progress when this one began.
    others: usize,
}

/// Reads that are sent together. The default value is a closed group.
#[derive(Default)]
struct Group {
    is_open: bool,
    keys: Vec<Vec<u8>>,
    /// The caller of each key.
    callers: Vec<oneshot::Sender<Result<Value>>>,
}

impl Coalescer {
    pub(super) fn new(redis: &Redis) -> Self {
        let is_single_server = redis.backend() != Scheme::RedisCluster.as_str();

        Self {
            in_progress: AtomicUsize::new(0),
            groups: Mutex::default(),
            uses_mget: Arc::new(AtomicBool::new(is_single_server)),
        }
    }

    pub(super) fn begin_read(&self) -> ReadGuard<'_> {
        ReadGuard {
            in_progress: &self.in_progress,
            others: self.in_progress.fetch_add(1, Relaxed),
        }
    }

    /// Adds `key` to a group, and returns the channel for its reply. The channel closes without a reply if
    /// the runtime ends. Dropping it affects no other caller.
    pub(super) fn join(
        &self,
        runtime: &Handle,
        connection: &RedisConnection,
        key: Vec<u8>,
    ) -> oneshot::Receiver<Result<Value>> {
        let (caller, reply) = oneshot::channel();
        let runtime_id = runtime.id();
        let mut groups = self.groups.lock();

        let newest = groups.iter().find(|(id, _)| *id == runtime_id);
        if let Some(group) = newest.and_then(|(_, group)| group.upgrade()) {
            let mut group = group.lock();
            if group.is_open && group.keys.len() < MAX_KEYS {
                group.push(key, caller);
                return reply;
            }
        }

        let mut group = Group::open();
        group.push(key, caller);
        let group = Arc::new(Mutex::new(group));

        groups.retain(|(id, group)| *id != runtime_id && group.strong_count() > 0);
        groups.push((runtime_id, Arc::downgrade(&group)));
        drop(groups);

        runtime.spawn(send(group, connection.clone(), Arc::clone(&self.uses_mget)));
        reply
    }
}

impl ReadGuard<'_> {
    /// Returns whether this read of `key` should join a group.
    pub(super) fn should_share(&self, key: &[u8]) -> bool {
        (MIN_CONCURRENCY..MAX_CONCURRENCY).contains(&self.others) && key.len() <= MAX_KEY_LEN
    }
}

impl Drop for ReadGuard<'_> {
    fn drop(&mut self) {
        self.in_progress.fetch_sub(1, Relaxed);
    }
}

impl Group {
    fn open() -> Self {
        Self {
            is_open: true,
            keys: Vec::with_capacity(MAX_KEYS),
            callers: Vec::with_capacity(MAX_KEYS),
        }
    }

    fn push(&mut self, key: Vec<u8>, caller: oneshot::Sender<Result<Value>>) {
        self.keys.push(key);
        self.callers.push(caller);
    }
}

/// Closes a group, reads its keys, and passes each reply to its caller.
async fn send(group: Arc<Mutex<Group>>, connection: RedisConnection, uses_mget: Arc<AtomicBool>) {
    // Tasks that the last reply has woken are about to add their next keys.
    yield_now().await;
    let Group {
        keys, mut callers, ..
    } = mem::take(&mut *group.lock());

    let replies = select! {
        biased;
        () = all_dropped(&mut callers) => return,
        replies = read(&connection, &keys, &uses_mget) => replies,
    };

    for (caller, reply) in callers.into_iter().zip(replies) {
        // A caller that is gone needs no reply.
        let _ = caller.send(reply);
    }
}

/// Waits until all callers have dropped their reads.
async fn all_dropped(callers: &mut [oneshot::Sender<Result<Value>>]) {
    for caller in callers {
        caller.closed().await;
    }
}

/// Returns one reply for each key, in order.
async fn read(connection: &RedisConnection, keys: &[Vec<u8>], uses_mget: &AtomicBool) -> Vec<Result<Value>> {
    if !uses_mget.load(Relaxed) {
        return get_each(connection, keys).await;
    }

    match mget(connection, keys).await {
        Some(Ok(Value::Array(values))) if values.len() == keys.len() => values.into_iter().map(Ok).collect(),
        // The connection has failed or timed out, as it would have for each key alone.
        Some(Err(error)) if server_code(&error).is_none() => {
            keys.iter().map(|_| Err(error.clone_without_source())).collect()
        }
        // The server has refused the command, perhaps for only one of its keys.
        reply => {
            if matches!(&reply, Some(Err(error)) if is_permanent(error)) {
                uses_mget.store(false, Relaxed);
            }
            get_each(connection, keys).await
        }
    }
}

async fn mget(connection: &RedisConnection, keys: &[Vec<u8>]) -> Option<Result<Value>> {
    let key_bytes: usize = keys.iter().map(Vec::len).sum();
    let mut command = Cmd::with_capacity(1 + keys.len(), "MGET".len() + key_bytes);
    command.arg("MGET");
    for key in keys {
        command.arg(key.as_slice());
    }

    let mut batch = Batch::with_capacity(1);
    batch.push(&command);

    let reply = connection.send("get", &batch).await.pop()?;
    Some(reply.map(Reply::into_value))
}

async fn get_each(connection: &RedisConnection, keys: &[Vec<u8>]) -> Vec<Result<Value>> {
    let get = KeyedCommand::new(["GET"]);
    let mut batch = Batch::with_capacity(keys.len());
    for key in keys {
        batch.push_keyed(&get, key);
    }

    let replies = connection.send("get", &batch).await;
    replies
        .into_iter()
        .map(|reply| reply.map(Reply::into_value))
        .collect()
}

/// Returns the code of an error that the server has replied, such as `NOPERM`.
fn server_code(error: &Error) -> Option<&str> {
    driver_error(error).and_then(RedisError::code)
}

/// Returns whether `MGET` will keep failing: the user may not run it, or a proxy does not support it.
fn is_permanent(error: &Error) -> bool {
    matches!(server_code(error), Some("NOPERM" | "CROSSSLOT" | "ERR"))
}
