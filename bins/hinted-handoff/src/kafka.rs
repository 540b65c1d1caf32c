//! Hints in Apache Kafka.

use std::{sync::Arc, time::Duration};

use backends::Kafka;
use binkit::servers;
use streams::KafkaStream;

/// Brokers may be slow while other processes use the machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Opens a stream for each name.
pub(crate) async fn open(url: &str, names: &[String]) -> anyhow::Result<Vec<KafkaStream>> {
    let config = servers::config("--url", url)?.request_timeout(REQUEST_TIMEOUT);
    let kafka = Arc::new(Kafka::connect(&config).await?);

    let mut streams = Vec::new();
    for name in names {
        let name = name.replace(':', "-");
        streams.push(
            KafkaStream::builder()
                .partitions(1)
                .open(Arc::clone(&kafka), &name)
                .await?,
        );
    }

    Ok(streams)
}
