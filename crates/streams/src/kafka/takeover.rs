//! Starts to read newly assigned partitions of a Kafka group where their previous owner has stopped.
//!
//! The group's last commit has the offset, the [`Progress`] as metadata, and usually the *leader epoch*: the
//! term of the broker that wrote the record. By the epoch, librdkafka notices that brokers have lost records
//! and given their offsets to other ones.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use backends::{
    __private::kafka::{committed_offsets, leader_epochs, list_offsets_or_errors, set_leader_epochs},
    Error,
};
use rdkafka::{Offset, TopicPartitionList, consumer::Consumer as _, error::KafkaResult};

use super::{
    Inner, committed_progress,
    partition::{AssignedPartition, Consumer, truncation_error},
};
use crate::{algorithm::progress::Progress, notifier::Notifier};

/// How long a broker may take to return the end of a log, and librdkafka to seek.
const SEEK_TIMEOUT: Duration = Duration::from_secs(1);

/// The partitions that a member has taken over.
#[derive(Default)]
pub(super) struct Takeover {
    pub(super) partitions: Vec<(i32, AssignedPartition)>,
    /// Reports records that the brokers have lost.
    pub(super) truncation: Option<Error>,
}

/// Assigns `partitions` to the consumer, at their committed offsets. Blocks.
pub(super) fn take_over(
    stream: &Inner,
    consumer: &Arc<Consumer>,
    notifier: &Arc<Notifier>,
    partitions: &[i32],
) -> KafkaResult<Takeover> {
    let topic = &*stream.name;
    let mut takeover = Takeover::default();
    let mut offsets = TopicPartitionList::new();

    // A rebalance waits for this call, even if it has assigned nothing.
    if partitions.is_empty() {
        consumer.incremental_assign(&offsets)?;
        return Ok(takeover);
    }

    let committed = committed_offsets(
        consumer,
        &partition_list(topic, partitions),
        stream.kafka.request_timeout(),
    )?;
    let ends = needed_ends(consumer, topic, &committed);
    let mut offsets_with_epoch = TopicPartitionList::new();
    let mut epochs = Vec::new();

    for (commit, epoch) in committed.elements().iter().zip(leader_epochs(&committed)) {
        let partition = commit.partition();
        // A commit without an epoch has a negative one.
        let has_epoch = epoch >= 0;
        let mut progress = committed_progress(commit.offset(), commit.metadata());

        let mut offset = Offset::Beginning;
        if let Some(progress) = &mut progress {
            // If the end cannot be read, the takeover goes on with the progress as it is.
            if let Some(Ok(end)) = ends.get(&partition) {
                let truncation = fit_to_log(progress, topic, partition, end.cast_unsigned(), has_epoch);
                takeover.truncation = truncation.or(takeover.truncation);
            }
            offset = Offset::Offset(progress.low_watermark() as i64);

            if has_epoch {
                offsets_with_epoch.add_partition_offset(topic, partition, offset)?;
                epochs.push(epoch);
            }
        }
        offsets.add_partition_offset(topic, partition, offset)?;

        if let Some(state) = AssignedPartition::new(consumer, topic, partition, progress, epoch, notifier) {
            takeover.partitions.push((partition, state));
        }
    }

    consumer.incremental_assign(&offsets)?;

    if !epochs.is_empty() {
        // A seek with an epoch checks for lost records, and continues with the first one that differs.
        set_leader_epochs(&mut offsets_with_epoch, &epochs);
        // If the seek fails, the partitions are still read from the offsets that were assigned above.
        let _ = consumer.seek_partitions(offsets_with_epoch, SEEK_TIMEOUT);
    }

    Ok(takeover)
}

/// Asks for the end of each partition whose commit has to be compared with it. Blocks.
fn needed_ends(
    consumer: &Consumer,
    topic: &str,
    committed: &TopicPartitionList,
) -> BTreeMap<i32, KafkaResult<i64>> {
    let mut partitions = Vec::new();
    for (commit, epoch) in committed.elements().iter().zip(leader_epochs(committed)) {
        // With an epoch, the seek finds lost records. The end of the log is then needed only to limit the
        // *suspects*: the entries that a crashed consumer may have fetched.
        let progress = committed_progress(commit.offset(), commit.metadata());
        if progress.is_some_and(|progress| epoch < 0 || progress.has_suspects()) {
            partitions.push(commit.partition());
        }
    }

    let ends = list_offsets_or_errors(consumer, topic, &partitions, Offset::End, SEEK_TIMEOUT);
    partitions.into_iter().zip(ends).collect()
}

/// Removes from `progress` what lies beyond the `end` of the log. Returns an error to report if that includes
/// handled records.
fn fit_to_log(
    progress: &mut Progress,
    topic: &str,
    partition: i32,
    end: u64,
    has_epoch: bool,
) -> Option<Error> {
    let mut truncation = None;
    if !has_epoch && end < progress.low_watermark() {
        truncation = Some(truncation_error(topic, partition, end, progress.low_watermark()));
        progress.truncate(end);
    }
    if progress.has_suspects() {
        progress.limit_suspects(end);
    }

    truncation
}

pub(super) fn partition_list(topic: &str, partitions: &[i32]) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    for partition in partitions {
        list.add_partition(topic, *partition);
    }
    list
}
