//! Read models that follow over Kafka, with a separate topic for this run.

use std::time::Duration;

use backends::Kafka;
use binkit::servers;
use cqrs::{Feed, KafkaFeed, KafkaRelay};
use tokio::task::JoinHandle;

/// A long timeout, since brokers may share the machine with compilers and with each other.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct RelayedFeed {
    pub(crate) feed: KafkaFeed,
    kafka: Kafka,
    topic: String,
    relaying: JoinHandle<cqrs::Result<()>>,
}

impl RelayedFeed {
    /// Copies all events of `store` to the topic, including later ones.
    pub(crate) async fn begin(url: &str, store: &(impl Feed + Clone + 'static)) -> anyhow::Result<Self> {
        let config = servers::config("--feed", url)?.request_timeout(REQUEST_TIMEOUT);
        let kafka = Kafka::connect(&config).await?;
        // The name of a Kafka topic cannot have a colon.
        let topic = servers::run_name("cqrs").replace(':', "-");
        let relay = KafkaRelay::open(kafka.clone(), &topic, store).await?;
        let feed = KafkaFeed::open(kafka.clone(), &topic).await?;

        Ok(Self {
            feed,
            kafka,
            topic,
            relaying: binkit::spawn(async move { relay.run().await }),
        })
    }

    /// Stops the relay, and removes the topic.
    pub(crate) async fn end(self) -> anyhow::Result<()> {
        self.relaying.abort();
        // Waits until the task has ended, before its topic is removed. An aborted task returns an error.
        let _ = self.relaying.await;
        Ok(KafkaRelay::remove(&self.kafka, &self.topic).await?)
    }
}
