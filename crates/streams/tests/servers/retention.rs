//! Records that keep failing on Kafka become dead letters before the retention of their topic deletes them.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, SystemTime},
};

use backends::{
    __private::kafka::{Topic, TopicSpec},
    Config, Kafka,
};
use clock::{Clock as _, WallClock};
use rdkafka::{
    admin::{AlterConfig, ResourceSpecifier},
    producer::{BaseProducer, BaseRecord, Producer as _},
};
use streams::{
    Backoff, Consumer, DeadLetter, DeadLetters, Delivery, HandlerError, HandlerResult, KafkaStream, Options,
    Stats, Stream as _,
};
use testkit::{Backend, Failed, Test, Trials, block_on_cores, tests, unique};
use tokio::{
    task::block_in_place,
    time::{interval, timeout},
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const DAY: Duration = Duration::from_hours(24);
const DEADLINE: Duration = Duration::from_mins(2);

pub(crate) fn trials() -> Trials {
    let tests = tests![|test, url| block_on_cores(test(url))?;
        failing_and_postponed_keys_become_letters_shortly_before_the_current_retention_ends,
        old_records_that_can_be_handled_become_no_letters,
    ];
    tests
        .on(Backend::Kafka, Test::setup())
        .deadline(5 * MINUTE)
        .into()
}

/// A topic with one partition, to which another program writes records with timestamps of its choice.
struct Orders {
    kafka: Kafka,
    stream: KafkaStream,
}

async fn failing_and_postponed_keys_become_letters_shortly_before_the_current_retention_ends(
    url: &str,
) -> Result<(), Failed> {
    // The stream is opened with another retention than the one that counts.
    let orders = Orders::create(url, 12 * MINUTE).await?;
    orders.set_retention(10 * MINUTE).await?;

    // With a small buffer, most records have to be read again for their letters.
    let consumer = orders.join(Options::new().max_buffered(64)).await?;
    let last_tenth = now() + 20 * SECOND;
    let appended_at = last_tenth - 9 * MINUTE;
    orders.append(&[
        ("failing", 300, appended_at),
        ("postponed", 20, appended_at),
        ("healthy", 20, appended_at),
    ])?;

    let handle = async |order: Delivery| match key_of(&order) {
        "failing" => Err("no such host".into()),
        "postponed" => Err(HandlerError::transient("too many requests").with_retry_after(30 * DAY)),
        _ => Ok(()),
    };
    consumer
        .process_until(until(&consumer, |stats| stats.dead >= 320), handle)
        .await?;

    let letters = orders.letters().await?;
    for (key, count) in [("failing", 300), ("postponed", 20), ("healthy", 0)] {
        let of_key = letters.iter().filter(|letter| key_of(&letter.record) == key);
        assert_eq!(of_key.count(), count, "{key}");
    }
    for letter in &letters {
        // Kafka counts whole milliseconds.
        let in_time = last_tenth - SECOND..appended_at + 10 * MINUTE;
        assert!(in_time.contains(&letter.time.ok_or("no time")?), "{letter:?}");
        assert!(letter.origin.reason.contains("retention"), "{letter:?}");
    }
    assert_eq!(consumer.stats().lost, 0);
    orders.remove().await
}

async fn old_records_that_can_be_handled_become_no_letters(url: &str) -> Result<(), Failed> {
    let orders = Orders::create(url, 20 * MINUTE).await?;
    let yesterday = now() - DAY;
    // The recent record keeps the brokers from deleting the others during the test. The late one is not even at risk,
    // because it stays for as long as an earlier one.
    orders.append(&[
        ("poisoned", 30, yesterday),
        ("healthy", 30, yesterday),
        ("recent", 1, now()),
        ("late", 1, yesterday),
    ])?;

    let is_down = AtomicBool::new(true);
    let handle = async |order: Delivery| -> HandlerResult {
        let fails = match (key_of(&order), &order.payload()[..]) {
            ("poisoned", b"0") => true,
            ("poisoned", b"1") => order.attempt() == 1,
            ("recent" | "late", _) => is_down.load(Ordering::Relaxed),
            _ => false,
        };
        if fails { Err("no answer".into()) } else { Ok(()) }
    };

    let consumer = orders.join(Options::new()).await?;
    let recover = async {
        until(&consumer, |stats| stats.acked + stats.dead >= 60).await;
        is_down.store(false, Ordering::Relaxed);
        until(&consumer, |stats| stats.acked + stats.dead >= 62).await;
    };
    consumer.process_until(recover, handle).await?;

    let letters = orders.letters().await?;
    let letters = letters
        .iter()
        .map(|letter| (key_of(&letter.record), &letter.record.payload()[..]));
    assert_eq!(letters.collect::<Vec<_>>(), [("poisoned", &b"0"[..])]);
    assert_eq!(consumer.stats().acked, 61);
    orders.remove().await
}

impl Orders {
    async fn create(url: &str, retention: Duration) -> Result<Self, Failed> {
        let (kafka, name) = (Kafka::connect(&Config::parse(url)?).await?, unique("streams"));
        let spec = TopicSpec {
            partitions: 1,
            replicas: 1,
            settings: &[("retention.ms", &retention.as_millis().to_string())],
        };
        topic(&kafka, &name).open(&spec).await?;

        let stream = KafkaStream::builder()
            .partitions(1)
            .open(kafka.clone(), &name)
            .await?;
        Ok(Self { kafka, stream })
    }

    async fn set_retention(&self, retention: Duration) -> Result<(), Failed> {
        let (admin, options) = topic(&self.kafka, self.stream.name()).admin()?;
        let millis = retention.as_millis().to_string();
        let change =
            AlterConfig::new(ResourceSpecifier::Topic(self.stream.name())).set("retention.ms", &millis);

        for result in admin.alter_configs([&change], &options).await? {
            result.map_err(|(_, code)| code)?;
        }
        Ok(())
    }

    /// Appends, in one batch, the numbers below a count for each key, with a timestamp.
    fn append(&self, keys: &[(&str, u32, SystemTime)]) -> Result<(), Failed> {
        let mut config = self.kafka.client_config();
        let producer: BaseProducer = config
            .set("enable.idempotence", "true")
            .set("linger.ms", "500")
            .create()?;

        for &(key, count, time) in keys {
            let millis = time
                .duration_since(SystemTime::UNIX_EPOCH)?
                .as_millis()
                .try_into()?;
            for number in (0..count).map(|number| number.to_string()) {
                let record = BaseRecord::to(self.stream.name()).key(key).payload(&number);
                producer
                    .send(record.timestamp(millis))
                    .map_err(|(error, _)| error)?;
            }
        }
        Ok(block_in_place(|| producer.flush(DEADLINE))?)
    }

    /// Joins with attempts that never run out.
    async fn join(&self, options: Options) -> Result<Consumer, Failed> {
        let options = options.retry(Backoff::forever().max_delay(SECOND));
        Ok(Consumer::join(&self.stream, "billing", options).await?)
    }

    async fn letters(&self) -> Result<Vec<DeadLetter>, Failed> {
        let dead = self.stream.dead_letters().await?;
        Ok(DeadLetters::new(&dead, &self.stream)
            .list(1_000, |_| true)
            .await?)
    }

    async fn remove(self) -> Result<(), Failed> {
        topic(&self.kafka, &format!("{}.dead", self.stream.name()))
            .remove()
            .await?;
        Ok(self.stream.remove().await?)
    }
}

fn topic<'a>(kafka: &'a Kafka, name: &'a str) -> Topic<'a> {
    Topic {
        kafka,
        op: "test",
        name,
    }
}

fn key_of(record: &streams::Record) -> &str {
    record
        .key()
        .and_then(|key| str::from_utf8(key).ok())
        .unwrap_or_default()
}

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(WallClock.now().as_nanos())
}

async fn until(consumer: &Consumer, condition: impl Fn(Stats) -> bool) {
    let mut ticks = interval(SECOND / 50);
    let holds = async {
        while !condition(consumer.stats()) {
            ticks.tick().await;
        }
    };
    assert!(timeout(DEADLINE, holds).await.is_ok(), "{:?}", consumer.stats());
}
