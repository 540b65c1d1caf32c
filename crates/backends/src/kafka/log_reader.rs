//! Reads a Kafka topic as a log: one partition, from a given offset, without a consumer group.

use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer as _, DefaultConsumerContext},
    error::KafkaResult,
};

use super::{RecordQueue, bootstrap::fetching_consumer, kafka_error, topic::Topic};
use crate::Result;

impl Topic<'_> {
    /// Starts reading a single-partition topic at offset `first`, without joining a consumer group.
    /// `on_records` is called whenever records arrive in an empty queue. `settings` override the default driver
    /// settings.
    ///
    /// # Errors
    ///
    /// Returns [`Config`](crate::ErrorKind::Config) if the driver rejects one of the `settings`.
    pub fn read_from(
        &self,
        first: Offset,
        settings: &[(&str, &str)],
        on_records: impl Fn() + Send + Sync + 'static,
    ) -> Result<RecordQueue<DefaultConsumerContext>> {
        let config = self.reader_config(settings);
        self.start_reader(&config, first, on_records)
            .map_err(|error| kafka_error(self.op, error))
    }

    /// Creates a consumer, and assigns it partition 0.
    fn start_reader(
        &self,
        config: &ClientConfig,
        first: Offset,
        on_records: impl Fn() + Send + Sync + 'static,
    ) -> KafkaResult<RecordQueue<DefaultConsumerContext>> {
        let consumer = fetching_consumer(config, Some(self.name), |config| {
            let mut consumer: BaseConsumer = config.create()?;
            consumer.set_nonempty_callback(on_records);
            Ok(consumer)
        })?;

        let mut assignment = TopicPartitionList::new();
        assignment.add_partition_offset(self.name, 0, first)?;
        consumer.assign(&assignment)?;
        Ok(RecordQueue::of(&consumer))
    }

    fn reader_config(&self, settings: &[(&str, &str)]) -> ClientConfig {
        let mut config = self.kafka.client_config();
        config
            // The driver requires the name of a group.
            .set("group.id", self.name)
            // The caller keeps its own position, so no offset is stored or committed.
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            // If `first` was deleted, continue with the oldest record. The default would skip to the end.
            .set("auto.offset.reset", "earliest")
            // Off by default. A damaged record must not become part of the state that is built from the log.
            .set("check.crcs", "true")
            // A new leader is tried soon; the default is 500 ms.
            .set("fetch.error.backoff.ms", "50")
            // After its queue was full, the driver would not fetch for a second, which stalls a replay.
            .set("fetch.queue.backoff.ms", "5")
            // Each reader prefetches up to 16 MiB, instead of 64.
            .set("queued.max.messages.kbytes", "16384")
            // When records are taken in batches, the driver prints its log messages, so they are turned off.
            .set_log_level(RDKafkaLogLevel::Emerg);

        for (name, value) in settings {
            config.set(*name, *value);
        }

        config
    }
}
