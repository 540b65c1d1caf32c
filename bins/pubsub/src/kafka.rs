//! Apache Kafka: a bus whose topics are removed after the run, and the throughput of a bare producer.

use std::time::Duration;

use backends::{Config, Kafka};
use bench::Ceiling;
use clock::{Clock, PreciseClock};
use pubsub::KafkaBus;
use rdkafka::producer::{FutureProducer, FutureRecord};

use crate::{Args, servers};

/// One broker, or several.
pub(crate) struct Brokers {
    pub(crate) bus: KafkaBus,
    config: Config,
    /// The prefix of all topics of the run.
    prefix: String,
}

/// Long, since brokers may share the CPUs with compilers and with each other.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the bare producer runs.
const MEASURING_TIME: Duration = Duration::from_secs(1);

impl Brokers {
    /// Connects to the brokers that the flags name.
    pub(crate) async fn connect(args: &Args) -> anyhow::Result<Self> {
        let config = servers::config(args)?.request_timeout(REQUEST_TIMEOUT);
        let prefix = format!("{}.", servers::run_name().replace(':', "-"));
        let bus = KafkaBus::builder()
            .prefix(&prefix)
            .build(Kafka::connect(&config).await?)?;
        Ok(Self { bus, config, prefix })
    }

    /// Measures a bare producer with the same settings and as many messages in flight.
    pub(crate) async fn ceiling(&self, args: &Args, publishers: usize) -> anyhow::Result<Ceiling> {
        let kafka = Kafka::connect(&self.config).await?;
        let mut config = kafka.client_config();
        let producer: FutureProducer = config
            .set("enable.idempotence", "true")
            .set("linger.ms", "1")
            .create()?;
        let topic = format!("{}bare", self.prefix);
        let payload = vec![0; args.bus.payload as usize];

        let in_flight = publishers * args.batch();
        let clock = PreciseClock::new();
        let mut began = clock.now();

        let mut rounds = 0_u64;
        while rounds == 0 || clock.now().since(began) < MEASURING_TIME {
            let record = || FutureRecord::<(), [u8]>::to(&topic).payload(&payload);
            let send = |_| producer.send_result(record()).map_err(|(error, _)| error);

            let sent: Result<Vec<_>, _> = (0..in_flight).map(send).collect();
            for delivery in sent? {
                delivery.await?.map_err(|(error, _)| error)?;
            }

            if rounds == 0 {
                // The first round creates the topic, and is not measured.
                began = clock.now();
            }
            rounds += 1;
        }

        let took = clock.now().since(began).as_secs_f64();
        // Each measured round is one operation of each publisher.
        let operations = (rounds - 1) as f64 * publishers as f64;
        let name = format!("bare rdkafka producer, {in_flight} in flight");
        Ok(Ceiling {
            name,
            ops_per_s: operations / took,
        })
    }

    /// Removes the topics of the run, whose bus is closed.
    pub(crate) async fn remove_topics(&self) -> anyhow::Result<()> {
        let kafka = Kafka::connect(&self.config).await?;
        Ok(KafkaBus::builder()
            .prefix(&self.prefix)
            .build(kafka)?
            .remove_topics()
            .await?)
    }
}
