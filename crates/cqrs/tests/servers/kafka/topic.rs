//! The topic of a test.

use std::time::Duration;

use backends::{Config, Kafka};
use cqrs::{Feed, KafkaFeed, KafkaRelay};
use rdkafka::{
    Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions},
    client::DefaultClientContext,
};
use testkit::{Failed, unique};

/// The brokers have other tests to serve at the same time.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Topic {
    pub(crate) kafka: Kafka,
    pub(crate) name: String,
}

impl Topic {
    pub(crate) async fn new(url: &str) -> Result<Self, Failed> {
        let kafka = Kafka::connect(&Config::parse(url)?.request_timeout(TIMEOUT)).await?;
        Ok(Self {
            kafka,
            name: unique("cqrs"),
        })
    }

    pub(crate) async fn relay(&self, feed: &(impl Feed + Clone + 'static)) -> Result<KafkaRelay, Failed> {
        Ok(KafkaRelay::open(self.kafka.clone(), &self.name, feed).await?)
    }

    pub(crate) async fn feed(&self) -> cqrs::Result<KafkaFeed> {
        KafkaFeed::open(self.kafka.clone(), &self.name).await
    }

    /// Deletes the records of the first partition before this offset.
    pub(crate) async fn cut(&self, offset: i64) -> Result<(), Failed> {
        let mut records = TopicPartitionList::new();
        records.add_partition_offset(&self.name, 0, Offset::Offset(offset))?;
        let admin: AdminClient<DefaultClientContext> = self.kafka.client_config().create()?;
        admin.delete_records(&records, &AdminOptions::new()).await?;
        Ok(())
    }

    pub(crate) async fn remove(&self) -> Result<(), Failed> {
        Ok(KafkaRelay::remove(&self.kafka, &self.name).await?)
    }
}
