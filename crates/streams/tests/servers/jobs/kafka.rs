//! Jobs on Kafka, which has no timers.

use streams::{ErrorKind, jobs::Schedule};
use testkit::Failed;

use super::{Running, Runs, SECOND, Site, Task, now};

pub(super) async fn only_plain_and_ordered_jobs_work(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    let jobs = &site.jobs;
    let scheduler = jobs.worker().repeat(Schedule::every(SECOND), Task(9));

    for refused in [
        jobs.push(&Task(9)).after(SECOND).await,
        jobs.push(&Task(9)).at(now()).await,
        jobs.push(&Task(9)).unique("ann").await,
        jobs.cancel::<Task>("ann").await.map(drop),
        scheduler.run_until(std::future::pending::<()>()).await,
    ] {
        let error = refused.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        assert!(error.to_string().contains("on PostgreSQL or Redis"), "{error}");
    }

    jobs.push(&Task(0)).await?;
    for number in 1..4 {
        jobs.push(&Task(number)).ordered_by("ann").await?;
    }
    assert_eq!(site.counts().await, [0, 4, 0]);

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(jobs));
    let mut numbers = runs.numbers(4).await;
    numbers.retain(|number| *number > 0);
    assert_eq!(numbers, [1, 2, 3]);

    site.until_counts_are([0, 0, 0]).await;
    jobs.health().await?;
    worker.stop().await
}
