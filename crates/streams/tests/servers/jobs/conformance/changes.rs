//! Cancelling, retrying and discarding a job by its id, and pausing a kind.

use serde_json::json;
use streams::{Options, jobs::State};
use testkit::Failed;

use super::{Calls, quick_retries, slow_retries, status_of, until_state};
use crate::jobs::{HOUR, Other, Running, Site, Task, until};

pub(super) async fn a_job_that_is_cancelled_before_its_start_never_runs(site: Site) -> Result<(), Failed> {
    let push = |number| site.jobs.push(&Task(number));
    let mut ids = vec![push(0).ordered_by("bob").priority(9).await?];
    push(3).ordered_by("bob").priority(9).await?;
    push(1).ordered_by("ann").await?;
    ids.push(push(0).ordered_by("ann").await?);
    push(2).ordered_by("ann").await?;
    ids.push(push(0).fair_by("acme").priority(9).await?);

    // Its first request puts the jobs of each key in line.
    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.jobs, Options::new().parallel(1));
    let running = calls.expect(1).await;
    ids.extend([
        push(0).await?,
        push(0).after(HOUR).await?,
        push(0).unique("eve").await?,
    ]);

    let other = site.other_process().await?;
    for id in ids {
        assert!(other.job::<Task>(id).cancel().await?);
        assert!(!other.job::<Task>(id).cancel().await?);

        let status = status_of(&site, id).await;
        assert_eq!(
            (status.state, status.attempts, status.started_at),
            (State::Cancelled, 0, None)
        );
        assert!(status.ended_at >= Some(status.pushed_at));
    }
    assert_eq!(site.counts().await, [0, 3, 0]);
    assert_eq!(site.jobs.counts::<Task>().await?.running, 1);

    running.succeed();
    let mut numbers = calls.numbers(2).await;
    numbers.sort_unstable();
    assert_eq!(numbers, [2, 3]);
    calls.expect_no_other(&site).await;
    worker.stop().await
}

pub(super) async fn a_cancelled_job_holds_its_key_until_it_has_stopped(site: Site) -> Result<(), Failed> {
    let mut calls = Calls::new();
    let first_worker = calls.start_worker(&site.other_process().await?, Options::new().parallel(2));
    let id = site.jobs.push(&Task(1)).ordered_by("ann").await?;
    let cancelled = calls.expect(1).await;
    site.jobs.push(&Task(2)).await?;
    let bystander = calls.expect(2).await;

    let second_worker = calls.start_worker(&site.other_process().await?, Options::new());
    site.jobs.push(&Task(3)).ordered_by("ann").await?;
    calls.expect_no_other(&site).await;
    assert!(!cancelled.delivery.is_cancelled());

    assert!(site.jobs.job::<Task>(id).cancel().await?);
    assert!(!site.jobs.job::<Task>(id).cancel().await?);
    calls.expect(3).await.succeed();
    assert!(cancelled.is_stopped() && !bystander.delivery.is_cancelled());

    let status = status_of(&site, id).await;
    assert_eq!((status.state, status.attempts), (State::Cancelled, 1));

    bystander.succeed();
    site.until_counts_are([0, 0, 0]).await;
    first_worker.stop().await?;
    second_worker.stop().await
}

pub(super) async fn a_cancelled_job_is_not_retried(site: Site) -> Result<(), Failed> {
    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.jobs, slow_retries(3));

    let running = site.jobs.push(&Task(1)).ordered_by("ann").await?;
    let call = calls.expect(1).await;
    assert!(site.jobs.job::<Task>(running).cancel().await?);
    call.fail("busy");
    until_state(&site, running, State::Cancelled).await;

    let failed = site.jobs.push(&Task(2)).ordered_by("ann").await?;
    site.jobs.push(&Task(3)).ordered_by("ann").await?;
    calls.expect(2).await.fail("busy");
    until_state(&site, failed, State::Waiting).await;
    assert!(site.jobs.job::<Task>(failed).cancel().await?);

    calls.expect(3).await.succeed();
    site.until_counts_are([0, 0, 0]).await;
    worker.stop().await
}

pub(super) async fn retry_gives_a_job_all_its_attempts_behind_its_key(site: Site) -> Result<(), Failed> {
    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.other_process().await?, quick_retries(2));
    let id = site
        .jobs
        .push(&Task(1))
        .unique("ann")
        .header("origin", "shop")
        .await?;
    for _ in 0..2 {
        let call = calls.expect(1).await;
        call.delivery.set_output(&50)?;
        call.fail("busy");
    }
    let dead = until_state(&site, id, State::Dead).await;

    site.jobs.push(&Task(2)).unique("ann").await?;
    let running = calls.expect(2).await;
    site.jobs.push(&Task(3)).unique("ann").await?;
    assert!(site.jobs.job::<Task>(id).retry().await?);
    assert!(!site.jobs.job::<Task>(id).retry().await?);

    let queued = status_of(&site, id).await;
    assert_eq!(
        (queued.state, queued.attempts, queued.due_at),
        (State::Waiting, 0, dead.due_at)
    );
    assert_eq!((queued.error, queued.output, queued.ended_at), (None, None, None));
    assert_eq!(site.counts().await, [0, 3, 0]);

    running.succeed();
    calls.expect(3).await.succeed();
    for attempt in [1, 2] {
        let call = calls.expect(1).await;
        assert_eq!((call.delivery.job_id(), call.delivery.attempt()), (id, attempt));
        assert_eq!(call.delivery.header("origin"), Some(&b"shop"[..]));
        call.fail("busy");
    }
    until_state(&site, id, State::Dead).await;
    worker.stop().await
}

pub(super) async fn retry_and_discard_leave_other_jobs_alone(site: Site) -> Result<(), Failed> {
    let job = |id| site.jobs.job::<Task>(id);
    let push = || site.jobs.push(&Task(1));
    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.jobs, Options::new());

    let done = push().await?;
    calls.next().await.succeed();
    let dead = push().await?;
    calls.next().await.reject("no");
    let running = push().ordered_by("ann").await?;
    let call = calls.next().await;
    let (blocked, scheduled) = (push().ordered_by("ann").await?, push().after(HOUR).await?);
    until_state(&site, done, State::Done).await;
    until_state(&site, dead, State::Dead).await;

    for id in [running, blocked, scheduled] {
        let before = status_of(&site, id).await;
        assert_eq!([job(id).retry().await?, job(id).discard().await?], [false; 2]);
        assert_eq!(status_of(&site, id).await, before);
    }
    assert!(!job(done).retry().await? && !job(done).cancel().await? && !job(dead).cancel().await?);

    // A job that was cancelled before its time is not early when it comes back.
    let before = status_of(&site, scheduled).await;
    assert!(job(scheduled).cancel().await? && job(scheduled).retry().await?);
    assert_eq!(status_of(&site, scheduled).await, before);
    assert_eq!(before.payload, Some(json!(1)));

    assert!(job(blocked).cancel().await?);
    for id in [done, dead, blocked] {
        assert!(job(id).discard().await?);
        assert_eq!(job(id).status().await?, None);
        assert_eq!([job(id).discard().await?, job(id).retry().await?], [false; 2]);
    }
    assert_eq!(site.counts().await, [1, 1, 0]);

    call.succeed();
    calls.expect_no_other(&site).await;
    worker.stop().await
}

pub(super) async fn a_pause_holds_for_all_workers_of_one_kind(site: Site) -> Result<(), Failed> {
    let mut calls = Calls::new();
    let first_worker = calls.start_worker(&site.other_process().await?, Options::new());
    let running = site.jobs.push(&Task(1)).await?;
    let call = calls.next().await;

    site.jobs.pause::<Task>().await?;
    site.jobs.pause::<Task>().await?;
    let paused = [
        site.jobs.push(&Task(2)).await?,
        site.jobs.push(&Task(2)).unique("ann").await?,
    ];
    let second_worker = calls.start_worker(&site.other_process().await?, Options::new());

    // The request that reports this job would also claim the next ones.
    call.succeed();
    until_state(&site, running, State::Done).await;

    site.jobs.push(&Other::<0>(String::new())).await?;
    let other_kind = Running::start(site.jobs.worker().on(async |_: Other<0>, _| Ok(())));
    until("the other kind has run", async || {
        site.jobs.counts::<Other<0>>().await.unwrap().waiting == 0
    })
    .await;
    other_kind.stop().await?;

    for id in paused {
        let status = status_of(&site, id).await;
        assert_eq!((status.state, status.attempts), (State::Waiting, 0));
    }

    site.other_process().await?.resume::<Task>().await?;
    assert_eq!(calls.numbers(2).await, [2, 2]);
    site.jobs.resume::<Task>().await?;
    calls.expect_no_other(&site).await;

    first_worker.stop().await?;
    second_worker.stop().await
}
