//! A webhook sender under steady traffic, whose endpoints and whose server are in trouble for a long time.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use streams::{
    Backoff, Consumer, Delivery, HandlerError, HandlerResult, Options, Record, Result, Stream as _,
};
use testkit::{
    Failed,
    operations::{
        DeadLetter, Disruption, Guarantees, HANDLER_FAILURE, Histories, History, Item, Limits, Observation,
        Outcome, Process, Profile, Receipt, Service, Steady, Time,
    },
};
use tokio::{task::JoinHandle, time::timeout};

use super::{
    id,
    remote::{Remote, Server},
};

const GROUP: &str = "senders";
/// A letter is stored until this group has acknowledged it.
const LETTER_GROUP: &str = "redrive";
/// So many that only a refusal or its age makes a record a dead letter.
const ATTEMPTS: u32 = 1 << 20;

testkit::steady_tests!(keeps_going);

mod stays_healthy {
    testkit::steady_tests!(keeps_going: while_calls_are_postponed Postponement, while_a_backlog_drains Backlog);
}

fn keeps_going(disruption: Disruption) -> Result<(), Failed> {
    let profile = Profile {
        refusals: true,
        ..Profile::new(Time::Paused)
    };
    let tick = Duration::from_secs(20);

    Histories::steady(profile, Steady::new(disruption, tick))
        .run(async |history| Sender::open(history, tick, None).await)
}

#[test]
fn a_month_with_a_dead_endpoint_stays_within_bounds() -> Result<(), Failed> {
    let month = Steady::month();
    let profile = Profile {
        steady: Some(month),
        ..Profile::new(Time::Paused)
    };
    let max_age = Some(month.tick * 72);

    Histories::new(profile, 1).run(async |history| Sender::open(history, month.tick, max_age).await)
}

struct Sender {
    webhooks: Server,
    /// It fills up together with `webhooks`.
    dead: Server,
    dead_letters: Consumer,
    /// The newest process, through whose network records are appended.
    producer: Option<Remote>,
    /// The times of the consumers are multiples of it.
    tick: Duration,
    max_age: Option<Duration>,
    disruption: Option<Disruption>,
    /// Each payload that exists anywhere has a clone.
    payloads: Arc<()>,
}

struct Instance {
    consumer: Arc<Consumer>,
    task: JoinHandle<Result<()>>,
}

struct Payload {
    text: String,
    _count: Arc<()>,
}

impl AsRef<[u8]> for Payload {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl Sender {
    async fn open(history: &History, tick: Duration, max_age: Option<Duration>) -> Result<Self, Failed> {
        let dead = Server::new("webhooks.dead", history);

        Ok(Self {
            webhooks: Server::new("webhooks", history),
            dead_letters: Consumer::join(&dead.stream(), LETTER_GROUP, options(tick * 4)).await?,
            dead,
            producer: None,
            tick,
            max_age,
            disruption: history.disruption(),
            payloads: Arc::default(),
        })
    }

    fn record(&self, item: &Item) -> Record {
        let payload = Bytes::from_owner(Payload {
            text: item.id.to_string(),
            _count: Arc::clone(&self.payloads),
        });

        let record = Record::new(payload).with_key(item.key.unwrap().to_string());
        match self.max_age {
            // The age is measured by the time of day, which a busy machine reads late.
            Some(max_age) => record.with_max_age(max_age + Duration::from_secs(60)),
            None => record,
        }
    }
}

impl Service for Sender {
    type Instance = Instance;

    fn guarantees(&self) -> Guarantees {
        Guarantees {
            is_ordered: true,
            max_attempts: Some(ATTEMPTS),
            first_pause: self.tick / 4,
            max_pause: self.tick * 2,
            is_durable: true,
            max_age: self.max_age,
        }
    }

    fn limits(&self) -> Limits {
        Limits {
            // The longest pause, another after one more failure, and a lease or the first pauses of its key.
            progress: self.tick * 5,
            alarm: Duration::from_secs(match self.disruption {
                Some(Disruption::Outage | Disruption::FullServer | Disruption::Restore) => 10,
                // The longest pause, and 30 s of failures.
                _ => 70,
            }),
            clean_up: self.tick,
            // The lease of the crashed consumer.
            takeover: self.tick,
            spare: 0,
        }
    }

    async fn start(&mut self, process: Process) -> Result<Instance, Failed> {
        let Guarantees {
            first_pause,
            max_pause,
            ..
        } = self.guarantees();
        let options = options(self.tick)
            // Jitter shortens the longest pause by up to a fifth.
            .retry(
                Backoff::times(ATTEMPTS)
                    .first(first_pause)
                    .max_delay(max_pause * 5 / 4),
            )
            .parallel(if process.is_new_release() { 1 } else { 8 })
            .dead_letters(self.dead.connect(&process));

        let stream = self.producer.insert(self.webhooks.connect(&process));
        let consumer = Arc::new(Consumer::join(stream, GROUP, options).await?);
        let running = Arc::clone(&consumer);
        let task = tokio::spawn(async move { running.process(|delivery| send(&process, delivery)).await });
        Ok(Instance { consumer, task })
    }

    async fn stop(&mut self, instance: Instance) -> Result<(), Failed> {
        instance.consumer.close().await?;
        Ok(instance.task.await??)
    }

    async fn kill(&mut self, instance: Instance) {
        instance.task.abort();
        assert!(
            instance.task.await.is_err(),
            "the consumer had ended before it was killed"
        );
        Arc::into_inner(instance.consumer).unwrap().abandon();
    }

    async fn append(&mut self, _: Option<&Instance>, items: &[Item]) -> Vec<Receipt> {
        let records = items.iter().map(|item| self.record(item)).collect();
        let results = self.producer.as_ref().unwrap().append(records).await;

        let receipt = |result: Result<_>| result.map_or(Receipt::Ambiguous, |_| Receipt::Accepted);
        results.into_iter().map(receipt).collect()
    }

    async fn observe(&mut self, instance: &Instance) -> Result<Observation, Failed> {
        Ok(Observation {
            stored: self.webhooks.stored().await? + self.dead.stored().await?,
            // Until the restore, the backup has payloads, too.
            in_memory: (Arc::strong_count(&self.payloads) as u64 - 1)
                .saturating_sub(self.webhooks.backed_up().await?),
            health: instance
                .consumer
                .health()
                .await
                .map_err(|error| error.to_string()),
        })
    }

    fn back_up(&mut self) {
        self.webhooks.back_up();
    }

    fn restore(&mut self) -> Result<(), Failed> {
        self.webhooks.restore()
    }

    /// Discards each letter, as an operator does in the end.
    async fn dead_letters(&mut self) -> Vec<DeadLetter> {
        let mut letters = Vec::new();
        while let Ok(Ok(taken)) = timeout(Duration::from_millis(1), self.dead_letters.take(100)).await {
            self.dead_letters.ack_all(&taken);
            letters.extend(taken.iter().map(|letter| DeadLetter {
                id: id(letter),
                attempts: None,
            }));
        }

        letters
    }

    async fn check_idle(&mut self, _: &Instance) -> Result<(), Failed> {
        match self.webhooks.stream().waiting(GROUP).await? {
            0 => Ok(()),
            waiting => Err(format!("{waiting} records are still waiting").into()),
        }
    }
}

/// An idle consumer wakes several times within each of these times, which adds up in a month.
fn options(lease: Duration) -> Options {
    Options::new().lease(lease).ack_timeout(lease * 2)
}

async fn send(process: &Process, delivery: Delivery) -> HandlerResult {
    match process.handle(id(&delivery), Some(delivery.attempt())).await {
        Outcome::Done => Ok(()),
        Outcome::Refused => Err(HandlerError::permanent("the endpoint is gone")),
        Outcome::Deferred(delay) => Err(HandlerError::transient("429").with_retry_after(delay)),
        Outcome::Failed => Err(HandlerError::transient(HANDLER_FAILURE)),
    }
}
