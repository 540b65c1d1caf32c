//! Unique and ordered jobs.

use std::time::Duration;

use futures_util::future::try_join_all;
use streams::{Options, jobs::State};
use testkit::Failed;

use super::{Calls, one_slot, slow_retries, status_of, tasks, until_state};
use crate::jobs::{HOUR, MILLI, Other, Running, Runs, SECOND, Site, Task, now, until_time};

pub(super) async fn a_unique_job_is_replaced_and_cancelled_while_it_is_pending(
    site: Site,
) -> Result<(), Failed> {
    let (jobs, other) = (&site.jobs, site.other_process().await?);
    let replaced = jobs.push(&Task(1)).unique("sooner").after(HOUR).await?;
    let successor = other.push(&Task(2)).unique("sooner").await?;
    jobs.push(&Task(3)).unique("later").after(HOUR).await?;
    other.push(&Task(4)).unique("later").after(2 * HOUR).await?;
    jobs.push(&Task(5)).unique("cancelled").await?;

    // Neither another kind nor an ordered job is affected.
    jobs.push(&Other::<0>(String::new()))
        .unique("later")
        .after(HOUR)
        .await?;
    jobs.push(&Task(6)).ordered_by("cancelled").after(HOUR).await?;

    assert!(other.cancel::<Task>("cancelled").await?);
    assert!(!jobs.cancel::<Task>("cancelled").await?);
    assert!(jobs.cancel::<Other<0>>("later").await?);
    assert_eq!(site.counts().await, [2, 1, 0]);

    let status = status_of(&site, replaced).await;
    assert_eq!((status.state, status.payload), (State::Cancelled, None));
    assert_eq!(status.error, Some(format!("replaced by {successor}")));
    assert!(!jobs.job::<Task>(replaced).retry().await?);

    let mut calls = Calls::new();
    let worker = calls.start_worker(jobs, Options::new());
    let call = calls.expect(2).await;
    assert_eq!(call.delivery.key().unwrap(), "sooner");
    assert!(!jobs.cancel::<Task>("sooner").await?);
    call.succeed();

    calls.expect_no_other(&site).await;
    site.until_counts_are([2, 0, 0]).await;
    worker.stop().await
}

pub(super) async fn a_unique_job_waits_for_one_that_runs_and_replaces_one_that_is_blocked(
    site: Site,
) -> Result<(), Failed> {
    let push = |number| site.jobs.push(&Task(number)).unique("page-7");
    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.jobs, Options::new());

    push(1).await?;
    let running = calls.expect(1).await;
    let blocked = push(2).await?;
    calls.expect_no_other(&site).await;

    push(3).await?;
    assert_eq!(status_of(&site, blocked).await.state, State::Cancelled);
    calls.expect_no_other(&site).await;
    assert!(!running.delivery.is_cancelled());

    running.succeed();
    let running = calls.expect(3).await;

    // The key cancels only the job that has not started.
    push(4).await?;
    assert!(site.jobs.cancel::<Task>("page-7").await?);
    let id = running.delivery.job_id();
    running.succeed();
    until_state(&site, id, State::Done).await;

    calls.expect_no_other(&site).await;
    worker.stop().await
}

pub(super) async fn a_unique_job_that_only_waits_for_a_slot_is_not_replaced_but_can_be_cancelled(
    site: Site,
) -> Result<(), Failed> {
    let push = |number, key| site.jobs.push(&Task(number)).unique(key);
    push(1, "kept").await?;
    push(9, "cancelled").await?;
    site.jobs.push(&Task(0)).priority(1).await?;

    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.jobs, one_slot());
    let running = calls.expect(0).await;
    push(2, "kept").await?;
    push(9, "cancelled").await?;
    assert_eq!(site.counts().await, [0, 5, 0]);

    assert!(site.jobs.cancel::<Task>("cancelled").await?);
    assert_eq!(site.counts().await, [0, 3, 0]);

    running.succeed();
    assert_eq!(calls.numbers(2).await, [1, 2]);
    calls.expect_no_other(&site).await;
    worker.stop().await
}

pub(super) async fn a_unique_job_that_waits_for_a_retry_is_neither_replaced_nor_cancelled(
    site: Site,
) -> Result<(), Failed> {
    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.jobs, slow_retries(2));
    let failed = site.jobs.push(&Task(1)).unique("ann").await?;
    calls.expect(1).await.fail("busy");
    until_state(&site, failed, State::Waiting).await;

    assert!(!site.jobs.cancel::<Task>("ann").await?);
    site.jobs.push(&Task(2)).unique("ann").await?;
    calls.expect_no_other(&site).await;

    assert!(site.jobs.job::<Task>(failed).retry().await?);
    assert_eq!(calls.numbers(2).await, [1, 2]);
    worker.stop().await
}

pub(super) async fn a_unique_job_is_either_cancelled_or_run_once(site: Site) -> Result<(), Failed> {
    let mut runs = Runs::new();
    let mut workers = Vec::new();
    for _ in 0..3 {
        workers.push(Running::start(runs.worker(&site.other_process().await?)));
    }

    // Each cancellation comes at about the time at which a worker claims its job.
    let race = async |user: u64| {
        let mut expected = Vec::new();
        for number in (0..20).map(|round| user * 20 + round) {
            let (key, due) = (format!("job-{number}"), now() + 20 * MILLI);
            site.jobs.push(&Task(number)).unique(&key).at(due).await?;
            until_time(due + Duration::from_millis(number % 7 * 10) - 30 * MILLI).await;
            if !site.jobs.cancel::<Task>(&key).await? {
                expected.push(number);
            }
        }
        Ok::<_, streams::Error>(expected)
    };
    let expected = try_join_all((0..16).map(race)).await?.concat();

    site.until_counts_are([0, 0, 0]).await;
    try_join_all(workers.into_iter().map(Running::stop)).await?;
    let mut numbers = runs.numbers(expected.len()).await;
    numbers.sort_unstable();
    assert_eq!(numbers, expected);
    assert!(runs.drain().is_empty());
    Ok(())
}

pub(super) async fn ordered_jobs_run_in_the_order_in_which_they_are_due(site: Site) -> Result<(), Failed> {
    let push = |number| site.jobs.push(&Task(number)).ordered_by("ann");
    push(0).await?;

    // Jobs with the same time keep the order of their pushes.
    let time = now() + SECOND;
    push(10).at(time + SECOND).await?;
    for number in 1..10 {
        push(number).at(time).await?;
    }
    let were_in_time = now() < time + SECOND;

    // No worker has put those that are due in line, and the next jobs must not overtake them.
    site.until_counts_are([0, 11, 0]).await;
    push(11).await?;
    push(12).await?;

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    let mut numbers = runs.numbers(13).await;
    // If the machine has stalled between the pushes, some were due only after the job 10.
    if !were_in_time {
        numbers.retain(|number| *number != 10);
        numbers.insert(10, 10);
    }
    assert_eq!(numbers, Vec::from_iter(0..13));
    worker.stop().await
}

pub(super) async fn a_retry_holds_up_its_key_and_a_dead_job_does_not(site: Site) -> Result<(), Failed> {
    let ids = site.jobs.push_all(&tasks(0..4)).ordered_by("ann").await?;
    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.jobs, slow_retries(2));

    for (number, last_state) in [(0, State::Done), (1, State::Dead)] {
        let id = ids[number as usize];
        calls.expect(number).await.fail("busy");
        until_state(&site, id, State::Waiting).await;
        calls.expect_no_other(&site).await;

        assert!(site.jobs.job::<Task>(id).retry().await?);
        match calls.expect(number).await {
            call if last_state == State::Done => call.succeed(),
            call => call.fail("busy"),
        }
        until_state(&site, id, last_state).await;
    }

    calls.expect(2).await.reject("no");
    calls.expect(3).await.succeed();
    site.until_counts_are([0, 0, 2]).await;
    worker.stop().await
}
