//! Repeated jobs. Their handler is mostly in another worker than their schedule, so that a case can stop one of the two.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use futures_util::future::try_join_all;
use streams::{Options, jobs::Schedule};
use testkit::Failed;

use super::Calls;
use crate::jobs::{HOUR, Run, Running, Runs, Site, Task, now, until_time};

const PERIOD: Duration = Duration::from_millis(100);

pub(super) async fn a_schedule_fires_once_for_all_workers(site: Site) -> Result<(), Failed> {
    let mut runs = Runs::new();
    let mut workers = Vec::new();
    // The last process has an older schedule, whose times are among those of the others.
    for period in [PERIOD, PERIOD, 2 * PERIOD] {
        let (worker, schedule) = (runs.worker(&site.other_process().await?), Schedule::every(period));
        workers.push(Running::start(
            worker.repeat(schedule.clone(), Task(1)).repeat(schedule, Task(2)),
        ));
    }

    let mut seen = BTreeSet::new();
    while [1, 2]
        .iter()
        .any(|job| seen.iter().filter(|(number, _)| number == job).count() < 12)
    {
        let run = runs.next().await;
        let since_1970 = due(&run).duration_since(SystemTime::UNIX_EPOCH)?;
        assert_eq!(since_1970.as_millis() % PERIOD.as_millis(), 0);
        assert!(due(&run) <= run.started_at, "early: {run:?}");
        assert!(seen.insert((run.number, since_1970)), "twice: {run:?}");
    }

    try_join_all(workers.into_iter().map(Running::stop)).await?;
    Ok(())
}

pub(super) async fn a_schedule_rests_without_its_workers_and_then_makes_up_one_run(
    site: Site,
) -> Result<(), Failed> {
    let mut runs = Runs::new();
    let handler = Running::start(runs.worker(&site.jobs));
    let stopped_at = run_and_stop(&site, &mut runs).await?;

    let restarted_at = now();
    let scheduler = Running::start(site.jobs.worker().repeat(Schedule::every(PERIOD), Task(1)));
    assert!(due(&runs.next().await) <= stopped_at + PERIOD);
    assert!(due(&runs.next().await) > restarted_at - PERIOD);

    scheduler.stop().await?;
    handler.stop().await
}

pub(super) async fn at_most_one_run_waits(site: Site) -> Result<(), Failed> {
    let stays_at = async |waiting| {
        site.until_counts_are([0, waiting, 0]).await;
        until_time(now() + 5 * PERIOD).await;
        assert_eq!(site.counts().await, [0, waiting, 0]);
    };
    let scheduler = Running::start(site.jobs.worker().repeat(Schedule::every(PERIOD), Task(1)));
    stays_at(1).await;

    // Beside a run that takes long, one more waits, although slots are free.
    let mut calls = Calls::new();
    let handler = calls.start_worker(&site.other_process().await?, Options::new());
    let long = calls.next().await;
    stays_at(2).await;
    calls.expect_no_other(&site).await;

    scheduler.stop().await?;
    let first_due = long.delivery.due();
    long.succeed();
    assert!(calls.expect(1).await.delivery.due() > first_due);
    drop(calls);
    handler.stop().await
}

pub(super) async fn a_changed_job_is_a_new_schedule(site: Site) -> Result<(), Failed> {
    let mut runs = Runs::new();
    let handler = Running::start(runs.worker(&site.jobs));
    run_and_stop(&site, &mut runs).await?;

    let restarted_at = now();
    let scheduler = Running::start(site.jobs.worker().repeat(Schedule::every(PERIOD), Task(2)));
    for _ in 0..3 {
        let run = runs.next().await;
        assert!(run.number == 2 && due(&run) > restarted_at - PERIOD, "{run:?}");
    }

    scheduler.stop().await?;
    handler.stop().await
}

pub(super) async fn a_changed_time_makes_nothing_up(site: Site) -> Result<(), Failed> {
    let (often, rarely) = (|| Schedule::every(PERIOD), || Schedule::every(1_000_000 * HOUR));
    let mut runs = Runs::new();
    let handler = Running::start(runs.worker(&site.jobs));

    // The runs of the other job show that the worker has declared its schedules.
    run_and_stop(&site, &mut runs).await?;
    let scheduler = Running::start(
        site.jobs
            .worker()
            .repeat(rarely(), Task(1))
            .repeat(often(), Task(2))
            .repeat(rarely(), Task(3)),
    );
    assert_eq!(runs.numbers(3).await, [2; 3]);
    scheduler.stop().await?;
    until_time(now() + 5 * PERIOD).await;
    site.until_counts_are([0, 0, 0]).await;
    runs.drain();

    let restarted_at = now();
    let scheduler = Running::start(site.jobs.worker().repeat(often(), Task(3)));
    let run = runs.next().await;
    assert!(run.number == 3 && due(&run) > restarted_at - PERIOD, "{run:?}");

    scheduler.stop().await?;
    handler.stop().await
}

/// Repeats the job 1 until it has run, and then lets several of its times pass, at which it must not run. Returns the time
/// at which its schedule was gone.
async fn run_and_stop(site: &Site, runs: &mut Runs) -> Result<SystemTime, Failed> {
    let scheduler = site.other_process().await?.worker();
    let scheduler = Running::start(scheduler.repeat(Schedule::every(PERIOD), Task(1)));
    runs.next().await;
    scheduler.stop().await?;

    let stopped_at = now();
    until_time(stopped_at + 6 * PERIOD).await;
    site.until_counts_are([0, 0, 0]).await;
    assert!(runs.drain().iter().all(|run| due(run) <= stopped_at));
    Ok(stopped_at)
}

fn due(run: &Run) -> SystemTime {
    run.delivery.due().unwrap()
}
