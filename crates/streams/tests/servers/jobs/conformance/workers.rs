//! How workers share jobs, and what their shutdowns and crashes cost a job.

use futures_util::future::try_join_all;
use streams::{ErrorKind, Options, jobs::State};
use testkit::Failed;

use super::{Calls, one_slot, quick_retries, slow_retries, status_of, tasks, until_state};
use crate::jobs::{HOUR, MILLI, Other, Running, Runs, SECOND, Site, Task, now, until, until_time};

pub(super) async fn any_free_worker_takes_the_next_job(site: Site) -> Result<(), Failed> {
    let mut calls = Calls::new();
    let mut workers = Vec::new();
    for _ in 0..3 {
        workers.push(calls.start_worker(&site.other_process().await?, Options::new().parallel(1)));
    }

    // Two long jobs leave one slot, which has to get all other jobs, whatever their keys are.
    site.jobs.push_all(&tasks([100, 100])).await?;
    let long = [calls.expect(100).await, calls.expect(100).await];
    for number in 0..12 {
        let push = site.jobs.push(&Task(number));
        if number % 2 == 0 {
            push
        } else {
            push.ordered_by(number.to_string())
        }
        .await?;
        calls.expect(number).await.succeed();
    }

    assert!(long.iter().all(|call| !call.delivery.is_cancelled()));
    drop(long);
    try_join_all(workers.into_iter().map(Running::stop)).await?;
    assert_eq!(site.counts().await, [0, 0, 0]);
    Ok(())
}

pub(super) async fn a_stopping_worker_gives_back_what_it_has_not_started(site: Site) -> Result<(), Failed> {
    site.jobs.push_all(&tasks(0..200)).await?;
    let mut calls = Calls::new();
    let options = Options::new().parallel(1).drain(HOUR);
    let Running(stop, stopping) = calls.start_worker(&site.other_process().await?, options);

    // After these quick jobs, the worker has claimed further ones ahead.
    let mut numbers = calls.numbers(50).await;
    let long = calls.next().await;
    numbers.push(long.number);
    drop(stop);

    let successor = calls.start_worker(&site.jobs, Options::new());
    while numbers.len() < 200 {
        let call = calls.next().await;
        assert_eq!(call.delivery.attempt(), 1);
        numbers.push(call.number);
    }
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..200));
    assert!(!stopping.is_finished() && !long.delivery.is_cancelled());

    let id = long.delivery.job_id();
    long.succeed();
    stopping.await??;
    assert_eq!(status_of(&site, id).await.state, State::Done);
    successor.stop().await
}

pub(super) async fn an_interrupted_attempt_is_no_failure(site: Site) -> Result<(), Failed> {
    let id = site.jobs.push(&Task(1)).ordered_by("ann").await?;
    site.jobs.push(&Task(2)).ordered_by("ann").await?;
    let mut calls = Calls::new();

    // The number 2 says that the work may have begun. Further interruptions do not raise it.
    for attempt in [1, 2, 2] {
        let worker = calls.start_worker(&site.jobs, quick_retries(2).drain(MILLI));
        let call = calls.expect(1).await;
        assert_eq!(
            (call.delivery.attempt(), call.delivery.is_last_attempt()),
            (attempt, false)
        );

        worker.stop().await?;
        until("the handler is stopped", async || call.is_stopped()).await;
        assert_eq!(until_state(&site, id, State::Waiting).await.error, None);
    }

    let worker = calls.start_worker(&site.jobs, quick_retries(2));
    for expected in [(2, false), (3, true)] {
        let call = calls.expect(1).await;
        assert_eq!(
            (call.delivery.attempt(), call.delivery.is_last_attempt()),
            expected
        );
        call.fail("busy");
    }
    calls.expect(2).await.succeed();
    site.until_counts_are([0, 0, 1]).await;
    worker.stop().await
}

pub(super) async fn a_timeout_is_a_failure_that_the_handler_can_see(site: Site) -> Result<(), Failed> {
    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.jobs, quick_retries(2).ack_timeout(50 * MILLI));
    let id = site.jobs.push(&Task(1)).await?;

    let (first, second) = (calls.next().await, calls.next().await);
    assert!(first.is_stopped() && second.delivery.is_last_attempt());

    let dead = until_state(&site, id, State::Dead).await;
    assert!(second.is_stopped());
    assert!(
        dead.attempts == 2 && dead.error.as_ref().unwrap().contains("no answer within"),
        "{dead:?}"
    );
    worker.stop().await
}

pub(super) async fn a_job_that_keeps_crashing_is_dead_and_costs_the_next_one_nothing(
    site: Site,
) -> Result<(), Failed> {
    let crashing = site.jobs.push(&Task(1)).priority(9).await?;
    let mut calls = Calls::new();

    for attempt in 1..=3 {
        let worker = calls.start_worker(&site.jobs, slow_retries(3).parallel(1));
        let call = calls.expect(1).await;
        assert_eq!(call.delivery.attempt(), attempt);

        // Even an urgent job comes after one whose worker has crashed.
        if attempt == 1 {
            site.jobs.push(&Task(2)).priority(1).await?;
        }
        crash(&site, worker).await;
        assert!(call.is_stopped());
    }

    let worker = calls.start_worker(&site.jobs, one_slot());
    assert_eq!(calls.expect(2).await.delivery.attempt(), 1);
    let dead = status_of(&site, crashing).await;
    assert_eq!((dead.state, dead.attempts), (State::Dead, 3));
    assert!(
        dead.error.as_ref().unwrap().contains("without an answer"),
        "{dead:?}"
    );
    worker.stop().await
}

/// So a crash makes at most one job dead.
pub(super) async fn last_chances_run_one_at_a_time(site: Site) -> Result<(), Failed> {
    site.jobs.push_all(&tasks(0..3)).await?;
    let mut calls = Calls::new();

    // With a free slot, a request that is still in transit at the crash could claim a last chance, which nobody then runs.
    let worker = calls.start_worker(&site.jobs, slow_retries(2).parallel(3));
    let _together = [calls.next().await, calls.next().await, calls.next().await];
    crash(&site, worker).await;

    let worker = calls.start_worker(&site.jobs, slow_retries(2));
    let culprit = calls.next().await;
    calls.expect_no_other(&site).await;
    crash(&site, worker).await;

    let worker = calls.start_worker(&site.jobs, slow_retries(2));
    for _ in 0..2 {
        let call = calls.next().await;
        assert!(
            call.number != culprit.number && call.delivery.attempt() == 2,
            "{call:?}"
        );
        calls.expect_no_other(&site).await;
    }

    site.until_counts_are([0, 0, 1]).await;
    assert_eq!(
        status_of(&site, culprit.delivery.job_id()).await.state,
        State::Dead
    );
    worker.stop().await
}

pub(super) async fn a_closed_directory_ends_the_worker_with_an_error(site: Site) -> Result<(), Failed> {
    let mut calls = Calls::new();
    let Running(_stop, task) = calls.start_worker(&site.jobs, Options::new());
    calls.expect_no_other(&site).await;

    site.backend.close().await?;
    until("the worker has ended", async || task.is_finished()).await;
    assert_eq!(task.await?.unwrap_err().kind(), ErrorKind::Closed);
    Ok(())
}

/// With the default options, and pushes from a third process. The limit is below the interval of the workers' polls.
pub(super) async fn idle_workers_start_jobs_in_time(site: Site) -> Result<(), Failed> {
    let mut runs = Runs::new();
    let mut workers = Vec::new();
    for _ in 0..2 {
        let slow = async |_: Other<0>, _| {
            tokio::time::sleep(2 * SECOND).await;
            Ok(())
        };
        workers.push(Running::start(runs.worker(&site.other_process().await?).on(slow)));
    }
    site.jobs.push(&Task(0)).await?;
    runs.next().await;

    let mut lateness = Vec::new();
    for (number, delay) in (1..).zip([None, Some(1), Some(150), Some(450), None]) {
        // The workers are asleep by then.
        until_time(now() + 200 * MILLI).await;

        let due = now() + delay.unwrap_or(0) * MILLI;
        let push = site.jobs.push(&Task(number));
        if delay.is_some() { push.at(due) } else { push }.await?;
        lateness.push(
            runs.next()
                .await
                .started_at
                .duration_since(due)
                .unwrap_or_default(),
        );
    }
    assert!(lateness.iter().all(|late| *late < SECOND / 2), "{lateness:?}");

    // Slow jobs of another kind all start at once, because a second round would take too long.
    let start = now();
    try_join_all((0..12).map(|_| site.jobs.push(&Other::<0>(String::new())).into_future())).await?;
    until("the slow jobs are done", async || {
        let counts = site.jobs.counts::<Other<0>>().await.unwrap();
        counts.waiting + counts.running == 0
    })
    .await;
    let elapsed = now().duration_since(start)?;
    assert!(elapsed < 4 * SECOND, "{elapsed:?}");

    try_join_all(workers.into_iter().map(Running::stop)).await?;
    Ok(())
}

/// Drops a worker, and waits until its jobs are free.
async fn crash(site: &Site, Running(_stop, task): Running) {
    task.abort();
    assert!(task.await.unwrap_err().is_cancelled());
    until("no job is running", async || {
        site.jobs.counts::<Task>().await.unwrap().running == 0
    })
    .await;
}
