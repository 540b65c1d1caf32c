//! How workers get along with their pool, and with the connection that listens for new jobs.

use streams::{ErrorKind, Options, jobs::Schedule};
use testkit::{Failed, PostgresServer};
use tokio::sync::watch;

use super::{TRUST, connect, number, open_on_pool, sorted};
use crate::jobs::{HOUR, MILLI, Running, Runs, SECOND, Site, Task, now, until, until_time};

/// So it is when a process starts under load.
pub(super) async fn a_transaction_can_hold_the_last_connection(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    let (postgres, jobs) = open_on_pool(url, &site.name, 1).await?;

    let mut connection = postgres.connection().await?;
    let tx = connection.transaction().await?;
    let id = jobs.push(&Task(1)).in_transaction(&tx).await?;
    jobs.push(&Task(2)).after(HOUR).in_transaction(&tx).await?;
    let make_overdue = "UPDATE patterns.job_rows1 SET turn = 1, due = 1, pushed_at = 1 WHERE id = $1";
    tx.execute(make_overdue, &[&i64::from(id)]).await?;
    tx.commit().await?;
    assert_eq!(site.counts().await, [1, 1, 0]);

    // The health check covers a kind that was used only in transactions.
    drop(connection);
    assert_eq!(jobs.health().await.unwrap_err().kind(), ErrorKind::Unavailable);
    Ok(())
}

pub(super) async fn pools_of_one_and_two_connections_run_jobs(url: &str) -> Result<(), Failed> {
    for size in [1, 2] {
        let site = Site::open(url).await?;
        let (postgres, jobs) = open_on_pool(url, &site.name, size).await?;
        let mut runs = Runs::new();
        let worker = Running::start(runs.worker(&jobs));

        jobs.push_all(&[Task(1), Task(2)]).ordered_by("ann").await?;
        jobs.push(&Task(3)).unique("bob").after(MILLI).await?;
        assert_eq!(sorted(runs.numbers(3).await), [1, 2, 3]);

        // Even the smallest pool lends a connection.
        let mut connection = postgres.connection().await?;
        let tx = connection.transaction().await?;
        jobs.push(&Task(4)).in_transaction(&tx).await?;
        tx.commit().await?;
        drop(connection);
        assert_eq!(runs.next().await.number, 4);
        site.until_counts_are([0, 0, 0]).await;

        let repeater = Running::start(jobs.worker().repeat(Schedule::every(100 * MILLI), Task(5)));
        assert_eq!(runs.next().await.number, 5);
        repeater.stop().await?;
        worker.stop().await?;
    }
    Ok(())
}

pub(super) async fn handlers_that_hold_all_connections_keep_their_leases(url: &str) -> Result<(), Failed> {
    const SIZE: usize = 6;

    let site = Site::open(url).await?;
    let (postgres, jobs) = open_on_pool(url, &site.name, SIZE).await?;
    let (lease, batch) = (3 * SECOND, (0..SIZE as u64).map(Task).collect::<Vec<_>>());
    let ids = jobs.push_all(&batch).await?;

    let (starts, mut started) = watch::channel(0);
    let (release, released) = watch::channel(false);
    let hold = move |_: Task, _| {
        let (postgres, mut released) = (postgres.clone(), released.clone());
        starts.send_modify(|count| *count += 1);
        async move {
            // Those that get no connection go on asking, so that none is ever free.
            while !*released.borrow() {
                if let Ok(_connection) = postgres.connection().await {
                    released.wait_for(|is_released| *is_released).await?;
                }
            }
            Ok(())
        }
    };
    let worker = Running::start(jobs.worker().on_with(Options::new().lease(lease), hold));
    started.wait_for(|count| *count >= SIZE).await?;

    let mut taken_over = Runs::new();
    let rival = Running::start(taken_over.worker(&site.jobs));
    until_time(now() + 2 * lease).await;
    release.send(true)?;
    site.until_counts_are([0, 0, 0]).await;

    assert_eq!((*started.borrow(), taken_over.drain().len()), (SIZE, 0));
    for id in ids {
        assert_eq!(jobs.job::<Task>(id).status().await?.unwrap().attempts, 1);
    }
    rival.stop().await?;
    worker.stop().await
}

pub(super) async fn a_push_wakes_a_worker_also_after_its_listener_was_terminated(
    program: &str,
) -> Result<(), Failed> {
    const LISTENERS: &str = "FROM pg_stat_activity WHERE query LIKE 'LISTEN%' AND state = 'idle'";

    let server = PostgresServer::start(program, &[], TRUST)?;
    let site = Site::open(&server.url()).await?;
    let producer = site.other_process().await?;
    let mut connection = connect(&server.url()).await?.connection().await?;

    // Neither a poll nor the end of a lease wakes this worker.
    let mut runs = Runs::new();
    let options = Options::new().idle_poll_interval(HOUR).lease(HOUR);
    producer.push(&Task(0)).await?;
    let worker = Running::start(runs.worker_with(&site.jobs, options));
    assert_eq!(runs.next().await.number, 0);

    // A worker also looks once a minute for jobs that have come near their time.
    let mut expect = async |number| {
        let run = tokio::time::timeout(30 * SECOND, runs.next()).await;
        assert_eq!(run.map(|run| run.number), Ok(number));
        site.until_counts_are([0, 0, 0]).await;
    };

    for _ in 0..2 {
        until("the worker listens", async || {
            number(&server, &format!("SELECT count(*) {LISTENERS}")) == 1
        })
        .await;

        producer.push(&Task(1)).await?;
        expect(1).await;
        producer.push(&Task(2)).unique("ann").after(100 * MILLI).await?;
        expect(2).await;

        let tx = connection.transaction().await?;
        producer
            .push(&Task(3))
            .ordered_by("bob")
            .in_transaction(&tx)
            .await?;
        tx.commit().await?;
        expect(3).await;

        // Nobody may be listening when this one is announced.
        server.sql(&format!("SELECT pg_terminate_backend(pid) {LISTENERS}"))?;
        producer.push(&Task(4)).await?;
        expect(4).await;
    }
    worker.stop().await
}
