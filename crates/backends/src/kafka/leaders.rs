//! Works around records that a broker loses although the driver reports them as stored.
//!
//! An idempotent producer gives its requests to a partition sequence numbers, and has several in flight. Up
//! to Kafka 4.4, brokers accept any number from a producer that is new to a partition. That allows this:
//!
//! 1. Request 1 arrives before the leader of the partition is ready, and is refused.
//! 2. Request 2 arrives after that, and is stored.
//! 3. Request 1 cannot be repeated, because its number is outdated.
//! 4. The driver (librdkafka) takes the confirmation of request 2 for both.
//!
//! So [`wait`] delays the first record until the leaders are ready, and [`confirmed_offset`] detects a loss
//! that happens nevertheless.

use std::{thread, time::Duration};

use rdkafka::{
    Offset, TopicPartitionList,
    bindings::rd_kafka_offsets_for_times,
    error::{IsError as _, KafkaError, KafkaResult},
    producer::{FutureProducer, Producer as _},
    types::RDKafkaErrorCode as Code,
};
use tokio::time::Instant;

/// Pause before the leaders are queried again.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Validates the offset that the driver reports for a sent record, and returns it. An invalid offset means that
/// no broker has confirmed the record, so it may be lost.
///
/// # Errors
///
/// Fails if the offset is invalid. [`kafka_error`](super::kafka_error) converts this error to an `Ambiguous`
/// one.
pub fn confirmed_offset(offset: i64) -> KafkaResult<u64> {
    u64::try_from(offset).map_err(|_| KafkaError::MessageProduction(Code::Inconsistent))
}

/// Blocks until the leaders of all partitions of `topics` reply, for at most `max_wait`. Each topic is a name
/// and its number of partitions.
pub(super) fn wait(producer: &FutureProducer, topics: &[(String, i32)], max_wait: Duration) {
    let deadline = Instant::now() + max_wait;
    let mut partitions = TopicPartitionList::new();
    for (topic, count) in topics {
        // Only the leader of a partition can return the end of its log.
        for partition in 0..*count {
            // This fails only for an invalid offset, which `End` is not.
            let _ = partitions.add_partition_offset(topic, partition, Offset::End);
        }
    }

    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return;
        }

        let reply = query_end_offsets(producer, &partitions, remaining);
        if !lacks_leader(reply) {
            return;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Whether the error says that a partition has no working leader yet.
fn lacks_leader(reply: Result<(), Code>) -> bool {
    matches!(
        reply,
        Err(Code::UnknownTopicOrPartition
            | Code::UnknownTopic
            | Code::UnknownPartition
            | Code::NotLeaderForPartition
            | Code::LeaderNotAvailable
            | Code::ReplicaNotAvailable
            | Code::OffsetNotAvailable)
    )
}

#[expect(
    unsafe_code,
    reason = "the driver's safe interface offers this only to consumers"
)]
fn query_end_offsets(
    producer: &FutureProducer,
    partitions: &TopicPartitionList,
    max_wait: Duration,
) -> Result<(), Code> {
    // Rounds up, so that less than a millisecond does not become a timeout of 0.
    let millis = i32::try_from(max_wait.as_millis())
        .unwrap_or(i32::MAX)
        .saturating_add(1);
    let client = producer.client().native_ptr();

    // SAFETY: the client and the list are alive, and no other thread uses the list.
    let reply = unsafe { rd_kafka_offsets_for_times(client, partitions.ptr(), millis) };
    if reply.is_error() {
        Err(reply.into())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::{
        ClientConfig,
        mocking::MockCluster,
        types::{RDKafkaApiKey, RDKafkaRespErr},
    };

    use super::*;

    #[test]
    fn a_leader_that_is_not_ready_is_waited_for() {
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("orders", 2, 1).unwrap();
        let servers = brokers.bootstrap_servers();
        let producer = ClientConfig::new()
            .set("bootstrap.servers", servers)
            .create()
            .unwrap();

        let measure_wait = |max_wait| {
            let start = Instant::now();
            wait(&producer, &[("orders".to_owned(), 2)], max_wait);
            start.elapsed()
        };

        // The broker denies being the leader, often enough for all requests of the short wait.
        let errors = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION; 1_000];
        brokers.request_errors(RDKafkaApiKey::ListOffsets, &errors);
        // While the errors last, the wait takes all its time. Without them, it ends early.
        let short = Duration::from_millis(300);
        assert!(measure_wait(short) >= short);
        brokers.clear_request_errors(RDKafkaApiKey::ListOffsets);

        let long = Duration::from_secs(60);
        assert!(measure_wait(long) < long);
    }
}
