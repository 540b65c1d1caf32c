//! Jobs as 0.2.0 has stored them, which a worker imports: timers, the next run of a schedule, and a dead letter.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use streams::{
    Delivery,
    jobs::{Job, Jobs, Schedule, State, Status},
};
use tokio::sync::mpsc;

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{CENTURY, START, until},
};

/// The key that 0.2.0 has derived from `remind(9)`.
const SCHEDULE_KEY: &str = "schedule-dec9329286ec6f9be8af5c6209227bbc";

#[derive(Serialize, Deserialize)]
struct Remind {
    user: u64,
    channels: Vec<String>,
}

impl Job for Remind {
    const KIND: &str = "remind";
}

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("jobs", "de6869ea", Medium::BACKENDS, check).last_written_by("de6869ea"),
        Kind::new("unique_timers", "de6869ea", Medium::BACKENDS, check_unique_timers)
            .last_written_by("de6869ea"),
    ]
}

fn remind(user: u64) -> Remind {
    let channels = vec!["mail".into(), "push".into()];
    Remind { user, channels }
}

/// Its next run is in the year 2169.
fn schedule() -> Schedule {
    Schedule::every(2 * CENTURY)
}

async fn counts(jobs: &Jobs) -> [u64; 3] {
    let counts = jobs.counts::<Remind>().await.unwrap();
    [counts.scheduled, counts.waiting, counts.dead]
}

/// Besides the timers, the data have `remind(0)`, which was due at once and was rejected.
async fn check(location: &Location) -> Result {
    // These are found before any worker has imported them. The next run of the schedule is no job.
    let jobs = Jobs::open(&location.backend, "agenda").await?;
    assert_eq!(counts(&jobs).await, [3, 2, 1]);

    jobs.pause::<Remind>().await?;
    let is_imported = until("the jobs are imported", async || {
        list(&jobs, &[State::Waiting, State::Scheduled, State::Dead])
            .await
            .len()
            == 6
    });
    jobs.worker()
        .on(async |_: Remind, _| Ok(()))
        .run_until(is_imported)
        .await?;
    assert_eq!(counts(&jobs).await, [3, 2, 1]);

    let mut lines: Vec<_> = list(&jobs, &[State::Waiting, State::Scheduled])
        .await
        .iter()
        .map(describe)
        .collect();
    lines.push(format!(
        "{} {SCHEDULE_KEY} {}",
        (2 * CENTURY).as_micros(),
        escaped_json(&remind(9))
    ));
    location.assert_recorded("jobs", &lines)?;

    let dead = list(&jobs, &[State::Dead]).await.remove(0);
    assert_eq!((dead.attempts, dead.error.as_deref()), (1, Some("no such user")));
    let written = SystemTime::UNIX_EPOCH + Duration::from_secs(START)..dead.pushed_at;
    assert!(written.contains(&dead.ended_at.unwrap()), "{dead:?}");

    assert!(jobs.cancel::<Remind>("cancelled").await?);
    jobs.push(&remind(6)).unique("replaced").after(CENTURY).await?;
    jobs.push(&remind(7)).ordered_by("ann").await?;
    jobs.resume::<Remind>().await?;

    assert_eq!(run_due(&jobs).await?, [(1, true), (2, true), (7, false)]);
    assert_eq!(counts(&jobs).await, [2, 0, 1]);
    let scheduled = list(&jobs, &[State::Scheduled]).await;
    assert_eq!(
        scheduled.iter().map(|job| parse(job).user).collect::<Vec<_>>(),
        [5, 6]
    );

    assert!(jobs.job::<Remind>(dead.id).retry().await?);
    assert_eq!(run_due(&jobs).await?, [(0, true)]);

    // The stored time is recognized only as long as the job gets the same key.
    let often = Schedule::every(Duration::from_millis(50));
    let has_run = async || !list(&jobs, &[State::Waiting]).await.is_empty();
    jobs.worker()
        .repeat(often, remind(9))
        .run_until(until("a run waits", has_run))
        .await?;
    assert_eq!(
        list(&jobs, &[State::Waiting]).await[0].key.as_deref(),
        Some(SCHEDULE_KEY)
    );
    Ok(())
}

/// `cancel` and `unique` find the timers before any worker has run.
async fn check_unique_timers(location: &Location) -> Result {
    let jobs = Jobs::open(&location.backend, "agenda").await?;
    assert!(jobs.cancel::<Remind>("cancelled").await?);
    jobs.push(&remind(6)).unique("replaced").after(CENTURY).await?;
    jobs.push(&remind(7)).ordered_by("ann").await?;
    assert_eq!(counts(&jobs).await, [2, 3, 1]);

    assert_eq!(run_due(&jobs).await?, [(1, true), (2, true), (7, false)]);
    assert_eq!(counts(&jobs).await, [2, 0, 1]);
    Ok(())
}

/// Runs the jobs that are due. Returns the user of each, and whether it knows when it was due.
async fn run_due(jobs: &Jobs) -> Result<Vec<(u64, bool)>> {
    let (sender, mut runs) = mpsc::channel(10);
    let worker = jobs.worker().on(move |job: Remind, delivery: Delivery| {
        sender.try_send((job.user, delivery.due().is_some())).unwrap();
        async { Ok(()) }
    });
    let is_done = until("the due jobs are done", async || counts(jobs).await[1] == 0);
    worker.repeat(schedule(), remind(9)).run_until(is_done).await?;

    Ok(std::iter::from_fn(|| runs.try_recv().ok()).collect())
}

async fn list(jobs: &Jobs, states: &[State]) -> Vec<Status> {
    let mut all = Vec::new();
    for state in states {
        all.extend(jobs.list::<Remind>(*state, 10).await.unwrap());
    }
    all
}

/// Describes a job as 0.2.0 has described its timer.
fn describe(job: &Status) -> String {
    let micros = job
        .due_at
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap()
        .as_micros();
    let key = job.key.as_deref().unwrap_or_default();
    format!("{micros} {key} {}", escaped_json(&parse(job)))
}

fn parse(job: &Status) -> Remind {
    serde_json::from_value(job.payload.clone().unwrap()).unwrap()
}

fn escaped_json(job: &Remind) -> String {
    serde_json::to_vec(job).unwrap().escape_ascii().to_string()
}
