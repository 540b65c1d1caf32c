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

/// Tracks a consumer's position in one partition, based on the records and errors that it receives.
///
/// The position that the driver (librdkafka) tracks is unreliable. When a batch contains an error in place of a
/// record, the driver counts that record as read. The record is then skipped the next time the partition is
/// paused and resumed, which happens in every rebalance.
///
/// To avoid losing the record, call [`fail`](Self::fail) when you receive an error. If the partition is then
/// paused and resumed, you must [`rewind`](Self::rewind) it before you accept any newly fetched record.
#[derive(Debug)]
pub struct PartitionReader {
    /// The offset of the next expected record; negative if it is unknown.
    next: i64,
    /// The leader epoch of the record before `next`; negative if it is unknown.
    leader_epoch: i32,
    /// Whether an error was taken, and the partition has to be rewound to `next`.
    has_failed: bool,
}

/// Whether a record directly follows the previous one in its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuity {
    /// No record is missing. Offsets may still have been skipped, because transactions and compaction leave
    /// gaps.
    Continuous,
    /// Records are missing, because the brokers deleted them before this consumer read them.
    Deleted {
        /// The first offset that the brokers still have.
        first_kept: u64,
    },
    /// The record's offset is lower than the next expected offset. This means that the brokers have lost
    /// records, or that the topic was re-created.
    Replaced,
}

impl PartitionReader {
    /// Creates a reader that expects the next record at offset `next`. `leader_epoch` is the leader epoch of
    /// the record before `next`. Pass a negative value for either argument if it is unknown.
    #[must_use]
    pub fn new(next: i64, leader_epoch: i32) -> Self {
        Self {
            next,
            leader_epoch,
            has_failed: false,
        }
    }

    /// Returns the offset of the next record, or a negative value if it is unknown.
    #[must_use]
    pub fn next_offset(&self) -> i64 {
        self.next
    }

    /// Returns the leader epoch of the last record, or a negative value if it is unknown.
    #[must_use]
    pub fn leader_epoch(&self) -> i32 {
        self.leader_epoch
    }

    /// Returns `true` if the partition needs a [`rewind`](Self::rewind) because of a fetch error.
    /// [`fail`](Self::fail) sets this flag, and rewinding or reading a record clears it.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Checks whether `record` directly follows the last record that was read, or whether records were lost.
    /// Does not contact a broker.
    #[inline]
    pub fn check<C: ConsumerContext>(&self, consumer: &BaseConsumer<C>, record: &Record) -> Continuity {
        self.continuity(record.offset(), || {
            low_watermark(consumer, record.topic(), record.partition())
        })
    }

    /// Marks `record` as read, and sets the next expected offset to `record.offset() + 1`.
    ///
    /// After this call, [`has_failed`](Self::has_failed) returns `false`. An earlier fetch error no longer
    /// requires a rewind, because delivering a record corrects the driver's position.
    #[inline]
    pub fn advance(&mut self, record: &Record) {
        *self = Self::new(record.offset() + 1, record.leader_epoch());
    }

    /// Sets the next expected offset to `next`, and marks the [leader epoch](Self::leader_epoch) as unknown.
    pub fn reset(&mut self, next: i64) {
        self.next = next;
        self.leader_epoch = UNKNOWN_EPOCH;
    }

    /// Marks the partition as needing a [`rewind`](Self::rewind). Call this when the consumer receives an error
    /// instead of a record.
    pub fn fail(&mut self) {
        self.has_failed = true;
    }

    /// Returns the offset to rewind the partition to after a fetch error, and resets
    /// [`has_failed`](Self::has_failed). Returns `None` if `has_failed` is already `false`.
    ///
    /// Use this instead of [`rewind`](Self::rewind) if you rewind by reassigning the partition.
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

    /// Seeks back to the next expected offset if [`has_failed`](Self::has_failed) is `true`. Does not block.
    ///
    /// The driver discards the records that it has prefetched. If the fetch error persists, the driver reports
    /// it again.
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
