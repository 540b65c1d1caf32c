//! The settings of a Kafka bus. "The driver" is librdkafka, the Kafka client that the bus uses.

use std::{sync::Arc, time::Duration};

use backends::{Kafka, Result};

use tokio::sync::Notify;

use super::{
    BACKEND, Inner, KafkaBus, discovery,
    names::Names,
    producer::Producer,
    subscribe::Readers,
    topics::{TopicSettings, Topics},
};
use crate::{backend::Publisher, telemetry};

/// Lets the brokers choose a setting of a new topic.
const BROKER_DEFAULT: i32 = -1;

/// How messages are compressed. The brokers store them in the same form, unless the Kafka topic has its own
/// setting. Subscribers can read every format, regardless of their own setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// Gzip.
    Gzip,
    /// Snappy.
    Snappy,
    /// LZ4.
    Lz4,
    /// Zstandard.
    Zstd,
}

impl Compression {
    /// Returns Kafka's name for the compression.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }
}

/// Settings of a [`KafkaBus`].
///
/// ```
/// use pubsub::{KafkaBus, Result, kafka::Compression, connection::Kafka};
///
/// fn bus(kafka: Kafka) -> Result<KafkaBus> {
///     KafkaBus::builder().prefix("shop.").compression(Compression::Lz4).build(kafka)
/// }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct KafkaBuilder {
    prefix: String,
    topic_settings: TopicSettings,
    /// The maximum number of messages that the brokers have yet to confirm.
    in_flight: u32,
    /// How long a message waits for others to join its batch.
    linger: Duration,
    compression: Compression,
    /// Whether a message with a key and an empty payload becomes a tombstone.
    tombstones: bool,
    /// The interval at which subscriptions look for new Kafka topics and partitions.
    discovery: Duration,
    /// How long subscribers of a group may take to acknowledge, at a close or a rebalance.
    drain: Duration,
    /// How long a member of a group may be silent before the group removes it.
    session: Duration,
}

impl Default for KafkaBuilder {
    fn default() -> Self {
        Self {
            prefix: String::new(),
            topic_settings: TopicSettings {
                partitions: BROKER_DEFAULT,
                replication: BROKER_DEFAULT,
            },
            in_flight: 100_000,
            linger: Duration::from_millis(1),
            compression: Compression::None,
            tombstones: false,
            discovery: Duration::from_secs(1),
            drain: Duration::from_secs(5),
            session: Duration::from_secs(10),
        }
    }
}

impl KafkaBuilder {
    /// Sets a prefix for the names of the Kafka topics and consumer groups that this bus uses. Without a prefix, the
    /// bus can read every Kafka topic except Kafka's internal ones.
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        Self {
            prefix: prefix.into(),
            ..self
        }
    }

    /// Sets the number of partitions of new topics. By default the brokers choose it.
    pub fn partitions(mut self, partitions: u16) -> Self {
        self.topic_settings.partitions = partitions.into();
        self
    }

    /// Sets the number of replicas of new topics. The default is 3 if the cluster has that many brokers, or the
    /// brokers' default if that is higher. From 3 on, a topic gets `min.insync.replicas=2`.
    pub fn replication(mut self, replicas: u16) -> Self {
        self.topic_settings.replication = replicas.into();
        self
    }

    /// Sets how many messages may be in flight to the brokers. The default is 100,000. At that limit, publishing
    /// waits, and fails with [`Overloaded`](crate::ErrorKind::Overloaded) after the request timeout.
    pub fn in_flight(self, messages: u32) -> Self {
        Self {
            in_flight: messages.max(1),
            ..self
        }
    }

    /// Sets how long a message waits for others to be sent in the same batch. The default is 1 ms.
    pub fn linger(self, linger: Duration) -> Self {
        Self { linger, ..self }
    }

    /// Compresses each batch of messages. By default messages are not compressed.
    pub fn compression(self, compression: Compression) -> Self {
        Self { compression, ..self }
    }

    /// Writes a tombstone for each message that has a key and an empty payload. A compacted Kafka topic then
    /// removes the earlier messages with that key. Subscribers receive tombstones, including those of other
    /// producers, as messages with an empty payload.
    pub fn tombstones(self) -> Self {
        Self {
            tombstones: true,
            ..self
        }
    }

    /// Sets how often subscriptions look for new Kafka topics and partitions. The default is 1 s. Topics that this
    /// bus creates are found immediately.
    ///
    /// Normally, a subscription queries only the Kafka topics that its pattern names. If the pattern begins with a
    /// wildcard, the subscription lists all Kafka topics at every interval. In that case, choose a longer interval if
    /// you have thousands of Kafka topics.
    ///
    /// With a pattern such as `orders.*`, whose wildcard comes later, the subscription lists all Kafka topics at
    /// every tenth interval. That way it finds Kafka topics that other producers have created, such as `orders.eu`.
    pub fn discovery(self, interval: Duration) -> Self {
        Self {
            discovery: interval.max(Duration::from_millis(10)),
            ..self
        }
    }

    /// Sets how long the subscribers of a group may take to acknowledge their messages when the bus is closed or
    /// another member takes over a partition. The default is 5 s.
    ///
    /// When the bus is closing, these subscribers receive queued messages only during the first half of `drain`.
    pub fn drain(self, drain: Duration) -> Self {
        Self { drain, ..self }
    }

    /// Sets how long a member may go without a heartbeat before it is removed from its group. The default is 10 s.
    /// Brokers accept 6 s to 30 min, unless they are configured otherwise.
    pub fn session(self, session: Duration) -> Self {
        Self { session, ..self }
    }

    /// Creates a bus on these brokers. Needs a Tokio runtime with time enabled.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) when the driver rejects the settings.
    /// [`Invalid`](crate::ErrorKind::Invalid) for a prefix that starts with `__`, which Kafka uses for its internal
    /// topics.
    pub fn build(self, kafka: Kafka) -> Result<KafkaBus> {
        telemetry::register(BACKEND);
        let mut config = kafka.client_config();
        let request_timeout = kafka.request_timeout();
        let names = Arc::new(Names::new(self.prefix)?);

        let readers = Readers::new(
            config.clone(),
            Arc::clone(&names),
            request_timeout,
            self.drain,
            self.session,
        );

        // Only the producer compresses, so this is set after the readers have got their copy.
        config.set("compression.type", self.compression.as_str());

        let producer = Arc::new(Producer::new(
            config,
            self.in_flight,
            self.linger,
            request_timeout,
            self.tombstones,
        )?);

        let topics = Topics::new(names, self.topic_settings, kafka.clone());
        // A new subscription wakes the discovery task by this.
        let new_subscription = Arc::<Notify>::default();

        let shared = Arc::new(Inner {
            kafka,
            producer,
            topics,
            readers,
            drain_timeout: self.drain,
            new_subscription: Arc::clone(&new_subscription),
            is_closed: false.into(),
        });

        // This task looks for new Kafka topics and partitions. Its weak reference does not keep the bus
        // alive.
        tokio::spawn(discovery::run(
            Arc::downgrade(&shared),
            self.discovery,
            new_subscription,
        ));

        Ok(KafkaBus {
            shared,
            publisher: Publisher::default(),
        })
    }
}
