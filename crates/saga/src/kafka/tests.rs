//! Tests against brokers in this process, which can be stopped at any time.

use std::{sync::Weak, time::Duration};

use backends::{Config, Retry};
use rdkafka::mocking::MockCluster;
use testkit::eventually;

use super::*;

/// A limit that also holds on a loaded machine.
const TIMEOUT: Duration = Duration::from_mins(1);

async fn open(brokers: &str) -> KafkaLog {
    let config = Config::parse(&format!("kafka://{brokers}?timeout=4s")).unwrap();
    let kafka = Arc::new(Kafka::connect_later(&config).unwrap());
    let (shared, progress) = TopicLog::new(kafka, "orders", "saga.orders".to_owned()).unwrap();
    let log = KafkaLog(Arc::new(Handle { topic_log: shared }));
    log.topic_log().read_all(progress).await.unwrap();
    log
}

async fn begin(log: &KafkaLog, saga: u64) -> Result<bool> {
    log.begin(
        &saga.into(),
        &Lease {
            owner: "me".into(),
            until: 1,
        },
        b"1st",
        1,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_fail_in_time_without_brokers_and_go_on_with_them() {
    let brokers = MockCluster::new(1).unwrap();
    brokers.create_topic("saga.orders", 1, 1).unwrap();
    let log = open(&brokers.bootstrap_servers()).await;
    assert!(begin(&log, 1).await.unwrap());
    brokers.broker_down(1).unwrap();

    let start = Instant::now();
    let first = 1.into();
    let (write, read) = tokio::join!(begin(&log, 2), log.load(&first));
    assert!(start.elapsed() < TIMEOUT / 2, "{:?}", start.elapsed());
    // The write may still reach a broker, while a read has no effect.
    assert_eq!(write.unwrap_err().retry(), Retry::Ambiguous);
    assert_eq!(read.unwrap_err().retry(), Retry::Safe);
    brokers.broker_up(1).unwrap();

    let until = Instant::now() + TIMEOUT;
    while !begin(&log, 2).await.is_ok_and(|begun| begun) {
        assert!(Instant::now() < until, "no call gets through");
    }

    // Reads have a connection of their own, which may return later.
    while log.load(&first).await.is_err() {
        assert!(Instant::now() < until, "no read gets through");
    }
    assert_eq!(log.list(ListFilter::All, None, 10).await.unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_left_of_a_log_that_is_closed_or_dropped() {
    let brokers = MockCluster::new(1).unwrap();
    brokers.create_topic("saga.orders", 1, 1).unwrap();
    let closed = open(&brokers.bootstrap_servers()).await;
    let dropped = open(&brokers.bootstrap_servers()).await;
    begin(&closed, 1).await.unwrap();
    closed.close().await.unwrap();
    // The reading thread has its own reference while it runs. After `close`, only that of the handle is left.
    assert_eq!(Arc::strong_count(closed.topic_log()), 1, "the thread has it, too");

    // Without `close`, the thread ends when the last clone is dropped.
    let left: Weak<TopicLog> = Arc::downgrade(dropped.topic_log());
    let clone = dropped.clone();
    drop(dropped);
    assert!(begin(&clone, 1).await.unwrap(), "a clone goes on");
    drop(clone);
    eventually(TIMEOUT, "the end of the thread", || left.strong_count() == 0);
}
