//! Outages of Kafka, on the driver's mock brokers.

use std::time::Duration;

use backends::{Config, ErrorKind, Kafka};
use cqrs::{Checkpoint, Feed, KafkaFeed, Polling};
use rdkafka::mocking::MockCluster;
use tokio::time::timeout;

/// A limit that also holds on a loaded machine.
const TIMEOUT: Duration = Duration::from_mins(1);

#[tokio::test]
async fn a_feed_reports_an_outage_for_as_long_as_it_lasts() {
    let brokers = MockCluster::new(1).unwrap();
    brokers.create_topic("events", 1, 1).unwrap();
    let config = Config::parse(&format!("kafka://{}", brokers.bootstrap_servers())).unwrap();
    let feed = KafkaFeed::open(Kafka::connect_later(&config).unwrap(), "events")
        .await
        .unwrap();
    let start = Checkpoint::default();

    brokers.broker_down(1).unwrap();
    for _ in 0..4 {
        let news = timeout(TIMEOUT, feed.wait_for_events(&start, Polling::default()))
            .await
            .unwrap();
        assert_eq!(news.unwrap_err().kind(), ErrorKind::Unavailable);
    }

    // There are no events, so a call that reports nothing keeps waiting.
    brokers.broker_up(1).unwrap();
    let silence = async {
        while timeout(
            Duration::from_secs(2),
            feed.wait_for_events(&start, Polling::default()),
        )
        .await
        .is_ok()
        {}
    };
    timeout(TIMEOUT, silence).await.unwrap();
}
