//! Which job starts next: priorities, tenants and retries.

use futures_util::future::try_join_all;
use streams::{Options, jobs::State};
use testkit::Failed;

use super::{Calls, one_slot, slow_retries, tasks};
use crate::jobs::{Running, Runs, Site, Task, until};

/// The number of each job is its priority.
pub(super) async fn priorities_are_strict(site: Site) -> Result<(), Failed> {
    for priority in [9, 3, 5, 1, 7, 2, 8, 4, 6] {
        let push = || site.jobs.push(&Task(priority.into())).priority(priority);
        push().await?;
        push().fair_by("acme").await?;
        push().ordered_by(priority.to_string()).await?;
    }
    site.jobs.push(&Task(5)).await?;

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker_with(&site.jobs, Options::new().parallel(1)));
    let numbers = runs.numbers(28).await;
    assert!(numbers.is_sorted(), "{numbers:?}");
    worker.stop().await
}

pub(super) async fn an_urgent_job_overtakes_a_backlog_but_not_its_key(site: Site) -> Result<(), Failed> {
    let mut calls = Calls::new();
    site.jobs.push_all(&tasks(0..5)).await?;
    let worker = calls.start_worker(&site.other_process().await?, one_slot());
    let first = calls.expect(0).await;

    site.jobs.push(&Task(10)).ordered_by("ann").priority(9).await?;
    site.jobs.push(&Task(11)).ordered_by("ann").priority(1).await?;
    site.jobs.push(&Task(20)).priority(4).await?;
    first.succeed();

    assert_eq!(calls.numbers(7).await, [20, 1, 2, 3, 4, 10, 11]);
    worker.stop().await
}

pub(super) async fn a_job_behind_the_backlog_of_another_tenant_starts_with_the_next_slots(
    site: Site,
) -> Result<(), Failed> {
    let mut calls = Calls::new();
    site.jobs.push_all(&tasks(1..=2_000)).fair_by("large").await?;
    let worker = calls.start_worker(&site.other_process().await?, one_slot().parallel(2));
    let running = [calls.next().await, calls.next().await];

    site.jobs.push(&Task(0)).fair_by("small").await?;
    drop(running);

    // The worker may still have been sorting the backlog when it filled its slots again.
    let numbers = calls.numbers(6).await;
    assert!(numbers.contains(&0), "{numbers:?}");
    drop(calls);
    worker.stop().await
}

/// The hundreds of a number tell the tenant.
pub(super) async fn tenants_take_turns_and_jobs_without_one_get_every_second_start(
    site: Site,
) -> Result<(), Failed> {
    for (first, tenant) in [(100, "a"), (200, "b"), (300, "c")] {
        site.jobs
            .push_all(&tasks(first..first + 40))
            .fair_by(tenant)
            .await?;
    }
    site.jobs.push_all(&tasks(0..100)).await?;

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker_with(&site.jobs, one_slot()));
    let numbers = runs.numbers(120).await;

    // A job that is claimed ahead and given back can shift the turns a little.
    for (tenant, share) in (0..).zip([60, 20, 20, 20]) {
        let own: Vec<_> = numbers.iter().filter(|number| *number / 100 == tenant).collect();
        assert!(
            own.len().abs_diff(share) <= share / 5 && own.is_sorted(),
            "{numbers:?}"
        );
    }
    worker.stop().await
}

pub(super) async fn retries_do_not_hold_up_new_jobs(site: Site) -> Result<(), Failed> {
    let jobs = &site.jobs;
    let mut ids = jobs.push_all(&tasks(100..150)).await?;
    ids.extend(jobs.push_all(&tasks(150..200)).fair_by("acme").await?);

    let failing = jobs
        .worker()
        .on_with(slow_retries(2), async |_: Task, _| Err("down".into()));
    let failing = Running::start(failing);
    until("all jobs have failed", async || {
        let waiting = jobs.list::<Task>(State::Waiting, 100).await.unwrap();
        waiting.iter().filter(|job| job.error.is_some()).count() == 100
    })
    .await;
    failing.stop().await?;

    try_join_all(ids.iter().map(|id| jobs.job::<Task>(*id).retry())).await?;
    jobs.push_all(&tasks(0..50)).await?;
    jobs.push(&Task(50)).fair_by("acme").await?;

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker_with(jobs, one_slot()));
    let numbers = runs.numbers(12).await;

    // Nor do the new jobs hold up the retries.
    for group in [0..50, 50..51, 100..150, 150..200] {
        assert!(numbers.iter().any(|number| group.contains(number)), "{numbers:?}");
    }
    worker.stop().await
}
