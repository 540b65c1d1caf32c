//! Typed jobs in PostgreSQL, side by side with graphile_worker.
//!
//! Both get the same server, driver, number of connections and number of handlers, and each turn starts with new tables. A
//! turn ends when the database has recorded every job as done. Only ratios are claimed.

use std::{
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{Config, Postgres, tokio_postgres_0_7::Connection};
use bench::ExitStatus;
use clap::Parser;
use postgres_peers::{Error, compare, execute};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, oneshot},
    task::JoinSet,
    time::{Instant, sleep},
};

mod graphile;
mod ours;

const SCHEMA: &str = "job_peers";
/// Enough for each producer.
const CONNECTIONS: u32 = 64;
const DELAY: Duration = Duration::from_secs(1);

/// Measures jobs against graphile_worker
#[derive(Parser)]
#[command(
    name = "jobs",
    after_help = "Exit codes: 0 all bars were met, 1 failed, 2 usage, 3 a bar was missed"
)]
struct Args {
    /// A server with at least 100 connections, on which the program may create tables
    #[arg(long, default_value = "postgres://postgres@127.0.0.1")]
    url: String,
    /// Rounds in which each subject has its turn
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Jobs in a backlog; the slower cases have fewer
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(1..))]
    jobs: u64,
    /// Only the cases whose name contains this
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Jobs that the worker runs at once
    #[arg(long, default_value_t = 16)]
    parallel: usize,
    /// Jobs that graphile_worker fetches at once; the default is that of its own benchmark
    #[arg(long, value_name = "JOBS", default_value_t = 5_000)]
    peer_batch: usize,
    /// Milliseconds between the polls of graphile_worker; the default is that of its own benchmark
    #[arg(long, value_name = "MS", default_value_t = 5)]
    peer_poll: u64,
}

/// A job of about 100 bytes, whose handler only counts it.
#[derive(Clone, Serialize, Deserialize)]
struct Task {
    text: String,
}

impl Task {
    fn new() -> Self {
        Self { text: "x".repeat(89) }
    }
}

/// Counts the calls of the handler.
#[derive(Clone, Debug, Default)]
struct Handled(Arc<(AtomicU64, Notify)>);

impl Handled {
    fn add(&self) {
        self.0.0.fetch_add(1, Ordering::Relaxed);
        self.0.1.notify_one();
    }

    fn count(&self) -> u64 {
        self.0.0.load(Ordering::Relaxed)
    }
}

trait Queue: Sized + Send + Sync + 'static {
    /// Creates the tables in [`SCHEMA`].
    async fn open(args: &Args, handled: Handled) -> Result<Self, Error>;

    /// Adds one job, and returns once it is committed.
    fn push(&self) -> impl Future<Output = Result<(), Error>> + Send;

    /// Adds one job in a transaction of its own.
    fn push_in(&self, connection: &mut Connection) -> impl Future<Output = Result<(), Error>> + Send;

    fn push_all(&self, count: u64, delay: Option<Duration>)
    -> impl Future<Output = Result<(), Error>> + Send;

    /// Runs a worker until the sender of `stop` is dropped.
    fn work(&self, stop: oneshot::Receiver<()>) -> impl Future<Output = Result<(), Error>> + Send;

    /// Whether the database has no unfinished job.
    async fn is_empty(&self, postgres: &Postgres) -> Result<bool, Error>;

    async fn close(&self) -> Result<(), Error>;
}

/// How the jobs arrive.
#[derive(Clone, Copy)]
enum Shape {
    /// All are due before the worker starts, perhaps after a delay, so only the worker is measured.
    Backlog(Option<Duration>),
    /// This many tasks push them one by one.
    Producers(u64),
    /// The same, but each job has its own transaction.
    Transactions(u64),
    /// One task pushes this many at a time.
    Batches(u64),
    /// Another handle pushes one at a time to an idle worker. The rate is the inverse of the median time to its start.
    Idle,
}

/// The name and the shape of each case, and by how much it divides `--jobs`.
const CASES: [(&str, Shape, u64); 7] = [
    ("plain jobs, from a backlog", Shape::Backlog(None), 1),
    ("delayed jobs, from a backlog", Shape::Backlog(Some(DELAY)), 1),
    ("jobs of one producer", Shape::Producers(1), 20),
    ("jobs of 64 producers", Shape::Producers(64), 5),
    ("jobs of 16 transactions", Shape::Transactions(16), 5),
    ("jobs in batches of 100", Shape::Batches(100), 1),
    ("start of a job on an idle queue", Shape::Idle, 1_000),
];

fn main() -> ExitCode {
    postgres_peers::main(measure)
}

async fn measure(args: &Args) -> Result<ExitStatus, Error> {
    let postgres = Postgres::connect(&Config::parse(&args.url)?).await?;
    let mut status = ExitStatus::Ok;

    for (name, shape, divisor) in CASES.into_iter().filter(|(name, ..)| name.contains(&args.only)) {
        let count = args.jobs.div_ceil(divisor);
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..args.rounds {
            ours.push(turn::<ours::Ours>(args, &postgres, shape, count).await?);
            theirs.push(turn::<graphile::Graphile>(args, &postgres, shape, count).await?);
        }
        if !compare(name, "graphile_worker", &ours, &theirs, 2.0)? {
            status = ExitStatus::Threshold;
        }
    }

    drop_tables(&postgres).await?;
    Ok(status)
}

/// Returns the jobs per second. A delay does not count as time.
async fn turn<Q: Queue>(args: &Args, postgres: &Postgres, shape: Shape, count: u64) -> Result<f64, Error> {
    drop_tables(postgres).await?;
    let handled = Handled::default();
    let queue = Arc::new(Q::open(args, handled.clone()).await?);
    // It has its own connections, as another process would.
    let producer = Arc::new(Q::open(args, Handled::default()).await?);

    if let Shape::Backlog(delay) = shape {
        producer.push_all(count, delay).await?;
        // Without statistics, the server could choose a bad plan.
        execute(postgres, "ANALYZE").await?;
        sleep(delay.unwrap_or_default()).await;
    }

    let start = Instant::now();
    let (stop, stopped) = oneshot::channel();
    let worker = tokio::spawn({
        let queue = Arc::clone(&queue);
        async move { queue.work(stopped).await }
    });

    let mut time_to_start = None;
    match shape {
        Shape::Backlog(_) => {}
        Shape::Producers(tasks) => push_concurrently(&producer, tasks, count, None).await?,
        Shape::Transactions(tasks) => push_concurrently(&producer, tasks, count, Some(postgres)).await?,
        Shape::Batches(size) => {
            for pushed in (0..count).step_by(size as usize) {
                producer.push_all(size.min(count - pushed), None).await?;
            }
        }
        Shape::Idle => time_to_start = Some(median_time_to_start(&*producer, &handled, count).await?),
    }

    while handled.count() < count || !queue.is_empty(postgres).await? {
        if worker.is_finished() {
            worker.await??;
            return Err("the worker stopped before its jobs were done".into());
        }
        sleep(Duration::from_millis(5)).await;
    }
    let time_per_job = time_to_start.unwrap_or(start.elapsed().div_f64(count as f64));

    drop(stop);
    worker.await??;
    queue.close().await?;
    producer.close().await?;
    Ok(time_per_job.as_secs_f64().recip())
}

/// With `transactions`, each job is pushed in a transaction on a connection of that pool.
async fn push_concurrently<Q: Queue>(
    queue: &Arc<Q>,
    tasks: u64,
    count: u64,
    transactions: Option<&Postgres>,
) -> Result<(), Error> {
    let started = Arc::new(AtomicU64::new(0));
    let mut producers = JoinSet::new();
    for _ in 0..tasks {
        let (queue, started) = (Arc::clone(queue), Arc::clone(&started));
        let mut connection = match transactions {
            Some(postgres) => Some(postgres.connection().await?),
            None => None,
        };

        producers.spawn(async move {
            while started.fetch_add(1, Ordering::Relaxed) < count {
                match &mut connection {
                    Some(connection) => queue.push_in(connection).await?,
                    None => queue.push().await?,
                }
            }
            Ok(())
        });
    }
    producers.join_all().await.into_iter().collect()
}

/// Measures from the start of each push to the call of its handler.
async fn median_time_to_start(
    producer: &impl Queue,
    handled: &Handled,
    count: u64,
) -> Result<Duration, Error> {
    let mut times = Vec::new();
    for number in 0..count {
        // The pauses differ, so that the pushes do not fall in step with a poll.
        sleep(Duration::from_micros(30_000 + number * 1_700 % 10_000)).await;

        let start = Instant::now();
        producer.push().await?;
        while handled.count() <= number {
            handled.0.1.notified().await;
        }
        times.push(start.elapsed());
    }

    times.sort_unstable();
    Ok(times[times.len() / 2])
}

async fn drop_tables(postgres: &Postgres) -> Result<(), Error> {
    execute(postgres, &format!("DROP SCHEMA IF EXISTS {SCHEMA} CASCADE")).await
}
