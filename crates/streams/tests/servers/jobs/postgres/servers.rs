//! Jobs on a server with restricted roles, unusual defaults, or a clock that is set.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use streams::{
    Backend, PostgresStream,
    jobs::{JobId, Jobs, Schedule, State},
};
use testkit::{Failed, PostgresServer};
use tokio::task::block_in_place;

use super::{TRUST, connect, sorted};
use crate::jobs::{HOUR, MILLI, Running, Runs, SECOND, Site, Task, now, until};

pub(super) async fn the_printed_migration_is_all_that_jobs_need(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], TRUST)?;
    // One argument of a program cannot hold all of it.
    let owner = connect(&server.url()).await?.connection().await?;
    owner.batch_execute(&Jobs::postgres_migration("shop")).await?;
    server.sql(
        "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA shop TO app;
         GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA shop TO app",
    )?;

    let site = Site::open(&format!("postgres://app@{}/postgres?schema=shop", server.addr())).await?;
    use_every_call(&site).await?;
    assert_eq!(
        server.sql("SELECT to_regnamespace('patterns') IS NULL")?.trim(),
        "t"
    );
    Ok(())
}

pub(super) async fn the_migration_gives_roles_the_rights_that_they_had(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], TRUST)?;
    let url = |role: &str| format!("postgres://{role}@{}/postgres", server.addr());
    let owner = connect(&server.url()).await?.connection().await?;
    owner
        .batch_execute(&PostgresStream::migration("patterns"))
        .await?;
    server.sql(
        r#"CREATE ROLE "My App" LOGIN; CREATE ROLE app LOGIN IN ROLE "My App";
        CREATE ROLE producer LOGIN; CREATE ROLE stranger LOGIN;
        GRANT USAGE ON SCHEMA patterns TO "My App", producer, stranger;
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA patterns TO "My App";
        GRANT SELECT ON patterns.format1, patterns.streams1 TO producer, stranger;
        GRANT INSERT ON patterns.stream_pending2 TO producer"#,
    )?;
    Jobs::open(&Backend::open(&server.url()).await?, "shop").await?;

    let site = Site::open(&url("app")).await?;
    let producer = Jobs::open(&Backend::open(&url("producer")).await?, &site.name).await?;
    let mut connection = connect(&url("producer")).await?.connection().await?;
    let tx = connection.transaction().await?;
    producer.push(&Task(1)).in_transaction(&tx).await?;
    tx.commit().await?;
    producer.push_all(&[Task(2), Task(3)]).ordered_by("ann").await?;

    for (role, sql, is_allowed) in [
        ("app", "SELECT payload FROM patterns.jobs", true),
        ("producer", "SELECT payload FROM patterns.jobs", false),
        ("producer", "SELECT payload FROM patterns.job_rows1", false),
        ("producer", "SELECT key FROM patterns.job_rows1", false),
        ("producer", "DELETE FROM patterns.job_rows1", false),
        ("stranger", "SELECT FROM patterns.jobs", false),
        ("stranger", "SELECT FROM patterns.job_rows1", false),
    ] {
        let result = connect(&url(role))
            .await?
            .connection()
            .await?
            .batch_execute(sql)
            .await;
        let code = result.err().map(|error| error.code().unwrap().code().to_owned());
        // The code is `insufficient_privilege`.
        assert_eq!(code.as_deref(), (!is_allowed).then_some("42501"), "{role}: {sql}");
    }
    assert!(producer.list::<Task>(State::Waiting, 10).await.is_err());

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    assert_eq!(sorted(runs.numbers(3).await), [1, 2, 3]);
    worker.stop().await?;
    use_every_call(&site).await
}

pub(super) async fn the_defaults_of_a_server_weaken_nothing(program: &str) -> Result<(), Failed> {
    const JOBS: u64 = 300;

    let settings = [
        "synchronous_commit=off",
        "wal_writer_delay=10s",
        "default_transaction_isolation=serializable",
    ];
    let mut server = PostgresServer::start(program, &settings, TRUST)?;
    let site = Site::open(&server.url()).await?;
    let jobs = &site.jobs;

    // No call fails to serialize, and no worker claims from an old snapshot.
    let mut runs = Runs::new();
    let options = || streams::Options::new().parallel(2).lease(HOUR);
    let workers =
        [jobs, &site.other_process().await?].map(|jobs| Running::start(runs.worker_with(jobs, options())));
    let push_and_cancel = async |number: u64| {
        jobs.push(&Task(number))
            .ordered_by((number % 10).to_string())
            .await?;
        jobs.push(&Task(JOBS))
            .unique(number.to_string())
            .after(HOUR)
            .await?;
        jobs.cancel::<Task>(&number.to_string()).await
    };
    for first in (0..JOBS).step_by(10) {
        assert_eq!(
            try_join_all((first..first + 10).map(push_and_cancel)).await?,
            [true; 10]
        );
    }
    assert!(sorted(runs.numbers(JOBS as usize).await).into_iter().eq(0..JOBS));
    try_join_all(workers.map(Running::stop)).await?;
    assert_eq!(runs.drain().len(), 0);

    // Each of these is the last write before a crash.
    let mut state_after_crash = async |id: JobId| {
        block_in_place(|| server.restart()).unwrap();
        until("the server is back", async || jobs.health().await.is_ok()).await;
        jobs.job::<Task>(id)
            .status()
            .await
            .unwrap()
            .map(|status| status.state)
    };
    let id = jobs.push(&Task(0)).await?;
    assert_eq!(state_after_crash(id).await, Some(State::Waiting));
    assert!(jobs.job::<Task>(id).cancel().await?);
    assert_eq!(state_after_crash(id).await, Some(State::Cancelled));

    assert!(jobs.job::<Task>(id).retry().await?);
    let worker = Running::start(runs.worker(jobs));
    runs.next().await;
    worker.stop().await?;
    assert_eq!(state_after_crash(id).await, Some(State::Done));
    Ok(())
}

pub(super) async fn a_clock_that_is_set_back_repeats_no_time_of_a_schedule(
    program: &str,
) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], TRUST)?;
    let site = Site::open(&server.url()).await?;
    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    let repeat = || Running::start(site.jobs.worker().repeat(Schedule::every(100 * MILLI), Task(0)));

    let mut ids = BTreeMap::new();
    let mut run_until = async |time| loop {
        let delivery = runs.next().await.delivery;
        let due = delivery.due().unwrap();
        assert_eq!(
            *ids.entry(due).or_insert(delivery.job_id()),
            delivery.job_id(),
            "{due:?}"
        );
        if due >= time {
            return due;
        }
    };
    let set_clock_behind = |seconds: u32| {
        server.sql(&format!(
            "CREATE OR REPLACE FUNCTION patterns.job_now1() RETURNS bigint LANGUAGE sql AS $$
                SELECT (date_part('epoch', clock_timestamp() - interval '{seconds} s') * 1e6)::bigint
            $$"
        ))
    };

    let repeater = repeat();
    let first = run_until(now()).await;
    run_until(first + SECOND).await;
    repeater.stop().await?;
    site.until_counts_are([0, 0, 0]).await;

    // A new process does not remember which times have run.
    set_clock_behind(2)?;
    let repeater = repeat();
    run_until(now()).await;

    // This one lives through the change.
    set_clock_behind(3)?;
    run_until(now() - 2 * SECOND).await;
    repeater.stop().await?;
    worker.stop().await
}

/// Needs a kind without waiting jobs.
async fn use_every_call(site: &Site) -> Result<(), Failed> {
    let jobs = &site.jobs;
    let id = jobs.push(&Task(0)).after(HOUR).await?;
    let job = jobs.job::<Task>(id);
    assert!(job.cancel().await? && job.retry().await? && job.cancel().await? && job.discard().await?);
    jobs.push(&Task(0)).unique("ann").after(HOUR).await?;
    assert_eq!(jobs.list::<Task>(State::Scheduled, 10).await?.len(), 1);
    assert!(jobs.cancel::<Task>("ann").await?);
    jobs.pause::<Task>().await?;
    jobs.resume::<Task>().await?;

    let mut runs = Runs::new();
    jobs.push(&Task(1)).fair_by("acme").ordered_by("bob").await?;
    let worker = Running::start(runs.worker(jobs).repeat(Schedule::every(100 * MILLI), Task(2)));
    assert_eq!(sorted(runs.numbers(2).await), [1, 2]);
    jobs.health().await?;
    worker.stop().await
}
