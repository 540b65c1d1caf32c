//! Hints in Apache Kafka.

use std::{sync::Arc, time::Duration};

use backends::{Config, Kafka};
use streams::KafkaStream;

/// Brokers may be slow while other processes use the machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Opens a stream with `partitions` partitions for each name.
pub(crate) async fn open(
    config: Config,
    names: &[String],
    partitions: u16,
) -> anyhow::Result<Vec<KafkaStream>> {
    let config = config.request_timeout(REQUEST_TIMEOUT);
    let kafka = Arc::new(Kafka::connect(&config).await?);

    let mut streams = Vec::new();
    for name in names {
        // The name of a topic must not have colons.
        let topic = name.replace(':', "-");
        streams.push(
            KafkaStream::builder()
                .partitions(partitions)
                .open(Arc::clone(&kafka), &topic)
                .await?,
        );
    }

    Ok(streams)
}
