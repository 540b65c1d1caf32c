//! The position of a Kafka consumer in one partition, and the rules that keep it from missing a record
//! silently.
//!
//! The leader epoch counts the leaders that a partition has had. With it, brokers can detect that the record
//! before an offset was lost in a failover.

use std::time::Duration;

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _, ConsumerContext},
};

use super::{
    Record,
    position::{low_watermark, set_leader_epochs},
};

const UNKNOWN_EPOCH: i32 = -1;

/// Follows the records and errors that a consumer takes from one partition.
///
/// The position that the driver keeps is unreliable. In a batch, it counts an error as the record that could
/// not be fetched. When it next pauses the partition, as it does in every rebalance, it resumes after that
/// record. So after [`fail`](Self::fail), the owner has to rewind the partition before it accepts records
/// from beyond a pause.
#[derive(Debug)]
pub struct PartitionReader {
    /// The offset of the next expected record; negative if it is unknown.
    next: i64,
    /// The leader epoch of the record before `next`; negative if it is unknown.
    leader_epoch: i32,
    /// Whether an error was taken, and the partition has to be rewound to `next`.
    has_failed: bool,
}

/// How a record follows the previous one of its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuity {
    /// No record is missing. Offsets may still have been skipped, because transactions and compaction leave
    /// gaps.
    Continuous,
    /// The brokers have deleted records before they were read.
    Deleted {
        /// The first offset that the brokers still have.
        first_kept: u64,
    },
    /// The offset was passed already: the brokers have lost records, or the topic was re-created.
    Replaced,
}

impl PartitionReader {
    /// A reader that expects the record at `next`, after one of this leader epoch. Either is negative if it
    /// is unknown.
    #[must_use]
    pub fn new(next: i64, leader_epoch: i32) -> Self {
        Self {
            next,
            leader_epoch,
            has_failed: false,
        }
    }

    /// The offset of the next record; negative if it is unknown.
    #[must_use]
    pub fn next_offset(&self) -> i64 {
        self.next
    }

    /// The leader epoch of the last record; negative if it is unknown.
    #[must_use]
    pub fn leader_epoch(&self) -> i32 {
        self.leader_epoch
    }

    /// Whether the last thing that was taken is an error, and the partition was not rewound since.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Determines how `record` follows the previous one. Does not contact a broker.
    #[inline]
    pub fn check<C: ConsumerContext>(&self, consumer: &BaseConsumer<C>, record: &Record) -> Continuity {
        self.continuity(record.offset(), || {
            low_watermark(consumer, record.topic(), record.partition())
        })
    }

    /// Moves past `record`. This also clears a failure, because taking a record corrects the position of the
    /// driver.
    #[inline]
    pub fn advance(&mut self, record: &Record) {
        *self = Self::new(record.offset() + 1, record.leader_epoch());
    }

    /// Expects the record at `next`, whatever came before it.
    pub fn reset(&mut self, next: i64) {
        self.next = next;
        self.leader_epoch = UNKNOWN_EPOCH;
    }

    /// Notes an error that was taken in place of a record.
    pub fn fail(&mut self) {
        self.has_failed = true;
    }

    /// The offset from which a failed partition has to be fetched again, for an owner that rewinds by
    /// assigning it anew. `None` if it has not failed since the last call.
    pub fn take_rewind(&mut self) -> Option<Offset> {
        if !self.has_failed {
            return None;
        }

        self.has_failed = false;
        if self.next < 0 {
            Some(Offset::Beginning)
        } else {
            Some(Offset::Offset(self.next))
        }
    }

    /// Rewinds the partition if it has failed, without blocking. The driver discards what it has fetched, and
    /// reports a lasting error again.
    pub fn rewind<C: ConsumerContext>(&mut self, consumer: &BaseConsumer<C>, topic: &str, partition: i32) {
        let Some(offset) = self.take_rewind() else { return };

        let mut position = TopicPartitionList::new();
        let result = position
            .add_partition_offset(topic, partition, offset)
            .and_then(|()| {
                set_leader_epochs(&mut position, &[self.leader_epoch]);
                consumer.seek_partitions(position, Duration::ZERO)
            });
        // After an error, the next call tries again.
        self.has_failed = result.is_err();
    }

    /// Classifies the record at `offset`. A gap before it is a loss only if the brokers no longer have the
    /// expected offset. `low_watermark` returns the first offset that they have.
    #[inline]
    fn continuity(&self, offset: i64, low_watermark: impl FnOnce() -> Option<u64>) -> Continuity {
        if offset < self.next {
            return Continuity::Replaced;
        }

        let has_gap = self.next >= 0 && offset > self.next;
        if has_gap
            && let Some(first_kept) = low_watermark()
            && first_kept.cast_signed() > self.next
        {
            return Continuity::Deleted { first_kept };
        }

        Continuity::Continuous
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deleted_or_replaced_records_break_continuity() {
        // The expected offset, the offset of the record, the first offset that the brokers have, and the
        // result.
        let cases = [
            (10, 10, Some(0), Continuity::Continuous),
            (10, 12, Some(10), Continuity::Continuous),
            (10, 12, None, Continuity::Continuous),
            (10, 12, Some(11), Continuity::Deleted { first_kept: 11 }),
            (10, 9, Some(0), Continuity::Replaced),
            (-1, 70, Some(70), Continuity::Continuous),
        ];

        for (next, offset, first_kept, expected) in cases {
            let continuity = PartitionReader::new(next, -1).continuity(offset, || first_kept);
            assert_eq!(continuity, expected, "{offset} in place of {next}");
        }
    }
}
