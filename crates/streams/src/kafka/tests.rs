//! Tests of the stream and its members on the driver's mock brokers.

use std::assert_matches;

use rdkafka::{
    consumer::BaseConsumer,
    error::KafkaResult,
    mocking::MockCluster,
    types::{RDKafkaApiKey, RDKafkaRespErr},
};

use testkit::eventually;
use tokio::{runtime::Handle, task::block_in_place};

use super::*;
use crate::{Consumer, Options, backend::FetchRequest};

/// Longer than any step takes on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(1);
/// The driver joins again if a metadata refresh interrupts its first join. Unlike a real broker, the mock then
/// waits for almost a whole session, so this has to be well below `TIMEOUT`.
const SESSION: Duration = Duration::from_secs(10);

/// The stream `orders` with one partition. Unlike `open`, this neither queries nor creates the topic.
fn stream(brokers: &str, session: Duration) -> Inner {
    let config = backends::Config::parse(&format!("kafka://{brokers}")).unwrap();
    let kafka = Arc::new(Kafka::connect_later(&config).unwrap());
    let mut config = producer_config(&kafka, Duration::ZERO, MAX_RECORD_BYTES);

    // Each record is sent in a request of its own.
    config.set("batch.num.messages", "1");
    let producer = Producer::new(config).unwrap();

    Inner {
        kafka,
        producer,
        name: "orders".into(),
        partitions: 1,
        session,
        dead_letters: KafkaStream::builder(),
        group_ids: BTreeMap::new(),
        telemetry: StreamTelemetry::new(BACKEND, "orders"),
        rotation: AtomicU64::new(0),
        faults: Mutex::default(),
        retention: None,
        watchlist: Watchlist::default(),
        is_closed: AtomicBool::new(false),
    }
}

/// The mock brokers cannot create topics, so `open` succeeds only if it does not try to.
#[tokio::test(flavor = "multi_thread")]
async fn opening_an_existing_topic_needs_no_permission_to_create_one() {
    let brokers = MockCluster::new(1).unwrap();
    brokers.create_topic("orders", 3, 1).unwrap();
    let url = format!("kafka://{}?timeout=20s", brokers.bootstrap_servers());
    let config = backends::Config::parse(&url).unwrap();
    let stream = KafkaStream::builder()
        .open(Kafka::connect(&config).await.unwrap(), "orders")
        .await;

    assert_eq!(stream.unwrap().capability().partitions, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn health_reports_a_missing_read_permission_until_it_is_granted() {
    let brokers = MockCluster::new(1).unwrap();
    brokers.create_topic("orders", 1, 1).unwrap();

    // Later versions refuse a whole request for an error of one partition.
    brokers
        .apiversion(RDKafkaApiKey::Fetch, Some(0), Some(6))
        .unwrap();

    // Each error refuses one fetch. There are enough of them to last until they are cleared.
    let refused = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED; 1_000];
    brokers.request_errors(RDKafkaApiKey::Fetch, &refused);
    let stream = KafkaStream(Arc::new(stream(
        &brokers.bootstrap_servers(),
        Duration::from_secs(6),
    )));

    stream.append_one(Record::new("paid")).await.unwrap();

    let health = || block_in_place(|| Handle::current().block_on(stream.health()));
    // Without a consumer, nothing fetches, so the stream is still healthy.
    health().unwrap();
    let consumer = Consumer::join(&stream, "billing", Options::new()).await.unwrap();
    let is_refused = || health().is_err_and(|error| error.kind() == ErrorKind::Config);
    eventually(TIMEOUT, "an error of the configuration", is_refused);
    brokers.clear_request_errors(RDKafkaApiKey::Fetch);
    eventually(TIMEOUT, "health", || health().is_ok());
    consumer.close().await.unwrap();
}

/// A member that has fetched the only record of a mock cluster's topic, and the id of that record.
async fn member_with_entry(stream: &KafkaStream) -> (Box<dyn Member>, EntryId) {
    let id = stream.append_one(Record::new("paid")).await.unwrap();
    let mut member = stream.join("billing", TIMEOUT).await.unwrap();

    let request = FetchRequest {
        max_entries: 1,
        ..FetchRequest::default()
    };
    loop {
        member.heartbeat(&[]).await.unwrap();
        if !member.fetch(&request).await.unwrap().entries.is_empty() {
            return (member, id);
        }
        member.wait().await;
    }
}

/// A *redrive*, which sends dead letters back to their stream, relies on this. If it took a letter for
/// removed while that was not stored, the letter would be sent back a second time.
#[tokio::test(flavor = "multi_thread")]
async fn a_flush_fails_until_the_acknowledgements_are_committed() {
    let brokers = MockCluster::new(1).unwrap();
    brokers.create_topic("orders", 1, 1).unwrap();
    let stream = KafkaStream(Arc::new(stream(&brokers.bootstrap_servers(), SESSION)));
    let (mut member, id) = tokio::time::timeout(TIMEOUT, member_with_entry(&stream))
        .await
        .unwrap();

    let refused = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED; 100];
    brokers.request_errors(RDKafkaApiKey::OffsetCommit, &refused);

    // After this pause, the acknowledgement goes into an asynchronous commit, whose failure nobody sees.
    member.wait().await;
    member.wait().await;
    let ack = FetchRequest {
        acks: vec![id],
        ..FetchRequest::default()
    };
    member.fetch(&ack).await.unwrap();

    let flush = FetchRequest {
        flush: true,
        ..FetchRequest::default()
    };
    member.fetch(&flush).await.unwrap_err();
    assert_eq!(stream.waiting("billing").await.unwrap(), 1);

    brokers.clear_request_errors(RDKafkaApiKey::OffsetCommit);
    member.fetch(&flush).await.unwrap();
    assert_eq!(stream.waiting("billing").await.unwrap(), 0);
}

/// What a new broker replies until it has elected and loaded a coordinator. The driver tries three times.
const ELECTION: [RDKafkaRespErr; 4] = [
    RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_COORDINATOR,
    RDKafkaRespErr::RD_KAFKA_RESP_ERR_COORDINATOR_NOT_AVAILABLE,
    RDKafkaRespErr::RD_KAFKA_RESP_ERR_COORDINATOR_LOAD_IN_PROGRESS,
    RDKafkaRespErr::RD_KAFKA_RESP_ERR_COORDINATOR_LOAD_IN_PROGRESS,
];

#[tokio::test(flavor = "multi_thread")]
async fn requests_about_a_group_wait_for_its_coordinator() {
    let brokers = MockCluster::new(1).unwrap();
    brokers.create_topic("orders", 1, 1).unwrap();
    let stream = KafkaStream(Arc::new(stream(&brokers.bootstrap_servers(), TIMEOUT)));
    stream.append_one(Record::new("paid")).await.unwrap();

    brokers.request_errors(RDKafkaApiKey::OffsetFetch, &ELECTION);
    assert_eq!(stream.waiting("billing").await.unwrap(), 1);

    brokers.request_errors(RDKafkaApiKey::OffsetFetch, &ELECTION);
    assert!(stream.blocked_keys("billing", 1).await.unwrap().is_empty());

    brokers.request_errors(RDKafkaApiKey::OffsetCommit, &ELECTION);
    stream.create_group_at_end("billing").await.unwrap();
    assert_eq!(stream.waiting("billing").await.unwrap(), 0);

    // A second attempt would succeed, but other errors are not retried.
    let refused = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED];
    brokers.request_errors(RDKafkaApiKey::OffsetFetch, &refused);
    let error = stream.waiting("billing").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_waits_for_the_coordinator() {
    let brokers = MockCluster::new(1).unwrap();
    brokers.create_topic("orders", 1, 1).unwrap();
    let stream = KafkaStream(Arc::new(stream(&brokers.bootstrap_servers(), SESSION)));
    let (mut member, id) = tokio::time::timeout(TIMEOUT, member_with_entry(&stream))
        .await
        .unwrap();

    let loading = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_COORDINATOR_LOAD_IN_PROGRESS; 3];
    brokers.request_errors(RDKafkaApiKey::OffsetCommit, &loading);
    let flush = FetchRequest {
        acks: vec![id],
        flush: true,
        ..FetchRequest::default()
    };
    member.fetch(&flush).await.unwrap();
    assert_eq!(stream.waiting("billing").await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wait_for_a_coordinator_ends_with_the_request_timeout() {
    let brokers = MockCluster::new(1).unwrap();
    brokers.create_topic("orders", 1, 1).unwrap();
    let address = format!("{}?timeout=1s", brokers.bootstrap_servers());
    let stream = KafkaStream(Arc::new(stream(&address, TIMEOUT)));

    let refused = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_COORDINATOR; 50];
    brokers.request_errors(RDKafkaApiKey::OffsetFetch, &refused);
    let error = stream.waiting("billing").await.unwrap_err();
    assert_matches!(
        error.kind(),
        ErrorKind::Unavailable | ErrorKind::Timeout,
        "{error}"
    );
}

/// Other members have the partitions already, so handlers and redrives must not go on with them.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_the_group_has_removed_loses_its_partitions_at_once() {
    let brokers = MockCluster::new(1).unwrap();
    brokers.create_topic("orders", 1, 1).unwrap();
    let stream = KafkaStream(Arc::new(stream(
        &brokers.bootstrap_servers(),
        Duration::from_secs(6),
    )));
    let (mut member, _) = tokio::time::timeout(TIMEOUT, member_with_entry(&stream))
        .await
        .unwrap();

    let removed = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_MEMBER_ID];
    brokers.request_errors(RDKafkaApiKey::Heartbeat, &removed);

    let loss = async {
        while !member.heartbeat(&[]).await.unwrap().partitions.is_empty() {
            member.wait().await;
        }
    };
    tokio::time::timeout(TIMEOUT, loss).await.unwrap();
}

/// A broker that refused the first request to a partition may accept the second one, and then drop the
/// first one when it is sent again. librdkafka reports both as stored.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_record_is_not_reported_as_appended() {
    let brokers = MockCluster::new(1).unwrap();
    brokers.create_topic("orders", 1, 1).unwrap();

    // The second request has to be in flight when the response to the first one arrives.
    brokers
        .broker_round_trip_time(1, Duration::from_millis(100))
        .unwrap();

    let stream = KafkaStream(Arc::new(stream(&brokers.bootstrap_servers(), MAX_POLL_INTERVAL)));
    let append = async || stream.append_one(Record::new("7")).await;

    // librdkafka gets its producer id with the first record.
    append().await.unwrap();
    // On a busy machine, the response may come before the second request is sent. No record is lost then,
    // so the test tries again.
    for _ in 0..50 {
        let refused = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION];
        brokers.request_errors(RDKafkaApiKey::Produce, &refused);
        let (first, second) = tokio::join!(append(), append());
        second.unwrap();

        if let Err(error) = first {
            return assert_eq!(error.retry(), Retry::Ambiguous);
        }
    }

    panic!("none was lost");
}

#[tokio::test]
async fn the_session_timeout_may_exceed_the_default_poll_interval() {
    let shared = stream("127.0.0.1:1", 2 * MAX_POLL_INTERVAL);
    let consumer: KafkaResult<BaseConsumer> = shared.consumer_config("billing").create();
    assert!(consumer.is_ok(), "{:?}", consumer.err());
}
