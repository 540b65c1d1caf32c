//! The core of `KafkaLog`: the state that callers share with the *follower*, the thread that reads the
//! topic and applies its commands.
//!
//! A write ([`TopicLog::send`]) produces a command, and waits until the follower has applied it. A read
//! ([`TopicLog::catch_up`]) waits until the follower has reached the current end of the topic. A *gap* is
//! a range of records that compaction has deleted before they were read; the follower then continues from
//! a snapshot, called a *copy*.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread::Thread,
};

use backends::{
    Error, ErrorKind, Kafka, Result, Retry,
    rdkafka_0_39::{Producer, confirmed_offset, kafka_error},
};
use parking_lot::Mutex;
use rdkafka::{
    Offset, consumer::BaseConsumer, error::KafkaError, producer::FutureRecord,
    types::RDKafkaErrorCode as Code,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};

use super::{
    BACKEND, PARTITION,
    command::{Command, Ticket},
    ends::{self, Ends},
    follower::Follower,
    pending_commands::PendingCommands,
    producer::producer,
    sagas::Response,
    state::{Progress, State},
};
use crate::store::closed;

pub(super) struct TopicLog {
    pub(super) kafka: Arc<Kafka>,
    pub(super) name: Box<str>,
    pub(super) topic: Box<str>,
    /// Identifies this process in the records that it writes.
    writer: u64,
    producer: Producer,
    /// Fetches the end offset of the topic. The consumer that reads the topic would first wait for records.
    /// `None` once the thread has ended.
    offsets_consumer: Mutex<Option<Arc<BaseConsumer>>>,
    ends: Ends,
    pub(super) state: Mutex<State>,
    pub(super) waiting: PendingCommands,
    /// The progress of the thread. The channel is closed when the thread has ended.
    progress: watch::Receiver<Progress>,
    /// The thread that reads the topic.
    pub(super) thread: Mutex<Option<Thread>>,
    /// Set when the thread is to stop: the time until which it waits for calls in progress.
    pub(super) stopping: Mutex<Option<Instant>>,
    /// Why the thread could not continue.
    failure: OnceLock<(ErrorKind, String)>,
    /// The last error of the driver, which retries by itself.
    pub(super) last_error: Mutex<Option<Code>>,
    is_closed: AtomicBool,
}

impl TopicLog {
    /// Does not start the thread, which reports its progress to the returned sender.
    pub(super) fn new(
        kafka: Arc<Kafka>,
        name: &str,
        topic: String,
    ) -> Result<(Arc<Self>, watch::Sender<Progress>)> {
        let (sender, progress) = watch::channel(Progress::default());
        let offsets_consumer = kafka
            .client_config()
            .set("reconnect.backoff.max.ms", "1000")
            .create();
        let writer = RandomState::new().hash_one(0);

        let shared = Arc::new(Self {
            name: name.into(),
            topic: topic.into(),
            writer,
            producer: producer(&kafka)?,
            offsets_consumer: Mutex::new(Some(Arc::new(
                offsets_consumer.map_err(|error| kafka_error("open", error))?,
            ))),
            ends: Ends::default(),
            state: Mutex::new(State::new(writer)),
            waiting: PendingCommands::default(),
            progress,
            thread: Mutex::default(),
            stopping: Mutex::default(),
            failure: OnceLock::new(),
            last_error: Mutex::default(),
            is_closed: AtomicBool::new(false),
            kafka,
        });

        Ok((shared, sender))
    }

    pub(super) fn check_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed.load(Ordering::Relaxed) {
            Err(closed(BACKEND, op))
        } else {
            Ok(())
        }
    }

    /// Fails if the log is closed, or if the thread could not continue.
    fn check(&self, op: &'static str) -> Result<()> {
        self.check_open(op)?;
        self.failure(op).map_or(Ok(()), Err)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    /// Stores why the thread cannot continue.
    pub(super) fn fail(&self, kind: ErrorKind, text: String) {
        let _ = self.failure.set((kind, text));
    }

    /// Sends a command, and waits for its response.
    pub(super) async fn send(&self, op: &'static str, command: Command<'_>) -> Result<Response> {
        self.check(op)?;
        let until = Instant::now() + self.kafka.request_timeout();
        let mut caller = self.waiting.enter();
        let record = command.write(Ticket {
            writer: self.writer,
            number: caller.number,
        });

        let reply = timeout_at(until, async {
            let record = FutureRecord::<[u8], [u8]>::to(&self.topic)
                .partition(PARTITION)
                .payload(&record);

            let delivery = self.producer.send(op, record).await?;
            match delivery.await {
                Ok(Ok(stored)) => confirmed_offset(stored.offset).map_err(|error| kafka_error(op, error))?,
                Ok(Err((error, _))) => return Err(kafka_error(op, error)),
                Err(_) => return Err(closed(BACKEND, op).with_retry(Retry::Ambiguous)),
            };

            // The command is stored and takes effect, so an error from here on is ambiguous.
            let ended = |_| self.ended(op).with_retry(Retry::Ambiguous);
            (&mut caller.response).await.map_err(ended)
        });

        reply
            .await
            .unwrap_or_else(|_| Err(self.timeout_error(op).with_retry(Retry::Ambiguous)))
    }

    /// Waits until all records are applied that were acknowledged before this call.
    pub(super) async fn catch_up(&self, op: &'static str) -> Result<()> {
        self.check(op)?;
        let caught_up = timeout(self.kafka.request_timeout(), self.follow(op)).await;
        caught_up
            .unwrap_or_else(|_| Err(self.timeout_error(op)))
            .map_err(Error::mark_idempotent)
    }

    /// Starts the thread, and waits until it has applied all records that were stored before this call. Times
    /// out only if no more arrive.
    pub(super) async fn read_all(self: &Arc<Self>, sender: watch::Sender<Progress>) -> Result<()> {
        let op = "open";
        let until = Instant::now() + self.kafka.request_timeout();
        let offsets_consumer = self
            .offsets_consumer
            .lock()
            .clone()
            .ok_or_else(|| self.ended(op))?;
        let failed = |error| kafka_error(op, error).mark_idempotent();
        ends::find_leader(&offsets_consumer, &self.topic, until)
            .await
            .map_err(failed)?;

        // `true`: the topic may be new, so that a broker does not know it yet.
        let begin = ends::offset(&offsets_consumer, &self.topic, Offset::Beginning, true, until)
            .await
            .map_err(failed)?;

        if begin > 0 && begin == self.fetch_end(op).await? {
            let text = format!("all records of the topic {} have been deleted", self.topic);
            return Err(Error::new(ErrorKind::Corrupt, BACKEND, op, text));
        }

        Follower::start(Arc::clone(self), begin, sender)?;
        self.follow(op).await.map_err(Error::mark_idempotent)
    }

    /// Waits until all records are applied that are stored now. Times out only if no more arrive.
    async fn follow(&self, op: &'static str) -> Result<()> {
        let mut progress = self.progress.clone();
        let request_timeout = self.kafka.request_timeout();

        loop {
            let before = *progress.borrow();
            let end = self.fetch_end(op).await?;
            if end < before.read {
                let text = format!(
                    "records of the topic {} are missing: the topic was created again, or has lost them",
                    self.topic
                );
                return Err(Error::new(ErrorKind::Corrupt, BACKEND, op, text));
            }

            let now = loop {
                let now = *progress.borrow_and_update();
                if now.read >= end {
                    break now;
                }
                let more = timeout(request_timeout, progress.changed()).await;
                more.map_err(|_| self.timeout_error(op))?
                    .map_err(|_| self.ended(op))?;
            };

            if now.applied >= end {
                return Ok(());
            }

            // The follower has read to the end, but is still in a gap. Compaction deletes records only after
            // a complete copy. So if the gap was known before the end was fetched, the copy should have been
            // found, and something else has deleted the records. For a newer gap, the loop fetches the end
            // again.
            if let Some(first) = now.gap.filter(|_| now.gap == before.gap) {
                let text = format!(
                    "the records before {first} of the topic {} have been deleted",
                    self.topic
                );
                self.fail(ErrorKind::Corrupt, text);
                return Err(self.ended(op));
            }
        }
    }

    /// Stops the thread as soon as no call is in progress, or at this time.
    pub(super) fn stop(&self, until: Instant) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.stopping.lock().get_or_insert(until);
        if let Some(thread) = &*self.thread.lock() {
            thread.unpark();
        }
    }

    /// Stops the thread, and waits for its end. Returns an error if a call was still in progress.
    pub(super) async fn close(&self, until: Instant) -> Result<()> {
        self.stop(until);
        let mut progress = self.progress.clone();
        while progress.changed().await.is_ok() {}

        if self.waiting.had_waiters_at_end() {
            return Err(Error::new(
                ErrorKind::Timeout,
                BACKEND,
                "close",
                "a request in flight has no reply",
            ));
        }

        Ok(())
    }

    /// Drops the Kafka clients, and wakes the waiting callers. The thread does this when it ends, because
    /// dropping a client can block.
    pub(super) fn end(&self) {
        drop(self.producer.close());
        let offsets_consumer = self.offsets_consumer.lock().take();
        drop(offsets_consumer);
        self.waiting.end();
    }

    async fn fetch_end(&self, op: &'static str) -> Result<u64> {
        let until = Instant::now() + self.kafka.request_timeout();
        let offsets_consumer = self
            .offsets_consumer
            .lock()
            .clone()
            .ok_or_else(|| self.ended(op))?;
        let end = self.ends.fetch(&offsets_consumer, &self.topic, until).await;
        end.map_err(|error| kafka_error(op, error).mark_idempotent())
    }

    fn failure(&self, op: &'static str) -> Option<Error> {
        self.failure
            .get()
            .map(|(kind, text)| Error::new(*kind, BACKEND, op, &**text))
    }

    fn ended(&self, op: &'static str) -> Error {
        self.failure(op).unwrap_or_else(|| closed(BACKEND, op))
    }

    /// The error for a missing response: the last error of the driver, if there is one.
    fn timeout_error(&self, op: &'static str) -> Error {
        let last_error = *self.last_error.lock();
        let driver_error = last_error.map(|code| kafka_error(op, KafkaError::MessageConsumption(code)));
        driver_error.unwrap_or_else(|| Error::new(ErrorKind::Timeout, BACKEND, op, "no answer in time"))
    }
}
