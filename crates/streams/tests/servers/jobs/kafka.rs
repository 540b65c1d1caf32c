//! Jobs on Kafka, where a kind is a stream.

use std::future::pending;

use streams::{
    Backoff, DeadLetters, Delivery, Error, ErrorKind, HandlerError, Options, RetryClass,
    jobs::{Schedule, State},
};
use testkit::Failed;

use super::{HOUR, Running, Runs, SECOND, Site, Task, now, until};

pub(super) async fn plain_and_ordered_jobs_work(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    let mut ids = vec![site.jobs.push(&Task(0)).header("origin", "shop").await?];
    let batch = site.jobs.push_all(&[Task(1), Task(2), Task(3)]);
    ids.extend(batch.ordered_by("ann").header("origin", "shop").await?);
    assert_eq!(site.counts().await, [0, 4, 0]);

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    let mut numbers = Vec::new();
    for _ in 0..4 {
        let run = runs.next().await;
        assert_eq!(run.delivery.job_id(), ids[run.number as usize]);
        assert_eq!(run.delivery.header("origin"), Some(&b"shop"[..]));
        assert_eq!(
            run.delivery.set_output(&1).unwrap_err().kind(),
            ErrorKind::Unsupported
        );
        numbers.push(run.number);
    }
    numbers.retain(|number| *number > 0);
    assert_eq!(numbers, [1, 2, 3]);

    site.until_counts_are([0, 0, 0]).await;
    site.jobs.health().await?;
    worker.stop().await
}

pub(super) async fn the_options_of_a_consumer_work(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    site.jobs.push(&Task(7)).await?;

    let dead = streams::open(&site.backend, &format!("{}.rejected", site.name)).await?;
    let stream = site.stream().await?;
    let options = Options::new().dead_letters(dead.clone()).max_in_flight_per_key(2);
    let reject = async |_: Task, _| Err(HandlerError::permanent("no such user"));
    let worker = Running::start(site.jobs.worker().on_with(options, reject));

    let letters = DeadLetters::new(&dead, &stream);
    until("the job is a dead letter", async || {
        letters.list(2, |_| true).await.unwrap().len() == 1
    })
    .await;
    worker.stop().await
}

pub(super) async fn a_job_that_a_quota_denies_is_tried_again_soon(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    site.jobs.push(&Task(7)).await?;

    let deny_once = async |_: Task, delivery: Delivery| match delivery.postponements() {
        0 => Err(Error::transient("the quota is used up")
            .with_class(RetryClass::Limited(720 * HOUR))
            .into()),
        _ => Ok(()),
    };
    let options = Options::new().retry(Backoff::ONCE);
    let worker = Running::start(site.jobs.worker().on_with(options, deny_once));

    site.until_counts_are([0, 0, 0]).await;
    worker.stop().await
}

pub(super) async fn what_needs_a_row_is_unsupported(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    let jobs = &site.jobs;
    let job = jobs.job::<Task>(jobs.push(&Task(0)).await?);
    let scheduler = jobs.worker().repeat(Schedule::every(SECOND), Task(9));

    for (number, refused) in (1..).zip([
        jobs.push(&Task(9)).after(SECOND).await.map(drop),
        jobs.push(&Task(9)).at(now()).await.map(drop),
        jobs.push(&Task(9)).unique("ann").await.map(drop),
        jobs.push(&Task(9)).priority(1).await.map(drop),
        jobs.push(&Task(9)).fair_by("acme").await.map(drop),
        jobs.push_all(&[Task(9), Task(9)]).after(SECOND).await.map(drop),
        jobs.cancel::<Task>("ann").await.map(drop),
        jobs.list::<Task>(State::Dead, 1).await.map(drop),
        jobs.pause::<Task>().await,
        jobs.resume::<Task>().await,
        job.status().await.map(drop),
        job.cancel().await.map(drop),
        job.retry().await.map(drop),
        job.discard().await.map(drop),
        scheduler.run_until(pending::<()>()).await,
    ]) {
        let error = refused.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported, "call {number}");
        assert!(error.to_string().contains("on PostgreSQL or Redis"), "{error}");
    }

    let counts = jobs.counts::<Task>().await?;
    assert_eq!(
        [counts.scheduled, counts.waiting, counts.running, counts.dead],
        [0, 1, 0, 0]
    );
    Ok(())
}
