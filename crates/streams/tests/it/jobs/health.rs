//! When the health check of jobs fails, and when it must not.

use std::{future::pending, time::Duration};

use streams::{Backoff, ErrorKind, Options, jobs::Jobs};
use tokio::time::Instant;

use super::{HOUR, MINUTE, SECOND, WEEK, Work, open, worker};
use crate::link::pass;

#[tokio::test(start_paused = true)]
async fn a_job_is_overdue_after_a_minute_without_workers() {
    let (_, jobs) = open().await;
    jobs.health().await.unwrap();
    jobs.push(&Work(0)).after(WEEK).await.unwrap();
    jobs.push(&Work(0)).after(2 * WEEK).await.unwrap();
    pass(WEEK - SECOND).await;
    stays_healthy(&jobs, MINUTE).await;

    pass(SECOND).await;
    assert_overdue(&jobs, 60).await;

    worker(&jobs, Options::new())
        .0
        .run_until(pass(HOUR))
        .await
        .unwrap();
    jobs.health().await.unwrap();
}

/// After a crash, a worker gives only one job at a time its last chance.
#[tokio::test(start_paused = true)]
async fn a_job_is_overdue_after_a_minute_beside_a_free_slot() {
    let (_, jobs) = open().await;
    jobs.push_all(&[Work(240), Work(240)]).await.unwrap();
    let start_worker = || {
        let (worker, _) = worker(&jobs, Options::new().retry(Backoff::times(2)));
        tokio::spawn(worker.run_until(pending::<()>()))
    };

    let crashing = start_worker();
    pass(SECOND).await;
    crashing.abort();
    pass(SECOND).await;

    start_worker();
    stays_healthy(&jobs, 58 * SECOND).await;
    pass(2 * SECOND).await;
    assert_overdue(&jobs, 60).await;
}

#[tokio::test(start_paused = true)]
async fn a_backlog_is_healthy_while_all_slots_are_busy_or_it_waits_for_its_key() {
    for is_ordered in [false, true] {
        let (backend, jobs) = open().await;
        let producer = Jobs::open(&backend, "shop").await.unwrap();
        let push = producer.push_all(&[Work(240), Work(240), Work(240)]);
        if is_ordered { push.ordered_by("ann") } else { push }
            .await
            .unwrap();

        let (worker, done) = worker(&jobs, Options::new().parallel(if is_ordered { 16 } else { 1 }));
        tokio::spawn(worker.run_until(pending::<()>()));
        tokio::join!(
            stays_healthy(&jobs, 13 * MINUTE),
            stays_healthy(&producer, 13 * MINUTE)
        );
        assert_eq!(done.len(), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn an_old_backlog_is_healthy_during_a_short_gap_between_workers() {
    let (_, jobs) = open().await;
    jobs.push_all(&Vec::from_iter((0..100).map(|_| Work(100))))
        .await
        .unwrap();

    for gap in [50 * SECOND, 59 * SECOND] {
        let (worker, _done) = worker(&jobs, Options::new().parallel(1));
        worker.run_until(stays_healthy(&jobs, 10 * MINUTE)).await.unwrap();
        stays_healthy(&jobs, gap).await;
    }

    pass(SECOND).await;
    assert_overdue(&jobs, 60).await;
}

#[tokio::test(start_paused = true)]
async fn a_paused_kind_is_healthy_and_gets_a_minute_after_its_pause() {
    for has_worker in [false, true] {
        let (_, jobs) = open().await;
        jobs.pause::<Work>().await.unwrap();
        jobs.push(&Work(0)).await.unwrap();

        let (worker, done) = worker(&jobs, Options::new());
        if has_worker {
            tokio::spawn(worker.run_until(pending::<()>()));
        }
        stays_healthy(&jobs, 5 * MINUTE).await;
        assert!(done.is_empty());

        // A worker cannot have heard of this yet.
        jobs.resume::<Work>().await.unwrap();
        jobs.health().await.unwrap();

        stays_healthy(&jobs, 59 * SECOND).await;
        pass(SECOND).await;
        assert_eq!(jobs.health().await.is_ok(), has_worker);
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_that_keep_failing_fail_the_health_check_but_a_long_job_or_a_shutdown_does_not() {
    let (_, jobs) = open().await;
    jobs.push(&Work(0)).await.unwrap();

    let failing = jobs.worker().on(async |_: Work, _| Err("down".into()));
    let check = async {
        // The check fails with the first attempt after 30 s. With jitter, that can come after more than a minute.
        pass(90 * SECOND).await;
        assert_eq!(jobs.health().await.unwrap_err().kind(), ErrorKind::Unavailable);
    };
    failing.run_until(check).await.unwrap();
    jobs.health().await.unwrap();

    // The stop comes during the long job, which then uses up the drain.
    let (_, jobs) = open().await;
    jobs.push(&Work(240)).await.unwrap();
    let running = tokio::spawn(worker(&jobs, Options::new()).0.run_until(pass(2 * MINUTE)));
    while !running.is_finished() {
        jobs.health().await.unwrap();
        pass(SECOND).await;
    }
}

/// Checks the health after each second.
async fn stays_healthy(jobs: &Jobs, time: Duration) {
    let start = Instant::now();
    while start.elapsed() < time {
        pass(SECOND).await;
        let health = jobs.health().await;
        assert!(health.is_ok(), "after {:?}: {health:?}", start.elapsed());
    }
}

async fn assert_overdue(jobs: &Jobs, seconds: u32) {
    let error = jobs.health().await.unwrap_err();
    let text = format!("shop.work has been due for {seconds} s");
    assert!(
        error.kind() == ErrorKind::Unavailable && error.to_string().contains(&text),
        "{error}"
    );
}
