//! Jobs in transactions of the user, and what they cost PostgreSQL.

use backends::{__private::transaction::sqlx, Config, Postgres};
use futures_util::future::try_join_all;
use sqlx::Connection as _;
use streams::{Backend, ErrorKind, PostgresStream, Record, jobs::Jobs};
use testkit::{Failed, PostgresServer};
use tokio::select;

use super::{HOUR, MILLI, Other, Running, Runs, SECOND, Site, Task, now, start_five_kinds, until_time};

pub(super) const TRUST: &str = "host all all 127.0.0.1/32 trust";

async fn connect(url: &str) -> streams::Result<Postgres> {
    Postgres::connect(&Config::parse(url)?).await
}

pub(super) async fn jobs_are_committed_with_their_transaction(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    let jobs = &site.jobs;
    jobs.push(&Task(1)).ordered_by("ann").after(MILLI).await?;
    jobs.push(&Task(0)).unique("bob").after(HOUR).await?;
    site.until_counts_are([1, 1, 0]).await;

    let mut connection = sqlx::PgConnection::connect(url).await?;
    for commits in [false, true] {
        let mut tx = connection.begin().await?;
        jobs.push(&Task(2)).ordered_by("ann").in_tx(&mut tx).await?;
        jobs.push(&Task(3)).in_tx(&mut tx).await?;
        jobs.push(&Task(4)).in_tx(&mut tx).unique("bob").await?;
        jobs.push(&Task(0)).after(HOUR).in_tx(&mut tx).await?;
        jobs.push(&Task(0)).at(now() + HOUR).in_tx(&mut tx).await?;
        assert_eq!(site.counts().await, [1, 1, 0]);
        if commits {
            tx.commit().await
        } else {
            tx.rollback().await
        }?;
    }
    assert_eq!(site.counts().await, [2, 4, 0]);

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(jobs));
    let (ordered, mut others): (Vec<_>, Vec<_>) = runs.numbers(4).await.into_iter().partition(|it| *it <= 2);
    others.sort_unstable();
    assert_eq!((ordered, others), (vec![1, 2], vec![3, 4]));

    // A job of a transaction shares its partition with the other jobs of its key.
    let mut connection = connect(url).await?.connection().await?;
    let tx = connection.transaction().await?;
    jobs.push(&Task(5)).ordered_by("ann").in_transaction(&tx).await?;
    tx.commit().await?;
    jobs.push(&Task(6)).ordered_by("ann").await?;
    let (first, second) = (runs.next().await, runs.next().await);
    assert_eq!(
        (first.number, first.delivery.id().partition),
        (5, second.delivery.id().partition)
    );

    let in_memory = Site::open("memory:").await?.jobs;
    let refused = in_memory
        .push(&Task(0))
        .in_transaction(&connection.transaction().await?)
        .await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Unsupported);
    worker.stop().await
}

pub(super) async fn the_first_job_of_a_kind_can_be_in_a_transaction_with_a_snapshot(
    url: &str,
) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    let mut connection = sqlx::PgConnection::connect(url).await?;
    let mut tx = connection.begin().await?;
    sqlx::raw_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        .execute(&mut *tx)
        .await?;

    site.jobs.push(&Task(1)).in_tx(&mut tx).await?;
    site.jobs.push(&Task(2)).after(HOUR).in_tx(&mut tx).await?;
    tx.commit().await?;
    assert_eq!(site.counts().await, [1, 1, 0]);
    Ok(())
}

/// So it is when a process starts under load.
pub(super) async fn a_transaction_can_hold_the_last_connection(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    assert_eq!(site.counts().await, [0, 0, 0]);

    let separator = if url.contains('?') { '&' } else { '?' };
    let postgres = connect(&format!("{url}{separator}max_connections=1")).await?;
    let jobs = Jobs::open(&Backend::from(postgres.clone()).unchecked(), &site.name).await?;

    let mut connection = postgres.connection().await?;
    let tx = connection.transaction().await?;
    jobs.push(&Task(1)).in_transaction(&tx).await?;
    jobs.push(&Task(2)).after(HOUR).in_transaction(&tx).await?;
    tx.commit().await?;
    assert_eq!(site.counts().await, [1, 1, 0]);

    // The health check covers the kind, although the pushes have not opened it.
    let make_overdue = "UPDATE patterns.stream_timers1 SET due = 0
        WHERE stream = (SELECT stream FROM patterns.streams1 WHERE name = $1)";
    connection
        .execute(make_overdue, &[&format!("{}.task", site.name)])
        .await?;
    drop(connection);
    assert_eq!(jobs.health().await.unwrap_err().kind(), ErrorKind::Unavailable);
    Ok(())
}

pub(super) async fn an_open_transaction_holds_back_only_its_own_key(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    site.jobs.push(&Task(0)).unique("held").await?;

    let mut connection = connect(url).await?.connection().await?;
    let tx = connection.transaction().await?;
    site.jobs
        .push(&Task(0))
        .unique("held")
        .after(HOUR)
        .in_transaction(&tx)
        .await?;

    // These pushes share statements. The one for the held key waits, and gives up after some seconds.
    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    let held = async {
        while let Err(error) = site.jobs.push(&Task(99)).unique("held").await {
            assert_eq!(error.retry(), streams::Retry::Safe, "{error}");
        }
    };
    let mut held = std::pin::pin!(held);
    let others = async {
        let push = |number: u64| {
            site.jobs
                .push(&Task(number))
                .unique(number.to_string())
                .into_future()
        };
        try_join_all((1..=20).map(push)).await?;
        Ok::<_, streams::Error>(runs.numbers(20).await)
    };
    let mut numbers = select! {
        biased;
        () = &mut held => panic!("the held job was replaced"),
        numbers = others => numbers?,
    };
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(1..=20));

    tx.commit().await?;
    held.await;
    assert_eq!(runs.next().await.number, 99);
    site.until_counts_are([0, 0, 0]).await;
    worker.stop().await
}

pub(super) async fn a_locked_partition_does_not_hold_up_a_move(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    let postgres = connect(url).await?;
    let stream = PostgresStream::open(postgres.clone(), &format!("{}.task", site.name)).await?;
    let mut connection = postgres.connection().await?;
    let tx = connection.transaction().await?;
    stream.append_in(&tx, &[Record::new("1").with_key("ann")]).await?;

    for number in [2, 3] {
        site.jobs
            .push(&Task(number))
            .ordered_by("ann")
            .after(MILLI)
            .await?;
    }
    site.jobs.push(&Task(0)).ordered_by("bob").after(MILLI).await?;

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    assert_eq!(runs.next().await.number, 0);
    tx.commit().await?;
    assert_eq!(runs.numbers(3).await, [1, 2, 3]);
    worker.stop().await
}

pub(super) async fn a_transaction_on_another_database_is_refused(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], TRUST)?;
    server.sql("CREATE DATABASE other")?;
    let other_url = format!("{}/other", server.url());
    // Its stream has the same number as ours.
    let other = Site::open(&other_url).await?;
    other.counts().await;

    let site = Site::open(&server.url()).await?;
    let mut connection = connect(&other_url).await?.connection().await?;
    let refused = site
        .jobs
        .push(&Task(1))
        .in_transaction(&connection.transaction().await?)
        .await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Config);
    Ok(())
}

pub(super) async fn concurrent_pushes_share_statements(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], TRUST)?;
    let site = Site::open(&server.url()).await?;
    site.counts().await;

    // On one thread, all pushes are queued before the first statement starts.
    let jobs = site.jobs.clone();
    let push_all = async move {
        let push = |number: u64| match jobs.push(&Task(number)) {
            push if number.is_multiple_of(2) => push.into_future(),
            push => push
                .unique((number % 1_000).to_string())
                .after(HOUR)
                .into_future(),
        };
        try_join_all((0..2_000).map(push)).await
    };
    tokio::task::spawn_blocking(|| testkit::block_on(push_all)).await??;
    assert_eq!(site.counts().await, [500, 1_000, 0]);

    for table in ["stream_timers1", "stream_records1"] {
        let transactions: u32 = server
            .sql(&format!(
                "SELECT count(DISTINCT xmin::text) FROM patterns.{table}"
            ))?
            .trim()
            .parse()?;
        assert!(transactions < 100, "{transactions} transactions wrote {table}");
    }
    Ok(())
}

pub(super) async fn the_printed_migration_is_all_that_jobs_need(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], TRUST)?;
    server.sql(&Jobs::postgres_migration("shop"))?;
    server.sql(
        "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA shop TO app;
         GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA shop TO app",
    )?;

    let site = Site::open(&format!("postgres://app@{}/postgres?schema=shop", server.addr())).await?;
    let worker = start_five_kinds(&site).await?;
    site.jobs.push(&Other::<0>(String::new())).after(MILLI).await?;
    super::until("the job is done", async || {
        site.jobs.counts::<Other<0>>().await.unwrap() == Default::default()
    })
    .await;
    worker.stop().await
}

pub(super) async fn an_idle_worker_makes_few_transactions(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &["autovacuum=off"], TRUST)?;
    server.sql("CREATE DATABASE shop")?;
    let statistic = |name: &str| {
        let text = server.sql(&format!(
            "SELECT {name} FROM pg_stat_database WHERE datname = 'shop'"
        ));
        text.unwrap().trim().parse::<u32>().unwrap()
    };

    let site = Site::open(&format!("{}/shop", server.url())).await?;
    let worker = start_five_kinds(&site).await?;
    // An idle connection reports its statistics after 10 s.
    until_time(now() + 12 * SECOND).await;

    let (start, before) = (now(), statistic("xact_commit + xact_rollback"));
    until_time(start + 30 * SECOND).await;
    let transactions = statistic("xact_commit + xact_rollback") - before;
    let rate = f64::from(transactions) / now().duration_since(start)?.as_secs_f64();
    assert!(rate <= 25.0, "{rate} transactions a second");
    assert!(statistic("numbackends") <= 16);
    worker.stop().await
}
