//! Jobs on a Redis server that is full, forbids a command, or counts commands.

use streams::{Backend, ErrorKind, Options, Record, Stream, jobs::Jobs};
use testkit::{Failed, RedisServer};

use super::{HOUR, MILLI, Running, Runs, SECOND, Site, Task, now, start_five_kinds, until, until_time};

pub(super) async fn a_full_server_refuses_new_jobs_and_drains(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let site = Site::open(&server.url()).await?;
    site.stream().await?.create_group_at_end("workers").await?;
    site.jobs.push(&Task(1)).unique("ann").await?;
    site.jobs.push(&Task(2)).unique("bob").after(HOUR).await?;
    assert_eq!(site.counts().await, [1, 1, 0]);

    server.command(&["CONFIG", "SET", "maxmemory", "1"])?;
    let error = site
        .jobs
        .push(&Task(3))
        .unique("ann")
        .after(HOUR)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Overloaded);
    assert!(site.jobs.cancel::<Task>("bob").await?);

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    assert_eq!(runs.next().await.number, 1);
    site.until_counts_are([0, 0, 0]).await;
    worker.stop().await
}

/// A kind is opened at its first use, which can be long after the service has started.
pub(super) async fn only_open_refuses_a_server_that_loses_writes(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    server.command(&["CONFIG", "SET", "appendonly", "yes"])?;
    let backend = Backend::open(&server.url()).await?;
    let jobs = Jobs::open(&backend, "shop").await?;

    server.command(&["CONFIG", "SET", "appendonly", "no"])?;
    jobs.push(&Task(1)).await?;

    let error = Jobs::open(&backend, "shop").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    Ok(())
}

pub(super) async fn a_missing_permission_neither_loses_nor_repeats_a_job(
    program: &str,
) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let site = Site::open(&server.url()).await?;
    let mut runs = Runs::new();

    for (number, command) in (0..).zip(["zrem", "xadd"]) {
        site.jobs.push(&Task(number)).after(MILLI).await?;
        server.command(&["ACL", "SETUSER", "default", &format!("-{command}")])?;
        server.command(&["ACL", "LOG", "RESET"])?;
        let worker = Running::start(runs.worker(&site.jobs));
        until("a move was refused", async || {
            format!("{:?}", server.command(&["ACL", "LOG"]).unwrap()).len() > 100
        })
        .await;

        server.command(&["ACL", "SETUSER", "default", &format!("+{command}")])?;
        site.until_counts_are([0, 0, 0]).await;
        worker.stop().await?;
        assert_eq!(
            runs.drain().iter().map(|run| run.number).collect::<Vec<_>>(),
            [number]
        );
    }
    Ok(())
}

/// A producer announces only the first of the appends within a millisecond.
pub(super) async fn a_job_that_was_not_announced_is_found_soon_after_one_that_was(
    program: &str,
) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let redis = backends::Redis::connect(&backends::Config::parse(&server.url())?).await?;
    let stream = streams::RedisStream::open_with_partitions(redis, "orders", 1).await?;
    let consumer =
        streams::Consumer::join(&stream, "g", Options::new().idle_poll_interval(HOUR).lease(HOUR)).await?;
    stream.append_one(Record::new("first")).await?;
    consumer.ack_all(&consumer.take(1).await?);

    // The polls slow down until the next one is further away than this test would wait.
    for _ in 0..20 {
        testkit::fast_forward(tokio::time::advance(10 * SECOND)).await;
        consumer.flush().await?;
    }
    let reads = server.calls("xreadgroup")?;
    server.command(&["PUBLISH", "orders:streams1", ""])?;
    until("the consumer has read", async || {
        server.calls("xreadgroup").unwrap() > reads
    })
    .await;

    server.command(&["XADD", "{orders:0}:streams1", "*", "p", "second"])?;
    assert_eq!(
        tokio::time::timeout(20 * SECOND, consumer.take(1)).await??[0].payload(),
        "second"
    );
    Ok(())
}

/// This includes the commands inside scripts, and the checks that a consumer makes only in its first minute.
pub(super) async fn an_idle_worker_sends_few_commands(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let commands = || {
        let info = server.command(&["INFO", "stats"]).unwrap().text();
        let count = info
            .lines()
            .find_map(|line| line.strip_prefix("total_commands_processed:"));
        count.unwrap().trim().parse::<u32>().unwrap()
    };

    let site = Site::open(&server.url()).await?;
    let worker = start_five_kinds(&site).await?;
    until_time(now() + 6 * SECOND).await;

    let (start, before) = (now(), commands());
    until_time(start + 20 * SECOND).await;
    let rate = f64::from(commands() - before) / now().duration_since(start)?.as_secs_f64();
    assert!(rate <= 200.0, "{rate} commands a second");
    worker.stop().await
}
