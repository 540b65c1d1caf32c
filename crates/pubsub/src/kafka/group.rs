//! The part of a reader that acts as a member of a consumer group.
//!
//! The driver's rebalance callback only records the rebalance, and the reader's thread answers it. The member
//! keeps revoked partitions until subscribers have acknowledged their messages and the offsets are committed.
//! Polling continues meanwhile.

use std::{
    sync::{Arc, atomic::Ordering},
    thread,
    time::Duration,
};

use backends::{
    ErrorKind, Result,
    rdkafka_0_39::{
        kafka_error,
        kit::{Rebalance, commit_offsets, leader_epochs, set_leader_epochs},
    },
};
use hashbrown::HashSet;
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer as _},
};
use tokio::time::Instant;

use super::{
    names::may_match,
    poller::{PATIENCE, Poller, Role},
    reader::{Consumer, PartitionOffset},
    source::{AckLog, Partition, SourceTopic},
    topics::KafkaTopic,
};
use crate::hub::Lot;

/// How often acknowledged offsets are committed.
const COMMIT: Duration = Duration::from_millis(100);

/// The start of a partition is unknown until its first record arrives.
const UNKNOWN: i64 = -1;

/// The state of a group member.
#[derive(Debug)]
pub(super) struct GroupState {
    /// How long subscribers may take to acknowledge messages of revoked partitions.
    drain: Duration,
    /// The topics that the group shares.
    pub(super) topics: HashSet<Box<str>>,
    /// Where a new group starts. Partitions that are not listed here start with their first record.
    pub(super) starts: Vec<PartitionOffset>,
    revoked: Option<RevokedPartitions>,
    committed: Instant,
    /// How many messages may be delivered between two commits, which limits how many are repeated after a
    /// crash; and how many were delivered since the last commit.
    window: usize,
    delivered: usize,
}

/// Partitions that the group revoked.
#[derive(Debug)]
struct RevokedPartitions {
    partitions: TopicPartitionList,
    logs: Vec<Arc<AckLog>>,
    until: Instant,
}

impl GroupState {
    /// Creates the state of a member that shares these topics.
    pub(super) fn new(topics: HashSet<Box<str>>, drain: Duration, window: usize) -> Self {
        let starts = Vec::new();
        Self {
            drain,
            topics,
            starts,
            revoked: None,
            committed: Instant::now(),
            window,
            delivered: 0,
        }
    }
}

impl Poller {
    /// Subscribes the consumer to the topics that the pattern may match.
    pub(super) fn enter_group(&mut self) -> Result<()> {
        let Role::Member(group) = &self.role else {
            return Ok(());
        };

        let topics: Vec<&str> = group.topics.iter().map(|topic| &**topic).collect();
        if topics.is_empty() {
            return Ok(());
        }

        self.consumer
            .subscribe(&topics)
            .map_err(|error| kafka_error("subscribe", error))
    }

    /// Adds new topics to those that the group shares.
    pub(super) fn follow(&mut self, topics: &[KafkaTopic]) {
        let Self {
            wanted,
            names,
            role: Role::Member(group),
            ..
        } = self
        else {
            return;
        };

        let is_wanted = |topic: &&KafkaTopic| {
            let stem = names.stem(&topic.name);
            stem.is_some_and(|stem| wanted.keys().any(|pattern| may_match(pattern, &stem)))
        };

        let before = group.topics.len();
        group
            .topics
            .extend(topics.iter().filter(is_wanted).map(|topic| topic.name.clone()));

        if group.topics.len() > before {
            // If this fails, the next list of topics triggers it again.
            let _ = self.enter_group();
            self.note_topics();
        }
    }

    /// Answers rebalances, and commits offsets.
    pub(super) fn serve_group(&mut self) {
        let Role::Member(group) = &mut self.role else {
            return;
        };

        let noted = self.consumer.context().take();
        let has_left = group.revoked.as_ref().is_some_and(RevokedPartitions::is_over);
        let is_time = group.committed.elapsed() >= COMMIT;

        match noted {
            Some(Rebalance::Assigned(partitions)) => self.take_over(partitions),
            Some(Rebalance::Revoked(partitions)) => self.begin_leaving(partitions),
            None if has_left => self.end_leaving(),
            None if is_time => self.commit(CommitMode::Async),
            None => {}
        }
    }

    fn take_over(&mut self, mut partitions: TopicPartitionList) {
        let (positions, new) = match self.find_group(&mut partitions) {
            Ok(found) => found,
            // Without the offsets of the group, a member would repeat messages or leave some out.
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout) => {
                self.consumer.context().put_back(Rebalance::Assigned(partitions));
                return thread::park_timeout(COMMIT);
            }
            Err(_) => Default::default(),
        };

        for element in partitions.elements() {
            let position = PartitionOffset {
                topic: element.topic().into(),
                partition: element.partition(),
                offset: UNKNOWN,
            };

            let Some(new) = SourceTopic::new(&self.names, &position.topic) else {
                continue;
            };

            let source = self.sources.entry(position.topic.clone()).or_insert(new);
            let number = self.state.numbers.lock().of(position.log());
            let id = self.ids.get(&position.topic).copied().unwrap_or_default();

            let mut partition = Partition::new(&position, id, number, true);
            if let Some(Offset::Offset(next)) = positions
                .find_partition(&position.topic, position.partition)
                .map(|position| position.offset())
            {
                partition.resume(next);
            }

            source.partitions.insert(position.partition, partition);
        }

        self.list_logs();
        Rebalance::Assigned(partitions.clone()).accept(&self.consumer);

        if positions.count() > 0 {
            // After a broker has lost records, new ones may have the same offsets. A seek with a leader epoch
            // makes the driver check that, and continue with the first of them.
            let _ = self.consumer.seek_partitions(positions, PATIENCE);
        }

        if new.count() > 0 {
            // From now on, the group is not new for members that join later, even if this one leaves at once.
            let _ = commit_offsets(&self.consumer, &new, CommitMode::Sync);
        }

        self.pause_new(&partitions);
        self.state.joined.close();
    }

    /// Looks up the committed offsets of the group and starts there; returns them with their leader epochs,
    /// and the starts of partitions for which the group has committed none. Discards offsets that the group
    /// committed for a deleted topic: they do not apply to the new topic of the same name.
    fn find_group(
        &mut self,
        partitions: &mut TopicPartitionList,
    ) -> Result<(TopicPartitionList, TopicPartitionList)> {
        let mut positions = TopicPartitionList::new();
        let mut epochs = Vec::new();

        let mut new = TopicPartitionList::new();
        if partitions.count() == 0 {
            return Ok((positions, new));
        }

        let failed = |error| kafka_error("subscribe", error);
        let committed = self
            .consumer
            .committed_offsets(partitions.clone(), PATIENCE)
            .map_err(failed)?;

        for (element, epoch) in committed.elements().iter().zip(leader_epochs(&committed)) {
            element.error().map_err(failed)?;
            let topic = element.topic();
            let partition = element.partition();
            let id = self.id(topic);

            let was = u128::from_str_radix(element.metadata(), 16);
            if id != 0 && was.is_ok_and(|was| was != id) {
                let _ = partitions.set_partition_offset(topic, partition, Offset::Offset(0));
                self.report_lost(topic);
            } else if let next @ Offset::Offset(_) = element.offset() {
                partitions
                    .set_partition_offset(topic, partition, next)
                    .map_err(failed)?;
                positions
                    .add_partition_offset(topic, partition, next)
                    .map_err(failed)?;
                epochs.push(epoch);
            } else {
                let start = self.start_of(topic, partition);
                if let Some(start) = start {
                    partitions
                        .set_partition_offset(topic, partition, Offset::Offset(start))
                        .map_err(failed)?;
                }

                let mut element = new.add_partition(topic, partition);
                element
                    .set_offset(Offset::Offset(start.unwrap_or_default()))
                    .map_err(failed)?;

                if id != 0 {
                    element.set_metadata(format!("{id:x}"));
                }
            }
        }

        set_leader_epochs(&mut positions, &epochs);
        Ok((positions, new))
    }

    /// Returns where a new group starts in this partition, unless with the first record.
    fn start_of(&self, topic: &str, partition: i32) -> Option<i64> {
        let Role::Member(group) = &self.role else {
            return None;
        };

        let start = group
            .starts
            .iter()
            .find(|start| &*start.topic == topic && start.partition == partition);
        start.map(|start| start.offset)
    }

    /// Stops delivering messages of these partitions.
    fn begin_leaving(&mut self, partitions: TopicPartitionList) {
        let mut logs = Vec::new();
        for element in partitions.elements() {
            let source = self.sources.get_mut(element.topic());
            let partition = source.and_then(|source| source.partitions.remove(&element.partition()));
            logs.extend(partition.and_then(|partition| partition.log));
        }

        logs.iter().for_each(|log| log.offsets.lock().close());
        self.list_logs();

        let Role::Member(group) = &mut self.role else {
            return;
        };

        // If other members already own the partitions, this member can no longer commit.
        let drain = if self.consumer.assignment_lost() {
            Duration::ZERO
        } else {
            group.drain
        };

        group.revoked = Some(RevokedPartitions {
            partitions,
            logs,
            until: Instant::now() + drain,
        });
    }

    fn end_leaving(&mut self) {
        let Role::Member(group) = &mut self.role else {
            return;
        };

        let Some(leaving) = group.revoked.take() else {
            return;
        };

        commit(&self.consumer, &leaving.logs, CommitMode::Sync);
        Rebalance::Revoked(leaving.partitions).accept(&self.consumer);
    }

    /// Commits the acknowledged offsets.
    fn commit(&mut self, mode: CommitMode) {
        let Role::Member(group) = &mut self.role else {
            return;
        };

        group.committed = Instant::now();
        group.delivered = 0;
        let logs = self.state.logs.lock().clone();
        commit(&self.consumer, &logs, mode);
    }

    /// Counts a delivered message, and commits when the window is full.
    pub(super) fn count(&mut self, batch: &mut Lot) {
        let Role::Member(group) = &mut self.role else {
            return;
        };

        group.delivered += 1;

        if group.delivered >= group.window {
            // The commit takes a while, during which subscribers can read.
            batch.wake();
            self.commit(CommitMode::Sync);
        }
    }

    /// Stops handing out messages.
    pub(super) fn close_logs(&self) {
        if self.is_member() {
            self.state
                .logs
                .lock()
                .iter()
                .for_each(|log| log.offsets.lock().close());
        }
    }

    /// Commits and leaves the group. The thread does this last.
    pub(super) fn leave_group(&mut self) {
        self.close_logs();
        self.end_leaving();
        self.commit(CommitMode::Sync);
        self.consumer.context().close(&self.consumer);
    }

    pub(super) fn list_logs(&self) {
        let partitions = self
            .sources
            .values()
            .flat_map(|source| source.partitions.values());
        *self.state.logs.lock() = partitions.filter_map(|partition| partition.log.clone()).collect();
    }
}

impl RevokedPartitions {
    fn is_over(&self) -> bool {
        self.logs.iter().all(|log| log.offsets.lock().is_idle()) || self.until <= Instant::now()
    }
}

/// Commits what was acknowledged since the last commit. A synchronous commit includes all offsets, because an
/// earlier asynchronous one may have failed.
fn commit(consumer: &Consumer, logs: &[Arc<AckLog>], mode: CommitMode) {
    let mut list = TopicPartitionList::new();
    let mut epochs = Vec::new();
    for log in logs {
        let mut offsets = log.offsets.lock();
        let uncommitted = offsets.take_uncommitted();

        let next = if matches!(mode, CommitMode::Sync) {
            Some(offsets.next())
        } else {
            uncommitted
        };

        if let Some(next) = next.filter(|&next| next >= 0) {
            let mut element = list.add_partition(&log.topic, log.partition);
            let _ = element.set_offset(Offset::Offset(next));
            if log.id != 0 {
                element.set_metadata(format!("{:x}", log.id));
            }
            epochs.push(log.epoch.load(Ordering::Relaxed));
        }
    }

    if list.count() > 0 {
        set_leader_epochs(&mut list, &epochs);
        // Messages whose commit fails are delivered again.
        let _ = commit_offsets(consumer, &list, mode);
    }
}
