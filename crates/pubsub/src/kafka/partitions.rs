//! Keeps the partitions that a [`Poller`] reads in line with the topics on the brokers.
//!
//! The poller is the thread that polls one consumer of librdkafka ("the driver"). Outside of a consumer group
//! it assigns partitions to itself. It also recovers from two kinds of loss, and reports each as a gap:
//!
//! - Retention has deleted the next record: reading continues with the oldest stored one.
//! - A topic was deleted and created again: reading restarts at its beginning. This shows either as a new
//!   topic id in the periodic listing of topics, or as a record with a lower offset than before.

use backends::{
    Result,
    rdkafka_0_39::{Record, kafka_error},
};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::Consumer as _,
    error::{KafkaError, KafkaResult},
    types::RDKafkaErrorCode,
};
use tokio::time::Instant;

use super::{
    names::may_match,
    partition_offset::PartitionOffset,
    poller::{BROKER_TIMEOUT, Poller, Role},
    reader::Consumer,
    source::{Partition, SourceTopic},
    topics::KafkaTopic,
};
use crate::Cause;

/// The driver may restart a re-created topic by itself. A new topic id that is seen within this many listings
/// afterwards does not restart the topic again.
const RESTART_GRACE_LISTINGS: u8 = 2;

/// Stands for the id of a topic that was not listed yet, or whose brokers have no topic ids.
const UNKNOWN_TOPIC_ID: u128 = 0;

impl Poller {
    /// Starts to read the partitions that are not read yet.
    pub(super) fn assign(&mut self, offsets: &[PartitionOffset]) -> Result<()> {
        let mut new = TopicPartitionList::new();
        for start in offsets {
            let source = match self.sources.get_mut(&start.topic) {
                Some(source) => source,
                None => {
                    let Some(source) = SourceTopic::new(&self.names, &start.topic) else {
                        continue;
                    };
                    self.sources.entry(start.topic.clone()).or_insert(source)
                }
            };

            if source.partitions.contains_key(&start.partition) {
                continue;
            }

            // The number stands for the partition in the receipts of its messages.
            let number = self.state.numbers.lock().number_of(start.log_name());
            let id = self.topic_ids.get(&start.topic).copied().unwrap_or_default();

            let acknowledges = matches!(self.role, Role::Own { acknowledges: true });
            let partition = Partition::new(start, id, number, acknowledges);

            self.state.logs.lock().extend(partition.log.clone());
            source.partitions.insert(start.partition, partition);

            new.add_partition_offset(&start.topic, start.partition, Offset::Offset(start.offset))
                .map_err(|error| kafka_error("subscribe", error))?;
        }

        if new.count() == 0 {
            return Ok(());
        }

        self.consumer
            .incremental_assign(&new)
            .map_err(|error| kafka_error("subscribe", error))?;
        self.pause_if_stalled(&new);
        Ok(())
    }

    /// Marks a partition whose next record does not exist.
    pub(super) fn mark_out_of_range(&mut self, topic: &str, partition: i32) {
        let source = self.sources.get_mut(topic);
        if let Some(partition) = source.and_then(|source| source.partitions.get_mut(&partition)) {
            partition.is_out_of_range = true;
            self.recover_at = Some(Instant::now());
        }
    }

    /// Continues with the oldest stored record where the brokers have deleted the next one.
    pub(super) fn recover_out_of_range(&mut self) {
        // Deliver what was decoded before the loss, so that the gap follows it.
        self.deliver();

        for (name, source) in &mut self.sources {
            for (&number, partition) in source
                .partitions
                .iter_mut()
                .filter(|(_, partition)| partition.is_out_of_range)
            {
                match assign_from_oldest(&self.consumer, name, number) {
                    Ok(next) => {
                        if next < partition.reader.next_offset() {
                            // The offsets went backwards, so the topic was re-created.
                            partition.restart(next, UNKNOWN_TOPIC_ID);
                            partition.restart_grace = RESTART_GRACE_LISTINGS;
                        }

                        partition.reader.reset(next);
                        partition.is_out_of_range = false;
                        self.hub.gap(Cause::Expired);
                    }
                    // If the topic does not exist, its partitions are marked again when it is re-created.
                    Err(error) if is_unknown_topic(&error) => partition.is_out_of_range = false,
                    Err(_) => self.recover_at = Some(Instant::now() + BROKER_TIMEOUT),
                }
            }
        }

        self.publish_logs();
    }

    /// Accepts a record with a lower offset than the previous ones. The driver restarted the partition,
    /// because the topic was re-created.
    pub(super) fn accept_after_restart(&mut self, record: &Record) {
        self.flush();
        let source = self.sources.get_mut(record.topic());
        let Some(partition) = source.and_then(|source| source.partitions.get_mut(&record.partition())) else {
            return;
        };

        partition.restart(record.offset(), UNKNOWN_TOPIC_ID);
        partition.restart_grace = RESTART_GRACE_LISTINGS;
        self.publish_logs();
        self.report_expired(record.topic());
        self.accept(record);
    }

    /// Reads a topic that was deleted and re-created from its beginning.
    fn restart_topic(&mut self, topic: &str) {
        self.flush();
        if let Role::Member(group) = &mut self.role {
            group.starts.retain(|start| &*start.topic != topic);
        }

        let id = self.topic_id(topic);
        let Some(source) = self.sources.get_mut(topic) else {
            return;
        };

        let mut restarted = TopicPartitionList::new();
        for (&number, partition) in &mut source.partitions {
            // Skip a partition that the driver has restarted itself, and one that is still at offset 0. The
            // offset counts, not whether a record has arrived: a group may have resumed at an offset of the
            // deleted topic.
            if partition.restart_grace == 0 && partition.is_past_start() {
                partition.restart(0, id);
                // The driver accepts no other offset here.
                let _ = restarted.add_partition_offset(topic, number, Offset::Offset(0));
            }
        }

        if restarted.count() == 0 {
            return;
        }

        self.publish_logs();
        // The call fails for partitions that are no longer assigned. They are read from the beginning when
        // they are assigned again.
        let _ = if self.is_member() {
            self.consumer
                .seek_partitions(restarted, BROKER_TIMEOUT)
                .map(|_| ())
        } else {
            self.reassign(&restarted)
        };

        self.report_expired(topic);
    }

    /// Reads partitions from these offsets on, and discards the records that the driver has fetched.
    pub(super) fn reassign(&self, partitions: &TopicPartitionList) -> KafkaResult<()> {
        self.consumer.incremental_unassign(partitions)?;
        self.consumer.incremental_assign(partitions)?;
        self.pause_if_stalled(partitions);
        Ok(())
    }

    /// Reports a gap for messages that were deleted with their topic.
    pub(super) fn report_expired(&self, topic: &str) {
        if let Some(stem) = self.names.stem(topic) {
            self.hub
                .gap_where(Cause::Expired, |pattern| may_match(pattern, &stem));
        }
    }

    /// Returns the id of a topic, or 0 if it is unknown.
    pub(super) fn topic_id(&self, topic: &str) -> u128 {
        self.topic_ids.get(topic).copied().unwrap_or_default()
    }

    /// Records the ids of topics, and returns the topics whose id has changed.
    fn update_topic_ids(&mut self, topics: &[KafkaTopic]) -> Vec<Box<str>> {
        let mut recreated = Vec::new();
        for topic in topics.iter().filter(|topic| topic.id != UNKNOWN_TOPIC_ID) {
            match self.topic_ids.get_mut(&topic.name) {
                // The id is unchanged, so this listing uses up one of the grace listings.
                Some(id) if *id == topic.id => {
                    let source = self.sources.get_mut(&topic.name);
                    let partitions = source
                        .into_iter()
                        .flat_map(|source| source.partitions.values_mut());
                    for partition in partitions {
                        partition.restart_grace = partition.restart_grace.saturating_sub(1);
                    }
                }
                Some(id) => {
                    *id = topic.id;
                    recreated.push(topic.name.clone());
                }
                None => _ = self.topic_ids.insert(topic.name.clone(), topic.id),
            }
        }

        recreated
    }

    /// Reads new topics and partitions from their beginning.
    pub(super) fn discover(&mut self, topics: &[KafkaTopic]) {
        for topic in self.update_topic_ids(topics) {
            self.restart_topic(&topic);
        }

        if self.is_member() {
            return self.add_group_topics(topics);
        }

        let mut new = Vec::new();
        for topic in topics {
            let has_new_partitions = match self.sources.get(&topic.name) {
                Some(source) => source.partitions.len() < topic.partitions as usize,
                None => {
                    let stem = self.names.stem(&topic.name);
                    stem.is_some_and(|stem| self.wanted.keys().any(|pattern| may_match(pattern, &stem)))
                }
            };

            if has_new_partitions {
                let start = |partition| PartitionOffset {
                    topic: topic.name.clone(),
                    partition,
                    offset: 0,
                };
                new.extend((0..topic.partitions).map(start));
            }
        }

        if !new.is_empty() {
            // A failure is ignored: no caller waits for the result of a discovery.
            let _ = self.assign(&new);
            self.publish_selection();
        }
    }

    /// Stops reading topics that no pattern needs any more.
    pub(super) fn unassign_unwanted(&mut self) {
        let mut unwanted = TopicPartitionList::new();
        let Self { sources, wanted, .. } = self;
        sources.retain(|name, source| {
            let is_wanted = wanted.keys().any(|pattern| may_match(pattern, &source.stem));
            if !is_wanted {
                for &partition in source.partitions.keys() {
                    unwanted.add_partition(name, partition);
                }
            }

            is_wanted
        });

        if unwanted.count() > 0 {
            // If this fails, records still arrive, but are ignored because their source is unknown.
            let _ = self.consumer.incremental_unassign(&unwanted);
        }
    }

    /// Pauses newly assigned partitions while the reader is paused.
    pub(super) fn pause_if_stalled(&self, partitions: &TopicPartitionList) {
        if self.is_paused {
            let _ = self.consumer.pause(partitions);
        }
    }

    /// Returns all partitions that are read.
    pub(super) fn assigned(&self) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        for (name, source) in &self.sources {
            for &partition in source.partitions.keys() {
                list.add_partition(name, partition);
            }
        }

        list
    }
}

/// Reads a partition from its oldest stored record on, and returns its offset.
fn assign_from_oldest(consumer: &Consumer, topic: &str, partition: i32) -> KafkaResult<i64> {
    let (first, _) = consumer.fetch_watermarks(topic, partition, BROKER_TIMEOUT)?;
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, partition, Offset::Offset(first))?;
    consumer.incremental_unassign(&list)?;
    consumer.incremental_assign(&list)?;
    Ok(first)
}

fn is_unknown_topic(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{UnknownPartition, UnknownTopic, UnknownTopicOrPartition};

    let code = error.rdkafka_error_code();
    matches!(
        code,
        Some(UnknownPartition | UnknownTopic | UnknownTopicOrPartition)
    )
}
