//! Jobs that are pushed in transactions of the user.

use backends::__private::transaction::sqlx;
use futures_util::future::try_join_all;
use sqlx::Connection as _;
use streams::{
    ErrorKind,
    jobs::{Jobs, Push, State},
};
use testkit::{Failed, PostgresServer};
use tokio::time::timeout;

use super::{TRUST, connect, number, sorted};
use crate::jobs::{DEADLINE, HOUR, MILLI, Running, Runs, Site, Task, now, until};

pub(super) async fn jobs_are_committed_with_their_transaction(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    let jobs = &site.jobs;
    jobs.push(&Task(1)).ordered_by("ann").after(MILLI).await?;
    jobs.push(&Task(0)).unique("bob").after(HOUR).await?;
    site.until_counts_are([1, 1, 0]).await;

    let mut connection = sqlx::PgConnection::connect(url).await?;
    let mut ids = Vec::new();
    for commits in [false, true] {
        let mut tx = connection.begin().await?;
        let batch = [Task(2), Task(3)];
        ids = jobs.push_all(&batch).ordered_by("ann").in_tx(&mut tx).await?;
        ids.push(jobs.push(&Task(4)).in_tx(&mut tx).await?);
        ids.push(jobs.push(&Task(5)).in_tx(&mut tx).unique("bob").await?);
        ids.extend(
            jobs.push_all(&[Task(6), Task(7)])
                .fair_by("acme")
                .in_tx(&mut tx)
                .await?,
        );
        assert_eq!(jobs.push_all::<Task>(&[]).in_tx(&mut tx).await?, []);
        jobs.push(&Task(0)).after(HOUR).in_tx(&mut tx).await?;
        jobs.push(&Task(0)).at(now() + HOUR).in_tx(&mut tx).await?;
        assert_eq!(site.counts().await, [1, 1, 0]);

        match commits {
            true => tx.commit().await?,
            false => tx.rollback().await?,
        }
        for id in &ids {
            assert_eq!(jobs.job::<Task>(*id).status().await?.is_some(), commits);
        }
    }
    assert_eq!(site.counts().await, [2, 7, 0]);

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(jobs));
    let mut numbers = Vec::new();
    for _ in 1..=7 {
        let run = runs.next().await;
        if run.number > 1 {
            assert_eq!(run.delivery.job_id(), ids[run.number as usize - 2]);
        }
        numbers.push(run.number);
    }
    assert!(
        numbers.iter().filter(|number| **number <= 3).is_sorted(),
        "{numbers:?}"
    );
    assert!(sorted(numbers).into_iter().eq(1..=7));

    let mut connection = connect(url).await?.connection().await?;
    let in_memory = Site::open("memory:").await?.jobs;
    let tx = connection.transaction().await?;
    let refused = in_memory.push(&Task(0)).in_transaction(&tx).await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Unsupported);
    worker.stop().await
}

/// The snapshots are older than the kind, and than all that its worker does.
pub(super) async fn a_transaction_can_push_at_any_isolation_level(url: &str) -> Result<(), Failed> {
    let postgres = connect(url).await?;
    for level in ["REPEATABLE READ", "SERIALIZABLE"] {
        let site = Site::open(url).await?;
        let jobs = &site.jobs;
        let (mut one, mut other) = (postgres.connection().await?, postgres.connection().await?);
        let (first, second) = (one.transaction().await?, other.transaction().await?);
        for tx in [&first, &second] {
            tx.batch_execute(&format!("SET TRANSACTION ISOLATION LEVEL {level}; SELECT 1"))
                .await?;
        }
        jobs.push(&Task(1)).in_transaction(&first).await?;

        let mut runs = Runs::new();
        let worker = Running::start(runs.worker(jobs));
        jobs.push(&Task(0)).unique("ann").after(HOUR).await?;
        jobs.push(&Task(9)).ordered_by("bob").await?;
        assert_eq!(runs.next().await.number, 9);

        // The two transactions use the same keys, and still do not conflict.
        for tx in [&first, &second] {
            jobs.push(&Task(0))
                .unique("ann")
                .after(HOUR)
                .in_transaction(tx)
                .await?;
            jobs.push_all(&[Task(2)])
                .ordered_by("bob")
                .in_transaction(tx)
                .await?;
        }
        first.commit().await?;
        second.commit().await?;

        assert_eq!(sorted(runs.numbers(3).await), [1, 2, 2], "{level}");
        site.until_counts_are([1, 0, 0]).await;
        worker.stop().await?;
    }
    Ok(())
}

/// By then, the worker has passed the places of these jobs in every order that it follows.
pub(super) async fn the_jobs_of_a_transaction_that_commits_late_run(url: &str) -> Result<(), Failed> {
    fn pushes(jobs: &Jobs, number: u64) -> [Push<'_>; 6] {
        let push = || jobs.push(&Task(number));
        [
            push(),
            push().priority(1).after(MILLI),
            push().fair_by("acme"),
            push().fair_by("acme").after(MILLI),
            push().ordered_by("ann"),
            push().unique("bob"),
        ]
    }

    let site = Site::open(url).await?;
    let mut connection = connect(url).await?.connection().await?;
    let mut tx = connection.transaction().await?;
    // A savepoint has a transaction id of its own.
    let savepoint = tx.transaction().await?;
    for push in pushes(&site.jobs, 0) {
        push.in_transaction(&savepoint).await?;
    }
    savepoint.commit().await?;

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    for round in 1..=5 {
        try_join_all(pushes(&site.jobs, round).map(IntoFuture::into_future)).await?;
        assert_eq!(runs.numbers(6).await, [round; 6]);
    }
    site.until_counts_are([0, 0, 0]).await;

    tx.commit().await?;
    assert_eq!(runs.numbers(6).await, [0; 6]);
    worker.stop().await
}

/// The worker learns of other jobs, which lie between those of the transaction, just before that commits.
pub(super) async fn a_commit_within_a_call_of_a_worker_keeps_its_order(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], TRUST)?;
    let site = Site::open(&server.url()).await?;
    let jobs = &site.jobs;
    server.sql(
        "CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$
            BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END $$;
        CREATE TRIGGER hold AFTER DELETE ON patterns.job_notes1 FOR EACH ROW EXECUTE FUNCTION hold()",
    )?;

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(jobs));
    jobs.push(&Task(0)).unique("first").await?;
    runs.next().await;

    let postgres = connect(&server.url()).await?;
    let (mut one, mut other) = (postgres.connection().await?, postgres.connection().await?);
    let (late, between) = (one.transaction().await?, other.transaction().await?);
    let mut ids = Vec::new();
    for (number, tx, key) in [(1, &late, "ann"), (0, &between, "bob"), (2, &late, "ann")] {
        let push = || jobs.push(&Task(number)).in_transaction(tx);
        push().ordered_by(key).await?;
        ids.push(push().unique(key.to_uppercase()).after(HOUR).await?);
    }

    // Once this has run, the worker is ready to admit all jobs that were due before it.
    jobs.push(&Task(0)).ordered_by("cy").await?;
    runs.next().await;

    late.batch_execute("SELECT pg_advisory_xact_lock(1)").await?;
    between.commit().await?;
    until("the worker is held", async || {
        number(
            &server,
            "SELECT count(*) FROM pg_locks WHERE objid = 1 AND NOT granted",
        ) > 0
    })
    .await;
    late.commit().await?;

    let mut numbers = runs.numbers(3).await;
    numbers.retain(|number| *number > 0);
    let state = async |id| jobs.job::<Task>(id).status().await.unwrap().unwrap().state;
    assert_eq!(
        (numbers, state(ids[0]).await, state(ids[2]).await),
        (vec![1, 2], State::Cancelled, State::Scheduled)
    );
    worker.stop().await
}

pub(super) async fn an_open_transaction_with_unique_jobs_holds_up_nothing(url: &str) -> Result<(), Failed> {
    // More than the pool has connections.
    const KEYS: u64 = 40;

    let site = Site::open(url).await?;
    let jobs = &site.jobs;
    let push = |key: u64| jobs.push(&Task(key)).unique(key.to_string());
    try_join_all((0..KEYS).map(|key| push(key).after(HOUR).into_future())).await?;

    let mut connection = connect(url).await?.connection().await?;
    let tx = connection.transaction().await?;
    let mut held = Vec::new();
    for key in 0..KEYS {
        held.push(push(key).after(HOUR).in_transaction(&tx).await?);
    }

    // Half of the held keys are cancelled. The others are replaced, and as many further keys are pushed.
    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(jobs));
    let cancels = try_join_all((0..KEYS / 2).map(async |key| jobs.cancel::<Task>(&key.to_string()).await));
    let pushes = try_join_all((KEYS / 2..2 * KEYS).map(|key| push(key).into_future()));
    let (cancelled, ids) = timeout(DEADLINE, async { tokio::try_join!(cancels, pushes) }).await??;
    assert!(!cancelled.contains(&false));
    assert!(
        sorted(runs.numbers(ids.len()).await)
            .into_iter()
            .eq(KEYS / 2..2 * KEYS)
    );
    site.until_counts_are([0, 0, 0]).await;

    tx.commit().await?;
    for id in held {
        assert_eq!(
            jobs.job::<Task>(id).status().await?.unwrap().state,
            State::Scheduled
        );
    }
    assert_eq!(site.counts().await, [KEYS, 0, 0]);
    worker.stop().await
}

pub(super) async fn a_transaction_on_another_database_is_refused(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], TRUST)?;
    server.sql("CREATE DATABASE other")?;
    let other_url = format!("{}/other", server.url());
    // The other database has the same tables.
    Site::open(&other_url).await?;

    let site = Site::open(&server.url()).await?;
    let mut connection = connect(&other_url).await?.connection().await?;
    let tx = connection.transaction().await?;
    let refused = site.jobs.push(&Task(1)).in_transaction(&tx).await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Config);
    assert!(tx.query("SELECT FROM patterns.jobs", &[]).await?.is_empty());
    Ok(())
}
