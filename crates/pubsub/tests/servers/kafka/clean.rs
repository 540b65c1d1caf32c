//! Removes the topics of tests from shared brokers.

use std::time::Duration;

use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions},
    client::DefaultClientContext,
    metadata::MetadataTopic,
};
use testkit::Failed;

const MINUTE: Duration = Duration::from_mins(1);

/// Returns a configuration for clients without a bus.
pub(crate) fn client(url: &str) -> ClientConfig {
    let mut client = ClientConfig::new();
    client.set("bootstrap.servers", url.trim_start_matches("kafka://"));
    client
}

/// Deletes the Kafka topics with this prefix.
pub(crate) async fn clean(url: &str, prefix: &str) -> Result<(), Failed> {
    let admin: AdminClient<DefaultClientContext> = client(url).create()?;
    let all = admin.inner().fetch_metadata(None, MINUTE)?;
    let ours: Vec<&str> = all
        .topics()
        .iter()
        .map(MetadataTopic::name)
        .filter(|name| name.starts_with(prefix))
        .collect();

    if !ours.is_empty() {
        admin.delete_topics(&ours, &AdminOptions::new()).await?;
    }
    Ok(())
}
