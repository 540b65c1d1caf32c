//! A consumer group with dead letters, as a service for histories.

use std::{assert_matches, sync::Arc, time::Duration};

use backends::Backend;
use streams::{Backoff, Consumer, Delivery, Error, Memory, Options, Origin, Record, Result, Stream};
use testkit::{
    Failed,
    operations::{
        DeadLetter, Fault, Guarantees, History, Item, Limits, Observation, Outcome, Process, Receipt,
        Service, Time,
    },
};
use tokio::{
    select,
    sync::oneshot,
    task::JoinHandle,
    time::{Instant, timeout},
};

use super::servers::Server;

const GROUP: &str = "billing";
/// How long a server may take to serve requests again.
const TIMEOUT: Duration = Duration::from_secs(90);

pub(super) struct Consumers<S> {
    name: String,
    /// The connection of the producer.
    backend: Backend,
    stream: Arc<dyn streams::DynStream>,
    options: Options,
    guarantees: Guarantees,
    dead_letters: Consumer,
    running: usize,
    server: S,
}

/// Dead letters in memory, which outlive every process and fault of a history.
#[derive(Debug)]
struct Durable(Memory);

impl Stream for Durable {
    forward! {
        [0] name, append, join, create_group_at_end, waiting, waiting_records, oldest_records,
        wait_for_transactions, groups, remove_group, blocked_keys, health, close, dead_letters,
    }

    fn capability(&self) -> streams::backend::Capability {
        self.0.capability().durable()
    }
}

pub(super) struct Instance {
    stop: oneshot::Sender<()>,
    kill: oneshot::Sender<()>,
    task: JoinHandle<Result<()>>,
}

impl<S: Server> Consumers<S> {
    pub(super) async fn open(history: &History, server: S) -> Result<Self, Failed> {
        let name = testkit::unique("operations");
        let backend = Backend::open(&server.url()).await?;
        let stream = create(&backend, &name).await?;

        let mut random = history.random();
        let (pauses, lease, handling) = match history.time() {
            Time::Paused if history.has_long_calls() => ([50, 3_000, 20_000], 3, 90),
            Time::Paused => ([50, 3_000, 20_000], 3, 2),
            // Outages are meant to end leases. Kafka has its session timeout instead.
            Time::Real if history.has_faults() || stream.capability().backend == "kafka" => {
                ([10, 100, 300], 1, 30)
            }
            // A busy machine must end neither a lease nor a call.
            Time::Real => ([10, 100, 300], 5, 30),
        };

        let first_pause = Duration::from_millis(random.of(&pauses));
        let max_pause = first_pause * 3;
        // A failing key has to stay, so that later records are stored behind it.
        let max_attempts = if history.disruption().is_some() {
            1 << 20
        } else {
            random.of(&[1, 2, 3, 4])
        };

        let dead = Memory::new("dead");
        let dead_letters = Consumer::join(&dead, "test", Options::new()).await?;

        let options = Options::new()
            // Jitter shortens the longest pause by up to a fifth.
            .retry(
                Backoff::times(max_attempts)
                    .first(first_pause)
                    .max_delay(max_pause * 5 / 4),
            )
            .parallel(random.of(&[1, 2, 4]))
            .max_in_flight_per_key(random.of(&[1, 1, 3]))
            .prefetch(random.of(&[4, 4_096, 4_096]))
            .lease(Duration::from_secs(lease))
            .ack_timeout(Duration::from_secs(handling))
            .drain(Duration::from_secs(30))
            .dead_letters(Durable(dead));

        let guarantees = Guarantees {
            is_ordered: true,
            max_attempts: Some(max_attempts),
            first_pause,
            max_pause,
            is_durable: true,
            max_age: None,
        };

        Ok(Self {
            name,
            backend,
            stream,
            options,
            guarantees,
            dead_letters,
            running: 0,
            server,
        })
    }

    /// The stream as a new process sees it.
    async fn connect(&mut self) -> Result<Arc<dyn streams::DynStream>> {
        let capability = self.stream.capability();
        if capability.shared {
            return streams::open(&Backend::open(&self.server.url()).await?, &self.name).await;
        }

        if capability.durable && self.running == 0 {
            // Only what is on disk survives.
            Stream::close(&self.stream).await?;
            self.stream = Arc::new(Memory::new("closed"));
            self.stream = streams::open(&self.backend, &self.name).await?;
        }

        Ok(Arc::clone(&self.stream))
    }
}

impl<S: Server> Service for Consumers<S> {
    type Instance = Instance;

    fn guarantees(&self) -> Guarantees {
        self.guarantees
    }

    async fn start(&mut self, process: Process) -> Result<Instance, Failed> {
        let consumer = Consumer::join(&self.connect().await?, GROUP, self.options.clone()).await?;
        let (stop, stopped) = oneshot::channel();
        let (kill, killed) = oneshot::channel();

        let task = tokio::spawn(async move {
            select! {
                result = consumer.process_until(stopped, |delivery| handle(process.clone(), delivery)) => return result,
                _ = killed => {}
            }
            consumer.abandon();
            Ok(())
        });

        self.running += 1;
        Ok(Instance { stop, kill, task })
    }

    async fn stop(&mut self, instance: Instance) -> Result<(), Failed> {
        self.running -= 1;
        drop(instance.stop);
        Ok(instance.task.await??)
    }

    async fn kill(&mut self, instance: Instance) {
        self.running -= 1;
        drop(instance.kill);
        assert_matches!(
            instance.task.await,
            Ok(Ok(())),
            "the consumer had ended before it was killed"
        );
    }

    async fn append(&mut self, _: Option<&Instance>, items: &[Item]) -> Vec<Receipt> {
        let results = Stream::append(&self.stream, items.iter().map(record).collect()).await;
        results
            .iter()
            .map(|result| {
                if result.is_ok() {
                    Receipt::Accepted
                } else {
                    Receipt::Ambiguous
                }
            })
            .collect()
    }

    fn inject(&mut self, fault: Fault) -> Result<(), Failed> {
        Ok(self.server.inject(fault)?)
    }

    async fn heal(&mut self, fault: Fault) -> Result<(), Failed> {
        self.server.heal(fault)?;

        let deadline = Instant::now() + TIMEOUT;
        let mut interval = tokio::time::interval(Duration::from_millis(50));
        while let Err(error) = Stream::waiting(&self.stream, GROUP).await {
            if interval.tick().await >= deadline {
                return Err(error.into());
            }
        }

        Ok(())
    }

    fn limits(&self) -> Limits {
        Limits {
            progress: Duration::from_secs(40),
            clean_up: Duration::from_secs(20),
            ..Limits::default()
        }
    }

    async fn observe(&mut self, _: &Instance) -> Result<Observation, Failed> {
        Ok(Observation {
            // No record is handled for a group that does not exist.
            stored: Stream::waiting(&self.stream, "nobody").await?,
            // The consumer is the same on every backend. The test program `it` observes its memory.
            in_memory: 0,
            health: Stream::health(&self.stream)
                .await
                .map_err(|error| error.to_string()),
        })
    }

    async fn dead_letters(&mut self) -> Vec<DeadLetter> {
        let mut letters = Vec::new();
        while let Ok(Ok(taken)) = timeout(Duration::from_millis(1), self.dead_letters.take(100)).await {
            self.dead_letters.ack_all(&taken);

            letters.extend(taken.iter().map(|letter| {
                let attempts = Origin::of(letter.record()).map(|origin| origin.attempts);
                DeadLetter {
                    id: id(letter),
                    attempts,
                }
            }));
        }

        letters
    }

    async fn check_idle(&mut self, _: &Instance) -> Result<(), Failed> {
        match Stream::waiting(&self.stream, GROUP).await? {
            0 => Ok(()),
            waiting => Err(format!("{waiting} records are still waiting").into()),
        }
    }

    async fn finish(&mut self) -> Result<(), Failed> {
        Ok(remove(&self.backend, &self.name).await?)
    }
}

async fn handle(process: Process, delivery: Delivery) -> streams::HandlerResult {
    match process.handle(id(&delivery), Some(delivery.attempt())).await {
        Outcome::Done => Ok(()),
        Outcome::Failed => Err(Error::transient("the call has failed").into()),
        Outcome::Refused => Err(Error::permanent("the record is refused").into()),
        Outcome::Deferred(delay) => Err(Error::transient("the service is busy")
            .with_retry_after(delay)
            .into()),
    }
}

fn record(item: &Item) -> Record {
    let record = Record::new(item.id.to_string());
    match item.key {
        Some(key) => record.with_key(key.to_string()),
        None => record,
    }
}

fn id(delivery: &Delivery) -> usize {
    String::from_utf8_lossy(delivery.payload())
        .parse()
        .expect("the payload is a number")
}

async fn create(backend: &Backend, name: &str) -> Result<Arc<dyn streams::DynStream>> {
    // Brokers take a while for each partition.
    #[cfg(feature = "kafka")]
    if let Ok(backends::Storage::Kafka(kafka)) = backend.choose("streams", &["kafka"]).await {
        streams::KafkaStream::builder()
            .partitions(4)
            .open(kafka.clone(), name)
            .await?;
    }

    streams::open(backend, name).await
}

#[cfg_attr(
    not(any(feature = "kafka", feature = "postgres", feature = "redis")),
    expect(
        unused_variables,
        clippy::unused_async,
        clippy::match_single_binding,
        reason = "only servers keep streams"
    )
)]
async fn remove(backend: &Backend, name: &str) -> Result<()> {
    match backend
        .choose("streams", &["memory", "disk", "redis", "kafka", "postgres"])
        .await?
    {
        #[cfg(feature = "redis")]
        backends::Storage::Redis(redis) => {
            streams::RedisStream::open(redis.clone(), name)
                .await?
                .remove()
                .await
        }
        #[cfg(feature = "kafka")]
        backends::Storage::Kafka(kafka) => {
            streams::KafkaStream::builder()
                .open(kafka.clone(), name)
                .await?
                .remove()
                .await
        }
        #[cfg(feature = "postgres")]
        backends::Storage::Postgres(postgres) => {
            streams::PostgresStream::open(postgres.clone(), name)
                .await?
                .remove()
                .await
        }
        _ => Ok(()),
    }
}
