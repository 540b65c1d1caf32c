//! Measures how close each worker comes to Little's law when its handler waits for another service.
//!
//! With 32 slots and calls that take 100 ms, the limit is 320 calls a second. A worker should reach that limit
//! while it has a backlog, and at half that load a job should rarely wait for a slot. Calls take 50 to 150 ms,
//! because equal times would hide a worker that waits for the slowest call of a batch.
//!
//! Run it with `scripts/figures.d/peers slow_handlers`, which enables all backends. It uses the same servers as the
//! tests, and leaves its data there under names that start with `slow_`.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark")]

use std::{collections::BTreeMap, error::Error, process::ExitCode, sync::Arc, time::Duration};

use backends::{Backend, BoxFuture, Config, Cql, HandlerResult};
use cqrs::{
    Aggregate, Aggregates, CommandIds, EventHandler, Feed, KafkaFeed, KafkaRelay, Reactor, Recorded,
    SharedStore,
};
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use notification::{
    Category, Center, Channel, Content, Notification, Outcome, OutgoingMessage, Provider, Recipients, Route,
    WorkerConfig,
};
use saga::{Call, Engine, Saga, Step};
use streams::{Consumer, Handoff, Options, Record, Stream, handoff::Target};
use testkit::{
    Backend::{self as Server, Disk, Kafka, Memory, Postgres, Redis, Scylla},
    Scratch, SplitMix64, unique,
};
use tokio::{
    sync::watch,
    time::{Instant, error::Elapsed, sleep, sleep_until, timeout},
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const USAGE: &str = "usage: scripts/figures.d/peers slow_handlers [WORKER | BACKEND]...

Workers: consumer, reactor, hints, sagas, notifications. Backends: memory, disk, redis, kafka, scylla, postgres.
The default is all of them, which takes about 3 minutes. Start the servers with scripts/backends up.
Exit codes: 0 all targets met, 1 failed, 2 usage, 3 a target was missed, 6 a job was never handled";

const MIN_SLOTS_IN_USE: f64 = 0.9;
const MAX_WAIT: Duration = Duration::from_millis(250);

const SLOTS: usize = 32;
/// The replay of hints has no setting. Without live messages, its throttle grows to this many deliveries.
const REPLAY_SLOTS: usize = 512;
/// The number of jobs in a backlog for each slot. At the limit, they take 2.5 s.
const BACKLOG_PER_SLOT: usize = 25;
/// The number of jobs at half load, which arrive in about 3 s.
const ARRIVALS: usize = 500;
const MEAN_CALL: Duration = Duration::from_millis(100);
/// How long a worker may take for all jobs that it was given.
const DEADLINE: Duration = Duration::from_mins(1);

const WORKERS: [&str; 5] = ["consumer", "reactor", "hints", "sagas", "notifications"];
const SERVERS: [Server; 6] = [Memory, Disk, Redis, Kafka, Scylla, Postgres];

struct Figures {
    slots: usize,
    slots_in_use: f64,
    /// `None` for a worker that only ever gets a backlog.
    p99_wait: Option<Duration>,
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let workers = select(&words, &WORKERS, |worker| worker);
    let servers = select(&words, &SERVERS, Server::name);
    let is_known = |word: &&String| {
        WORKERS.contains(&word.as_str()) || SERVERS.map(Server::name).contains(&word.as_str())
    };

    if words.iter().any(|word| word == "--help" || word == "-h") {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    if let Some(word) = words.iter().find(|word| !is_known(word)) {
        eprintln!("slow_handlers: {word:?} is not a worker or a backend\n\n{USAGE}");
        return 2.into();
    }

    println!("| worker | backend | slots | in use with a backlog | p99 wait at half load | targets |");
    println!("|---|---|--:|--:|--:|---|");

    let mut code = ExitCode::SUCCESS;
    for worker in workers {
        for &server in servers.iter().filter(|&&server| runs_on(worker, server)) {
            match run(worker, server) {
                Ok(figures) if print_row(worker, server, &figures) => {}
                Ok(_) => code = 3.into(),
                Err(error) => {
                    eprintln!("slow_handlers: {worker} on {}: {error}", server.name());
                    return ExitCode::from(if error.is::<Elapsed>() { 6 } else { 1 });
                }
            }
        }
    }
    code
}

/// Returns the choices that `words` name, or all of them if they name none.
fn select<T: Copy>(words: &[String], choices: &[T], name: impl Fn(T) -> &'static str) -> Vec<T> {
    let mut named = choices.to_vec();
    named.retain(|&choice| words.iter().any(|word| word == name(choice)));
    if named.is_empty() { choices.to_vec() } else { named }
}

fn runs_on(worker: &str, server: Server) -> bool {
    server != Scylla || worker == "reactor" || worker == "sagas"
}

/// Prints a row of the table, and returns whether it meets the targets.
fn print_row(worker: &str, server: Server, figures: &Figures) -> bool {
    let Figures {
        slots,
        slots_in_use,
        p99_wait,
    } = *figures;
    let is_met = slots_in_use >= MIN_SLOTS_IN_USE && p99_wait.is_none_or(|wait| wait < MAX_WAIT);

    let wait = p99_wait.map_or_else(String::new, |wait| format!("{} ms", wait.as_millis()));
    let verdict = if is_met { "met" } else { "MISSED" };
    println!(
        "| {worker} | {} | {slots} | {slots_in_use:.2} | {wait} | {verdict} |",
        server.name()
    );
    is_met
}

/// Measures one worker in a runtime of its own, so that none of its tasks disturbs the next one.
fn run(worker: &str, server: Server) -> Result<Figures> {
    let directory = Scratch::new()?;

    tokio::runtime::Runtime::new()?.block_on(async {
        let url = match server {
            Disk => directory.path().display().to_string(),
            Scylla => create_keyspace(&server.locate()?).await?,
            _ => server.locate()?,
        };
        let backend = Backend::open(&url).await?;
        let name = unique("slow");
        match worker {
            "consumer" => consumer(&backend, &name).await,
            "reactor" if server == Kafka => reactor_on_kafka(&url, &name).await,
            "reactor" => {
                let store = cqrs::open(&backend, &name).await?;
                reactor(&store, &store).await
            }
            "hints" => hints(&backend, &name).await,
            "sagas" => sagas(&backend, &name).await,
            _ => notifications(&backend, &name).await,
        }
    })
}

/// Creates the keyspace of this benchmark if it is missing, and returns its URL.
async fn create_keyspace(url: &str) -> Result<String> {
    let server = Cql::connect(&Config::parse(url)?).await?;
    server.create_keyspace("slow_handlers").await?;
    Ok(format!("{url}/slow_handlers"))
}

async fn consumer(backend: &Backend, name: &str) -> Result<Figures> {
    let service = Service::default();
    let jobs = streams::open(backend, name).await?;
    let submit = async |job| Ok(jobs.append_one(record(job)).await.map(drop)?);
    submit_backlog(SLOTS, submit).await?;

    let consumer = Consumer::join(&jobs, "workers", Options::new().parallel(SLOTS)).await?;
    let handler = service.clone();
    tokio::spawn(async move { consumer.process(|job| handler.call(job.payload().clone())).await });
    service.measure(submit).await
}

/// Kafka is no event store, so a relay copies the events there from a store in memory.
async fn reactor_on_kafka(url: &str, topic: &str) -> Result<Figures> {
    let kafka = backends::Kafka::connect(&Config::parse(url)?).await?;
    let store: SharedStore = Arc::new(cqrs::Memory::new());
    let relay = KafkaRelay::open(kafka.clone(), topic, &store).await?;
    tokio::spawn(async move { relay.run().await });

    reactor(&store, &KafkaFeed::open(kafka, topic).await?).await
}

async fn reactor(store: &SharedStore, feed: &(impl Feed + Clone + 'static)) -> Result<Figures> {
    let service = Service::default();
    let jobs = Aggregates::<Job, _>::new(store);
    let submit = async |job: usize| Ok(jobs.execute(&job.to_string(), ()).await.map(drop)?);
    submit_backlog(SLOTS, submit).await?;

    let builder = Reactor::builder("workers")
        .start_at_beginning()
        .concurrency(SLOTS);
    let _reactor = builder.start(feed, store, service.clone()).await?;
    service.measure(submit).await
}

async fn hints(backend: &Backend, name: &str) -> Result<Figures> {
    let service = Service::default();
    let (is_up, is_up_receiver) = watch::channel(false);
    let target = RecoveringTarget(service.clone(), is_up_receiver);
    let handoff = Handoff::builder()
        .build(target, streams::open(backend, name).await?)
        .await?;
    submit_backlog(REPLAY_SLOTS, async |job| {
        Ok(handoff.send(record(job)).await.map(drop)?)
    })
    .await?;

    is_up.send(true)?;
    service.measure_backlog(REPLAY_SLOTS).await
}

async fn sagas(backend: &Backend, name: &str) -> Result<Figures> {
    async fn hang(job: &mut usize, service: &Call<Service>) -> HandlerResult {
        service.call(job.to_string()).await?;
        std::future::pending().await
    }
    async fn finish(job: &mut usize, service: &Call<Service>) -> HandlerResult {
        service.call(job.to_string()).await
    }

    // The first engine stands in for a crashed process: its steps never return, and it renews no lease in time.
    let log = saga::open(backend, name).await?;
    let interrupted = Service::default();
    let builder = Engine::builder(
        Saga::new([Step::new("call", hang)]),
        interrupted.clone(),
        log.clone(),
    );
    let crashed = builder.lease(10 * DEADLINE).retention(Duration::MAX).build()?;
    submit_backlog(SLOTS, async |job: usize| {
        let engine = crashed.clone();
        let saga = tokio::spawn(async move { engine.execute(job.to_string(), job).await });
        tokio::select! {
            started = interrupted.wait_for(|starts| starts.contains_key(&job)) => started,
            result = saga => Err(format!("a saga did not start: {result:?}").into()),
        }
    })
    .await?;

    let service = Service::default();
    let builder = Engine::builder(Saga::new([Step::new("call", finish)]), service.clone(), log);
    let engine = builder
        .recovery_concurrency(SLOTS)
        .retention(Duration::MAX)
        .build()?;
    let recovered = engine.take_over().await?;
    if recovered.completed < (SLOTS * BACKLOG_PER_SLOT) as u64 {
        return Err(format!("not all sagas were completed: {recovered:?}").into());
    }
    service.measure_backlog(SLOTS).await
}

async fn notifications(backend: &Backend, name: &str) -> Result<Figures> {
    let service = Service::default();
    let (queue, store) = notification::open(backend, name).await?;
    let recipients = Arc::new(Recipients::open_by_name([Category::new("news")], &[], store).await?);
    let recipient = recipients.find_or_add("ada").await?;

    let workers = WorkerConfig {
        general: SLOTS,
        ..WorkerConfig::default()
    };
    let builder = Center::builder(recipients)
        .queue(queue)
        .workers(Channel::Email, workers);
    let center = builder
        .provider(Channel::Email, Arc::new(service.clone()), vec![])
        .start()?;

    let submit = async |job: usize| {
        let mail = Notification::new(recipient).route(Route::all(Channel::Email.into()));
        center
            .send(mail.content(Content::message(&job.to_string(), "")))
            .await?;
        Ok(())
    };
    submit_backlog(SLOTS, submit).await?;
    service.measure(submit).await
}

/// Submits jobs that are numbered from 0, many at a time.
async fn submit_backlog(slots: usize, submit: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
    let submissions = stream::iter(0..slots * BACKLOG_PER_SLOT).map(|job| submit(job));
    submissions.buffer_unordered(256).try_collect().await
}

/// Each job has its own key, so that no job has to wait for another.
fn record(job: usize) -> Record {
    Record::new(job.to_string()).with_key(job.to_string())
}

fn call_time(job: usize) -> Duration {
    MEAN_CALL.mul_f64(0.5 + fraction(&mut SplitMix64(job as u64)))
}

/// Returns a random number above 0 and at most 1.
fn fraction(random: &mut SplitMix64) -> f64 {
    (random.below(1_000_000) + 1) as f64 / 1e6
}

/// The time at which each job was first handled.
type Starts = BTreeMap<usize, Instant>;

/// The slow service that all handlers call.
#[derive(Clone, Debug, Default)]
struct Service(watch::Sender<Starts>);

impl Service {
    /// Handles the job whose number is in `text`.
    async fn call(&self, text: impl AsRef<[u8]>) -> HandlerResult {
        let job = str::from_utf8(text.as_ref())?.parse()?;
        self.0
            .send_modify(|starts| _ = starts.entry(job).or_insert_with(Instant::now));
        sleep(call_time(job)).await;
        Ok(())
    }

    async fn wait_for(&self, condition: impl FnMut(&Starts) -> bool) -> Result<()> {
        timeout(DEADLINE, self.0.subscribe().wait_for(condition)).await??;
        Ok(())
    }

    /// Waits until the backlog is handled, and computes the share of the slots that were busy.
    async fn measure_backlog(&self, slots: usize) -> Result<Figures> {
        let jobs = slots * BACKLOG_PER_SLOT;
        self.wait_for(|starts| starts.len() >= jobs).await?;
        let mut calls: Vec<_> = self
            .0
            .borrow()
            .iter()
            .map(|(&job, &start)| (start, call_time(job)))
            .collect();
        calls.sort_unstable();

        // The first fifth of the calls is the warm-up, and during the last tenth the backlog runs out. A call
        // counts with its planned time, so that a late timer on a busy machine does not improve the result.
        let from = calls[jobs / 5].0;
        let until = calls[jobs - jobs / 10].0;
        let within = |&(start, time): &(Instant, Duration)| (start + time).min(until) - start.max(from);
        let busy: Duration = calls.iter().map(within).sum();

        Ok(Figures {
            slots,
            slots_in_use: busy.div_duration_f64(until - from) / slots as f64,
            p99_wait: None,
        })
    }

    /// Measures the backlog, and then submits jobs at random times, at half the rate that the slots can handle.
    async fn measure(&self, submit: impl AsyncFn(usize) -> Result<()>) -> Result<Figures> {
        let figures = self.measure_backlog(SLOTS).await?;

        // The first job is due after the last calls of the backlog have returned.
        let mut due = Instant::now() + 2 * MEAN_CALL;
        let mut random = SplitMix64(0);
        let mut arrivals = Vec::new();
        for job in (SLOTS * BACKLOG_PER_SLOT..).take(ARRIVALS) {
            due += MEAN_CALL.mul_f64(-fraction(&mut random).ln() * 2.0 / SLOTS as f64);
            arrivals.push((job, due));
        }

        try_join_all(arrivals.iter().map(async |&(job, due)| {
            sleep_until(due).await;
            submit(job).await
        }))
        .await?;
        self.wait_for(|starts| starts.len() >= SLOTS * BACKLOG_PER_SLOT + ARRIVALS)
            .await?;

        // A wait counts from the time at which the job was due, so it includes storing the job.
        let starts = self.0.borrow();
        let mut waits: Vec<_> = arrivals.iter().map(|(job, due)| starts[job] - *due).collect();
        waits.sort_unstable();
        Ok(Figures {
            p99_wait: Some(waits[ARRIVALS * 99 / 100]),
            ..figures
        })
    }
}

impl EventHandler for Service {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        self.call(event.key()).await
    }
}

impl Provider for Service {
    fn name(&self) -> &str {
        "slow"
    }

    fn send<'a>(&'a self, message: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
        let subject = message
            .content
            .as_ref()
            .and_then(|content| content.field("subject"));
        Box::pin(async move {
            match self.call(subject.unwrap_or_default()).await {
                Ok(()) => Outcome::Sent,
                Err(error) => Outcome::Refused {
                    why: error.to_string().into(),
                },
            }
        })
    }
}

/// The service, and whether it is up yet.
#[derive(Debug)]
struct RecoveringTarget(Service, watch::Receiver<bool>);

impl Target for RecoveringTarget {
    async fn deliver(&self, record: &Record) -> backends::Result<()> {
        if !*self.1.borrow() {
            return Err(backends::Error::transient("the service is down"));
        }
        self.0
            .call(record.payload())
            .await
            .map_err(backends::Error::permanent)
    }
}

/// An aggregate that records one event for each command.
#[derive(Clone, Debug, Default)]
struct Job;

#[derive(Debug, serde::Serialize, serde::Deserialize)]
enum JobEvent {
    Submitted {},
}

cqrs::json_event!(JobEvent { Submitted = "submitted" 1 });

impl Aggregate for Job {
    const CATEGORY: &'static str = "job";
    type Command = ();
    type Event = JobEvent;
    type Error = &'static str;

    fn handle(&self, (): &()) -> std::result::Result<Vec<JobEvent>, Self::Error> {
        Ok(vec![JobEvent::Submitted {}])
    }

    fn apply(&mut self, _: &JobEvent) {}
}
