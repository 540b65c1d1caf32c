//! Logouts on Kafka, as the records of the topic `NAME.logins1`, which keeps them all.

use std::{mem, sync::Arc, time::Duration};

use backends::{
    __private::kafka::{RecordQueue, Topic, blocking, confirmed_offset, drop_later, kafka_error, watermarks},
    BoxFuture, Error, ErrorKind, Kafka, Result,
};
use parking_lot::Mutex;
use rdkafka::{
    Offset,
    consumer::DefaultConsumerContext,
    producer::{FutureRecord, Producer as _},
};
use tokio::{sync::Notify, time::timeout};

use super::{Entry, Store};

const BACKEND: &str = "kafka";
const READ: &str = "read logouts";
/// About the default of the brokers.
const MAX_RECORD_BYTES: usize = 1_000_000;
const RECORDS_PER_BATCH: usize = 1_000;

#[derive(Debug)]
pub(super) struct KafkaStore {
    kafka: Kafka,
    topic: String,
    reader: Mutex<Reader>,
    arrived: Arc<Notify>,
}

#[derive(Debug)]
struct Reader {
    /// `None` only during the drop.
    fetched: Option<RecordQueue<DefaultConsumerContext>>,
    next_offset: i64,
    /// The records that no call has returned yet.
    texts: Vec<String>,
}

impl KafkaStore {
    pub(super) async fn open(kafka: &Kafka, name: &str) -> Result<Self> {
        let name = format!("{name}.logins1");
        let topic = Topic {
            kafka,
            op: "open",
            name: &name,
        };
        topic.open_log("logins", MAX_RECORD_BYTES).await?;

        let arrived = Arc::new(Notify::new());
        let notify = Arc::clone(&arrived);
        let fetched = topic.read_from(Offset::Beginning, &[], move || notify.notify_one())?;

        Ok(Self {
            kafka: kafka.clone(),
            topic: name,
            reader: Mutex::new(Reader {
                fetched: Some(fetched),
                next_offset: 0,
                texts: Vec::new(),
            }),
            arrived,
        })
    }

    async fn append(&self, entry: Entry) -> Result<()> {
        let text = entry.text();
        let record = FutureRecord::<[u8], str>::to(&self.topic)
            .partition(0)
            .payload(&text);

        let delivery = self.kafka.producer()?.send(record, Duration::ZERO).await;
        let offset = delivery
            .map_err(|(error, _)| error)
            .and_then(|delivery| confirmed_offset(delivery.offset));
        offset
            .map(drop)
            .map_err(|error| kafka_error("store a logout", error))
    }

    /// Waits until all records are fetched that are stored now.
    async fn read_to_end(&self) -> Result<Vec<Entry>> {
        let (driver, topic) = (self.kafka.producer()?, self.topic.clone());
        let max_wait = self.kafka.request_timeout();
        let (first, end) = blocking(READ, move || watermarks(driver.client(), &topic, 0, max_wait)).await?;

        while self.reader.lock().take_fetched().max(first) < end {
            if timeout(max_wait, self.arrived.notified()).await.is_err() {
                let text = format!("the records of the topic {} do not arrive", self.topic);
                return Err(Error::new(ErrorKind::Timeout, BACKEND, READ, text));
            }
        }

        let texts = mem::take(&mut self.reader.lock().texts);
        texts.iter().map(|text| Entry::parse(BACKEND, text)).collect()
    }
}

impl Store for KafkaStore {
    fn add(&self, entry: Entry) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.append(entry))
    }

    fn read(&self, _since: u64) -> BoxFuture<'_, Result<Vec<Entry>>> {
        Box::pin(self.read_to_end())
    }
}

impl Reader {
    /// Empties the driver's queue, since only a record in an empty one is announced. Returns the next offset.
    fn take_fetched(&mut self) -> i64 {
        while let Some(fetched) = &self.fetched {
            let batch = fetched.take(RECORDS_PER_BATCH);
            if batch.iter().len() == 0 {
                break;
            }

            // The driver recovers from its errors, or else the read times out.
            for record in batch.iter().filter(|record| record.error().is_none()) {
                self.texts
                    .push(String::from_utf8_lossy(record.payload()).into_owned());
                self.next_offset = record.offset() + 1;
            }
        }
        self.next_offset
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        // The queue belongs to a client of the driver, whose drop blocks.
        drop_later(self.fetched.take());
    }
}
