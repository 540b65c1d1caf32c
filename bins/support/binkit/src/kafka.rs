//! Kafka as the bus of a run, and its *ceiling*: the throughput of a bare producer, with which the report
//! compares the run. Feature `kafka`.

use std::time::Duration;

use anyhow::Context;
use backends::{
    Config, Kafka,
    rdkafka_0_39::kit::{Topic, TopicSpec},
};
use bench::Label;
use clock::{Clock, PreciseClock};
use pubsub::KafkaBus;
use rdkafka::producer::{FutureProducer, FutureRecord};

use crate::{Ceiling, ceiling::measuring_time, servers};

/// A long timeout, since brokers may share the machine with compilers and with each other.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the first request may take, so that a wrong address is reported soon.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
/// Stands for the default of the brokers, as a number of partitions or replicas.
const BROKER_DEFAULT: i32 = -1;
/// How long the bare producer runs.
const MEASURING_TIME: Duration = measuring_time(Duration::from_secs(1));
/// The number of messages that the queue of a producer holds by default.
const MAX_QUEUED: usize = 100_000;

/// Connects to the brokers of `--url`, with topics that belong to this run only. Remove them with
/// [`KafkaBus::remove_topics`].
///
/// # Errors
///
/// Returns an error if the URL is malformed, or if no broker responds.
pub async fn bus(url: &str, name: &str) -> anyhow::Result<KafkaBus> {
    Ok(Brokers::connect(url, name).await?.bus)
}

/// The brokers of a run, with a bus whose topics belong to this run only.
#[derive(Debug)]
pub struct Brokers {
    bus: KafkaBus,
    config: Config,
    /// The prefix of all topics of the run.
    prefix: String,
}

/// The messages that a run publishes.
#[derive(Clone, Copy, Debug)]
pub struct Traffic {
    /// The number of workers, each with one operation in flight.
    pub workers: usize,
    /// The number of messages in one operation.
    pub messages_per_op: usize,
    /// The size of a message.
    pub payload_bytes: usize,
}

impl Brokers {
    /// Connects to the brokers of `--url`. The topics of the run begin with `name`. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is malformed, or if no broker responds.
    pub async fn connect(url: &str, name: &str) -> anyhow::Result<Self> {
        Self::with_config(servers::config("--url", url)?, name).await
    }

    /// Like [`connect`](Self::connect), for a URL that is parsed already.
    ///
    /// # Errors
    ///
    /// Returns an error if no broker responds.
    pub async fn with_config(config: Config, name: &str) -> anyhow::Result<Self> {
        Kafka::connect(&config.clone().request_timeout(FIRST_REQUEST_TIMEOUT)).await?;

        let config = config.request_timeout(REQUEST_TIMEOUT);
        let prefix = format!("{}.", servers::run_name(name).replace(':', "-"));
        let bus = connect_bus(&config, &prefix).await?;
        Ok(Self { bus, config, prefix })
    }

    /// The bus of the run.
    #[must_use]
    pub const fn bus(&self) -> &KafkaBus {
        &self.bus
    }

    /// Measures a bare producer for a second, with as many messages in flight as the run has. Its topic stays
    /// until [`remove_topics`](Self::remove_topics), also if the future is dropped.
    ///
    /// # Errors
    ///
    /// Returns the errors of the brokers.
    pub async fn ceiling(&self, traffic: Traffic) -> anyhow::Result<Ceiling> {
        let kafka = Kafka::connect(&self.config).await?;
        let topic = format!("{}bare", self.prefix);
        create_topic(&kafka, &topic).await?;

        let producer: FutureProducer = kafka
            .client_config()
            .set("enable.idempotence", "true")
            .set("linger.ms", "1")
            // By default, a message waits for five minutes for a broker.
            .set("message.timeout.ms", REQUEST_TIMEOUT.as_millis().to_string())
            .create()?;
        let payload = vec![0; traffic.payload_bytes];
        let in_flight = traffic.workers * traffic.messages_per_op;

        // The first round opens the connections, and is not measured.
        send_round(&producer, &topic, &payload, in_flight).await?;

        let clock = PreciseClock::new();
        let start = clock.now();
        let mut rounds = 0_u64;
        while clock.now().since(start) < MEASURING_TIME {
            send_round(&producer, &topic, &payload, in_flight).await?;
            rounds += 1;
        }
        let seconds = clock.now().since(start).as_secs_f64();

        // A round is one operation of each worker.
        let operations = rounds as f64 * traffic.workers as f64;
        let label = Label::new("server", "bare rdkafka producer, * in flight");
        Ok(Ceiling::new(label, operations / seconds).filled_with(in_flight))
    }

    /// Removes the topics of the run, even if its bus is closed. A dropped call may have removed some.
    ///
    /// # Errors
    ///
    /// Returns the errors of the brokers.
    pub async fn remove_topics(&self) -> anyhow::Result<()> {
        // A new connection, since the bus of the run may be closed.
        let bus = connect_bus(&self.config, &self.prefix).await?;
        Ok(bus.remove_topics().await?)
    }
}

async fn connect_bus(config: &Config, prefix: &str) -> anyhow::Result<KafkaBus> {
    let kafka = Kafka::connect(config).await?;
    Ok(KafkaBus::builder().prefix(prefix).build(kafka)?)
}

/// Managed brokers do not create a topic on its first use.
async fn create_topic(kafka: &Kafka, name: &str) -> backends::Result<()> {
    let spec = TopicSpec {
        partitions: BROKER_DEFAULT,
        replicas: BROKER_DEFAULT,
        settings: &[],
    };
    let op = "ceiling";
    Topic { kafka, op, name }.open(&spec).await.map(drop)
}

/// Sends `count` messages at once, and waits until the brokers have acknowledged all.
async fn send_round(
    producer: &FutureProducer,
    topic: &str,
    payload: &[u8],
    count: usize,
) -> anyhow::Result<()> {
    let mut deliveries = Vec::with_capacity(count.min(MAX_QUEUED));
    for _ in 0..count {
        let record = FutureRecord::<(), [u8]>::to(topic).payload(payload);
        deliveries.push(producer.send_result(record).map_err(|(error, _)| error)?);
    }

    for delivery in deliveries {
        let delivered = delivery.await?.map_err(|(error, _)| error);
        delivered.with_context(|| format!("a bare producer cannot write to the topic {topic}"))?;
    }
    Ok(())
}
