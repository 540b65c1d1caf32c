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

use super::{BACKEND, Inner, progress};
use crate::{Group, groups::in_use};

impl Inner {
    /// How many records a group has not handled, and whether it has committed any offset.
    pub(super) fn waiting(&self, group: &str) -> KafkaResult<(u64, bool)> {
        let consumer: BaseConsumer = self.consumer_config(group).create()?;
        let deadline = self.kafka.request_timeout();
        let mut list = TopicPartitionList::new();
        for partition in 0..self.partitions {
            list.add_partition(&self.name, partition as i32);
        }

        let committed = consumer.committed_offsets(list, deadline)?;
        let mut count = 0;

        let mut is_known = false;
        for element in committed.elements() {
            let (first, end) = consumer.fetch_watermarks(&self.name, element.partition(), deadline)?;
            let first = first.max(0) as u64;
            let end = end.max(0) as u64;
            let progress = progress(element.offset(), element.metadata());
            count += progress.map_or(end - first, |progress| {
                progress.count_pending(end).min(end - first)
            });
            is_known |= matches!(element.offset(), Offset::Offset(_));
        }

        Ok((count, is_known))
    }

    /// All groups, sorted by name.
    pub(super) async fn groups(self: &Arc<Self>) -> Result<Vec<Group>> {
        let shared = Arc::clone(self);
        let list = move || {
            let consumer: BaseConsumer = shared.kafka.client_config().create()?;
            let found = consumer.fetch_group_list(None, shared.kafka.request_timeout())?;
            let mut all = Vec::new();
            let prefix = format!("{}.", shared.name);

            for group in found.groups() {
                let Some(name) = group.name().strip_prefix(&prefix) else {
                    continue;
                };

                // The prefix is ambiguous: `orders.dead.doctor` may be the group `doctor` of the stream
                // `orders.dead`. A group belongs to this stream only if it has committed an offset for it.
                if let (waiting, true) = shared.waiting(name)? {
                    all.push(Group::new(name, waiting, group.members().len()));
                }
            }

            all.sort_unstable_by(|one, other| one.name.cmp(&other.name));
            Ok(all)
        };

        blocking("groups", list).await
    }

    /// Removes a group without members, and returns whether it existed.
    pub(super) async fn remove_group(self: &Arc<Self>, name: &str) -> Result<bool> {
        let shared = Arc::clone(self);
        let group = name.to_owned();

        let (_, is_ours) = blocking("remove_group", move || shared.waiting(&group)).await?;
        if !is_ours {
            return Ok(false);
        }

        let failed = |error| kafka_error("remove_group", error);
        let (admin, options) = admin(&self.kafka, "remove_group")?;

        let id = format!("{}.{name}", self.name);
        match admin.delete_groups(&[&id], &options).await.map_err(failed)?.pop() {
            Some(Err((_, Code::NonEmptyGroup))) => Err(in_use(BACKEND, name)),
            Some(Err((_, Code::GroupIdNotFound))) | None => Ok(false),
            Some(Err((_, code))) => Err(failed(KafkaError::AdminOp(code))),
            Some(Ok(_)) => Ok(true),
        }
    }
}
