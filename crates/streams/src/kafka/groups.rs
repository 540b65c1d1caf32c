//! The consumer groups of a topic. Kafka keeps records for the retention time of the topic, not for groups.

use std::sync::Arc;

use backends::{
    Result,
    rdkafka_0_39::{
        kafka_error,
        kit::{admin, blocking},
    },
};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    error::{KafkaError, KafkaResult},
    types::RDKafkaErrorCode as Code,
};

use super::{BACKEND, Inner, committed_progress};
use crate::{Group, groups::in_use};

/// What a group has left to do in a topic.
pub(super) struct Backlog {
    /// The number of records that it has not handled.
    pub(super) records: u64,
    /// Whether it has committed any offset for the topic.
    has_commits: bool,
}

impl Inner {
    /// Reads the backlog of a group from the brokers. Blocks.
    pub(super) fn backlog(&self, group: &str) -> KafkaResult<Backlog> {
        let consumer: BaseConsumer = self.consumer_config(group).create()?;
        let timeout = self.kafka.request_timeout();
        let mut list = TopicPartitionList::new();
        for partition in 0..self.partitions {
            list.add_partition(&self.name, partition as i32);
        }

        let committed = consumer.committed_offsets(list, timeout)?;
        let mut backlog = Backlog {
            records: 0,
            has_commits: false,
        };

        for commit in committed.elements() {
            let (first, end) = consumer.fetch_watermarks(&self.name, commit.partition(), timeout)?;
            let first = first.max(0) as u64;
            let end = end.max(0) as u64;
            let retained = end - first;

            // Records that the brokers have deleted no longer wait, so the count is at most `retained`.
            backlog.records += match committed_progress(commit.offset(), commit.metadata()) {
                Some(progress) => progress.count_pending(end).min(retained),
                None => retained,
            };
            backlog.has_commits |= matches!(commit.offset(), Offset::Offset(_));
        }

        Ok(backlog)
    }

    /// All groups, sorted by name.
    pub(super) async fn groups(self: &Arc<Self>) -> Result<Vec<Group>> {
        let shared = Arc::clone(self);
        let list = move || {
            let consumer: BaseConsumer = shared.kafka.client_config().create()?;
            let cluster_groups = consumer.fetch_group_list(None, shared.kafka.request_timeout())?;
            let mut groups = Vec::new();
            // On the brokers, a group is named `STREAM.GROUP`.
            let prefix = format!("{}.", shared.name);

            for group in cluster_groups.groups() {
                let Some(name) = group.name().strip_prefix(&prefix) else {
                    continue;
                };

                // The prefix is ambiguous: `orders.dead.doctor` may be the group `doctor` of the stream
                // `orders.dead`. A group belongs to this stream only if it has committed an offset for it.
                let backlog = shared.backlog(name)?;
                if backlog.has_commits {
                    groups.push(Group::new(name, backlog.records, group.members().len()));
                }
            }

            groups.sort_unstable_by(|one, other| one.name.cmp(&other.name));
            Ok(groups)
        };

        blocking("groups", list).await
    }

    /// Removes a group without members, and returns whether it existed.
    pub(super) async fn remove_group(self: &Arc<Self>, name: &str) -> Result<bool> {
        let shared = Arc::clone(self);
        let group = name.to_owned();

        let backlog = blocking("remove_group", move || shared.backlog(&group)).await?;
        // Without a commit for this topic, a group of that name may belong to another stream; see `groups`.
        if !backlog.has_commits {
            return Ok(false);
        }

        let to_error = |error| kafka_error("remove_group", error);
        let (admin, options) = admin(&self.kafka, "remove_group")?;

        let id = format!("{}.{name}", self.name);
        // There is one result for each group, and only one group.
        match admin
            .delete_groups(&[&id], &options)
            .await
            .map_err(to_error)?
            .pop()
        {
            Some(Err((_, Code::NonEmptyGroup))) => Err(in_use(BACKEND, name)),
            Some(Err((_, Code::GroupIdNotFound))) | None => Ok(false),
            Some(Err((_, code))) => Err(to_error(KafkaError::AdminOp(code))),
            Some(Ok(_)) => Ok(true),
        }
    }
}
