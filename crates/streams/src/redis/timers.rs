//! [Timers](crate::timers) on Redis. Each partition has its own, under its hash tag, so one script can move them on a
//! cluster too.
//!
//! To read the timers of all partitions takes many commands. So a mover rarely polls, and a new timer that is due soon is
//! announced on the channel `NAME:timers1`.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use ::redis::{FromRedisValue, ToRedisArgs};
use backends::{__private::redis::Script, Error, Result};
use futures_util::future::join_all;
use tokio::task::AbortHandle;

use super::{Inner, RedisStream, spawn_listener, timer_keys};
use crate::{
    Record,
    backend::BoxFuture,
    notifier::Notifier,
    timers::{MAX_MOVED, Moved, Request, Timer, TimerCounts, Timers, to_micros, unique_id},
};

const MAX_PAUSE: Duration = Duration::from_secs(5);
/// The move of a partition ends with the timer that brings it to this size.
const MAX_MOVED_BYTES: usize = 256 << 10;
/// The most timers that a list reads from one partition.
const MAX_LISTED: usize = 100_000;

/// The id, the due time, the key and the payload of a timer.
type StoredTimer = (Vec<u8>, u64, Vec<u8>, Vec<u8>);
/// The reply of `timers_read.lua`.
type Contents = (u64, u64, u64, Vec<StoredTimer>);

pub(crate) struct RedisTimers {
    stream: Arc<Inner>,
    /// The keys of the scripts, for each partition.
    keys: Vec<[String; 3]>,
    channel: String,
    set: Script,
    cancel: Script,
    move_due: Script,
    read: Script,
    /// Only a process with a mover subscribes to `channel`.
    listener: OnceLock<Result<AbortHandle>>,
    changes: Arc<Notifier>,
}

/// The text of a script that uses the functions of `timers.lua`.
macro_rules! with_helpers {
    ($path:literal) => {
        concat!(include_str!("lua/timers.lua"), include_str!($path))
    };
}

impl RedisTimers {
    pub(crate) fn new(stream: &RedisStream) -> Self {
        let stream = Arc::clone(&stream.0);
        stream.spread.enable();

        let keys = (0..).zip(&stream.partition_keys).map(|(number, partition)| {
            let [due_times, records] = timer_keys(&stream.name, number);
            [due_times, records, partition.clone()]
        });
        Self {
            keys: keys.collect(),
            channel: format!("{}:timers1", stream.name),
            set: Script::new("push", with_helpers!("lua/timers_set.lua")),
            cancel: Script::new("cancel", include_str!("lua/timers_cancel.lua")),
            move_due: Script::new("move", with_helpers!("lua/timers_move.lua")),
            read: Script::new("scheduled", with_helpers!("lua/timers_read.lua")),
            listener: OnceLock::new(),
            changes: Arc::default(),
            stream,
        }
    }

    /// The keys of the partition that a record belongs to.
    fn keys_of(&self, record: &Record) -> &[String; 3] {
        &self.keys[self.stream.choose_partition(record) as usize]
    }

    async fn run<T: FromRedisValue>(
        &self,
        op: &'static str,
        script: &Script,
        keys: &[String; 3],
        arguments: &(impl ToRedisArgs + Sync),
    ) -> Result<T> {
        self.stream.check_open(op)?;
        let reply = script.run(&self.stream.redis, keys, arguments).await?;
        T::from_redis_value(reply).map_err(|_| Error::unexpected_reply(self.stream.backend(), op))
    }

    /// Reads each partition, with up to `limit` of its timers.
    async fn read_all(&self, op: &'static str, limit: usize) -> Result<Vec<Contents>> {
        let reads = self
            .keys
            .iter()
            .map(|keys| self.run(op, &self.read, keys, &limit));
        let contents: Result<_> = join_all(reads).await.into_iter().collect();
        contents.map_err(Error::mark_idempotent)
    }
}

impl Timers for RedisTimers {
    fn set(&self, request: Request) -> BoxFuture<'_, Result<Option<u64>>> {
        Box::pin(async move {
            let Timer { id, due, record } = request.timer;
            let key: &[u8] = record.key().map_or(&[], |key| key);
            let stored = [format!("{}:", key.len()).as_bytes(), key, record.payload()].concat();

            let condition = request.condition as u32;
            // A mover's pause begins some time after its move.
            let horizon = to_micros(2 * MAX_PAUSE);
            let arguments = (id, stored, due, request.delay, condition, &self.channel, horizon);
            self.run("push", &self.set, self.keys_of(&record), &arguments)
                .await
        })
    }

    fn cancel<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<bool>> {
        let keys = self.keys_of(&Record::new("").with_key(key.to_owned()));
        Box::pin(async move { self.run("cancel", &self.cancel, keys, &unique_id(key)).await })
    }

    fn move_due(&self) -> BoxFuture<'_, Result<Moved>> {
        Box::pin(async move {
            let max_count = MAX_MOVED.div_ceil(self.keys.len().max(1));
            let arguments = (max_count, MAX_MOVED_BYTES, &self.stream.channel);
            let moves = self
                .keys
                .iter()
                .map(|keys| self.run("move", &self.move_due, keys, &arguments));

            // On a cluster, the partitions of the other masters go on while one is down.
            let mut replies: Vec<(u64, u64, Option<u64>)> = Vec::new();
            let mut failure = None;
            for reply in join_all(moves).await {
                match reply {
                    Ok(reply) => replies.push(reply),
                    Err(error) => failure = Some(error),
                }
            }

            let Some(now) = replies.iter().map(|(_, now, _)| *now).min() else {
                return Err(failure.unwrap_or_else(|| Error::unexpected_reply(self.stream.backend(), "move")));
            };
            let count = replies
                .iter()
                .map(|(count, ..)| *count)
                .fold(0, u64::saturating_add);
            self.stream.telemetry.count_appended(count);

            Ok(Moved {
                count,
                now,
                next_due: replies.iter().filter_map(|(.., due)| *due).min(),
                failure,
            })
        })
    }

    fn count(&self) -> BoxFuture<'_, Result<TimerCounts>> {
        Box::pin(async move {
            let mut counts = TimerCounts::default();
            for (_, all, due, _) in self.read_all("counts", 0).await? {
                counts.all = counts.all.saturating_add(all);
                counts.due = counts.due.saturating_add(due);
            }
            Ok(counts)
        })
    }

    fn list(&self, limit: usize) -> BoxFuture<'_, Result<(u64, Vec<Timer>)>> {
        Box::pin(async move {
            let contents = self.read_all("scheduled", limit.min(MAX_LISTED)).await?;
            let now = contents.iter().map(|(now, ..)| *now).min().unwrap_or(0);

            let mut timers = Vec::new();
            for (id, due, key, payload) in contents.into_iter().flat_map(|(.., timers)| timers) {
                let record = Record::keyed(key.into(), payload.into());
                timers.push(Timer { id, due, record });
            }
            timers.sort_unstable_by(|one, other| (one.due, &one.id).cmp(&(other.due, &other.id)));
            timers.truncate(limit);
            Ok((now, timers))
        })
    }

    fn changes(&self) -> Result<(Arc<Notifier>, Duration)> {
        let listen = || spawn_listener(&self.stream.redis, &self.channel, Arc::clone(&self.changes));
        self.listener.get_or_init(listen).clone()?;
        Ok((Arc::clone(&self.changes), MAX_PAUSE))
    }
}

impl Drop for RedisTimers {
    fn drop(&mut self) {
        if let Some(Ok(listener)) = self.listener.get() {
            listener.abort();
        }
    }
}
