//! The clean-up that a member on Redis makes about once a second, beside the path of the entries: it deletes
//! what all groups have handled, and looks for pending entries that it does not have.

use std::time::Duration;

use ::redis::Value;
use backends::{
    __private::redis::{Batch, is_unknown_script},
    Result, Retry,
};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::RedisMember;
use crate::{
    Position,
    redis::{Inner, MAX_CONSUMER_IDLE_MILLIS, partition::AssignedPartition, reclaim::Usage, reply},
};

/// How often a heartbeat also cleans up.
pub(super) const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
/// A clean-up takes seven times as many commands as a poll, so an idle member polls at least this often between two.
const POLLS_PER_CLEANUP: u32 = 15;
/// The pause after an error that will come again, such as a missing right.
const REFUSED_SWEEP_PAUSE: Duration = Duration::from_mins(1);
/// Sweeps end after an eighth of the lease, or after this time.
const MAX_SWEEP_TIME: Duration = Duration::from_secs(1);

/// Which partitions a clean-up sweeps for handled entries behind pending ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sweeps {
    /// Those in which trimming does not keep up. In the others, the entries are gone soon anyway.
    Stuck,
    All,
}

/// The replies for one partition.
struct Replies {
    pending: Result<Value>,
    trimmed: Result<Value>,
    usage: Option<Usage>,
}

impl RedisMember {
    /// Makes sure that acknowledged entries are deleted soon, even if the member was idle before.
    pub(super) fn schedule_cleanup(&mut self) {
        self.next_cleanup = self.next_cleanup.min(Instant::now() + CLEANUP_INTERVAL);
    }

    /// Cleans up all partitions of the member. The next clean-up repeats what has failed.
    pub(super) async fn clean_up(&mut self, sweeps: Sweeps) -> Result<()> {
        self.next_cleanup = Instant::now() + CLEANUP_INTERVAL.max(self.poll_interval * POLLS_PER_CLEANUP);
        let shared = &*self.shared;

        let mut batch = Batch::with_capacity(4 * self.assigned.len());
        for partition in &self.assigned {
            let key = &shared.partition_keys[partition.number as usize];
            batch.push(&self.command("XPENDING", partition.number));
            batch.push(&shared.scripts.trim.by_hash(&[key], &MAX_CONSUMER_IDLE_MILLIS));
            Usage::push_commands(&mut batch, key);
        }
        let mut replies = shared.send("beat", &batch).await?.into_iter();

        let now = Instant::now();
        let deadline = now + MAX_SWEEP_TIME.min(self.lease / 8);
        let mut cleanups = Vec::with_capacity(self.assigned.len());
        for partition in &mut self.assigned {
            let Some(mut replies) = Replies::take(&mut replies) else {
                break;
            };

            if let Ok(summary) = &replies.pending {
                claim_missed_entries(partition, summary, &self.name);
            }

            let is_due = is_stuck(partition, &replies) || sweeps == Sweeps::All;
            replies.usage = replies.usage.filter(|_| is_due && now >= self.next_sweep);
            partition.received_at_cleanup = partition.last_received;
            cleanups.push(delete_handled(shared, partition, replies, deadline));
        }

        if let Some(error) = join_all(cleanups).await.into_iter().find_map(Result::err) {
            if error.retry() == Retry::Never {
                self.next_sweep = now + REFUSED_SWEEP_PAUSE;
            }
            self.cleanup_error = Some(error);
        }
        Ok(())
    }
}

impl Replies {
    fn take(replies: &mut impl Iterator<Item = Result<Value>>) -> Option<Self> {
        Some(Self {
            pending: replies.next()?,
            trimmed: replies.next()?,
            usage: Usage::parse(replies.next()?, replies.next()?),
        })
    }
}

/// Whether nothing was trimmed, or an entry has been pending since the previous clean-up.
fn is_stuck(partition: &AssignedPartition, replies: &Replies) -> bool {
    let oldest = partition.held.first().copied();
    matches!(replies.trimmed, Ok(Value::Int(0)))
        || oldest.is_some() && oldest <= partition.received_at_cleanup
}

/// Completes the trim of a partition, and sweeps it if `replies` has its usage.
async fn delete_handled(
    stream: &Inner,
    partition: &mut AssignedPartition,
    replies: Replies,
    deadline: Instant,
) -> Result<()> {
    // The partition or its group is gone, or its server fails. Reads notice that too.
    if replies.pending.is_err() {
        return Ok(());
    }

    let key = &stream.partition_keys[partition.number as usize];
    match replies.trimmed {
        // Running a script, unlike calling it by its hash, loads it into the server.
        Err(error) if is_unknown_script(&error) => {
            let trim = &stream.scripts.trim;
            trim.run(&stream.redis, &[key], &MAX_CONSUMER_IDLE_MILLIS).await?;
        }
        trimmed => drop(trimmed?),
    }

    match replies.usage {
        Some(usage) => partition.sweep.run(stream, key, usage, deadline).await,
        None => Ok(()),
    }
}

/// Makes a partition claim pending entries again if its `XPENDING` summary shows any that the member has not
/// received.
fn claim_missed_entries(partition: &mut AssignedPartition, summary: &Value, member_name: &str) {
    let is_claiming = partition.first_unclaimed.is_some();
    if is_claiming {
        return;
    }

    if reply::has_other_consumers(summary, member_name.as_bytes()) {
        // A previous owner has read entries after it lost the partition. Claim again from the start.
        partition.first_unclaimed = Some(Position::default());
    } else if reply::last_pending(summary) > partition.last_received {
        // Redis has delivered entries to this member in a reply that never arrived.
        partition.recover_lost_reply();
    } else if has_lost_acks(partition, summary) {
        partition.first_unclaimed = Some(Position::default());
    }
}

/// Whether entries are pending that the member has acknowledged. Nobody else would ever handle them.
fn has_lost_acks(partition: &AssignedPartition, summary: &Value) -> bool {
    reply::pending_count(summary).is_some_and(|count| count > partition.held.len())
        || reply::first_pending(summary).is_some_and(|first| !partition.held.contains(&first))
}
