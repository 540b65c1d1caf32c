//! The address of a record on Kafka.

/// An offset in one partition of a Kafka topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PartitionOffset {
    pub(super) topic: Box<str>,
    pub(super) partition: i32,
    pub(super) offset: i64,
}

impl PartitionOffset {
    /// Returns the name of the partition in a [`Position`](crate::Position), such as `orders/3`.
    pub(super) fn log_name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}
