//! Jobs on every storage. `conformance` has the cases that all but Kafka must pass, and the other modules what only some
//! storages have.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    net::SocketAddr,
    time::{Duration, SystemTime},
};

use clock::{Clock as _, WallClock};
use serde::{Deserialize, Serialize};
use streams::{
    Backend, Delivery, Options,
    jobs::{Job, Jobs, Worker},
};
use testkit::{
    Backend as Storage, Failed, FaultProxy, PostgresServer, Scratch, Setup, Test, Trials, block_on_cores,
    tests, unique,
};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::{interval, timeout},
};

mod conformance;
mod import;
mod kafka;
mod kills;
mod operators;
mod postgres;
mod redis;

pub(crate) use kills::child;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);
const DEADLINE: Duration = Duration::from_mins(1);

pub(crate) fn trials() -> Trials {
    let on_kafka = tests![|test, url| block_on_cores(test(url))?;
        kafka::plain_and_ordered_jobs_work,
        kafka::the_options_of_a_consumer_work,
        kafka::a_job_that_a_quota_denies_is_tried_again_soon,
        kafka::what_needs_a_row_is_unsupported,
    ];
    let on_disk =
        tests![|test, path| block_on_cores(test(path))?; operators::streams_and_jobs_on_disk_are_listed];
    let on_postgres = tests![|test, program| block_on_cores(test(program))?; operators::streams_and_jobs_in_postgres_are_listed];
    let on_redis = tests![|test, program| block_on_cores(test(program))?; operators::streams_and_jobs_on_redis_are_listed];
    let operators = on_disk
        .on(Storage::Disk, in_directory())
        .and(on_postgres.on(Storage::Postgres, Test::setup().at(PostgresServer::find())))
        .and(on_redis.on_own_redis(Test::setup));

    let mut trials = Trials::default();
    trials.add("conformance", conformance::trials());
    trials.add(
        "kafka",
        on_kafka
            .on(Storage::Kafka, Test::setup())
            .deadline(HOUR / 6)
            .into(),
    );
    trials.add("operators", operators.deadline(HOUR / 6).into());
    trials.add("postgres", postgres::trials());
    trials.add("redis", redis::trials());
    trials.add("kills", kills::trials());
    trials.add("import", import::trials());
    trials
}

fn in_directory() -> Setup<Test> {
    Setup::compiled(|test: &Test, _| (test.run)(&Scratch::new()?.path().to_string_lossy()))
}

#[derive(Serialize, Deserialize)]
struct Task(u64);

impl Job for Task {
    const KIND: &str = "task";
}

/// Further kinds.
#[derive(Serialize, Deserialize)]
struct Other<const N: usize>(String);

impl<const N: usize> Job for Other<N> {
    const KIND: &str = ["a", "b", "c", "d"][N];
}

/// A queue that no other test uses.
struct Site {
    url: String,
    name: String,
    backend: Backend,
    jobs: Jobs,
}

/// A call of a handler.
#[derive(Debug)]
struct Run {
    number: u64,
    delivery: Delivery,
    started_at: SystemTime,
}

/// Collects the runs of [`Task`] in any number of workers.
struct Runs {
    sender: mpsc::Sender<Run>,
    receiver: mpsc::Receiver<Run>,
}

/// A worker in its own task.
struct Running(oneshot::Sender<()>, JoinHandle<streams::Result<()>>);

impl Site {
    async fn open(url: &str) -> Result<Self, Failed> {
        let url = if url.is_empty() { "memory:" } else { url };
        let (name, backend) = (unique("jobs"), Backend::open(url).await?.unchecked());
        Ok(Self {
            jobs: Jobs::open(&backend, &name).await?,
            url: url.to_owned(),
            name,
            backend,
        })
    }

    /// The same queue as another process would have it.
    async fn other_process(&self) -> Result<Jobs, Failed> {
        let backend = match self.url.contains("://") {
            true => Backend::open(&self.url).await?.unchecked(),
            false => self.backend.clone(),
        };
        Ok(Jobs::open(&backend, &self.name).await?)
    }

    /// The same queue, through a proxy in front of its server.
    async fn behind_proxy(&self, server: SocketAddr) -> Result<(FaultProxy, Jobs), Failed> {
        let proxy = FaultProxy::start(server)?;
        let url = self.url.replace(&server.to_string(), &proxy.addr().to_string());
        let jobs = Jobs::open(&Backend::open(&url).await?.unchecked(), &self.name).await?;
        Ok((proxy, jobs))
    }

    /// The stream that has the jobs of [`Task`] on Kafka, and had them everywhere in release 0.2.
    async fn stream(&self) -> streams::Result<streams::SharedStream> {
        streams::open(&self.backend, &format!("{}.task", self.name)).await
    }

    /// The scheduled, waiting and dead jobs of [`Task`].
    async fn counts(&self) -> [u64; 3] {
        let counts = self.jobs.counts::<Task>().await.unwrap();
        [counts.scheduled, counts.waiting, counts.dead]
    }

    async fn until_counts_are(&self, expected: [u64; 3]) {
        until(&format!("the counts are {expected:?}"), async || {
            self.counts().await == expected
        })
        .await;
    }
}

impl Runs {
    fn new() -> Self {
        let (sender, receiver) = mpsc::channel(10_000);
        Self { sender, receiver }
    }

    /// A worker that reports its runs here.
    fn worker(&self, jobs: &Jobs) -> Worker {
        self.worker_with(jobs, Options::new())
    }

    fn worker_with(&self, jobs: &Jobs, options: Options) -> Worker {
        let sender = self.sender.clone();
        jobs.worker().on_with(options, move |Task(number), delivery| {
            let run = Run {
                number,
                delivery,
                started_at: now(),
            };
            sender.try_send(run).unwrap();
            async { Ok(()) }
        })
    }

    async fn next(&mut self) -> Run {
        timeout(DEADLINE, self.receiver.recv()).await.unwrap().unwrap()
    }

    async fn numbers(&mut self, count: usize) -> Vec<u64> {
        let mut numbers = Vec::new();
        while numbers.len() < count {
            numbers.push(self.next().await.number);
        }
        numbers
    }

    /// The runs so far. A job that has run again counts once.
    fn drain(&mut self) -> Vec<Run> {
        let mut runs: Vec<_> = std::iter::from_fn(|| self.receiver.try_recv().ok()).collect();
        runs.sort_by_key(|run| run.delivery.id());
        runs.dedup_by_key(|run| run.delivery.id());
        runs
    }
}

impl Running {
    fn start(worker: Worker) -> Self {
        let (stop, stopped) = oneshot::channel();
        Self(stop, tokio::spawn(worker.run_until(stopped)))
    }

    async fn stop(self) -> Result<(), Failed> {
        drop(self.0);
        Ok(self.1.await??)
    }
}

/// Starts a worker with five kinds and the default options, and waits until it has handled a job.
async fn start_five_kinds(site: &Site) -> Result<Running, Failed> {
    async fn ignore<const N: usize>(_: Other<N>, _: Delivery) -> streams::HandlerResult {
        Ok(())
    }

    let worker = site.jobs.worker().on(async |_: Task, _| Ok(()));
    let worker = worker
        .on(ignore::<0>)
        .on(ignore::<1>)
        .on(ignore::<2>)
        .on(ignore::<3>);
    let running = Running::start(worker.repeat(streams::jobs::Schedule::every(10_000 * HOUR), Task(0)));

    site.jobs.push(&Task(1)).after(HOUR).await?;
    site.jobs.push(&Task(2)).await?;
    site.until_counts_are([1, 0, 0]).await;
    Ok(running)
}

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(WallClock.now().as_nanos())
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let mut ticks = interval(20 * MILLI);
    let holds = async {
        while !condition().await {
            ticks.tick().await;
        }
    };
    assert!(
        timeout(DEADLINE, holds).await.is_ok(),
        "timed out waiting until {what}"
    );
}

/// Waits until the time of day is `time`, at which something becomes due or a measurement ends.
async fn until_time(time: SystemTime) {
    until("the time has come", async || now() >= time).await;
}
