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

use backends::{Config, Postgres};
use bench::ExitStatus;
use clap::Parser;
use postgres_peers::{Error, compare, execute};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::oneshot,
    task::JoinSet,
    time::{Instant, sleep},
};

mod graphile;
mod ours;

const SCHEMA: &str = "job_peers";
const PRODUCERS: u64 = 64;
/// Enough for each producer, and for the worker.
const CONNECTIONS: u32 = 72;
const DELAY: Duration = Duration::from_secs(1);

/// Measures plain and delayed jobs against graphile_worker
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
    /// Jobs in each turn
    #[arg(long, default_value_t = 50_000)]
    jobs: u64,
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

/// The number of calls of the handler.
type Handled = Arc<AtomicU64>;

trait Queue: Sized + Send + Sync + 'static {
    /// Creates the tables in [`SCHEMA`].
    async fn open(args: &Args, handled: Handled) -> Result<Self, Error>;

    /// Adds one job, and returns once it is committed.
    fn push(&self, delay: Option<Duration>) -> impl Future<Output = Result<(), Error>> + Send;

    /// Adds many jobs in the fastest way.
    async fn fill(self: &Arc<Self>, count: u64, delay: Option<Duration>) -> Result<(), Error> {
        push_concurrently(self, count, delay).await
    }

    /// Runs a worker until the sender of `stop` is dropped.
    fn work(&self, stop: oneshot::Receiver<()>) -> impl Future<Output = Result<(), Error>> + Send;

    /// Whether the database has no unfinished job.
    async fn is_empty(&self, postgres: &Postgres) -> Result<bool, Error>;

    async fn close(&self) -> Result<(), Error>;
}

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    delay: Option<Duration>,
    /// Whether all jobs are due before the worker starts, so that only the worker is measured. Otherwise the producers
    /// push them one by one while it runs.
    is_backlog: bool,
}

const CASES: [Case; 4] = [
    Case::new("plain jobs, pushed and handled", None, false),
    Case::new("delayed jobs, pushed and handled", Some(DELAY), false),
    Case::new("plain jobs, from a backlog", None, true),
    Case::new("delayed jobs, from a backlog", Some(DELAY), true),
];

impl Case {
    const fn new(name: &'static str, delay: Option<Duration>, is_backlog: bool) -> Self {
        Self {
            name,
            delay,
            is_backlog,
        }
    }
}

fn main() -> ExitCode {
    postgres_peers::main(measure)
}

async fn measure(args: &Args) -> Result<ExitStatus, Error> {
    let postgres = Postgres::connect(&Config::parse(&args.url)?).await?;
    let mut status = ExitStatus::Ok;

    for case in CASES {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..args.rounds {
            ours.push(turn::<ours::Ours>(args, &postgres, case).await?);
            theirs.push(turn::<graphile::Graphile>(args, &postgres, case).await?);
        }
        if !compare(case.name, "graphile_worker", &ours, &theirs, 2.0)? {
            status = ExitStatus::Threshold;
        }
    }

    drop_tables(&postgres).await?;
    Ok(status)
}

/// Returns the jobs per second. The delay does not count as time.
async fn turn<Q: Queue>(args: &Args, postgres: &Postgres, case: Case) -> Result<f64, Error> {
    drop_tables(postgres).await?;
    let handled = Handled::default();
    let queue = Arc::new(Q::open(args, Arc::clone(&handled)).await?);
    let delay = case.delay.unwrap_or_default();

    if case.is_backlog {
        queue.fill(args.jobs, case.delay).await?;
        // Without statistics, the server could choose a bad plan.
        execute(postgres, "ANALYZE").await?;
        sleep(delay).await;
    }

    let mut start = Instant::now();
    let (stop, stopped) = oneshot::channel();
    let worker = tokio::spawn({
        let queue = Arc::clone(&queue);
        async move { queue.work(stopped).await }
    });
    if !case.is_backlog {
        push_concurrently(&queue, args.jobs, case.delay).await?;
        start += delay;
    }

    while handled.load(Ordering::Relaxed) < args.jobs || !queue.is_empty(postgres).await? {
        if worker.is_finished() {
            worker.await??;
            return Err("the worker stopped before its jobs were done".into());
        }
        sleep(Duration::from_millis(5)).await;
    }
    let elapsed = start.elapsed();

    drop(stop);
    worker.await??;
    queue.close().await?;
    Ok(args.jobs as f64 / elapsed.as_secs_f64())
}

async fn push_concurrently<Q: Queue>(
    queue: &Arc<Q>,
    count: u64,
    delay: Option<Duration>,
) -> Result<(), Error> {
    let started = Arc::new(AtomicU64::new(0));
    let mut producers = JoinSet::new();
    for _ in 0..PRODUCERS {
        let (queue, started) = (Arc::clone(queue), Arc::clone(&started));
        producers.spawn(async move {
            while started.fetch_add(1, Ordering::Relaxed) < count {
                queue.push(delay).await?;
            }
            Ok(())
        });
    }
    producers.join_all().await.into_iter().collect()
}

async fn drop_tables(postgres: &Postgres) -> Result<(), Error> {
    execute(postgres, &format!("DROP SCHEMA IF EXISTS {SCHEMA} CASCADE")).await
}
