//! Handovers and commits on Kafka, on the driver's mock brokers, which can refuse any request.

use std::time::Duration;

use backends::{Config, Kafka};
use rdkafka::{
    mocking::MockCluster,
    producer::DefaultProducerContext,
    types::{RDKafkaApiKey, RDKafkaRespErr},
};
use streams::{
    Consumer, KafkaStream, Options, Record, Stream,
    backend::{Assignment, FetchRequest},
};
use testkit::{Log, fast_forward};
use tokio::time::timeout;

/// A limit that also holds on a loaded machine.
const TIMEOUT: Duration = Duration::from_mins(2);

/// The driver joins again only after the handover has ended, and the retry can never be stored before that.
#[tokio::test]
async fn a_member_that_is_removed_during_a_handover_ends_the_handover() {
    let (removed, deleted) = tokio::join!(
        refuse_retry_in_handover(RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_MEMBER_ID),
        refuse_retry_in_handover(RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_ID_NOT_FOUND),
    );

    for assignment in [removed, deleted] {
        assert!(assignment.revoked.is_empty(), "{assignment:?}");
        assert!(assignment.partitions.len() < 2, "{assignment:?}");
    }
}

/// Its handlers may still be running, so nobody else may get the partition yet.
#[tokio::test]
async fn a_member_that_is_still_in_its_group_keeps_a_revoked_partition_if_a_commit_fails() {
    let (rebalancing, denied) = tokio::join!(
        refuse_retry_in_handover(RDKafkaRespErr::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS),
        refuse_retry_in_handover(RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED),
    );

    for assignment in [rebalancing, denied] {
        assert_eq!((assignment.partitions.len(), assignment.revoked.len()), (2, 1));
    }
}

#[tokio::test]
async fn calls_ask_for_the_offsets_of_all_partitions_at_once() {
    let brokers = MockCluster::new(1).unwrap();
    let stream = open(&brokers, Duration::from_secs(6)).await;
    stream.append(vec![Record::new("paid"); 2]).await.all().unwrap();

    // Each call asks where the partitions begin, and where they end.
    let mut replies = vec![RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR; 6];
    replies.push(RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED);
    brokers.request_errors(RDKafkaApiKey::ListOffsets, &replies);

    assert_eq!(stream.waiting("billing").await.unwrap(), 2);
    stream.create_group_at_end("billing").await.unwrap();
    assert_eq!(stream.waiting_records("billing", 1).await.unwrap().records, []);
    stream.waiting("billing").await.unwrap_err();
}

#[tokio::test]
async fn the_oldest_records_need_no_permission_for_a_group() {
    let brokers = MockCluster::new(1).unwrap();
    let stream = open(&brokers, Duration::from_secs(6)).await;
    stream.append_one(Record::new("paid")).await.unwrap();

    let refusals = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED; 1_000];
    brokers.request_errors(RDKafkaApiKey::FindCoordinator, &refusals);
    assert_eq!(stream.oldest_records(10).await.unwrap().records.len(), 1);
}

mod extended {
    use std::thread;

    use streams::Memory;
    use testkit::eventually;
    use tokio::runtime::Runtime;

    use super::*;

    /// The broker goes down during the last commit, for longer than a commit waits by default. The session is longer still.
    #[tokio::test]
    async fn a_consumer_with_a_long_session_closes_cleanly_across_an_outage() {
        let brokers = MockCluster::new(1).unwrap();
        let stream = open(&brokers, Duration::from_secs(90)).await;
        stream.append_one(Record::new("paid")).await.unwrap();
        let consumer = Consumer::join(&stream, "billing", Options::new()).await.unwrap();
        let taken = timeout(TIMEOUT, consumer.take(1)).await.unwrap().unwrap();

        brokers.broker_round_trip_time(1, TIMEOUT).unwrap();
        consumer.ack_all(&taken);
        let mut close = Box::pin(consumer.close());
        timeout(Duration::from_secs(1), &mut close).await.unwrap_err();
        brokers.broker_down(1).unwrap();
        timeout(Duration::from_secs(35), &mut close).await.unwrap_err();

        brokers.broker_round_trip_time(1, Duration::ZERO).unwrap();
        brokers.broker_up(1).unwrap();
        timeout(TIMEOUT, close).await.unwrap().unwrap();
    }

    /// The runtime waits for the commit, which times out. The driver itself never gives it up.
    #[test]
    fn a_runtime_shuts_down_although_the_brokers_went_down_during_a_commit() {
        let brokers = MockCluster::new(1).unwrap();
        let runtime = Runtime::new().unwrap();
        runtime.block_on(async {
            let stream = open(&brokers, Duration::from_secs(6)).await;
            stream.append_one(Record::new("paid")).await.unwrap();
            let consumer = Consumer::join(&stream, "billing", Options::new()).await.unwrap();
            let taken = timeout(TIMEOUT, consumer.take(1)).await.unwrap().unwrap();

            brokers.broker_round_trip_time(1, TIMEOUT).unwrap();
            consumer.ack_all(&taken);
            timeout(Duration::from_secs(1), consumer.close())
                .await
                .unwrap_err();
            brokers.broker_down(1).unwrap();
        });

        let shutdown = thread::spawn(move || drop(runtime));
        eventually(TIMEOUT, "the runtime shuts down", || shutdown.is_finished());
    }

    #[tokio::test]
    async fn a_consumer_is_unhealthy_while_it_may_not_read_its_topic() {
        let log = Log::start();
        let brokers = MockCluster::new(1).unwrap();
        let refusal = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
        let (stream, consumer) = join_with_errors(&brokers, RDKafkaApiKey::Fetch, &[refusal; 1_000]).await;
        wait_for_refusal(&consumer, "does not have permission").await;

        brokers.clear_request_errors(RDKafkaApiKey::Fetch);
        timeout(TIMEOUT, consumer.take(1)).await.unwrap().unwrap();
        stream.health().await.unwrap();
        fast_forward(assert_silent(&consumer, Duration::from_secs(1))).await;
        consumer.health().await.unwrap();
        assert_eq!(log.levels("does not have permission").len(), 1);
    }

    /// The stream has two partitions, so one of the three consumers never gets any.
    #[tokio::test]
    async fn a_stream_with_a_spare_consumer_is_unhealthy_only_while_its_topic_is_forbidden() {
        let brokers = MockCluster::new(1).unwrap();
        let stream = open(&brokers, Duration::from_secs(6)).await;
        let mut consumers = Vec::new();
        for _ in 0..3 {
            consumers.push(Consumer::join(&stream, "billing", Options::new()).await.unwrap());
        }

        let refusal = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
        brokers.topic_error("orders", refusal).unwrap();
        for consumer in &consumers {
            wait_for_refusal(consumer, "does not have permission").await;
        }
        stream.health().await.unwrap_err();

        brokers
            .topic_error("orders", RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR)
            .unwrap();
        let recovery = async {
            while stream.health().await.is_err() {
                assert_silent(&consumers[0], Duration::from_millis(200)).await;
            }
        };
        timeout(TIMEOUT, recovery).await.unwrap();
    }

    #[tokio::test]
    async fn dead_letters_that_may_not_be_read_are_an_error() {
        let brokers = MockCluster::new(1).unwrap();
        let dead = open(&brokers, Duration::from_secs(6)).await;
        dead.append_one(Record::new("paid")).await.unwrap();

        // Later versions refuse a whole request for an error of one partition.
        brokers
            .apiversion(RDKafkaApiKey::Fetch, Some(0), Some(6))
            .unwrap();
        let refusals = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED; 1_000];
        brokers.request_errors(RDKafkaApiKey::Fetch, &refusals);

        let error = streams::redrive(&dead, &Memory::new("jobs")).await.unwrap_err();
        assert!(error.to_string().contains("does not have permission"), "{error}");
    }

    /// The driver reports this refusal only once.
    #[tokio::test]
    async fn a_consumer_is_unhealthy_until_its_group_admits_it() {
        let log = Log::start();
        let brokers = MockCluster::new(1).unwrap();
        let refusals = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED; 1_000];
        let (_stream, consumer) = join_with_errors(&brokers, RDKafkaApiKey::FindCoordinator, &refusals).await;
        wait_for_refusal(&consumer, "does not have permission").await;

        for _ in 0..3 {
            fast_forward(assert_silent(&consumer, Duration::from_secs(15))).await;
            consumer.health().await.unwrap_err();
        }
        assert_eq!(log.levels("no coordinator").len(), 0);

        brokers.clear_request_errors(RDKafkaApiKey::FindCoordinator);
        timeout(TIMEOUT, consumer.take(1)).await.unwrap().unwrap();
        consumer.health().await.unwrap();
    }

    #[tokio::test]
    async fn a_consumer_is_unhealthy_while_the_brokers_reject_its_session_timeout() {
        let brokers = MockCluster::new(1).unwrap();
        let refusals = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_SESSION_TIMEOUT; 1_000];
        let (stream, consumer) = join_with_errors(&brokers, RDKafkaApiKey::JoinGroup, &refusals).await;
        wait_for_refusal(&consumer, "group.min.session.timeout.ms").await;
        stream.health().await.unwrap_err();

        brokers.clear_request_errors(RDKafkaApiKey::JoinGroup);
        timeout(TIMEOUT, consumer.take(1)).await.unwrap().unwrap();
        consumer.health().await.unwrap();
        stream.health().await.unwrap();
    }

    #[tokio::test]
    async fn a_consumer_does_not_report_errors_from_which_the_driver_recovers() {
        let brokers = MockCluster::new(1).unwrap();
        let errors = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN];
        let (_stream, consumer) = join_with_errors(&brokers, RDKafkaApiKey::JoinGroup, &errors).await;

        timeout(TIMEOUT, consumer.take(1)).await.unwrap().unwrap();
        consumer.health().await.unwrap();
        assert_eq!(consumer.stats().errors, 0);
    }
}

/// Opens a stream with two partitions.
async fn open(brokers: &MockCluster<'_, DefaultProducerContext>, session: Duration) -> KafkaStream {
    brokers.create_topic("orders", 2, 1).unwrap();
    let config = Config::parse(&format!("kafka://{}", brokers.bootstrap_servers())).unwrap();
    let kafka = Kafka::connect_later(&config).unwrap();
    let builder = KafkaStream::builder().session_timeout(session);
    builder.open(kafka, "orders").await.unwrap()
}

/// Joins a stream that has one record. The brokers answer the first requests of one kind with `errors`.
async fn join_with_errors(
    brokers: &MockCluster<'_, DefaultProducerContext>,
    request: RDKafkaApiKey,
    errors: &[RDKafkaRespErr],
) -> (KafkaStream, Consumer) {
    let stream = open(brokers, Duration::from_secs(6)).await;
    stream.append_one(Record::new("paid")).await.unwrap();
    brokers.request_errors(request, errors);
    let consumer = Consumer::join(&stream, "billing", Options::new()).await.unwrap();
    (stream, consumer)
}

async fn wait_for_refusal(consumer: &Consumer, cause: &str) {
    let refusal = async {
        while consumer.health().await.is_ok() {
            assert_silent(consumer, Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, refusal).await.unwrap();

    let error = consumer.health().await.unwrap_err().to_string();
    assert!(error.contains(cause), "{error}");
}

/// `take` returns neither a record nor an error, which would end the caller's loop.
async fn assert_silent(consumer: &Consumer, duration: Duration) {
    timeout(duration, consumer.take(1)).await.unwrap_err();
}

/// A member has to give up one of its two partitions, and the brokers refuse to store a retry meanwhile. Returns
/// the member's next assignment.
async fn refuse_retry_in_handover(refusal: RDKafkaRespErr) -> Assignment {
    let brokers = MockCluster::new(1).unwrap();
    let stream = open(&brokers, Duration::from_secs(6)).await;
    let id = stream.append_one(Record::new("paid")).await.unwrap();

    let mut member = stream.join("billing", TIMEOUT).await.unwrap();
    let fetch = FetchRequest {
        max_entries: 1,
        ..FetchRequest::default()
    };
    let begin_handover = async {
        while member.fetch(&fetch).await.unwrap().entries.is_empty() {
            member.heartbeat(&[]).await.unwrap();
            member.wait().await;
        }

        let mut other = stream.join("billing", TIMEOUT).await.unwrap();
        while member.heartbeat(&[]).await.unwrap().revoked.is_empty() {
            other.heartbeat(&[]).await.unwrap();
            member.fetch(&fetch).await.unwrap();
            member.wait().await;
        }
        other
    };
    let _other = timeout(TIMEOUT, begin_handover).await.unwrap();

    brokers.request_errors(RDKafkaApiKey::OffsetCommit, &[refusal; 1_000]);
    let retry = FetchRequest {
        retries: vec![(id, 2)],
        ..FetchRequest::default()
    };
    member.fetch(&retry).await.unwrap_err();
    member.heartbeat(&[]).await.unwrap()
}
