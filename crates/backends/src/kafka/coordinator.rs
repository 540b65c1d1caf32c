//! Requests to the coordinator of a consumer group, the broker that stores its members and offsets.

use std::{thread, time::Duration};

use rdkafka::{
    TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _, ConsumerContext},
    error::KafkaResult,
    types::RDKafkaErrorCode as Code,
};
use tokio::time::Instant;

use super::error::code_of;

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Makes a blocking request, and repeats it while the brokers are electing or loading the coordinator. They do
/// so for the first group of a cluster, and after a broker has stopped.
///
/// # Errors
///
/// Returns the last refusal once `max_wait` has passed, and any other error immediately.
pub fn ask_coordinator<T>(max_wait: Duration, mut request: impl FnMut() -> KafkaResult<T>) -> KafkaResult<T> {
    let started = Instant::now();
    loop {
        let result = request();
        let is_refused = matches!(
            result.as_ref().err().and_then(code_of),
            Some(Code::NotCoordinator | Code::CoordinatorNotAvailable | Code::CoordinatorLoadInProgress)
        );

        if !is_refused || started.elapsed() >= max_wait {
            return result;
        }
        thread::sleep(RETRY_PAUSE);
    }
}

/// Returns what the group of `consumer` has committed in `partitions`. Blocks.
///
/// # Errors
///
/// Fails like [`ask_coordinator`], or if a request gets no reply within `timeout`.
pub fn committed_offsets(
    consumer: &BaseConsumer<impl ConsumerContext>,
    partitions: &TopicPartitionList,
    timeout: Duration,
) -> KafkaResult<TopicPartitionList> {
    ask_coordinator(timeout, || {
        consumer.committed_offsets(partitions.clone(), timeout)
    })
}
