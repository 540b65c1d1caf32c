//! Assigns partitions to readers that are not members of a group.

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
    poller::{PATIENCE, Poller, Role},
    reader::{Consumer, PartitionOffset},
    source::{Partition, SourceTopic},
    topics::KafkaTopic,
};
use crate::Cause;

/// The driver may restart a re-created topic by itself. A new topic id that is seen within this many listings
/// afterwards does not restart the topic again.
const LOOKS: u8 = 2;

impl Poller {
    /// Starts to read the partitions that are not read yet.
    pub(super) fn assign(&mut self, positions: &[PartitionOffset]) -> Result<()> {
        let mut new = TopicPartitionList::new();
        for position in positions {
            let source = match self.sources.get_mut(&position.topic) {
                Some(source) => source,
                None => {
                    let Some(source) = SourceTopic::new(&self.names, &position.topic) else {
                        continue;
                    };
                    self.sources.entry(position.topic.clone()).or_insert(source)
                }
            };

            if source.partitions.contains_key(&position.partition) {
                continue;
            }

            let number = self.state.numbers.lock().of(position.log());
            let id = self.ids.get(&position.topic).copied().unwrap_or_default();

            let partition = Partition::new(
                position,
                id,
                number,
                matches!(self.role, Role::Own { acknowledges: true }),
            );

            self.state.logs.lock().extend(partition.log.clone());
            source.partitions.insert(position.partition, partition);

            new.add_partition_offset(
                &position.topic,
                position.partition,
                Offset::Offset(position.offset),
            )
            .map_err(|error| kafka_error("subscribe", error))?;
        }

        if new.count() == 0 {
            return Ok(());
        }

        self.consumer
            .incremental_assign(&new)
            .map_err(|error| kafka_error("subscribe", error))?;
        self.pause_new(&new);
        Ok(())
    }

    /// Marks a partition whose next record does not exist.
    pub(super) fn lose(&mut self, topic: &str, partition: i32) {
        let source = self.sources.get_mut(topic);
        if let Some(partition) = source.and_then(|source| source.partitions.get_mut(&partition)) {
            partition.is_lost = true;
            self.lost = Some(Instant::now());
        }
    }

    /// Continues with the oldest stored record where the brokers have deleted the next one.
    pub(super) fn find_places(&mut self) {
        self.deliver();

        for (name, source) in &mut self.sources {
            for (&number, partition) in source
                .partitions
                .iter_mut()
                .filter(|(_, partition)| partition.is_lost)
            {
                match go_on(&self.consumer, name, number) {
                    Ok(next) => {
                        if next < partition.reader.next_offset() {
                            partition.begin(next, 0);
                            partition.begun = LOOKS;
                        }

                        partition.reader.reset(next);
                        partition.is_lost = false;
                        self.hub.gap(Cause::Expired);
                    }
                    // If the topic does not exist, its partitions are marked again when it is re-created.
                    Err(error) if is_gone(&error) => partition.is_lost = false,
                    Err(_) => self.lost = Some(Instant::now() + PATIENCE),
                }
            }
        }

        self.list_logs();
    }

    /// Takes a record with a lower offset than the previous ones. The driver restarted the partition, because
    /// the topic was re-created.
    pub(super) fn take_anew(&mut self, record: &Record) {
        self.flush();
        let source = self.sources.get_mut(record.topic());
        let Some(partition) = source.and_then(|source| source.partitions.get_mut(&record.partition())) else {
            return;
        };

        partition.begin(record.offset(), 0);
        partition.begun = LOOKS;
        self.list_logs();
        self.report_lost(record.topic());
        self.take(record);
    }

    /// Reads a topic that was deleted and re-created from its beginning.
    fn begin_anew(&mut self, topic: &str) {
        self.flush();
        if let Role::Member(group) = &mut self.role {
            group.starts.retain(|start| &*start.topic != topic);
        }

        let id = self.id(topic);
        let Some(source) = self.sources.get_mut(topic) else {
            return;
        };

        let mut again = TopicPartitionList::new();
        for (&number, partition) in &mut source.partitions {
            // Skip partitions that the driver has restarted itself, and those that are read from their first
            // record on. A group may have resumed at an offset of the deleted topic, and have read nothing
            // yet.
            if partition.begun == 0 && partition.continues() {
                partition.begin(0, id);
                // The driver accepts no other offset here.
                let _ = again.add_partition_offset(topic, number, Offset::Offset(0));
            }
        }

        if again.count() == 0 {
            return;
        }

        self.list_logs();
        // The call fails for partitions that are no longer assigned. They are read from the beginning when
        // they are assigned again.
        let _ = if self.is_member() {
            self.consumer.seek_partitions(again, PATIENCE).map(|_| ())
        } else {
            self.assign_again(&again)
        };

        self.report_lost(topic);
    }

    /// Reads partitions from these offsets on, and discards the records that the driver has fetched.
    pub(super) fn assign_again(&self, partitions: &TopicPartitionList) -> KafkaResult<()> {
        self.consumer.incremental_unassign(partitions)?;
        self.consumer.incremental_assign(partitions)?;
        self.pause_new(partitions);
        Ok(())
    }

    /// Reports a gap for messages that were deleted with their topic.
    pub(super) fn report_lost(&self, topic: &str) {
        if let Some(stem) = self.names.stem(topic) {
            self.hub
                .gap_of(Cause::Expired, |pattern| may_match(pattern, &stem));
        }
    }

    /// Returns the id of a topic, or 0 if it is unknown.
    pub(super) fn id(&self, topic: &str) -> u128 {
        self.ids.get(topic).copied().unwrap_or_default()
    }

    /// Records the ids of topics, and returns the topics whose id has changed.
    fn compare(&mut self, topics: &[KafkaTopic]) -> Vec<Box<str>> {
        let mut others = Vec::new();
        for topic in topics.iter().filter(|topic| topic.id != 0) {
            match self.ids.get_mut(&topic.name) {
                Some(id) if *id == topic.id => {
                    let source = self.sources.get_mut(&topic.name);
                    let partitions = source
                        .into_iter()
                        .flat_map(|source| source.partitions.values_mut());
                    partitions.for_each(|partition| partition.begun = partition.begun.saturating_sub(1));
                }
                Some(id) => {
                    *id = topic.id;
                    others.push(topic.name.clone());
                }
                None => _ = self.ids.insert(topic.name.clone(), topic.id),
            }
        }

        others
    }

    /// Reads new topics and partitions from their beginning.
    pub(super) fn discover(&mut self, topics: &[KafkaTopic]) {
        for topic in self.compare(topics) {
            self.begin_anew(&topic);
        }

        if self.is_member() {
            return self.follow(topics);
        }

        let mut new = Vec::new();
        for topic in topics {
            let is_read = match self.sources.get(&topic.name) {
                Some(source) => source.partitions.len() < topic.partitions as usize,
                None => {
                    let stem = self.names.stem(&topic.name);
                    stem.is_some_and(|stem| self.wanted.keys().any(|pattern| may_match(pattern, &stem)))
                }
            };

            if is_read {
                let position = |partition| PartitionOffset {
                    topic: topic.name.clone(),
                    partition,
                    offset: 0,
                };
                new.extend((0..topic.partitions).map(position));
            }
        }

        if !new.is_empty() {
            // After a failure, the next discovery finds them as new again.
            let _ = self.assign(&new);
            self.note_topics();
        }
    }

    /// Stops reading topics that no pattern needs any more.
    pub(super) fn give_up(&mut self) {
        let mut unwanted = TopicPartitionList::new();
        let Self { sources, wanted, .. } = self;
        sources.retain(|name, source| {
            let is_wanted = wanted.keys().any(|pattern| may_match(pattern, &source.stem));
            if !is_wanted {
                source
                    .partitions
                    .keys()
                    .for_each(|&partition| _ = unwanted.add_partition(name, partition));
            }

            is_wanted
        });

        if unwanted.count() > 0 {
            // If this fails, records still arrive, but are ignored because their source is unknown.
            let _ = self.consumer.incremental_unassign(&unwanted);
        }
    }

    /// Pauses newly assigned partitions while the reader is paused.
    pub(super) fn pause_new(&self, partitions: &TopicPartitionList) {
        let _ = self.is_paused && self.consumer.pause(partitions).is_ok();
    }

    /// Returns all partitions that are read.
    pub(super) fn assigned(&self) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        for (name, source) in &self.sources {
            source
                .partitions
                .keys()
                .for_each(|&partition| _ = list.add_partition(name, partition));
        }

        list
    }
}

/// Reads a partition from its oldest stored record on.
fn go_on(consumer: &Consumer, topic: &str, partition: i32) -> KafkaResult<i64> {
    let (first, _) = consumer.fetch_watermarks(topic, partition, PATIENCE)?;
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, partition, Offset::Offset(first))?;
    consumer.incremental_unassign(&list)?;
    consumer.incremental_assign(&list)?;
    Ok(first)
}

fn is_gone(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{UnknownPartition, UnknownTopic, UnknownTopicOrPartition};

    let code = error.rdkafka_error_code();
    matches!(
        code,
        Some(UnknownPartition | UnknownTopic | UnknownTopicOrPartition)
    )
}
