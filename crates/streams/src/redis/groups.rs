//! Lists and removes the consumer groups of a stream on Redis, and checks the server for settings that delete
//! records.
//!
//! Each partition is a Redis stream under a key of its own, so a group exists once in each of them.

use std::{collections::BTreeMap, time::Duration};

use ::redis::{Value, cmd};
use backends::{
    __private::redis::{Batch, Script, run_each},
    Error, ErrorKind, Result,
};
use tokio::time::Instant;

use super::{
    Inner, MAX_CONSUMER_IDLE_MILLIS, error_code,
    reclaim::{Sweep, Usage},
    reply,
};
use crate::{Group, Position, backlog::Backlog, groups::in_use};

/// How long the removal of a group deletes records behind pending ones. Consumers delete the rest.
const MAX_SWEEP_TIME: Duration = Duration::from_secs(5);

// The modes of `members.lua`, which counts the live members of a group in the hash that lists them.
/// Only counts.
const KEEP_GROUP: &str = "";
/// Also deletes the hash if no member is alive.
const DELETE_IF_EMPTY: &str = "forget";

impl Inner {
    /// The records that a group has not handled.
    pub(super) async fn backlog(&self, group: &str) -> Result<Backlog> {
        let mut replies = self
            .send("waiting", &self.lengths_and_groups_batch())
            .await?
            .into_iter();
        let mut backlog = Backlog::default();
        // The last entry that the group has read, in each partition with a backlog.
        let mut last_reads = Vec::new();

        for partition in 0.. {
            let (Some(length), Some(groups)) = (replies.next(), replies.next()) else {
                break;
            };
            let Value::Int(length) = length? else { continue };
            // The command fails if the Redis stream does not exist.
            let groups = groups.unwrap_or(Value::Nil);

            // If the group is unknown, or the server does not know its lag, all entries count.
            let records = reply::waiting(&groups, group).unwrap_or(length);
            backlog.records += u64::try_from(records).unwrap_or(0);
            if let Some(last_read) = reply::last_read(&groups, group).filter(|_| records > 0) {
                last_reads.push((partition, last_read));
            }
        }

        if crate::telemetry::metrics::IS_ENABLED && !last_reads.is_empty() {
            self.add_spans(&mut backlog, group, &last_reads).await?;
        }
        Ok(backlog)
    }

    /// Adds where the backlog lies in these partitions. Only its age needs that, so a partition whose commands
    /// fail is left out.
    async fn add_spans(
        &self,
        backlog: &mut Backlog,
        group: &str,
        last_reads: &[(u32, Position)],
    ) -> Result<()> {
        let mut batch = Batch::with_capacity(2 * last_reads.len());
        for (partition, _) in last_reads {
            let key = &self.partition_keys[*partition as usize];
            batch.push(cmd("XPENDING").arg(key).arg(group));
            batch.push(cmd("XINFO").arg("STREAM").arg(key));
        }
        let replies = self.send("waiting", &batch).await?;

        for ((partition, last_read), replies) in last_reads.iter().zip(replies.chunks(2)) {
            if let [Ok(pending), Ok(stream)] = replies
                && let Some(last) = reply::last_generated(stream)
            {
                let first = reply::first_pending(pending).unwrap_or(last_read.next());
                backlog.spans.insert(*partition, first..last.next());
            }
        }
        Ok(())
    }

    /// All groups, sorted by name.
    pub(super) async fn groups(&self) -> Result<Vec<Group>> {
        let mut replies = self
            .send("groups", &self.lengths_and_groups_batch())
            .await?
            .into_iter();
        // The unhandled records of each group, summed over the partitions.
        let mut waiting = BTreeMap::<String, i64>::new();
        while let (Some(length), Some(groups)) = (replies.next(), replies.next()) {
            // The Redis stream may not exist before there is a group.
            let (Value::Int(length), Ok(groups)) = (length?, groups) else {
                continue;
            };

            for name in reply::group_names(&groups) {
                // If the server does not know the lag of the group, all entries count.
                let count = reply::waiting(&groups, &name).unwrap_or(length);
                *waiting.entry(name).or_default() += count;
            }
        }

        let mut groups = Vec::with_capacity(waiting.len());
        for (name, count) in waiting {
            let consumers = self.count_members(&name, KEEP_GROUP).await?;
            groups.push(Group::new(name, u64::try_from(count).unwrap_or(0), consumers));
        }

        Ok(groups)
    }

    /// Removes a group without members, and returns whether it existed.
    pub(super) async fn remove_group(&self, name: &str) -> Result<bool> {
        if self.count_members(name, DELETE_IF_EMPTY).await? > 0 {
            return Err(in_use(self.backend(), name));
        }

        let mut batch = Batch::with_capacity(self.partition_keys.len());
        for key in &self.partition_keys {
            batch.push(cmd("XGROUP").arg("DESTROY").arg(key).arg(name));
        }

        let mut existed = false;
        for destroyed in self.send("remove_group", &batch).await? {
            match destroyed {
                Ok(count) => existed |= count == Value::Int(1),
                // The Redis stream does not exist.
                Err(error) if error_code(&error) == Some("ERR") => {}
                Err(error) => return Err(error),
            }
        }

        self.delete_attempts(name).await?;

        if existed {
            // Delete the records that only this group has kept. The remaining groups may have no members that
            // would do so. The argument is the idle time after which the script also removes a consumer
            // without pending entries.
            self.run_on_each_partition("remove_group", &self.scripts.trim, MAX_CONSUMER_IDLE_MILLIS)
                .await?;
            // This takes the right to call `XDEL`. Consumers report it if that is missing.
            let _ = self.sweep_all_partitions().await;
        }
        Ok(existed)
    }

    /// Deletes the handled entries behind pending ones.
    async fn sweep_all_partitions(&self) -> Result<()> {
        let deadline = Instant::now() + MAX_SWEEP_TIME;
        let batch = self.lengths_and_groups_batch();
        let mut replies = self.send("remove_group", &batch).await?.into_iter();

        for key in &self.partition_keys {
            if let (Some(length), Some(groups)) = (replies.next(), replies.next())
                && let Some(usage) = Usage::parse(length, groups)
            {
                Sweep::default().run(self, key, usage, deadline).await?;
            }
        }
        Ok(())
    }

    /// Returns an error if the server is full, or may evict or expire records.
    pub(super) async fn check_server(&self) -> Result<()> {
        let replies = self
            .run_on_each_partition("health", &self.scripts.eviction, "")
            .await?;

        let mut checks = self.partition_keys.iter().zip(&replies);
        checks.try_for_each(|(key, reply)| check_key(self.backend(), key, reply))
    }

    /// Two commands for each partition, which return its length and its groups.
    fn lengths_and_groups_batch(&self) -> Batch {
        let mut batch = Batch::with_capacity(2 * self.partition_keys.len());
        for key in &self.partition_keys {
            Usage::push_commands(&mut batch, key);
        }
        batch
    }

    /// Deletes the hashes in which a group counts its attempts to handle entries.
    async fn delete_attempts(&self, group: &str) -> Result<()> {
        let mut batch = Batch::with_capacity(self.partition_keys.len());
        for key in self.attempts_keys(group) {
            batch.push(cmd("UNLINK").arg(key));
        }

        for reply in self.send("remove_group", &batch).await? {
            reply?;
        }
        Ok(())
    }

    /// How many members of a group are alive. `mode` is [`KEEP_GROUP`] or [`DELETE_IF_EMPTY`].
    async fn count_members(&self, group: &str, mode: &str) -> Result<usize> {
        let keys = [self.group_key(group)];

        match self.scripts.members.run(&self.redis, &keys, &mode).await? {
            Value::Int(count) => Ok(usize::try_from(count).unwrap_or(0)),
            _ => Err(Error::unexpected_reply(self.backend(), "groups")),
        }
    }

    /// Runs a script on each partition.
    pub(super) async fn run_on_each_partition(
        &self,
        op: &'static str,
        script: &Script,
        argument: &str,
    ) -> Result<Vec<Value>> {
        let calls: Vec<_> = self
            .partition_keys
            .iter()
            .map(|key| (vec![key.as_str()], argument))
            .collect();
        run_each(&self.redis, op, script, &calls).await
    }
}

/// Returns an error if the `reply` of `eviction.lua` shows that the server is full, or may evict or expire `key`.
pub(super) fn check_key(backend: &'static str, key: &str, reply: &Value) -> Result<()> {
    // The reply has the eviction policy, the milliseconds until the key expires (-1 for never), and 1 for a full server.
    let Value::Array(parts) = reply else { return Ok(()) };
    let [Value::BulkString(policy), Value::Int(expiry), Value::Int(is_full)] = &parts[..] else {
        return Ok(());
    };

    if *is_full == 1 {
        let text = "the server is full, and rejects records and dead letters: raise its maxmemory";
        return Err(Error::new(ErrorKind::Overloaded, backend, "health", text));
    }

    // The `allkeys-*` policies evict any key. The others evict only keys with an expiry, or none.
    let text = if policy.starts_with(b"allkeys") {
        let policy = String::from_utf8_lossy(policy);
        format!("the server may evict records: set its maxmemory-policy to noeviction, not {policy}")
    } else if *expiry >= 0 {
        format!("the key {key} expires in {expiry} ms, with all its records: call PERSIST on it")
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::Config, backend, "health", text))
}
