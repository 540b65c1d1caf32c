//! Reads a topic as a log.

use std::sync::Arc;

use rdkafka::{
    Offset, TopicPartitionList,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer as _, DefaultConsumerContext},
    error::KafkaResult,
};

use super::{Fetched, kafka_error, topic::Topic};
use crate::Result;

impl Topic<'_> {
    /// Reads the only partition of the topic from `first` on, without joining a group. `arrived` is called
    /// when the first records arrive after all earlier ones were taken. `settings` of the driver override the
    /// defaults.
    ///
    /// # Errors
    ///
    /// The errors of the driver.
    pub fn read_from(
        &self,
        first: Offset,
        settings: &[(&str, &str)],
        arrived: impl Fn() + Send + Sync + 'static,
    ) -> Result<Fetched<DefaultConsumerContext>> {
        let mut config = self.kafka.client_config();
        config
            // The driver requires the name of a group.
            .set("group.id", self.name)
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("auto.offset.reset", "earliest")
            .set("check.crcs", "true")
            .set("fetch.error.backoff.ms", "50")
            .set("fetch.queue.backoff.ms", "5")
            .set("reconnect.backoff.max.ms", "1000")
            .set("queued.max.messages.kbytes", "16384")
            // When records are taken in batches, the driver prints its log messages.
            .set_log_level(RDKafkaLogLevel::Emerg);

        for (name, value) in settings {
            config.set(*name, *value);
        }

        let open = || -> KafkaResult<_> {
            let mut consumer: BaseConsumer = config.create()?;
            consumer.set_nonempty_callback(arrived);
            let mut partition = TopicPartitionList::new();
            partition.add_partition_offset(self.name, 0, first)?;
            consumer.assign(&partition)?;
            Ok(Fetched::of(&Arc::new(consumer)))
        };

        open().map_err(|error| kafka_error(self.op, error))
    }
}
