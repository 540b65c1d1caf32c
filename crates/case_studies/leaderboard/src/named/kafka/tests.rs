//! Tests against brokers in this process, which can be stopped at any time.

use std::assert_matches;

use backends::Config;
use rdkafka::mocking::MockCluster;
use tokio::time::Instant;

use super::*;
use crate::{Batch, Entry, Options, Reported, Settings, backend::Store as _};

/// A limit that also holds on a loaded machine.
const TIMEOUT: Duration = Duration::from_mins(1);

async fn open(brokers: &str) -> KafkaStore {
    let config = Config::parse(&format!("kafka://{brokers}?timeout=4s")).unwrap();
    KafkaStore::open_topic(
        Kafka::connect_later(&config).unwrap(),
        "shop.leaderboard1".to_owned(),
    )
    .await
    .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn boards_stay_readable_during_a_broker_outage_and_accept_reports_after_it() {
    let brokers = MockCluster::new(1).unwrap();
    brokers.create_topic("shop.leaderboard1", 1, 1).unwrap();
    let boards = open(&brokers.bootstrap_servers()).await;
    let now = clock::Time::from_nanos(1);

    let mut points = Batch::default();
    points
        .push(Entry {
            id: "ann",
            points: 3,
            name: None,
        })
        .unwrap();

    boards
        .save_with_options("game", &Settings::default(), &Options::default(), now)
        .await
        .unwrap();
    let report = async |request| boards.report("game", &points, Some(request), now).await;
    assert_eq!(report("one").await.unwrap(), Reported::Counted(1));
    Journal::health(&boards).await.unwrap();

    brokers.broker_down(1).unwrap();
    // Both calls fail without a broker. The report may have been stored, so its error is ambiguous.
    let (reported, healthy) = tokio::join!(report("two"), Journal::health(&boards));
    assert_eq!(reported.unwrap_err().retry(), Retry::Ambiguous);
    assert_eq!(healthy.unwrap_err().retry(), Retry::Safe);
    // Reads still work.
    assert_eq!(boards.rows("game", 1, 0, 9).await.unwrap().len(), 1);

    brokers.broker_up(1).unwrap();
    let until = Instant::now() + TIMEOUT;

    while Journal::health(&boards).await.is_err() {
        assert!(Instant::now() < until, "the brokers are not found again");
    }

    // Whether the second report has arrived is open, so only its id makes it safe to repeat it.
    assert_matches!(
        report("two").await.unwrap(),
        Reported::Counted(1) | Reported::Repeated
    );
    assert_eq!(report("two").await.unwrap(), Reported::Repeated);
}

/// The leader stops replying, and the other broker takes over only after the client has noticed that.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_store_is_healthy_again_after_a_failover() {
    let brokers = MockCluster::new(2).unwrap();
    brokers.create_topic("shop.leaderboard1", 1, 2).unwrap();
    brokers.partition_leader("shop.leaderboard1", 0, Some(1)).unwrap();
    let boards = open(&brokers.bootstrap_servers()).await;

    brokers.broker_round_trip_time(1, 10 * TIMEOUT).unwrap();
    // The second check outlasts the connection, whose end makes the driver look for the leader once.
    for _ in 0..2 {
        Journal::health(&boards).await.unwrap_err();
    }

    brokers.partition_leader("shop.leaderboard1", 0, Some(2)).unwrap();
    let until = Instant::now() + TIMEOUT;
    while Journal::health(&boards).await.is_err() {
        assert!(Instant::now() < until, "the new leader is not found");
    }
}
