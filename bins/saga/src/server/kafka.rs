//! Logs on Apache Kafka.

use std::sync::Arc;

use backends::Kafka;
use binkit::servers;

pub(super) async fn connect(url: &str) -> anyhow::Result<Arc<Kafka>> {
    Ok(Arc::new(Kafka::connect(&servers::config("--url", url)?).await?))
}

/// Whether the topic of a log exists.
pub(super) async fn has_log(kafka: &Kafka, name: &str) -> anyhow::Result<bool> {
    let topics = kafka.topics("list", vec![format!("saga.{name}")]).await?;
    match topics.into_iter().next() {
        Some(topic) => Ok(topic?.is_some()),
        None => Ok(false),
    }
}
