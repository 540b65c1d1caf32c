//! A bus on Apache Kafka. Feature `kafka`.
//!
//! | | |
//! |---|---|
//! | Kafka topic | holds all topics that begin with the same token. The first message creates it; a subscription does not |
//! | message | is a record in the binary mode of the CloudEvents Kafka protocol binding. Records of other producers can be read too; their topic is the name of the Kafka topic |
//! | order | is kept among messages with the same key, or among messages of the same topic if they have no key |
//! | publishing | returns when all in-sync replicas have the message. The broker discards duplicates that the driver's retries cause |
//! | group | is one consumer group per pattern, with each subscription as a member. Each partition belongs to one member. Messages that a member leaves unacknowledged are delivered again. After a crash, recently acknowledged ones may be too, up to about twice the capacity in total |
//! | messages that the brokers delete or lose before they are read | are reported as a [`Gap`](crate::Event::Gap) |
//! | Kafka topic that is deleted and created again | is read from its beginning, after a `Gap`. Some messages may arrive twice |
//! | Kafka topic that cannot be read or is not authorized | is reported as a `Gap` and by `health` until it can be read. None of its messages are skipped |
//! | messages that together exceed the limit of a Kafka topic | are sent in parts |
//! | closing | takes at most [`KafkaBuilder::drain`] plus the time that the brokers need. Groups receive messages only during the first half of `drain`; other members get the rest |
//! | first member of a new group | waits in `subscribe` until the brokers have formed the group, which takes 3 s by default |
//! | [`Overflow::Block`](crate::Overflow::Block) | leaves messages on the brokers until there is room |
//! | Kafka topic for a new first token | is found within [`KafkaBuilder::discovery`], and read from its beginning |
//! | new partition of a Kafka topic | is found within the same time, but by groups within 5 minutes |
//! | start of a group | is when its first member subscribes, or when its Kafka topic is created while it has a member |

use std::{
    collections::HashMap,
    slice,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use backends::{Error, ErrorKind, Kafka, Result, rdkafka_0_39::kit::blocking};
use bytes::Bytes;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

pub(crate) use self::names::is_prefix;
use self::{
    names::Discovery,
    producer::Producer,
    subscribe::Readers,
    topics::{PublishTarget, Topics, share},
};
use crate::{Bus, Capability, Message, Options, Pattern, Subscription, hub::Publisher, telemetry};

mod builder;
mod decoder;
mod faults;
mod group;
mod in_flight;
mod names;
mod offsets;
mod partitions;
mod poller;
mod producer;
mod reader;
mod record;
mod removal;
mod source;
mod subscribe;
mod topics;

pub use builder::{Compression, KafkaBuilder};

const BACKEND: &str = KafkaBus::CAPABILITY.backend;

/// The first pause before a new subscription looks for its Kafka topic again.
const SOON: Duration = Duration::from_millis(20);
/// A pattern that begins with a wildcard lists all Kafka topics at every discovery. Patterns with a later
/// wildcard do so this many times less often.
const SELDOM: u32 = 10;

/// A bus on Apache Kafka.
///
/// Each clone is another publisher on the same connection. When the last clone is dropped, subscribers
/// receive their queued messages and then [`Closed`](crate::Event::Closed). Members of a group receive
/// `Closed` at once.
///
/// ```no_run
/// # async fn f() -> pubsub::Result<()> {
/// use pubsub::{Bus, Message, KafkaBus};
///
/// let config = backends::Config::parse("kafka://127.0.0.1:9092")?;
/// let bus = KafkaBus::new(backends::Kafka::connect(&config).await?)?;
/// bus.publish(Message::new(&"orders.created".parse()?, "7")).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct KafkaBus {
    shared: Arc<Inner>,
    publisher: Publisher,
}

/// Counters of a [`KafkaBus`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaStats {
    /// The number of records received from the brokers, whether or not a pattern matched them.
    pub records: u64,
    /// The total size of their keys and payloads, in bytes.
    pub bytes: u64,
}

struct Inner {
    kafka: Kafka,
    producer: Arc<Producer>,
    topics: Topics,
    readers: Readers,
    drain: Duration,
    /// Notified of new subscriptions.
    new_subscription: Arc<Notify>,
    is_closed: AtomicBool,
}

impl KafkaBus {
    /// The capabilities of every Kafka bus.
    pub const CAPABILITY: Capability = Capability::new("kafka")
        .shared()
        .groups()
        .replay()
        .acks()
        .back_pressure()
        .max_bytes(1_000_000);

    /// Creates a bus on these brokers with the default settings of [`builder`](Self::builder).
    ///
    /// # Errors
    ///
    /// Those of [`KafkaBuilder::build`].
    pub fn new(kafka: Kafka) -> Result<Self> {
        Self::builder().build(kafka)
    }

    /// Returns a builder. By default there is no prefix, and the brokers choose the settings of new topics.
    pub fn builder() -> KafkaBuilder {
        KafkaBuilder::default()
    }

    /// Returns the counters since the bus was created.
    #[must_use]
    pub fn stats(&self) -> KafkaStats {
        let received = self.shared.readers.received();
        KafkaStats {
            records: received.records.load(Ordering::Relaxed),
            bytes: received.bytes.load(Ordering::Relaxed),
        }
    }

    fn open(&self, op: &'static str) -> Result<()> {
        if self.shared.is_closed.load(Ordering::Acquire) {
            Err(closed(op))
        } else {
            Ok(())
        }
    }

    async fn send(&self, message: Message) -> Result<()> {
        self.open("publish")?;
        check(&message)?;
        let message = self.publisher.stamp(message);

        let token = message.topic().first_token();
        let target = match self.shared.topics.known(token) {
            Some(target) => target,
            None => self.shared.targets(slice::from_ref(&message)).await.remove(0)?,
        };

        let sent = self.shared.producer.send(&target, &message).await;
        self.shared.note(&sent, token);
        sent
    }

    async fn send_all(&self, messages: Vec<Message>) -> Vec<Result<()>> {
        let mut results: Vec<_> = messages
            .iter()
            .map(|message| self.open("publish").and_then(|()| check(message)))
            .collect();
        let valid = messages
            .into_iter()
            .zip(&results)
            .filter(|(_, result)| result.is_ok());

        let valid: Vec<_> = valid.map(|(message, _)| self.publisher.stamp(message)).collect();
        let found = self.shared.targets(&valid).await;
        let mut places = Vec::new();
        let mut sendable = Vec::new();
        let mut targets = Vec::new();

        let valid_places = results.iter_mut().filter(|result| result.is_ok());
        for ((place, message), target) in valid_places.zip(valid).zip(found) {
            match target {
                Ok(target) => {
                    places.push(place);
                    sendable.push(message);
                    targets.push(target);
                }
                Err(error) => *place = Err(error),
            }
        }

        let sent = self.shared.producer.send_all(&sendable, &targets).await;
        for ((place, sent), message) in places.into_iter().zip(sent).zip(&sendable) {
            self.shared.note(&sent, message.topic().first_token());
            *place = sent;
        }

        results
    }

    async fn read(&self, pattern: &Pattern, mut options: Options) -> Result<Subscription> {
        options.check(&Self::CAPABILITY)?;
        self.open("subscribe")?;
        let topics = self.shared.topics.find(pattern).await?;
        let subscription = self.shared.readers.subscribe(pattern, &options, topics).await?;
        self.shared.new_subscription.notify_one();

        // A subscription that started while the bus was closing would never end, so check again.
        self.open("subscribe").map(|()| subscription)
    }
}

impl Clone for KafkaBus {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            publisher: Publisher::default(),
        }
    }
}

impl Inner {
    /// Returns the target of each message, or the error for that message.
    async fn targets(&self, messages: &[Message]) -> Vec<Result<Arc<PublishTarget>>> {
        let mut targets = Vec::with_capacity(messages.len());
        let mut missing = Vec::new();

        let mut last = "";
        for token in messages.iter().map(|message| message.topic().first_token()) {
            let same = targets.last().filter(|_| token == last).cloned();
            let target = same.unwrap_or_else(|| self.topics.known(token));
            if target.is_none() {
                missing.push(token);
            }

            targets.push(target);
            last = token;
        }

        let mut made = HashMap::new();
        if !missing.is_empty() {
            missing.sort_unstable();
            missing.dedup();
            let (results, topics) = self.topics.make(&missing).await;

            if !self.readers.is_empty() {
                self.topics.wait_for_brokers(&topics).await;
                self.readers.update(&topics.into());
            }
            made.extend(missing.into_iter().zip(results));
        }

        let result = |(target, message): (Option<_>, &Message)| match target {
            Some(target) => Ok(target),
            None => match made.get_mut(message.topic().first_token()) {
                Some(Ok(target)) => Ok(Arc::clone(target)),
                Some(Err(error)) => Err(share(error)),
                None => Err(closed("publish")),
            },
        };

        targets.into_iter().zip(messages).map(result).collect()
    }

    /// Forgets a Kafka topic that no longer exists, so that the next message finds or creates it.
    fn note(&self, sent: &Result<()>, token: &str) {
        if let Err(error) = sent
            && error.kind() == ErrorKind::Unavailable
        {
            self.topics.forget(token);
        }
    }

    /// Looks for new and re-created Kafka topics, as long as the bus exists.
    async fn discover(shared: Weak<Self>, every: Duration, new_subscription: Arc<Notify>) {
        let mut pause = every;
        let mut listed = Instant::now();

        let mut next = listed + pause;
        loop {
            if timeout_at(next, new_subscription.notified()).await.is_ok() {
                // The topic may be about to be created.
                pause = SOON.min(every);
                next = next.min(Instant::now() + pause);
                continue;
            }

            let Some(shared) = shared.upgrade() else { return };
            let wanted = shared.readers.wanted();
            let lists = match wanted.others {
                Discovery::None => false,
                Discovery::Dotted => listed.elapsed() >= every.saturating_mul(SELDOM),
                Discovery::Any => listed.elapsed() >= every,
            };

            if lists {
                listed = Instant::now();
            }

            // The next round repeats a request that failed.
            if let Ok(topics) = shared.topics.look(wanted, lists).await
                && !topics.is_empty()
            {
                shared.readers.update(&topics.into());
            }

            pause = pause.saturating_mul(2).min(every);
            next = Instant::now() + pause;
        }
    }
}

impl Bus for KafkaBus {
    fn capability(&self) -> Capability {
        Self::CAPABILITY
    }

    async fn publish(&self, message: Message) -> Result<()> {
        telemetry::publish(BACKEND, self.send(message)).await
    }

    async fn publish_batch(&self, messages: Vec<Message>) -> Vec<Result<()>> {
        telemetry::publish(BACKEND, self.send_all(messages)).await
    }

    async fn subscribe(&self, pattern: &Pattern, options: Options) -> Result<Subscription> {
        telemetry::subscribe(BACKEND, self.read(pattern, options)).await
    }

    async fn health(&self) -> Result<()> {
        self.open("health")?;

        if let Some(error) = self
            .shared
            .readers
            .fault()
            .or_else(|| self.shared.producer.fault())
        {
            return Err(error);
        }

        self.shared.kafka.health().await
    }

    async fn close(&self) -> Result<()> {
        let shared = &self.shared;
        shared.is_closed.store(true, Ordering::Release);
        let until = Instant::now() + shared.drain;
        let readers = shared.readers.stop(until);
        let producer = Arc::clone(&shared.producer);
        let drain = shared.drain;
        let flushed = blocking("close", move || producer.close(drain)).await;

        // The readers commit the acknowledged messages, and leave their groups.
        let latest = until + shared.kafka.request_deadline();
        let mut left = Ok(());
        for reader in readers {
            if timeout_at(latest, reader.end()).await.is_err() {
                let text = "the brokers did not confirm the offsets in time";
                left = Err(Error::new(ErrorKind::Timeout, BACKEND, "close", text));
            }
        }

        flushed.and(left).and(shared.kafka.close().await)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.readers.stop(Instant::now());
    }
}

backends::impl_debug!(Inner { kafka, readers });

fn check(message: &Message) -> Result<()> {
    let key = message.key().map_or(0, Bytes::len);
    let bytes = message.payload().len() + key + message.headers().encoded().len();
    let text = if bytes > KafkaBus::CAPABILITY.max_bytes {
        format!(
            "a message of {bytes} bytes; the maximum is {}",
            KafkaBus::CAPABILITY.max_bytes
        )
    } else if message
        .headers()
        .iter()
        .any(|(name, _)| name.contains(&0) || str::from_utf8(name).is_err())
    {
        "the name of a header is not UTF-8, or has a zero in it".to_owned()
    } else {
        return Ok(());
    };

    Err(Error::new(ErrorKind::Invalid, BACKEND, "publish", text))
}

fn closed(op: &'static str) -> Error {
    Error::new(ErrorKind::Closed, BACKEND, op, "the bus was closed")
}
