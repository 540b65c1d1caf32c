//! The address of a record on Kafka, and the addresses at which a subscription starts.

/// An offset in one partition of a Kafka topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PartitionOffset {
    pub(super) topic: Box<str>,
    pub(super) partition: i32,
    pub(super) offset: i64,
}

impl PartitionOffset {
    /// Returns the name of the partition in a [`Position`](crate::Position), such as `orders/3`.
    pub(super) fn partition_name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

/// Where a subscription starts.
#[derive(Debug, Default)]
pub(super) struct StartOffsets {
    /// The first record in each partition.
    pub(super) offsets: Vec<PartitionOffset>,
    /// Whether the subscription requested earlier records that no longer exist.
    pub(super) is_truncated: bool,
}

impl StartOffsets {
    /// Creates a start before which no requested record is missing.
    pub(super) fn complete(offsets: Vec<PartitionOffset>) -> Self {
        Self {
            offsets,
            is_truncated: false,
        }
    }
}
