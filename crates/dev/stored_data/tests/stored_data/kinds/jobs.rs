//! Jobs that are not due yet, the next run of a schedule, and a dead job with the times at which it was due and died.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use streams::{
    __private::list_scheduled,
    DeadLetters, Delivery, HandlerError, Stream,
    jobs::{Job, Jobs, Schedule},
};
use tokio::sync::mpsc;

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{CENTURY, START, until},
};

#[derive(Serialize, Deserialize)]
struct Remind {
    user: u64,
    channels: Vec<String>,
}

impl Job for Remind {
    const KIND: &str = "remind";
}

pub(super) fn kinds() -> Vec<Kind> {
    vec![Kind::new("jobs", "de6869ea", Medium::BACKENDS, check).written_by(write)]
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

async fn write(location: &Location) -> Result {
    let jobs = Jobs::open(&location.backend, "agenda").await?;
    jobs.push(&remind(0)).after(Duration::ZERO).await?;

    let reject = async |_: Remind, _| Err(HandlerError::permanent("no such user"));
    let is_ready = until("the job is dead", async || counts(&jobs).await == [1, 0, 1]);
    jobs.worker()
        .on(reject)
        .repeat(schedule(), remind(9))
        .run_until(is_ready)
        .await?;

    // No worker runs, so the first two stay timers although they are due.
    jobs.push(&remind(1))
        .ordered_by("ann")
        .after(Duration::ZERO)
        .await?;
    jobs.push(&remind(2))
        .ordered_by("ann")
        .after(Duration::ZERO)
        .await?;
    jobs.push(&remind(3)).unique("replaced").after(CENTURY).await?;
    jobs.push(&remind(4)).unique("cancelled").after(CENTURY).await?;
    Ok(jobs.push(&remind(5)).after(CENTURY).await?)
}

async fn check(location: &Location) -> Result {
    let jobs = Jobs::open(&location.backend, "agenda").await?;
    assert_eq!(counts(&jobs).await, [4, 2, 1]);

    let timers = list_scheduled(&location.backend, "agenda.remind", 10)
        .await?
        .unwrap()
        .records;
    let lines: Vec<_> = timers
        .iter()
        .map(|timer| {
            let micros = timer
                .due
                .duration_since(SystemTime::UNIX_EPOCH)
                .unwrap()
                .as_micros();
            let key = timer.record.key().map_or(&[][..], |key| key).escape_ascii();
            format!("{micros} {key} {}", timer.record.payload().escape_ascii())
        })
        .collect();
    location.assert_recorded("jobs", &lines)?;

    let stream = streams::open(&location.backend, "agenda.remind").await?;
    let dead = stream.dead_letters().await?;
    let letters = DeadLetters::new(&dead, &stream);
    let letter = letters.list(1, |_| true).await?.remove(0);
    assert!(letter.time > Some(SystemTime::UNIX_EPOCH + Duration::from_secs(START)));

    assert!(jobs.cancel::<Remind>("cancelled").await?);
    jobs.push(&remind(6)).unique("replaced").after(CENTURY).await?;
    jobs.push(&remind(7)).ordered_by("ann").await?;

    assert_eq!(run_due(&jobs).await?, [(1, true), (2, true), (7, true)]);
    // The schedule has recognized its stored run.
    assert_eq!(counts(&jobs).await, [3, 0, 1]);

    assert_eq!(letters.redrive(|_| true).await?.back, 1);
    assert_eq!(run_due(&jobs).await?, [(0, true)]);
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
