//! Counts what a Kafka bus has received from the brokers.

use std::sync::atomic::AtomicU64;

/// Counts the traffic that a [`KafkaBus`](crate::KafkaBus) has received from the brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaStats {
    /// The number of records received from the brokers, whether or not a pattern matched them.
    pub records: u64,
    /// The total size in bytes of the keys and payloads received from the brokers.
    pub bytes: u64,
}

/// The live counters behind [`KafkaStats`]. Every thread that polls a consumer adds to them.
#[derive(Debug, Default)]
pub(super) struct ReceivedCounts {
    pub(super) records: AtomicU64,
    pub(super) bytes: AtomicU64,
}
