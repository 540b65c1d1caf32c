//! Deletes the dead letters that were sent back or discarded.
//!
//! Only the commits of the letters' group mark them as done. Those expire a week after its last use, while the topic
//! keeps its records for ever, so the letters would come back.

use std::sync::Arc;

use backends::{
    __private::kafka::{Topic, blocking},
    Result,
};
use rdkafka::{consumer::BaseConsumer, error::KafkaResult};

use super::{Inner, groups::PartitionState};
use crate::dead::GROUP;

const OP: &str = "delete_letters";

impl Inner {
    /// Deletes what all groups have handled. A failure is only logged, because the letters are marked as done.
    pub(super) async fn delete_done_letters(self: &Arc<Self>) {
        let topic = Topic {
            kafka: &self.kafka,
            op: OP,
            name: &self.name,
        };

        if let Err(error) = self.delete_handled(topic).await {
            topic.warn(&format!(
                "keeps the dead letters that were sent back or discarded, so they reappear when the offsets of its group \
                 {GROUP} expire: {error}"
            ));
        }
    }

    async fn delete_handled(self: &Arc<Self>, topic: Topic<'_>) -> Result<()> {
        // Another group may read the letters too, for example to raise an alert.
        let others = self.groups().await?.into_iter().map(|group| group.name);
        let others: Vec<_> = others.filter(|name| name != GROUP).collect();

        let shared = Arc::clone(self);
        let offsets = blocking(OP, move || shared.handled_offsets(&others)).await?;
        if offsets.is_empty() {
            return Ok(());
        }
        topic.delete_records(&offsets).await
    }

    /// Returns the partitions that begin with records which the letters' group and all `others` have handled, each with
    /// the offset after those. Blocks.
    fn handled_offsets(&self, others: &[String]) -> KafkaResult<Vec<(i32, u64)>> {
        let states_of = |group: &str| {
            let consumer: BaseConsumer = self.consumer_config(group).create()?;
            self.partition_states(&consumer, &self.commits(&consumer)?)
        };
        let own = states_of(GROUP)?;
        let others = others
            .iter()
            .map(|group| states_of(group))
            .collect::<KafkaResult<Vec<_>>>()?;

        let offsets = own.iter().filter_map(|state| {
            let of_others = others
                .iter()
                .flatten()
                .filter(|other| other.partition == state.partition);
            let before = of_others
                .map(handled_before)
                .fold(handled_before(state), u64::min);
            (before > state.stored.start).then_some((state.partition.cast_signed(), before))
        });
        Ok(offsets.collect())
    }
}

/// Returns the offset below which a group has handled all records of a partition.
fn handled_before(state: &PartitionState) -> u64 {
    match &state.progress {
        // A commit beyond the end is about records that the brokers have lost, and says nothing about their successors.
        Some(progress) if progress.low_watermark() <= state.stored.end => progress.low_watermark(),
        _ => 0,
    }
}
