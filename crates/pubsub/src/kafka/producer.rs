//! Sends records, and collects the reports of which ones are stored.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use backends::{
    Error, ErrorKind, Result,
    rdkafka_0_39::{confirmed, kafka_error, kit::drop_later},
};
use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, ClientContext, Message as _,
    error::{KafkaError, KafkaResult},
    producer::{BaseRecord, DeliveryResult, Producer as _, ProducerContext, ThreadedProducer},
    types::RDKafkaErrorCode as Code,
};
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    BACKEND, closed,
    in_flight::{InFlight, ReportFuture},
    record,
    topics::PublishTarget,
};
use crate::Message;

/// The largest batches in bytes, except for a single larger message. A topic with a limit below the first
/// size uses one of the others.
pub(super) const BATCHES: [usize; 4] = [1_000_000, 50_000, 5_000, 1];

/// The minimum age at which a driver that has failed permanently is replaced.
const KEPT: Duration = Duration::from_secs(1);

/// A producer with a bounded number of messages in flight.
pub(super) struct Producer {
    config: ClientConfig,
    /// One driver for each of [`BATCHES`], created when first needed. Nearly all topics use the first.
    drivers: [ArcSwapOption<Driver>; BATCHES.len()],
    /// When the last driver was created.
    created_at: Mutex<Option<Instant>>,
    receipts: Arc<InFlight>,
    in_flight: u32,
    deadline: Duration,
    /// Whether a message with a key and an empty payload becomes a tombstone.
    has_tombstones: bool,
    /// Whether a call to publish has met a failed driver. A process that only reads may lack the right to
    /// publish, which is not a fault.
    has_refused: AtomicBool,
}

type Driver = ThreadedProducer<DeliveryReports>;

/// Receives the delivery reports of the driver.
struct DeliveryReports(Arc<InFlight>);

impl ClientContext for DeliveryReports {}

impl ProducerContext for DeliveryReports {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, ticket: usize) {
        let stored = match result {
            Ok(record) => confirmed(record.offset()).map(drop),
            Err((error, _)) => Err(error.clone()),
        };
        self.0.report(ticket, stored.err());
    }
}

impl Producer {
    /// Creates a producer with at most `in_flight` messages in flight. Each message is stored or has failed
    /// within the deadline.
    pub(super) fn new(
        mut config: ClientConfig,
        in_flight: u32,
        linger: Duration,
        deadline: Duration,
        has_tombstones: bool,
    ) -> Result<Self> {
        config
            .set("enable.idempotence", "true")
            .set("message.timeout.ms", deadline.as_millis().max(1).to_string())
            .set("linger.ms", (linger.as_secs_f64() * 1e3).to_string())
            .set("batch.num.messages", "100000")
            // `InFlight` limits the number of messages instead.
            .set("queue.buffering.max.messages", "0")
            // The default of the Java clients, so that all producers map a key to the same partition.
            .set("partitioner", "murmur2_random");

        let producer = Self {
            config,
            drivers: Default::default(),
            created_at: Mutex::default(),
            receipts: Arc::new(InFlight::new(in_flight)),
            in_flight,
            deadline,
            has_tombstones,
            has_refused: AtomicBool::new(false),
        };

        producer.renew(0).map_err(|error| kafka_error("connect", error))?;
        Ok(producer)
    }

    /// Sends a message, and returns when it is stored.
    pub(super) async fn send(&self, target: &PublishTarget, message: &Message) -> Result<()> {
        loop {
            let batch = target.batch.load(Ordering::Relaxed);
            let waiting = self.enter(1).await?;
            self.hand_over(target, message, batch, waiting.ticket(0));

            match waiting.await.pop() {
                Some((_, error)) if self.is_worth_another(&error, target, message, batch) => {}
                Some((_, error)) => return Err(kafka_error("publish", error)),
                None => return Ok(()),
            }
        }
    }

    /// Sends each message to its target, in order.
    pub(super) async fn send_all(
        &self,
        messages: &[Message],
        targets: &[Arc<PublishTarget>],
    ) -> Vec<Result<()>> {
        let batches = |targets: &[Arc<PublishTarget>]| -> Vec<usize> {
            targets
                .iter()
                .map(|target| target.batch.load(Ordering::Relaxed))
                .collect()
        };

        let mut tried = batches(targets);
        let mut results = self.send_once(messages, targets, &tried).await;
        loop {
            let is_worth_another = |&at: &usize| match &results[at] {
                Err(Some(error)) => self.is_worth_another(error, &targets[at], &messages[at], tried[at]),
                _ => false,
            };

            let again: Vec<usize> = (0..results.len()).filter(is_worth_another).collect();
            if again.is_empty() {
                break;
            }

            let pick = |&at: &usize| (messages[at].clone(), Arc::clone(&targets[at]));
            let (messages, targets): (Vec<_>, Vec<_>) = again.iter().map(pick).unzip();
            let batches = batches(&targets);

            let sent = self.send_once(&messages, &targets, &batches).await;
            for ((at, sent), batch) in again.into_iter().zip(sent).zip(batches) {
                results[at] = sent;
                tried[at] = batch;
            }
        }

        let outcome = |error: Option<KafkaError>| match error {
            Some(error) => kafka_error("publish", error),
            None => self.refusal(),
        };

        results
            .into_iter()
            .map(|result| result.map_err(outcome))
            .collect()
    }

    /// Sends the messages once. The error `None` means that the producer accepts no more messages.
    async fn send_once(
        &self,
        messages: &[Message],
        targets: &[Arc<PublishTarget>],
        batches: &[usize],
    ) -> Vec<Result<(), Option<KafkaError>>> {
        let mut results = Vec::with_capacity(messages.len());
        let mut under_way = Vec::new();

        // Several parts are in flight at the same time.
        let part = (self.in_flight / 4).max(1) as usize;
        while results.len() < messages.len() {
            let first = results.len();
            let part = first..messages.len().min(first + part);

            // Stop at the first part without room, because later messages must not overtake it.
            let Ok(waiting) = self.enter(part.len() as u32).await else {
                break;
            };

            for (ticket, at) in part.enumerate() {
                self.hand_over(
                    &targets[at],
                    &messages[at],
                    batches[at],
                    waiting.ticket(ticket as u32),
                );

                results.push(Ok(()));
            }

            under_way.push((first, waiting));
        }

        for (first, waiting) in under_way {
            for (index, error) in waiting.await {
                results[first + index as usize] = Err(Some(error));
            }
        }

        results.resize_with(messages.len(), || Err(None));
        results
    }

    /// Waits at most `deadline` until all messages are stored, then drops the rest.
    pub(super) fn close(&self, deadline: Duration) -> KafkaResult<()> {
        self.receipts.close();
        let until = Instant::now() + deadline;
        let drivers = self.drivers.iter().filter_map(ArcSwapOption::load_full);
        let flushed = drivers.map(|driver| driver.flush(until.saturating_duration_since(Instant::now())));
        flushed.fold(Ok(()), Result::and)
    }

    /// Returns the error of a driver that has failed permanently, and replaces that driver.
    pub(super) fn fault(&self) -> Option<Error> {
        if !self.has_refused.load(Ordering::Relaxed) {
            return None;
        }

        let failed = |batch: usize| {
            let driver = self.drivers[batch].load_full()?;
            Some((batch, failure(&driver)?))
        };

        let (batch, error) = (0..BATCHES.len()).find_map(failed)?;
        let _ = self.renew(batch);
        Some(kafka_error("health", error))
    }

    async fn enter(&self, messages: u32) -> Result<ReportFuture<'_>> {
        if let Some(waiting) = self.receipts.try_enter(messages) {
            return Ok(waiting);
        }
        let entered = timeout(self.deadline, self.receipts.enter(messages)).await;
        entered.ok().flatten().ok_or_else(|| self.refusal())
    }

    /// Returns why no more messages are accepted.
    fn refusal(&self) -> Error {
        if self.receipts.is_closed() {
            return closed("publish");
        }

        let text = format!(
            "{} messages are in flight, and none was stored in time",
            self.in_flight
        );
        Error::new(ErrorKind::Overloaded, BACKEND, "publish", text)
    }

    /// Returns whether to send a message again, because the failure was not caused by the message itself.
    fn is_worth_another(
        &self,
        error: &KafkaError,
        target: &PublishTarget,
        message: &Message,
        batch: usize,
    ) -> bool {
        match error.rdkafka_error_code() {
            // The driver failed permanently before it sent the message.
            Some(Code::PurgeQueue) => !self.receipts.is_closed(),
            // The batch was too large, not this message.
            Some(Code::MessageSizeTooLarge | Code::MessageBatchTooLarge)
                if message.payload().len() < BATCHES[batch] =>
            {
                target.batch.fetch_max(batch + 1, Ordering::Relaxed);
                true
            }
            _ => false,
        }
    }

    /// Passes a copy of the message to the driver. If the driver refuses it, that is reported at once.
    fn hand_over(&self, target: &PublishTarget, message: &Message, batch: usize, ticket: usize) {
        let mut record = BaseRecord::with_opaque_to(&target.name, ticket).headers(record::headers(message));
        if !(self.has_tombstones && message.payload().is_empty() && message.key().is_some()) {
            record = record.payload(&message.payload()[..]);
        }

        match message.key().filter(|key| !key.is_empty()) {
            Some(key) => record = record.key(&key[..]),
            // Choose the partition by topic, so that messages of one topic keep their order.
            None => {
                let partition =
                    xxh3_64(message.topic().as_str().as_bytes()) % target.partitions.max(1) as u64;
                record = record.partition(partition as i32);
                record.key = message.key().map(|key| &key[..]);
            }
        }

        let record = match &*self.drivers[batch].load() {
            None => record,
            Some(driver) => match driver.send(record) {
                Ok(()) => return,
                Err((_, record)) if failure(driver).is_some() => {
                    self.has_refused.store(true, Ordering::Relaxed);
                    record
                }
                Err((error, _)) => return self.receipts.report(ticket, Some(error)),
            },
        };

        let sent = self.renew(batch).and_then(|driver| {
            // The message was not sent, so the driver's permanent failure is the reason.
            driver
                .send(record)
                .map_err(|(error, _)| failure(&driver).unwrap_or(error))
        });

        if let Err(error) = sent {
            self.receipts.report(ticket, Some(error));
        }
    }

    /// Returns the current driver, or a new one if that has failed and none was created within [`KEPT`].
    fn renew(&self, batch: usize) -> KafkaResult<Arc<Driver>> {
        let mut made = self.created_at.lock();
        if let Some(driver) = self.drivers[batch].load_full()
            && (failure(&driver).is_none() || made.is_some_and(|made| made.elapsed() < KEPT))
        {
            return Ok(driver);
        }

        let mut config = self.config.clone();
        config.set("batch.size", BATCHES[batch].to_string());
        let driver = Arc::new(config.create_with_context(DeliveryReports(Arc::clone(&self.receipts)))?);
        let failed = self.drivers[batch].swap(Some(Arc::clone(&driver)));
        *made = Some(Instant::now());

        if failed.is_some() {
            drop_later(failed);
        }
        Ok(driver)
    }
}

/// Returns the error if the driver has failed permanently and accepts no more messages.
fn failure(driver: &Driver) -> Option<KafkaError> {
    driver
        .client()
        .fatal_error()
        .map(|(code, _)| KafkaError::MessageProduction(code))
}

backends::impl_debug!(Producer { in_flight });

#[cfg(test)]
mod tests {
    use backends::Retry;
    use rdkafka::{
        mocking::MockCluster,
        types::{RDKafkaApiKey, RDKafkaRespErr},
    };
    use testkit::eventually;
    use tokio::time::advance;

    use super::*;

    /// Longer than a busy machine needs.
    const PATIENCE: Duration = Duration::from_secs(60);

    /// A driver that was denied a right it depends on never accepts a message again.
    #[tokio::test(start_paused = true)]
    async fn a_driver_that_failed_for_good_is_told_and_replaced() {
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("orders", 1, 1).unwrap();
        let refused = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED];
        brokers.request_errors(RDKafkaApiKey::InitProducerId, &refused);

        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", brokers.bootstrap_servers());
        let producer = Producer::new(config, 10, Duration::ZERO, PATIENCE, false).unwrap();

        let has_failed = || {
            producer.drivers[0]
                .load_full()
                .is_some_and(|driver| failure(&driver).is_some())
        };

        eventually(PATIENCE, "a failure", has_failed);
        // A process that only reads may lack the right to publish.
        assert!(producer.fault().is_none());

        let target = PublishTarget {
            name: "orders".into(),
            partitions: 1,
            batch: 0.into(),
        };

        let message = Message::new(&"orders.new".parse().unwrap(), "7");
        let refused = producer.send(&target, &message).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Config);
        assert_eq!(producer.fault().unwrap().kind(), ErrorKind::Config);
        advance(KEPT).await;
        producer.send(&target, &message).await.unwrap();
        assert!(producer.fault().is_none());
    }

    /// After a broker has refused the first request to a partition, it may accept the second one. It then
    /// accepts no request with the number of the first, and the driver reports both as stored.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_message_that_is_lost_is_not_told_to_be_stored() {
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("orders", 1, 1).unwrap();

        // The second request is then in flight when the answer to the first one arrives.
        brokers
            .broker_round_trip_time(1, Duration::from_millis(100))
            .unwrap();

        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", brokers.bootstrap_servers());
        let producer = Producer::new(config, 10, Duration::ZERO, PATIENCE, false).unwrap();

        // Each message is a separate request.
        let target = PublishTarget {
            name: "orders".into(),
            partitions: 1,
            batch: (BATCHES.len() - 1).into(),
        };

        let send = async || {
            producer
                .send(&target, &Message::new(&"orders.new".parse().unwrap(), "7"))
                .await
        };

        // The driver has no sequence number before the first message.
        send().await.unwrap();
        // On a busy machine, the answer may arrive before the second request is sent.
        for _ in 0..50 {
            let refused = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION];
            brokers.request_errors(RDKafkaApiKey::Produce, &refused);
            let (first, second) = tokio::join!(send(), send());
            second.unwrap();

            if let Err(error) = first {
                return assert_eq!(error.retry(), Retry::Ambiguous);
            }
        }

        panic!("none was lost");
    }
}
