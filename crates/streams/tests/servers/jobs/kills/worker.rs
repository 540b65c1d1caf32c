//! The worker processes of a kill test, and what they print.

use std::{
    env,
    io::{self, BufRead, BufReader, Write as _},
    process::{Child, Command, ExitCode, Stdio},
    thread,
    time::{Duration, SystemTime},
};

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use streams::{
    Backend, Backoff, Delivery, HandlerError, HandlerResult, Options,
    jobs::{Job, JobId, Jobs, Schedule},
};
use testkit::{Failed, block_on_cores};
use tokio::time::interval;

use crate::jobs::{MILLI, now};

/// The name of the jobs.
pub(super) const NAME: &str = "kills";
pub(super) const LEASE: Duration = Duration::from_secs(2);
/// Passes the URL of the server to a worker process.
const WORKER: &str = "STREAMS_TEST_JOB_WORKER";
const PERIOD: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
pub(super) struct Numbered {
    pub(super) number: u64,
    pub(super) not_before: SystemTime,
    pub(super) fails_once: bool,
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
pub(super) enum Subject {
    Job(u64),
    Tick(SystemTime),
}

/// What a worker prints for each call of a handler.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) subject: Subject,
    pub(super) id: JobId,
    pub(super) started_at: SystemTime,
    pub(super) is_early: bool,
    pub(super) succeeds: bool,
}

/// A worker, which is killed when this is dropped.
pub(super) struct WorkerProcess {
    child: Child,
    reader: Option<thread::JoinHandle<()>>,
}

impl WorkerProcess {
    pub(super) fn start(url: &str, note: impl Fn(Report) + Send + 'static) -> Result<Self, Failed> {
        let mut child = Command::new(env::current_exe()?)
            .env(WORKER, url)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;

        let output = BufReader::new(child.stdout.take().ok_or("no output")?);
        let reader = thread::spawn(move || {
            for line in output.lines() {
                note(serde_json::from_str(&line.unwrap()).unwrap());
            }
        });

        Ok(Self {
            child,
            reader: Some(reader),
        })
    }

    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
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
    let jobs = Jobs::open(&Backend::open(url).await?, NAME).await?;

    // By default, a takeover takes 10 s, and a job that was running in five kills is dead.
    let options = Options::new()
        .lease(LEASE)
        .retry(Backoff::forever().first(10 * MILLI));
    jobs.worker()
        .on_with(options.clone(), async |job: Numbered, delivery: Delivery| {
            let succeeds = !job.fails_once || delivery.attempt() > 1;
            report(Subject::Job(job.number), job.not_before, &delivery, succeeds)
        })
        .on_with(options, async |_: Tick, delivery: Delivery| {
            let due = delivery.due().unwrap();
            report(Subject::Tick(due), due, &delivery, true)
        })
        .repeat(Schedule::every(PERIOD), Tick)
        .run_until(std::future::pending::<()>())
        .await
}

fn report(subject: Subject, not_before: SystemTime, delivery: &Delivery, succeeds: bool) -> HandlerResult {
    let started_at = now();
    let report = Report {
        subject,
        id: delivery.job_id(),
        started_at,
        // Servers count microseconds.
        is_early: started_at + Duration::from_micros(1) < not_before,
        succeeds,
    };

    // One write, so that a kill leaves no half line.
    let line = serde_json::to_string(&report)? + "\n";
    io::stdout().write_all(line.as_bytes())?;
    match succeeds {
        true => Ok(()),
        false => Err(HandlerError::transient("the first attempt fails")),
    }
}
