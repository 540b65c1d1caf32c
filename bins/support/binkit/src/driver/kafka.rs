//! Apache Kafka, also as the bus of a run.

use std::time::Duration;

use anyhow::Context;
use backends::{
    __private::kafka::{Topic, TopicSpec},
    Config, Kafka, Storage,
};
use bench::{Ceiling, Durability, Label, Survives};
use clock::{Clock, PreciseClock};
use pubsub::KafkaBus;
use rdkafka::producer::{FutureProducer, FutureRecord};

use crate::{
    KAFKA_TIMEOUT, Runtime, Target,
    driver::{Driver, ceiling_or_note, measuring_time},
};

/// Stands for the default of the brokers, as a number of partitions or replicas.
const BROKER_DEFAULT: i32 = -1;
/// How long the bare producer runs.
const MEASURING_TIME: Duration = measuring_time(Duration::from_secs(1));
/// The number of messages that the queue of a producer holds by default.
const MAX_QUEUED: usize = 100_000;
/// About the size of a small record, such as a notification without content.
const PAYLOAD: [u8; 80] = [0; 80];

pub(super) struct KafkaDriver;

impl Driver for KafkaDriver {
    fn connect(&self, runtime: &Runtime, server: &Config) -> backends::Result<Storage> {
        runtime.block_on(Kafka::connect(server)).map(Storage::Kafka)
    }

    fn durability(&self, _: &Runtime, _: &Config) -> anyhow::Result<Durability> {
        // Every producer has `acks=all`, which a URL cannot change.
        let settings = "acks=all; by default, brokers do not wait for their disks";
        Ok(Durability::new(Survives::ServerRestart, settings))
    }

    fn ceiling(&self, target: &Target, run: &bench::Config, batch: usize) -> anyhow::Result<Option<Ceiling>> {
        Ok(ceiling_or_note(target.producer_ceiling(run.concurrency, batch)))
    }
}

impl Target {
    /// Opens a bus whose topics belong to this run, and are removed after it.
    ///
    /// # Errors
    ///
    /// Returns an error if no broker responds.
    pub fn kafka_bus(&self) -> anyhow::Result<KafkaBus> {
        // The run closes its bus, so the clean-up needs another one.
        let for_removal = self.connect_bus()?;
        self.defer(async move { for_removal.remove_topics().await });
        self.connect_bus()
    }

    /// Measures a bare producer. Each of `workers` has an operation of `batch` messages in flight.
    fn producer_ceiling(&self, workers: usize, batch: usize) -> anyhow::Result<Ceiling> {
        let kafka = &self.connect_kafka()?;
        let name = &format!("{}.bare", self.topic_name());
        let op = "ceiling";
        let topic = Topic { kafka, op, name };

        // Managed brokers do not create a topic on its first use.
        self.block_on(topic.open(&TopicSpec {
            partitions: BROKER_DEFAULT,
            replicas: BROKER_DEFAULT,
            settings: &[],
        }))?;
        let ceiling = self.block_on(measure_producer(kafka, name, workers, batch));

        if let Err(error) = self.block_on(topic.remove()) {
            bench::print_error(&format!("note: the topic {name} was not removed: {error}"));
        }
        ceiling
    }

    fn connect_kafka(&self) -> anyhow::Result<Kafka> {
        let server = self.server()?.clone().request_timeout(KAFKA_TIMEOUT);
        Ok(self.block_on(Kafka::connect(&server))?)
    }

    fn connect_bus(&self) -> anyhow::Result<KafkaBus> {
        let kafka = self.connect_kafka()?;
        let builder = KafkaBus::builder().prefix(format!("{}.", self.topic_name()));
        Ok(builder.build(kafka)?)
    }
}

async fn measure_producer(
    kafka: &Kafka,
    topic: &str,
    workers: usize,
    batch: usize,
) -> anyhow::Result<Ceiling> {
    let producer: FutureProducer = kafka
        .client_config()
        .set("enable.idempotence", "true")
        .set("linger.ms", "1")
        // By default, a message waits for five minutes for a broker.
        .set("message.timeout.ms", KAFKA_TIMEOUT.as_millis().to_string())
        .create()?;
    let in_flight = workers.saturating_mul(batch).min(MAX_QUEUED);

    // The first round opens the connections, and is not measured.
    send_round(&producer, topic, in_flight).await?;

    let clock = PreciseClock::new();
    let start = clock.now();
    let mut rounds = 0_u64;
    while clock.now().since(start) < MEASURING_TIME {
        send_round(&producer, topic, in_flight).await?;
        rounds += 1;
    }
    let seconds = clock.now().since(start).as_secs_f64();

    let operations = rounds as f64 * in_flight as f64 / batch as f64;
    let label = Label::new("server", "bare rdkafka producer, * in flight");
    Ok(Ceiling::new(label, operations / seconds).filled_with(in_flight))
}

/// Sends `count` messages at once, and waits until the brokers have acknowledged all.
async fn send_round(producer: &FutureProducer, topic: &str, count: usize) -> anyhow::Result<()> {
    let mut deliveries = Vec::with_capacity(count);
    for _ in 0..count {
        let record = FutureRecord::<(), [u8]>::to(topic).payload(&PAYLOAD);
        deliveries.push(producer.send_result(record).map_err(|(error, _)| error)?);
    }

    for delivery in deliveries {
        let delivered = delivery.await?.map_err(|(error, _)| error);
        delivered.with_context(|| format!("a bare producer cannot write to the topic {topic}"))?;
    }
    Ok(())
}
