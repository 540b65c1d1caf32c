//! What jobs cost PostgreSQL, in statements and in the rows that they read.

use std::io::{self, Write as _};

use futures_util::future::try_join_all;
use streams::Options;
use testkit::{Failed, PostgresServer};

use super::{TRUST, connect, number, open_on_pool, sorted};
use crate::jobs::{HOUR, MILLI, Running, Runs, SECOND, Site, Task, now, start_five_kinds, until, until_time};

/// The number of jobs that [`reads_per_job`] pushes before it waits for them.
const ROUND: usize = 500;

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

    let transactions = number(
        &server,
        "SELECT count(DISTINCT xmin::text) FROM patterns.job_rows1",
    );
    assert!(transactions < 100, "{transactions} transactions");
    assert_eq!(site.counts().await, [500, 1_000, 0]);
    Ok(())
}

/// Each push leaves a note for the workers, and one call reads at most 20,000 of them.
pub(super) async fn no_job_is_missed_behind_many_pushes_without_a_worker(
    program: &str,
) -> Result<(), Failed> {
    const PUSHES: u64 = 21_000;

    let server = PostgresServer::start(program, &["synchronous_commit=off"], TRUST)?;
    // The pushes have a transaction each, or share one.
    for commit in ["COMMIT;", ""] {
        let site = Site::open(&server.url()).await?;
        let mut runs = Runs::new();
        let push_due_jobs = async || {
            site.jobs.push(&Task(1)).priority(1).await?;
            site.jobs.push(&Task(2)).fair_by("acme").await?;
            site.jobs.push(&Task(3)).ordered_by("ann").await?;
            site.jobs.push(&Task(4)).unique("bob").await
        };

        // After this, workers look for such jobs only where a note tells them to.
        push_due_jobs().await?;
        let worker = Running::start(runs.worker(&site.jobs));
        runs.numbers(4).await;
        worker.stop().await?;

        server.sql(&format!(
            "DO $$ BEGIN FOR i IN 1..{PUSHES} LOOP
                PERFORM patterns.job_push1('{}.task', '{{1}}', '{{5}}', '{{0}}', '{{3600000000}}', NULL, NULL, NULL, NULL,
                    '{{0}}', NULL, NULL);
                {commit}
            END LOOP; END $$",
            site.name
        ))?;
        push_due_jobs().await?;
        assert_eq!(site.counts().await, [PUSHES, 4, 0]);

        let worker = Running::start(runs.worker(&site.jobs));
        assert_eq!(sorted(runs.numbers(4).await), [1, 2, 3, 4]);
        worker.stop().await?;
        assert_eq!(number(&server, "SELECT count(*) FROM patterns.job_notes1"), 0);
    }
    Ok(())
}

/// A scan that passed the entries of finished jobs would make each job of the long run about ten times as costly.
pub(super) async fn a_job_reads_no_more_beside_an_old_snapshot_and_wrong_statistics(
    program: &str,
) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &["autovacuum=off"], TRUST)?;
    let short = reads_per_job(&server, "short", 2).await?;
    let long = reads_per_job(&server, "long", 20).await?;
    assert!(
        short > 1.0 && long < 2.0 * short,
        "{short} reads per job at first, and then {long}"
    );
    Ok(writeln!(io::stdout(), "{short:.1} and {long:.1} reads per job")?)
}

pub(super) async fn an_idle_worker_makes_few_requests(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &["logging_collector=on", "log_filename=all.log"], TRUST)?;
    server.sql("CREATE DATABASE shop")?;
    server.sql("ALTER DATABASE shop SET log_statement = 'all'")?;
    let statements = || {
        let sql = "SELECT count(*) FROM regexp_matches(pg_read_file('log/all.log'), 'LOG:  (execute|statement)', 'g')";
        number(&server, sql)
    };

    let site = Site::open(&format!("{}/shop", server.url())).await?;
    let worker = start_five_kinds(&site).await?;
    until_time(now() + 3 * SECOND).await;

    let (start, before) = (now(), statements());
    until_time(start + 20 * SECOND).await;
    let rate = f64::from(statements() - before) / now().duration_since(start)?.as_secs_f64();
    assert!(rate > 0.0 && rate <= 10.0, "{rate} statements a second");

    let connections = number(
        &server,
        "SELECT numbackends FROM pg_stat_database WHERE datname = 'shop'",
    );
    assert!((1..=16).contains(&connections), "{connections} connections");
    worker.stop().await
}

/// Runs jobs of all sorts in a new database, and returns how many index entries and rows the server has read for each.
async fn reads_per_job(server: &PostgresServer, database: &str, rounds: usize) -> Result<f64, Failed> {
    server.sql(&format!("CREATE DATABASE {database}"))?;
    let url = format!("{}/{database}", server.url());
    let (_, jobs) = open_on_pool(&url, "shop", 5).await?;

    // The planner believes from now on that the tables are empty, and no row version can be removed.
    let observer = connect(&url).await?.connection().await?;
    observer.batch_execute("ANALYZE").await?;
    observer
        .batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        .await?;

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker_with(&jobs, Options::new()));
    for _ in 0..rounds {
        let push = |number: usize| {
            let push = jobs.push(&Task(0));
            match number % 5 {
                0 => push,
                1 => push.after(MILLI),
                2 => push.fair_by((number % 7).to_string()),
                3 => push.ordered_by((number % 100).to_string()),
                _ => push.unique(number.to_string()),
            }
        };
        try_join_all((0..ROUND).map(|number| push(number).into_future())).await?;
        runs.numbers(ROUND).await;
    }
    worker.stop().await?;

    // A connection reports its statistics at the latest when it ends.
    drop(jobs);
    let others = format!(
        "SELECT count(*) FROM pg_stat_activity WHERE datname = '{database}' AND state <> 'idle in transaction'"
    );
    until("the connections have ended", async || {
        number(server, &others) == 0
    })
    .await;

    observer.batch_execute("COMMIT").await?;
    let sql = "SELECT ((SELECT sum(idx_tup_read) FROM pg_stat_user_indexes) + sum(seq_tup_read))::float8 FROM pg_stat_user_tables";
    Ok(observer.query_one(sql, &[]).await?.get::<_, f64>(0) / (rounds * ROUND) as f64)
}
