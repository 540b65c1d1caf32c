//! The state of the Kafka topics and partitions that one consumer reads.
//!
//! A Kafka topic holds many topics of the bus: all that begin with the same tokens, its *stem*.
//!
//! Each message gets a [`Receipt`], whose *position* packs the partition and the offset into a `u64`.
//! Acknowledging the message passes that position to the [`AckLog`] of its partition. "The driver" is
//! librdkafka.

use std::sync::{
    Arc,
    atomic::{AtomicI32, Ordering},
};

use backends::rdkafka_0_39::{Record, kit::PartitionReader};
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::{names::Names, offsets::Offsets, partition_offset::PartitionOffset};
use crate::{
    Topic,
    backend::{Acknowledge, Receipt},
};

/// How many topics are cached for each Kafka topic.
const MAX_CACHED_TOPICS: usize = 10_000;

/// The leader epoch before the first record has arrived.
const NO_EPOCH: i32 = -1;

/// The sources by the name of the Kafka topic.
pub(super) type Sources = HashMap<Box<str>, SourceTopic>;

/// A Kafka topic.
#[derive(Debug)]
pub(super) struct SourceTopic {
    /// The tokens with which all its topics begin.
    pub(super) stem: Topic,
    /// The partitions that are read.
    pub(super) partitions: HashMap<i32, Partition>,
    /// The parsed topics by name; `None` for names that do not begin with the stem.
    topics: HashMap<Box<[u8]>, Option<Topic>>,
}

#[derive(Debug)]
pub(super) struct Partition {
    /// The number of the partition, in the upper bits of its messages' positions.
    number: u64,
    /// Tracks the next offset, and detects records that do not continue the partition.
    pub(super) reader: PartitionReader,
    /// Whether the reader is at the committed offset of the group, and no record has arrived yet.
    pub(super) is_resumed: bool,
    /// The log in which messages are acknowledged, if they are.
    pub(super) log: Option<Arc<AckLog>>,
    /// Records from this offset on are held back for a subscription that starts there. `i64::MAX` holds back
    /// none.
    pub(super) deferred_from: i64,
    /// The next offset at the last check for partitions without progress.
    pub(super) last_checked_offset: i64,
    /// Whether the next record does not exist.
    pub(super) is_out_of_range: bool,
    /// Nonzero after the driver has restarted the partition of a re-created topic. It counts down with each
    /// listing of topics. Until it is 0, a new topic id does not restart the partition again.
    pub(super) restart_grace: u8,
}

/// The number of low bits of a position that hold the offset. The bits above hold the number of the
/// partition.
pub(super) const OFFSET_BITS: u32 = 48;

/// Receives the acknowledgements for a partition.
#[derive(Debug)]
pub(super) struct AckLog {
    /// The name of the partition in a `Position`.
    pub(super) name: Arc<str>,
    pub(super) topic: Box<str>,
    pub(super) partition: i32,
    /// The id of the topic, or 0 if it is unknown.
    pub(super) topic_id: u128,
    pub(super) offsets: Mutex<Offsets>,
    /// The leader epoch of the last record.
    pub(super) epoch: AtomicI32,
}

impl AckLog {
    fn new(name: Arc<str>, topic: Box<str>, partition: i32, topic_id: u128, offsets: Offsets) -> Self {
        Self {
            name,
            topic,
            partition,
            topic_id,
            offsets: Mutex::new(offsets),
            epoch: AtomicI32::new(NO_EPOCH),
        }
    }
}

impl Acknowledge for AckLog {
    fn take(&self, position: u64) -> bool {
        self.offsets.lock().take(offset(position))
    }

    fn acknowledge(&self, position: u64) {
        self.offsets.lock().finish(offset(position));
    }
}

/// Returns the offset in a position.
pub(super) fn offset(position: u64) -> i64 {
    (position & ((1 << OFFSET_BITS) - 1)) as i64
}

impl SourceTopic {
    pub(super) fn new(names: &Names, kafka_topic: &str) -> Option<Self> {
        let stem = names.stem(kafka_topic)?;
        Some(Self {
            stem,
            partitions: HashMap::new(),
            topics: HashMap::new(),
        })
    }

    /// Returns the topic with this name, if it begins with the stem.
    pub(super) fn topic(&mut self, name: &[u8]) -> Option<Topic> {
        if let Some(topic) = self.topics.get(name) {
            return topic.clone();
        }

        let begins_with_stem = |topic: &Topic| {
            let mut tokens = topic.tokens();
            self.stem.tokens().all(|token| tokens.next() == Some(token))
        };

        let topic = str::from_utf8(name)
            .ok()
            .and_then(|name| Topic::parse(name).ok())
            .filter(begins_with_stem);

        if self.topics.len() == MAX_CACHED_TOPICS {
            self.topics.clear();
        }

        self.topics.insert(name.into(), topic.clone());
        topic
    }
}

impl Partition {
    /// Creates a partition that is read from this offset on.
    pub(super) fn new(start: &PartitionOffset, topic_id: u128, number: usize, is_acknowledged: bool) -> Self {
        let PartitionOffset {
            topic,
            partition,
            offset: next,
        } = start.clone();

        let name = start.log_name().into();
        let log = || Arc::new(AckLog::new(name, topic, partition, topic_id, Offsets::new(next)));
        let number = (number as u64) << OFFSET_BITS;
        let log = is_acknowledged.then(log);

        Self {
            number,
            reader: PartitionReader::new(next, NO_EPOCH),
            is_resumed: false,
            log,
            deferred_from: i64::MAX,
            last_checked_offset: next,
            is_out_of_range: false,
            restart_grace: 0,
        }
    }

    /// Continues at the committed offset of the group.
    pub(super) fn resume(&mut self, committed: i64) {
        self.reader.reset(committed);
        self.last_checked_offset = committed;
        self.is_resumed = true;
    }

    /// Returns whether reading continues after the first record.
    pub(super) fn is_past_start(&self) -> bool {
        self.reader.next_offset() > 0
    }

    /// Restarts a partition whose records were replaced by others.
    pub(super) fn restart(&mut self, offset: i64, topic_id: u128) {
        self.reader.reset(offset);
        self.is_resumed = false;
        self.deferred_from = i64::MAX;

        // Subscribers may still acknowledge old messages in the old log, which is no longer committed.
        self.log = self.log.take().map(|log| {
            let name = Arc::clone(&log.name);
            let topic = log.topic.clone();
            let partition = log.partition;
            Arc::new(AckLog::new(
                name,
                topic,
                partition,
                topic_id,
                Offsets::restarted(offset),
            ))
        });
    }

    /// Records that a record has arrived, and returns its receipt.
    pub(super) fn advance(&mut self, record: &Record) -> Receipt {
        let offset = record.offset();
        self.reader.advance(record);
        self.is_resumed = false;

        let log = self.log.as_ref().map(|log| {
            log.epoch.store(self.reader.leader_epoch(), Ordering::Relaxed);
            log.offsets.lock().push(offset);
            Arc::clone(log) as Arc<dyn Acknowledge>
        });

        Receipt {
            log,
            place: self.number | offset as u64,
        }
    }
}
