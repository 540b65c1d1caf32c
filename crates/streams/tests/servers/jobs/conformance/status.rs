//! What a status, a list and the counts say about jobs.

use serde_json::json;
use streams::{
    Error, HandlerError, Options, RetryClass,
    jobs::{JobId, State},
};
use testkit::Failed;

use super::{Calls, quick_retries, slow_retries, status_of, tasks, until_state};
use crate::jobs::{DEADLINE, HOUR, Other, SECOND, Site, Task, now, until};

pub(super) async fn the_status_follows_a_job_until_it_is_done(site: Site) -> Result<(), Failed> {
    let push = site.jobs.push(&Task(7)).priority(2).fair_by("acme");
    let id = push.ordered_by("ann").await?;

    let new = status_of(&site, id).await;
    assert_eq!(
        (new.id, new.state, new.attempts, new.priority),
        (id, State::Waiting, 0, 2)
    );
    assert_eq!(
        (new.key.as_deref(), new.tenant.as_deref()),
        (Some("ann"), Some("acme"))
    );
    assert_eq!((new.payload, new.error, new.output), (Some(json!(7)), None, None));
    assert_eq!(
        (new.due_at, new.started_at, new.ended_at),
        (new.pushed_at, None, None)
    );
    assert!(now().duration_since(new.pushed_at)? < DEADLINE);

    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.other_process().await?, slow_retries(2));
    let first = calls.next().await;
    let running = status_of(&site, id).await;
    assert_eq!(
        (running.state, running.attempts, running.ended_at),
        (State::Running, 1, None)
    );
    assert!(running.started_at >= Some(new.pushed_at));

    for pages in [1, 2] {
        first.delivery.set_output(&json!({ "pages": pages }))?;
        until("the progress is stored", async || {
            status_of(&site, id).await.output == Some(json!({ "pages": pages }))
        })
        .await;
    }

    first.fail("busy");
    let failed = until_state(&site, id, State::Waiting).await;
    assert_eq!((failed.attempts, failed.error.as_deref()), (1, Some("busy")));
    assert_eq!(
        (failed.output, failed.ended_at),
        (Some(json!({ "pages": 2 })), None)
    );
    assert!(failed.due_at >= new.pushed_at + HOUR);
    assert_eq!(site.counts().await, [0, 1, 0]);

    assert!(site.jobs.job::<Task>(id).retry().await?);
    let second = calls.next().await;
    assert_eq!(status_of(&site, id).await.output, Some(json!({ "pages": 2 })));
    second.delivery.set_output("report.pdf")?;
    second.succeed();

    let done = until_state(&site, id, State::Done).await;
    assert_eq!(
        (done.attempts, done.error, done.output),
        (2, None, Some(json!("report.pdf")))
    );
    assert_eq!(
        (done.pushed_at, done.key, done.tenant),
        (new.pushed_at, new.key, new.tenant)
    );
    assert!(running.started_at < done.started_at && done.started_at <= done.ended_at);

    let is_on_disk = site.url != "memory:" && !site.url.contains("://");
    let keeps_payload = is_on_disk || site.url.starts_with("postgres");
    assert_eq!(done.payload, keeps_payload.then(|| json!(7)));
    worker.stop().await
}

pub(super) async fn a_dead_job_keeps_its_error_and_its_payload(site: Site) -> Result<(), Failed> {
    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.jobs, quick_retries(3));

    let exhausted = site.jobs.push(&Task(1)).await?;
    for attempt in 1..=3 {
        let call = calls.expect(1).await;
        assert_eq!(
            (call.delivery.attempt(), call.delivery.is_last_attempt()),
            (attempt, attempt == 3)
        );
        call.fail(&format!("failure {attempt}"));
    }
    let rejected = site.jobs.push(&Task(2)).await?;
    calls.expect(2).await.reject("no such user");

    for (id, number, attempts, error) in [(exhausted, 1, 3, "failure 3"), (rejected, 2, 1, "no such user")] {
        let dead = until_state(&site, id, State::Dead).await;
        assert_eq!((dead.attempts, dead.error.as_deref()), (attempts, Some(error)));
        assert_eq!(
            (dead.payload, dead.priority, dead.key, dead.tenant),
            (Some(json!(number)), 5, None, None)
        );
        assert!(Some(dead.pushed_at) <= dead.started_at && dead.started_at <= dead.ended_at);
    }

    calls.expect_no_other(&site).await;
    assert_eq!(site.counts().await, [0, 0, 2]);
    worker.stop().await
}

pub(super) async fn a_postponed_job_uses_no_attempt(site: Site) -> Result<(), Failed> {
    let id = site.jobs.push(&Task(1)).await?;
    let mut calls = Calls::new();

    for postponements in 0..3 {
        let worker = calls.start_worker(&site.other_process().await?, quick_retries(1));
        let call = calls.next().await;
        assert_eq!(
            (call.delivery.attempt(), call.delivery.postponements()),
            (1, postponements)
        );
        call.end_with(HandlerError::transient("too many requests").with_retry_after(HOUR));
        worker.stop().await?;

        let status = status_of(&site, id).await;
        assert_eq!((status.state, status.attempts), (State::Waiting, 0));
        assert!(status.due_at >= status.pushed_at + HOUR);
        assert!(site.jobs.job::<Task>(id).retry().await?);
    }
    Ok(())
}

pub(super) async fn a_job_that_a_quota_denies_waits_briefly_at_first_and_never_long(
    site: Site,
) -> Result<(), Failed> {
    let id = site.jobs.push(&Task(1)).await?;
    let mut calls = Calls::new();
    let denial = || Error::transient("the quota is used up").with_class(RetryClass::Limited(720 * HOUR));

    // A refund or a larger plan would let this second call succeed.
    let worker = calls.start_worker(&site.jobs, quick_retries(1));
    calls.next().await.end_with(denial().into());
    calls.next().await.end_with(denial().into());
    worker.stop().await?;
    site.jobs.job::<Task>(id).retry().await?;

    // The pauses go on growing in other workers.
    for seconds in [4, 8, 16, 32, 64, 128, 256, 512, 900, 900] {
        let worker = calls.start_worker(&site.other_process().await?, quick_retries(1).drain(HOUR));
        let call = calls.next().await;
        assert_eq!(call.delivery.attempt(), 1);

        let denied_at = status_of(&site, id).await.started_at.unwrap();
        call.end_with(denial().into());
        worker.stop().await?;

        let pause = status_of(&site, id).await.due_at.duration_since(denied_at)?;
        let expected = seconds * SECOND;
        assert!(
            (expected..expected + DEADLINE).contains(&pause),
            "{pause:?} instead of {seconds} s"
        );
        site.jobs.job::<Task>(id).retry().await?;
    }
    Ok(())
}

pub(super) async fn an_id_belongs_to_one_kind(site: Site) -> Result<(), Failed> {
    let id = site.jobs.push(&Task(1)).await?;
    let elsewhere = Site::open(&site.url).await?;

    let unknown = [0, -1, i64::MAX, i64::MIN].map(|id| site.jobs.job::<Task>(id.into()));
    let foreign = [site.jobs.job::<Other<0>>(id), elsewhere.jobs.job::<Task>(id)];
    for job in unknown.into_iter().chain(foreign) {
        assert_eq!(job.status().await?, None);
        assert_eq!(
            [job.cancel().await?, job.retry().await?, job.discard().await?],
            [false; 3]
        );
    }

    assert_eq!(status_of(&site, id).await.state, State::Waiting);
    Ok(())
}

pub(super) async fn unfinished_jobs_are_listed_in_their_order_and_counted(site: Site) -> Result<(), Failed> {
    let push = || site.jobs.push(&Task(0));
    let running = [push().ordered_by("ann").await?, push().await?];
    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.other_process().await?, Options::new().parallel(2));
    let held = [calls.next().await, calls.next().await];

    let in_3_hours = push().after(3 * HOUR).priority(1).await?;
    let in_1_hour = push().after(HOUR).unique("bob").await?;
    let in_2_hours = push().after(2 * HOUR).priority(9).await?;
    let last = push().priority(9).await?;
    let blocked = push().ordered_by("ann").await?;
    let of_tenant = push().fair_by("acme").await?;
    let plain = push().await?;
    let first = push().priority(1).fair_by("acme").await?;

    for (state, ids) in [
        (State::Scheduled, &[in_1_hour, in_2_hours, in_3_hours][..]),
        (State::Waiting, &[first, blocked, of_tenant, plain, last]),
        (State::Running, &running),
        (State::Done, &[]),
    ] {
        assert_eq!(list(&site, state, usize::MAX).await, ids, "{state}");
        assert_eq!(list(&site, state, 0).await, []);
    }
    assert_eq!(list(&site, State::Scheduled, 2).await, [in_1_hour, in_2_hours]);

    let scheduled = status_of(&site, in_1_hour).await;
    assert_eq!(
        (scheduled.state, scheduled.due_at),
        (State::Scheduled, scheduled.pushed_at + HOUR)
    );

    let counts = site.jobs.counts::<Task>().await?;
    assert_eq!(
        [counts.scheduled, counts.waiting, counts.running, counts.dead],
        [3, 7, 2, 0]
    );

    drop((held, calls));
    site.until_counts_are([3, 0, 0]).await;
    assert_eq!(site.jobs.counts::<Task>().await?.running, 0);
    worker.stop().await
}

pub(super) async fn ended_jobs_are_listed_with_the_latest_first(site: Site) -> Result<(), Failed> {
    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.jobs, Options::new());

    for state in [State::Done, State::Dead, State::Cancelled] {
        let delay = if state == State::Cancelled {
            HOUR
        } else {
            Default::default()
        };
        let ids = site.jobs.push_all(&tasks(0..3)).after(delay).await?;
        let mut held = [None, None, None];
        while state != State::Cancelled && held.iter().any(Option::is_none) {
            let call = calls.next().await;
            let index = call.number as usize;
            held[index] = Some(call);
        }

        for index in [1, 2, 0] {
            match held[index].take() {
                Some(call) if state == State::Done => call.succeed(),
                Some(call) => call.reject("no"),
                None => assert!(site.jobs.job::<Task>(ids[index]).cancel().await?),
            }
            until_state(&site, ids[index], state).await;
        }
        assert_eq!(list(&site, state, 10).await, [ids[0], ids[2], ids[1]], "{state}");
        assert_eq!(list(&site, state, 2).await, [ids[0], ids[2]], "{state}");
    }
    worker.stop().await
}

async fn list(site: &Site, state: State, limit: usize) -> Vec<JobId> {
    let jobs = site.jobs.list::<Task>(state, limit).await.unwrap();
    assert!(jobs.iter().all(|job| job.state == state), "{jobs:?}");
    jobs.iter().map(|job| job.id).collect()
}
