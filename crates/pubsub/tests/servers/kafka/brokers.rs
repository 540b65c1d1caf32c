//! Connections to the brokers.

use std::time::Duration;

use backends::{Config, Kafka};
use pubsub::{KafkaBus, kafka::KafkaBuilder};
use testkit::Failed;

/// Long enough for a busy machine, and for a broker that restarts.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);

/// Connects a bus whose Kafka topics have a unique prefix.
pub(crate) async fn connect(url: &str, builder: KafkaBuilder) -> Result<KafkaBus, Failed> {
    let config = Config::parse(url)?.request_timeout(TIMEOUT);
    Ok(builder.build(Kafka::connect(&config).await?)?)
}
