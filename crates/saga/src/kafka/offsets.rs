//! Finds the end of the Kafka topic of a saga log, which has one partition. Any record before that end may
//! have been acknowledged to its writer, so a read has to see it. "The driver" is librdkafka.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::__private::kafka::ask_leader;
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    error::{KafkaError, KafkaResult},
    types::RDKafkaErrorCode as Code,
};
use tokio::{
    sync::Mutex,
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::PARTITION;

/// The pause before the brokers are queried again for the leader of the partition.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Fetches the end offset. Callers that arrive during a request share the next one.
#[derive(Default)]
pub(super) struct EndOffset {
    /// The number of requests that have been started.
    started_requests: AtomicU64,
    /// Locked during a request.
    last_response: Mutex<Option<Response>>,
}

struct Response {
    /// The number of the request, from 1.
    request: u64,
    end: KafkaResult<u64>,
}

impl EndOffset {
    /// Returns an end that was current after this call began.
    pub(super) async fn fetch(
        &self,
        consumer: &Arc<BaseConsumer>,
        topic: &str,
        deadline: Instant,
    ) -> KafkaResult<u64> {
        let earlier_requests = self.started_requests.load(Ordering::SeqCst);
        let mut last_response = self.last_response.lock().await;

        // A request that started after this call began is recent enough to be shared.
        if let Some(response) = &*last_response
            && response.request > earlier_requests
        {
            return response.end.clone();
        }

        let request = self.started_requests.fetch_add(1, Ordering::SeqCst) + 1;
        let may_be_new = false;
        let end = fetch_offset(consumer, topic, Offset::End, may_be_new, deadline).await;

        *last_response = Some(Response {
            request,
            end: end.clone(),
        });
        end
    }
}

/// Waits until the driver knows the leader of the topic. Otherwise, its first request may take a second.
pub(super) async fn find_leader(
    consumer: &Arc<BaseConsumer>,
    topic: &str,
    deadline: Instant,
) -> KafkaResult<()> {
    let consumer = Arc::clone(consumer);
    let topic = topic.to_owned();
    let fetch =
        move || consumer.fetch_metadata(Some(&topic), deadline.saturating_duration_since(Instant::now()));
    spawn_blocking(fetch)
        .await
        .map_err(|_| KafkaError::Canceled)?
        .map(drop)
}

/// Returns the first available offset for `Offset::Beginning`, or the one after the last record for
/// `Offset::End`. Retries transient errors until `deadline`. With `may_be_new`, an unknown topic is one of
/// them, because a broker may not yet know a topic that was just created.
pub(super) async fn fetch_offset(
    consumer: &Arc<BaseConsumer>,
    topic: &str,
    boundary: Offset,
    may_be_new: bool,
    deadline: Instant,
) -> KafkaResult<u64> {
    loop {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(topic, PARTITION, boundary)?;
        let consumer = Arc::clone(consumer);
        let topic = topic.to_owned();
        let timeout = deadline.saturating_duration_since(Instant::now());

        let fetch = move || {
            // Nothing else polls this consumer. The loop stops at a log event, which spreads a backlog over many
            // reads. Draining it at once could use up the deadline of this one.
            while consumer.poll(Duration::ZERO).is_some() {}
            let request = |timeout| consumer.offsets_for_times(list.clone(), timeout);
            parse_offset(&ask_leader(consumer.client(), &topic, timeout, request)?)
        };

        match spawn_blocking(fetch).await.map_err(|_| KafkaError::Canceled)? {
            Err(error) if is_transient(&error, may_be_new) && Instant::now() + RETRY_DELAY < deadline => {
                sleep(RETRY_DELAY).await;
            }
            reply => return reply,
        }
    }
}

fn parse_offset(list: &TopicPartitionList) -> KafkaResult<u64> {
    let elements = list.elements();
    let element = elements
        .first()
        .ok_or(KafkaError::MetadataFetch(Code::BadMessage))?;
    element.error()?;

    match element.offset() {
        Offset::Offset(offset) => Ok(offset as u64),
        _ => Err(KafkaError::MetadataFetch(Code::BadMessage)),
    }
}

/// Returns whether the request is worth repeating: the leader is changing or unreachable, or the topic may be
/// new.
fn is_transient(error: &KafkaError, may_be_new: bool) -> bool {
    match error.rdkafka_error_code() {
        Some(Code::UnknownTopicOrPartition | Code::UnknownTopic | Code::UnknownPartition) => may_be_new,
        Some(
            Code::NotLeaderForPartition
            | Code::LeaderNotAvailable
            | Code::ReplicaNotAvailable
            | Code::OffsetNotAvailable
            | Code::FencedLeaderEpoch
            | Code::UnknownLeaderEpoch
            | Code::BrokerTransportFailure,
        ) => true,
        _ => false,
    }
}
