//! Worker processes and their server are killed while jobs are pushed, moved and handled.
//!
//! A kill makes jobs run again, which is allowed. Such a run has the id of the first, whereas a timer that was appended
//! twice has two ids.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    io::{self, BufRead, BufReader, Write as _},
    process::{Child, Command, ExitCode, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, SystemTime},
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use streams::{
    Backend, Backoff, Delivery, HandlerResult, Options,
    jobs::{Counts, Job, Jobs, Schedule},
};
use testkit::{Failed, PostgresServer, RedisServer, block_on_cores};
use tokio::{task::block_in_place, time::interval};

use super::{MILLI, SECOND, now, postgres::TRUST, until};

/// Passes the URL of the server to a worker process.
const WORKER: &str = "STREAMS_TEST_JOB_WORKER";
/// Each round kills a worker, and every fourth one the server too.
const ROUNDS: usize = 20;
const JOBS_PER_ROUND: usize = 5_000;
const PRODUCERS: usize = 64;
const PERIOD: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
struct Numbered {
    number: u64,
    not_before: SystemTime,
}

impl Job for Numbered {
    const KIND: &str = "numbered";
}

#[derive(Serialize, Deserialize)]
struct Tick;

impl Job for Tick {
    const KIND: &str = "tick";
}

/// Identifies a job by its number, or a run of the schedule by its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Subject {
    Job(u64),
    Tick(SystemTime),
}

/// What a worker prints for each call of a handler.
#[derive(Serialize, Deserialize)]
struct Report {
    subject: Subject,
    id: String,
    is_early: bool,
}

#[derive(Default)]
struct Ledger {
    next_number: AtomicU64,
    /// The jobs whose push has succeeded. The others may or may not run.
    accepted: Mutex<Vec<u64>>,
    /// The ids under which each subject was delivered.
    ids: Mutex<BTreeMap<Subject, BTreeSet<String>>>,
    /// The number of jobs in `ids`.
    handled: AtomicUsize,
    early: Mutex<Vec<Subject>>,
}

pub(super) async fn kills_on_redis_lose_and_double_no_job(program: &str) -> Result<(), Failed> {
    // Otherwise Redis may reply before it writes, while an earlier write is being synced.
    let builder = RedisServer::builder(program).arg("--appendfsync").arg("always");
    let mut server = builder.start()?;
    check_kills(&server.url(), || server.restart()).await
}

pub(super) async fn kills_on_postgres_lose_and_double_no_job(program: &str) -> Result<(), Failed> {
    let mut server = PostgresServer::start(program, &[], TRUST)?;
    check_kills(&server.url(), || server.restart()).await
}

async fn check_kills(url: &str, mut kill_and_restart: impl FnMut() -> io::Result<()>) -> Result<(), Failed> {
    let jobs = Jobs::open(&Backend::open(url).await?, "kills").await?;
    let ledger = Arc::new(Ledger::default());
    let start = || WorkerProcess::start(url, Arc::clone(&ledger));
    let mut workers = vec![start()?, start()?, start()?];

    for round in 0..ROUNDS {
        let halfway = ledger.accepted.lock().len() + JOBS_PER_ROUND / 2;
        let producers = tokio::spawn(push_jobs(jobs.clone(), Arc::clone(&ledger), JOBS_PER_ROUND));

        if round % 4 == 3 {
            until("jobs are pushed", async || {
                ledger.accepted.lock().len() >= halfway
            })
            .await;
            block_in_place(&mut kill_and_restart)?;
        }

        // The workers are in the middle of a round, and the backlog does not grow.
        ledger.until_handled(halfway - JOBS_PER_ROUND / 4).await;
        block_in_place(|| drop(workers.remove(0)));
        workers.push(start()?);
        producers.await?;
    }

    let accepted = ledger.accepted.lock().len();
    ledger.until_handled(accepted).await;

    // Only an empty queue can hold no second copy.
    let is_empty = async || {
        jobs.counts::<Numbered>()
            .await
            .is_ok_and(|it| it == Counts::default())
    };
    until("all jobs are done", is_empty).await;
    let survived = Subject::Tick(now());
    until("the schedule goes on", async || {
        ledger.ids.lock().range(survived..).next().is_some()
    })
    .await;
    block_in_place(|| drop(workers));

    ledger.check();
    Ok(())
}

/// Pushes until `count` more jobs are accepted.
async fn push_jobs(jobs: Jobs, ledger: Arc<Ledger>, count: usize) {
    let goal = ledger.accepted.lock().len() + count;
    let produce = async |_| {
        let mut pauses = interval(50 * MILLI);
        while ledger.accepted.lock().len() < goal {
            let number = ledger.next_number.fetch_add(1, Ordering::Relaxed);
            match push_job(&jobs, number).await {
                Ok(()) => ledger.accepted.lock().push(number),
                Err(_) => _ = pauses.tick().await,
            }
        }
    };
    join_all((0..PRODUCERS).map(produce)).await;
}

/// Pushes a plain, a delayed, an ordered or a unique job.
async fn push_job(jobs: &Jobs, number: u64) -> streams::Result<()> {
    let delay = Duration::from_millis(if number.is_multiple_of(4) {
        0
    } else {
        number % 2_000
    });
    let not_before = now() + delay;

    let push = jobs.push(&Numbered { number, not_before });
    match number % 4 {
        0 => push.await,
        1 => push.after(delay).await,
        2 => push.ordered_by((number % 100).to_string()).at(not_before).await,
        _ => push.unique(number.to_string()).after(delay).await,
    }
}

impl Ledger {
    fn note(&self, report: Report) {
        if report.is_early {
            self.early.lock().push(report.subject);
        }

        let mut all_ids = self.ids.lock();
        let ids = all_ids.entry(report.subject).or_default();
        if ids.is_empty() && matches!(report.subject, Subject::Job(_)) {
            self.handled.fetch_add(1, Ordering::Relaxed);
        }
        ids.insert(report.id);
    }

    /// Fails if the workers stall, but not if they are slow.
    async fn until_handled(&self, count: usize) {
        let handled = || self.handled.load(Ordering::Relaxed);
        loop {
            let before = handled();
            if before >= count {
                return;
            }
            let what = format!("more than {before} of {count} jobs are handled");
            until(&what, async || handled() > before).await;
        }
    }

    fn check(&self) {
        let (accepted, ids) = (self.accepted.lock(), self.ids.lock());
        assert!(accepted.len() >= ROUNDS * JOBS_PER_ROUND);

        let is_lost = |number: &&u64| !ids.contains_key(&Subject::Job(**number));
        let lost: Vec<_> = accepted.iter().filter(is_lost).take(10).collect();
        assert!(lost.is_empty(), "lost: {lost:?}");

        let early: Vec<_> = self.early.lock().iter().copied().take(10).collect();
        assert!(early.is_empty(), "early: {early:?}");

        let doubled: Vec<_> = ids.iter().filter(|(_, ids)| ids.len() > 1).take(10).collect();
        assert!(doubled.is_empty(), "appended twice: {doubled:?}");
    }
}

/// A worker, which is killed when this is dropped.
struct WorkerProcess {
    child: Child,
    reader: Option<thread::JoinHandle<()>>,
}

impl WorkerProcess {
    fn start(url: &str, ledger: Arc<Ledger>) -> Result<Self, Failed> {
        let mut child = Command::new(env::current_exe()?)
            .env(WORKER, url)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;

        let output = BufReader::new(child.stdout.take().ok_or("no output")?);
        let reader = thread::spawn(move || {
            for line in output.lines() {
                ledger.note(serde_json::from_str(&line.unwrap()).unwrap());
            }
        });

        Ok(Self {
            child,
            reader: Some(reader),
        })
    }
}

/// Returns once all of the worker's output is read.
impl Drop for WorkerProcess {
    fn drop(&mut self) {
        _ = self.child.kill().and_then(|()| self.child.wait());
        _ = self.reader.take().map(thread::JoinHandle::join);
    }
}

/// Runs a worker if this process is a child of the test.
pub(crate) fn child() -> Option<ExitCode> {
    let url = env::var(WORKER).ok()?;
    block_on_cores(async {
        // A worker does not start while its server is down.
        let mut pauses = interval(100 * MILLI);
        while work(&url).await.is_err() {
            pauses.tick().await;
        }
    });
    Some(ExitCode::FAILURE)
}

async fn work(url: &str) -> streams::Result<()> {
    let jobs = Jobs::open(&Backend::open(url).await?, "kills").await?;

    // By default, a takeover takes 10 s, and a job that was running in five kills becomes a dead letter.
    let options = Options::new().lease(2 * SECOND).retry(Backoff::forever());
    jobs.worker()
        .on_with(options.clone(), async |job: Numbered, delivery| {
            report(Subject::Job(job.number), job.not_before, &delivery)
        })
        .on_with(options, async |_: Tick, delivery: Delivery| {
            let due = delivery.due().unwrap();
            report(Subject::Tick(due), due, &delivery)
        })
        .repeat(Schedule::every(PERIOD), Tick)
        .run_until(std::future::pending::<()>())
        .await
}

fn report(subject: Subject, not_before: SystemTime, delivery: &Delivery) -> HandlerResult {
    let report = Report {
        subject,
        id: delivery.id().to_string(),
        // Servers count microseconds.
        is_early: now() + Duration::from_micros(1) < not_before,
    };

    // One write, so that a kill leaves no half line.
    let line = serde_json::to_string(&report)? + "\n";
    Ok(io::stdout().write_all(line.as_bytes())?)
}
