//! Jobs as rows: a paused kind with jobs in every state, the times of schedules, and the progress of an import.
//!
//! The name of a job says what has happened to it.

use std::{
    future::pending,
    mem,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use backends::{HandlerError, HandlerResult};
use serde::{Deserialize, Serialize};
use serde_json::json;
use streams::{
    Backoff, Delivery, Options, Record, Stream,
    jobs::{Job, JobId, Jobs, Schedule, State, Status, Worker},
};
use tokio::{select, sync::Notify};

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{CENTURY, DAY, QUIET_PERIOD, SECOND, holds_within, unix_seconds, until},
};

const STATES: [State; 6] = [
    State::Scheduled,
    State::Waiting,
    State::Running,
    State::Done,
    State::Dead,
    State::Cancelled,
];

/// Not valid in UTF-8.
const HEADER: &[u8] = &[0, 255];

#[derive(Serialize, Deserialize)]
struct Task(String);

impl Job for Task {
    const KIND: &str = "task";
}

/// The calls of a handler that always succeeds.
#[derive(Clone, Default)]
struct Runs(Arc<Mutex<Vec<Run>>>);

#[derive(Clone)]
struct Run {
    name: String,
    attempt: u32,
    postponements: u32,
    header: Option<Vec<u8>>,
    due: Option<SystemTime>,
}

pub(super) fn kinds() -> Vec<Kind> {
    let media = Medium::BACKENDS;
    vec![
        Kind::new("job_rows", "20bfd517", media, check).written_by(write),
        Kind::new("job_schedules", "20bfd517", media, check_schedules)
            .written_by(write_schedules)
            .expires(|written| written + 400 * DAY.as_secs()),
        Kind::new("job_import", "20bfd517", media, check_import).written_by(write_import),
    ]
}

fn task(name: &str) -> Task {
    Task(name.to_owned())
}

#[expect(clippy::mem_forget, reason = "a killed process runs no destructors")]
async fn write(location: &Location) -> Result {
    let jobs = Jobs::open(&location.backend, "office").await?;
    jobs.push(&task("done")).await?;
    jobs.push(&task("dead")).priority(2).await?;
    jobs.push(&task("failing")).ordered_by("ann").await?;
    jobs.push(&task("behind failing")).ordered_by("ann").await?;
    jobs.push(&task("postponed")).await?;
    jobs.push(&task("crashed")).await?;

    let progress = Arc::new(Notify::new());
    let signal = Arc::clone(&progress);
    let rarely = Backoff::forever().first(CENTURY).max_delay(CENTURY);
    let options = Options::new().retry(rarely).lease(2 * SECOND);
    let worker = jobs.worker().on_with(options, move |job, delivery| {
        live_up_to_name(job, delivery, Arc::clone(&signal))
    });

    let mut running = Box::pin(worker.run_until(pending::<()>()));
    select! {
        ended = &mut running => return Err(format!("the worker has ended: {ended:?}").into()),
        written = write_beside_worker(&jobs, &progress) => written?,
    }
    mem::forget(running);

    jobs.push(&task("plain")).header("trace", HEADER).await?;
    jobs.push(&task("urgent")).priority(1).await?;
    jobs.push(&task("delayed")).after(CENTURY).await?;
    jobs.push(&task("to cancel"))
        .unique("trial-8")
        .after(CENTURY)
        .await?;
    Ok(())
}

async fn live_up_to_name(job: Task, delivery: Delivery, progress: Arc<Notify>) -> HandlerResult {
    match &*job.0 {
        "done" => Ok(delivery.set_output(&json!({ "pages": 3 }))?),
        "dead" => Err(HandlerError::permanent("no such user")),
        "failing" => Err(HandlerError::transient("no answer")),
        "postponed" => Err(HandlerError::transient("busy").with_retry_after(CENTURY)),
        _ => {
            progress.notified().await;
            delivery.set_output("half")?;
            pending().await
        }
    }
}

/// Pauses the kind, and adds the jobs that its worker gives their turns and their places in line.
async fn write_beside_worker(jobs: &Jobs, progress: &Notify) -> Result {
    until("only one job still runs", async || {
        let all = list(jobs, &STATES).await;
        let started = all
            .iter()
            .filter(|job| job.started_at.is_some() || job.error.is_some());
        started.count() == 5 && all.iter().filter(|job| job.state == State::Running).count() == 1
    })
    .await?;
    jobs.pause::<Task>().await?;

    for name in ["acme 1", "acme 2"] {
        jobs.push(&task(name)).priority(3).fair_by("acme").await?;
    }
    for name in ["bob 1", "bob 2"] {
        jobs.push(&task(name)).priority(9).ordered_by("bob").await?;
    }
    for name in ["replaced", "to replace"] {
        jobs.push(&task(name)).unique("trial-7").after(CENTURY).await?;
    }
    let cancelled = jobs.push(&task("cancelled")).priority(4).await?;
    assert!(jobs.job::<Task>(cancelled).cancel().await?);

    // The request that stores the output also sees these jobs.
    progress.notify_one();
    until("the output is stored", async || {
        let running = list(jobs, &[State::Running]).await;
        running.iter().any(|job| job.output.is_some())
    })
    .await
}

async fn check(location: &Location) -> Result {
    let jobs = Jobs::open(&location.backend, "office").await?;
    let stored = list(&jobs, &STATES).await;
    location.assert_recorded("job-rows", &stored.iter().map(describe).collect::<Vec<_>>())?;

    let in_state = |state| stored.iter().filter(move |job| job.state == state);
    assert_eq!(STATES.map(|state| in_state(state).count()), [3, 9, 1, 1, 1, 2]);
    let named = |name| stored.iter().find(|job| name_of(job) == name).unwrap();
    assert_eq!(named("dead").error.as_deref(), Some("no such user"));
    assert_eq!(named("failing").error.as_deref(), Some("no answer"));
    assert_eq!(named("crashed").output, Some(json!("half")));

    // This comes before any worker, which would delete the done and cancelled jobs for their age.
    let done = in_state(State::Done).next().unwrap();
    assert_eq!(done.output, Some(json!({ "pages": 3 })));
    assert!(jobs.job::<Task>(done.id).discard().await?);
    for name in ["dead", "cancelled"] {
        assert!(jobs.job::<Task>(named(name).id).retry().await?, "{name}");
    }

    let new = jobs.push(&task("bob 3")).priority(9).ordered_by("bob").await?;
    assert!(
        stored.iter().all(|job| job.id < new),
        "{new} is not the highest id"
    );
    check_waiting(&jobs).await?;
    check_retries(&jobs, ["failing", "postponed"].map(|name| named(name).id)).await?;
    check_unique(&jobs).await
}

/// The kind is still paused. After that, its jobs run by their priorities, tenants and keys.
async fn check_waiting(jobs: &Jobs) -> Result {
    jobs.push(&task("acme 3")).priority(3).fair_by("acme").await?;
    jobs.push(&task("globex")).priority(3).fair_by("globex").await?;

    let runs = Runs::default();
    let has_run = holds_within(QUIET_PERIOD, async || !runs.names().is_empty());
    runs.worker(jobs).run_until(has_run).await?;
    assert_eq!(runs.names(), [""; 0], "the pause was ignored");

    jobs.resume::<Task>().await?;
    runs.run_until_left(jobs, 3).await?;
    let expected = [
        "crashed",
        "urgent",
        "dead",
        "acme 1",
        "globex",
        "acme 2",
        "acme 3",
        "cancelled",
        "plain",
        "bob 1",
        "bob 2",
        "bob 3",
    ];
    assert_eq!(runs.names(), expected);
    assert_eq!((runs.of("crashed").attempt, runs.of("dead").attempt), (2, 1));
    assert_eq!(runs.of("plain").header.as_deref(), Some(HEADER));
    Ok(())
}

/// These jobs wait for decades, and one of them holds up its key.
async fn check_retries(jobs: &Jobs, ids: [JobId; 2]) -> Result {
    for id in ids {
        assert!(jobs.job::<Task>(id).retry().await?);
    }

    let runs = Runs::default();
    runs.run_until_left(jobs, 0).await?;
    let mut names = runs.names();
    names.retain(|name| name != "postponed");
    assert_eq!(names, ["failing", "behind failing"]);

    let history = |name| (runs.of(name).attempt, runs.of(name).postponements);
    assert_eq!(["failing", "postponed"].map(history), [(2, 0), (1, 1)]);
    Ok(())
}

async fn check_unique(jobs: &Jobs) -> Result {
    jobs.push(&task("replacement"))
        .unique("trial-7")
        .after(CENTURY)
        .await?;
    assert!(jobs.cancel::<Task>("trial-8").await?);
    assert_eq!(names(jobs, State::Scheduled).await, ["delayed", "replacement"]);
    Ok(())
}

fn missed_run_file(location: &Location) -> String {
    format!("missed-run/{}", location.medium.name())
}

/// Declares a schedule whose next run after `missed` is decades away, and one that is always due.
fn repeat(worker: Worker, missed: Duration) -> Worker {
    worker
        .repeat(Schedule::every(missed), task("missed"))
        .repeat(Schedule::every(SECOND / 20), task("frequent"))
}

/// Leaves the run of one schedule waiting, and stops shortly before that of the other.
async fn write_schedules(location: &Location) -> Result {
    let jobs = Jobs::open(&location.backend, "calendar").await?;
    let missed = unix_seconds() + 5;

    let has_run = until("a run waits", async || {
        !names(&jobs, State::Waiting).await.is_empty()
    });
    repeat(jobs.worker(), Duration::from_secs(missed))
        .run_until(has_run)
        .await?;
    assert_eq!(names(&jobs, State::Waiting).await, ["frequent"]);
    location.write(&missed_run_file(location), missed.to_string())
}

async fn check_schedules(location: &Location) -> Result {
    let jobs = Jobs::open(&location.backend, "calendar").await?;
    let missed = Duration::from_secs(location.read_text(&missed_run_file(location))?.parse()?);

    // Both schedules offer their runs at once, but one of them knows that its last run has not started.
    let is_made_up = until("the missed run is made up", async || {
        names(&jobs, State::Waiting)
            .await
            .iter()
            .any(|name| name == "missed")
    });
    repeat(jobs.worker(), missed).run_until(is_made_up).await?;

    let runs = Runs::default();
    runs.run_until_left(&jobs, 0).await?;
    let mut names = runs.names();
    names.sort();
    assert_eq!(names, ["frequent", "missed"]);
    assert_eq!(runs.of("missed").due, Some(SystemTime::UNIX_EPOCH + missed));
    Ok(())
}

/// Adds records to the stream of a kind, as 0.2 and `stream_append1` do. A worker imports all but the last.
async fn write_import(location: &Location) -> Result {
    let stream = streams::open(&location.backend, "relay.task").await?;
    let append = async |name| -> Result {
        stream
            .append_one(Record::from_json(&task(name))?.with_key("ann"))
            .await?;
        Ok(())
    };
    append("imported 1").await?;
    append("imported 2").await?;

    let jobs = Jobs::open(&location.backend, "relay").await?;
    jobs.pause::<Task>().await?;
    let is_imported = until("the records are imported", async || {
        names(&jobs, State::Waiting).await.len() == 2
    });
    Runs::default().worker(&jobs).run_until(is_imported).await?;

    append("left").await
}

async fn check_import(location: &Location) -> Result {
    let jobs = Jobs::open(&location.backend, "relay").await?;
    assert_eq!(jobs.counts::<Task>().await?.waiting, 3);
    jobs.push(&task("pushed")).ordered_by("ann").await?;
    jobs.resume::<Task>().await?;

    let runs = Runs::default();
    runs.run_until_left(&jobs, 0).await?;
    assert_eq!(runs.names(), ["imported 1", "imported 2", "left", "pushed"]);
    Ok(())
}

/// Returns the jobs in these states, in the order in which they were pushed.
async fn list(jobs: &Jobs, states: &[State]) -> Vec<Status> {
    let mut all = Vec::new();
    for state in states {
        all.extend(jobs.list::<Task>(*state, 100).await.unwrap());
    }
    all.sort_by_key(|job| job.id);
    all
}

async fn names(jobs: &Jobs, state: State) -> Vec<String> {
    let all = list(jobs, &[state]).await;
    all.iter().map(|job| name_of(job).to_owned()).collect()
}

/// Empty for a job that has lost its payload.
fn name_of(job: &Status) -> &str {
    job.payload
        .as_ref()
        .and_then(|name| name.as_str())
        .unwrap_or_default()
}

fn describe(job: &Status) -> String {
    let micros = |time: SystemTime| {
        time.duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_micros()
            .to_string()
    };
    let times = [
        Some(job.pushed_at),
        Some(job.due_at),
        job.started_at,
        job.ended_at,
    ];

    let fields = json!([
        job.id,
        job.state,
        job.payload,
        job.priority,
        job.key,
        job.tenant,
        job.attempts,
        job.error,
        job.output,
        times.map(|time| time.map(micros)),
    ]);
    fields.to_string()
}

impl Runs {
    /// Returns a worker that runs one job at a time.
    fn worker(&self, jobs: &Jobs) -> Worker {
        let runs = self.clone();
        jobs.worker().on_with(
            Options::new().parallel(1),
            move |job: Task, delivery: Delivery| {
                runs.0.lock().unwrap().push(Run {
                    name: job.0,
                    attempt: delivery.attempt(),
                    postponements: delivery.postponements(),
                    header: delivery.record().header("trace").map(<[u8]>::to_vec),
                    due: delivery.due(),
                });
                async { Ok(()) }
            },
        )
    }

    /// Runs a worker until only `left` jobs wait.
    async fn run_until_left(&self, jobs: &Jobs, left: u64) -> Result {
        let is_done = until("the jobs are done", async || {
            jobs.counts::<Task>().await.unwrap().waiting <= left
        });
        Ok(self.worker(jobs).run_until(is_done).await?)
    }

    fn names(&self) -> Vec<String> {
        self.0
            .lock()
            .unwrap()
            .iter()
            .map(|run| run.name.clone())
            .collect()
    }

    fn of(&self, name: &str) -> Run {
        let runs = self.0.lock().unwrap();
        runs.iter().find(|run| run.name == name).unwrap().clone()
    }
}
