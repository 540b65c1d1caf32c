//! The state of the Kafka topics that a reader reads.

use std::sync::{
    Arc,
    atomic::{AtomicI32, Ordering},
};

use backends::rdkafka_0_39::{Record, kit::PartitionReader};
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::{names::Names, offsets::Offsets, reader::PartitionOffset};
use crate::{
    Topic,
    hub::{Acknowledge, Receipt},
};

/// How many topics are cached for each Kafka topic.
const TOPICS: usize = 10_000;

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
    /// The number of the partition, in the upper bits of its messages' places.
    number: u64,
    pub(super) reader: PartitionReader,
    /// Whether the reader is at the committed offset of the group, and no record has arrived yet.
    pub(super) is_resumed: bool,
    /// The log in which messages are acknowledged, if they are.
    pub(super) log: Option<Arc<AckLog>>,
    /// Records from this offset on are held back for a subscription that starts there.
    pub(super) held_from: i64,
    /// The next offset at the last check for partitions without progress.
    pub(super) seen: i64,
    /// Whether the next record does not exist.
    pub(super) is_lost: bool,
    /// For how many more listings of topics the partition counts as restarted by the driver.
    pub(super) begun: u8,
}

/// The number of low bits of a place that hold the offset. The bits above hold the number of the partition.
pub(super) const OFFSET_BITS: u32 = 48;

/// Receives the acknowledgements for a partition.
#[derive(Debug)]
pub(super) struct AckLog {
    /// The name of the partition in a `Position`.
    pub(super) name: Arc<str>,
    pub(super) topic: Box<str>,
    pub(super) partition: i32,
    /// The id of the topic, if known.
    pub(super) id: u128,
    pub(super) offsets: Mutex<Offsets>,
    /// The leader epoch of the last record.
    pub(super) epoch: AtomicI32,
}

impl AckLog {
    fn new(name: Arc<str>, topic: Box<str>, partition: i32, id: u128, offsets: Offsets) -> Self {
        Self {
            name,
            topic,
            partition,
            id,
            offsets: Mutex::new(offsets),
            epoch: AtomicI32::new(-1),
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

/// Returns the offset in a place.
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

        let is_below = |topic: &Topic| {
            let mut tokens = topic.tokens();
            self.stem.tokens().all(|token| tokens.next() == Some(token))
        };

        let topic = str::from_utf8(name)
            .ok()
            .and_then(|name| Topic::parse(name).ok())
            .filter(is_below);

        if self.topics.len() == TOPICS {
            self.topics.clear();
        }

        self.topics.insert(name.into(), topic.clone());
        topic
    }
}

impl Partition {
    /// Creates a partition that is read from this place on.
    pub(super) fn new(position: &PartitionOffset, id: u128, number: usize, is_acknowledged: bool) -> Self {
        let PartitionOffset {
            topic,
            partition,
            offset: next,
        } = position.clone();

        let name = position.log().into();
        let log = || Arc::new(AckLog::new(name, topic, partition, id, Offsets::new(next)));
        let number = (number as u64) << OFFSET_BITS;
        let log = is_acknowledged.then(log);

        Self {
            number,
            reader: PartitionReader::new(next, -1),
            is_resumed: false,
            log,
            held_from: i64::MAX,
            seen: next,
            is_lost: false,
            begun: 0,
        }
    }

    /// Continues at the committed offset of the group.
    pub(super) fn resume(&mut self, committed: i64) {
        self.reader.reset(committed);
        self.seen = committed;
        self.is_resumed = true;
    }

    /// Returns whether reading continues behind the first record.
    pub(super) fn continues(&self) -> bool {
        self.reader.next_offset() > 0
    }

    /// Restarts a partition whose records were replaced by others.
    pub(super) fn begin(&mut self, offset: i64, id: u128) {
        self.reader.reset(offset);
        self.is_resumed = false;
        self.held_from = i64::MAX;

        // Subscribers may still acknowledge old messages in the old log, which is no longer committed.
        self.log = self.log.take().map(|log| {
            let name = Arc::clone(&log.name);
            let topic = log.topic.clone();
            let partition = log.partition;
            Arc::new(AckLog::new(name, topic, partition, id, Offsets::anew(offset)))
        });
    }

    /// Records that a record has arrived, and returns its receipt.
    pub(super) fn take(&mut self, record: &Record) -> Receipt {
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
