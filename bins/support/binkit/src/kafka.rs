//! Kafka as the bus of a run. Feature `kafka`.

use std::time::Duration;

use backends::Kafka;
use pubsub::KafkaBus;

use crate::servers;

/// A long timeout, since brokers may share the machine with compilers and with each other.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Connects to the brokers of `--url`, with topics that belong to this run only. Remove them with
/// [`KafkaBus::remove_topics`].
///
/// # Errors
///
/// Returns an error if the URL is malformed, or if no broker responds.
pub async fn bus(url: &str, name: &str) -> anyhow::Result<KafkaBus> {
    let config = servers::config("--url", url)?.request_timeout(REQUEST_TIMEOUT);
    let prefix = format!("{}.", servers::run_name(name).replace(':', "-"));
    Ok(KafkaBus::builder()
        .prefix(prefix)
        .build(Kafka::connect(&config).await?)?)
}
