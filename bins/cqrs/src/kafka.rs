//! Read models that follow over Kafka, with a separate topic for this run.

use backends::Kafka;
use binkit::Target;
use cqrs::{Feed, KafkaFeed, KafkaRelay};

/// Copies all events of `store` to a topic until the end of the run, and then removes the topic.
pub(crate) fn relay(
    brokers: &Target,
    kafka: Kafka,
    store: &(impl Feed + Clone + 'static),
) -> cqrs::Result<KafkaFeed> {
    let topic = brokers.topic_name();
    let relay = brokers.block_on(KafkaRelay::open(kafka.clone(), &topic, store))?;
    let feed = brokers.block_on(KafkaFeed::open(kafka.clone(), &topic))?;
    let relaying = brokers.runtime().spawn(async move { relay.run().await });

    brokers.defer(async move {
        relaying.abort();
        // Waits until the task has ended, before its topic is removed. An aborted task returns an error.
        let _ = relaying.await;
        KafkaRelay::remove(&kafka, &topic).await
    });
    Ok(feed)
}
