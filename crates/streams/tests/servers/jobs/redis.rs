//! Jobs on a Redis server that is full, forbids a command, or counts commands.

use streams::{
    Backend, ErrorKind, Options, Record, Stream,
    jobs::{Jobs, State},
};
use testkit::{Failed, RedisServer, Test, Trials, block_on, block_on_cores, tests};

use super::{HOUR, MILLI, Running, Runs, SECOND, Site, Task, now, start_five_kinds, until, until_time};

pub(super) fn trials() -> Trials {
    let own = tests![|test, program| block_on_cores(test(program))?;
        a_full_server_refuses_new_jobs_and_drains,
        finished_jobs_make_way_on_a_full_server,
        only_open_refuses_a_server_that_loses_writes,
        a_missing_permission_neither_loses_nor_repeats_a_job,
    ];
    let with_paused_clock = tests![|test, program| block_on(test(program))?;
        a_job_that_was_not_announced_is_found_soon_after_one_that_was,
    ];
    let slow = tests![|test, program| block_on_cores(test(program))?; an_idle_worker_sends_few_commands];

    own.on_own_redis(Test::setup)
        .and(with_paused_clock.on_own_redis(Test::setup))
        .and(slow.extended().on_own_redis(Test::setup))
        .deadline(HOUR / 6)
        .into()
}

async fn a_full_server_refuses_new_jobs_and_drains(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let site = Site::open(&server.url()).await?;
    let jobs = &site.jobs;
    jobs.push(&Task(1)).unique("ann").await?;
    jobs.push_all(&[Task(2), Task(3)])
        .ordered_by("cy")
        .fair_by("acme")
        .await?;
    jobs.push(&Task(0)).unique("bob").after(HOUR).await?;

    // A push that is refused replaces nothing.
    server.command(&["CONFIG", "SET", "maxmemory", "1"])?;
    for push in [jobs.push(&Task(0)), jobs.push(&Task(0)).unique("ann").after(HOUR)] {
        assert_eq!(push.await.unwrap_err().kind(), ErrorKind::Overloaded);
    }
    assert_eq!(jobs.health().await.unwrap_err().kind(), ErrorKind::Overloaded);
    assert_eq!(site.counts().await, [1, 3, 0]);
    assert!(jobs.cancel::<Task>("bob").await?);

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(jobs));
    let mut numbers = runs.numbers(3).await;
    numbers.sort_unstable();
    assert_eq!(numbers, [1, 2, 3]);
    site.until_counts_are([0, 0, 0]).await;
    worker.stop().await?;

    // The worker has kept nothing that a full server could do without.
    for state in [State::Done, State::Cancelled] {
        assert_eq!(jobs.list::<Task>(state, 10).await?, []);
    }
    Ok(())
}

async fn finished_jobs_make_way_on_a_full_server(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let site = Site::open(&server.url()).await?;
    let jobs = &site.jobs;
    let done = jobs.push(&Task(1)).await?;
    let dead = jobs.push(&Task(2)).await?;

    let handle = async |Task(number), _| match number {
        1 => Ok(()),
        _ => Err(streams::HandlerError::permanent("no such user")),
    };
    let worker = Running::start(jobs.worker().on(handle));
    site.until_counts_are([0, 0, 1]).await;
    worker.stop().await?;

    let state = async |id| {
        jobs.job::<Task>(id)
            .status()
            .await
            .unwrap()
            .map(|status| status.state)
    };
    jobs.push(&Task(3)).await?;
    assert_eq!(state(done).await, Some(State::Done));

    server.command(&["CONFIG", "SET", "maxmemory", "1"])?;
    jobs.push(&Task(4)).await?;
    assert_eq!(
        jobs.push(&Task(5)).await.unwrap_err().kind(),
        ErrorKind::Overloaded
    );
    assert_eq!((state(done).await, state(dead).await), (None, Some(State::Dead)));
    assert_eq!(site.counts().await, [0, 2, 1]);
    Ok(())
}

/// A kind is opened at its first use, which can be long after the service has started.
async fn only_open_refuses_a_server_that_loses_writes(program: &str) -> Result<(), Failed> {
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

/// A script is not rolled back, so it must not fail after its first change.
async fn a_missing_permission_neither_loses_nor_repeats_a_job(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let site = Site::open(&server.url()).await?;
    let jobs = &site.jobs;
    let mut runs = Runs::new();

    for command in ["hget", "hset", "hdel", "zadd", "zrem", "zrange", "time"] {
        jobs.push(&Task(1)).ordered_by("ann").after(MILLI).await?;
        jobs.push(&Task(2))
            .ordered_by("ann")
            .after(MILLI)
            .fair_by("acme")
            .await?;
        jobs.push(&Task(0)).unique("bob").after(HOUR).await?;

        server.command(&["ACL", "SETUSER", "default", &format!("-{command}")])?;
        let refused = jobs.push(&Task(0)).unique("bob").await;
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::Config, "{command}");
        assert!(jobs.cancel::<Task>("bob").await.is_err(), "{command}");

        server.command(&["ACL", "LOG", "RESET"])?;
        let worker = Running::start(runs.worker_with(jobs, Options::new().lease(HOUR)));
        until("the worker was refused", async || {
            format!("{:?}", server.command(&["ACL", "LOG"]).unwrap()).len() > 100
        })
        .await;

        server.command(&["ACL", "SETUSER", "default", &format!("+{command}")])?;
        assert_eq!(runs.numbers(2).await, [1, 2], "{command}");
        assert!(jobs.cancel::<Task>("bob").await?, "{command}");
        site.until_counts_are([0, 0, 0]).await;
        worker.stop().await?;
        assert_eq!(runs.drain().len(), 0, "{command}");
    }

    // Without announcements, a push still succeeds, and a poll finds its job.
    server.command(&["ACL", "SETUSER", "default", "-publish"])?;
    let worker = Running::start(runs.worker(jobs));
    for number in [3, 4] {
        jobs.push(&Task(number)).await?;
        assert_eq!(runs.next().await.number, number);
    }
    worker.stop().await
}

/// A producer announces only the first of the appends within a millisecond.
async fn a_job_that_was_not_announced_is_found_soon_after_one_that_was(program: &str) -> Result<(), Failed> {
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

async fn an_idle_worker_sends_few_commands(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    // The requests, and all commands including those inside scripts.
    let counts = || {
        let requests = ["eval", "evalsha", "ping"].map(|command| server.calls(command).unwrap());
        let info = server.command(&["INFO", "stats"]).unwrap().text();
        let all = info
            .lines()
            .find_map(|line| line.strip_prefix("total_commands_processed:"));
        [
            requests.iter().sum(),
            all.unwrap().trim().parse::<usize>().unwrap(),
        ]
    };

    let site = Site::open(&server.url()).await?;
    let worker = start_five_kinds(&site).await?;
    until_time(now() + 3 * SECOND).await;

    let (start, before) = (now(), counts());
    until_time(start + 20 * SECOND).await;
    let (after, seconds) = (counts(), now().duration_since(start)?.as_secs_f64());
    let [requests, commands] = [0, 1].map(|index| (after[index] - before[index]) as f64 / seconds);
    assert!(
        requests <= 10.0 && commands <= 40.0,
        "{requests} requests and {commands} commands a second"
    );
    worker.stop().await
}
