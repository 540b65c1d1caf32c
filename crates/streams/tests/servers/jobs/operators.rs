//! What an operator's tool sees of a storage, and how it changes jobs without knowing their types.

use serde_json::json;
use streams::{
    __private::{Command, Queue, list_streams},
    Backend, HandlerError, Record, Stream,
    jobs::{Counts, Jobs, State},
};
use testkit::{Failed, PostgresServer, RedisServer};

use super::{HOUR, Other, Running, Task, until};

pub(super) async fn streams_and_jobs_on_disk_are_listed(path: &str) -> Result<(), Failed> {
    check_tool(path).await
}

pub(super) async fn streams_and_jobs_on_redis_are_listed(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    server.command(&["SET", "{other}:streams1", "of another program"])?;
    check_tool(&server.url()).await
}

pub(super) async fn streams_and_jobs_in_postgres_are_listed(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust")?;
    check_tool(&server.url()).await
}

async fn check_tool(url: &str) -> Result<(), Failed> {
    let backend = Backend::open(url).await?.unchecked();
    assert_eq!(streams(&backend).await?, [""; 0]);

    // No jobs were opened yet, so they have no table.
    let orders = streams::open(&backend, "orders").await?;
    orders.append_one(Record::new("paid")).await?;
    assert_eq!(kinds(&backend).await?, [""; 0]);

    let jobs = Jobs::open(&backend, "shop").await?;
    let dead = jobs.push(&Task(1)).await?;
    let reject = async |_: Task, _| Err(HandlerError::permanent("no"));
    let worker = Running::start(jobs.worker().on(reject));
    until("the job is dead", async || {
        jobs.counts::<Task>().await.unwrap().dead == 1
    })
    .await;
    worker.stop().await?;

    jobs.push(&Task(2)).unique("7:bob").after(HOUR).await?;
    jobs.push(&Other::<0>(String::new())).await?;
    assert_eq!(streams(&backend).await?, ["orders 1 0"]);
    assert_eq!(kinds(&backend).await?, ["shop.a", "shop.task"]);

    let queue = Queue::open(&backend, "shop.task").await?;
    let listed = queue.list(State::Dead, 9).await?;
    assert_eq!(listed, [queue.status(dead).await?.unwrap()]);
    assert_eq!(listed[0].payload, Some(json!(1)));

    assert!(queue.change(Command::Retry(dead)).await?);
    let counts = queue.counts().await?;
    assert_eq!([counts.scheduled, counts.waiting, counts.dead], [1, 1, 0]);

    assert!(!queue.is_paused().await? && !queue.change(Command::Resume).await?);
    assert!(queue.change(Command::Pause).await? && !queue.change(Command::Pause).await?);
    assert!(queue.is_paused().await?);

    queue.remove().await?;
    assert_eq!(kinds(&backend).await?, ["shop.a"]);
    assert_eq!(jobs.counts::<Task>().await?, Counts::default());
    assert!(!jobs.cancel::<Task>("7:bob").await?);
    assert_eq!(jobs.counts::<Other<0>>().await?.waiting, 1);
    Ok(())
}

/// Leaves out the empty ones, because a kind can have a stream from which it imports.
async fn streams(backend: &Backend) -> Result<Vec<String>, Failed> {
    let streams = list_streams(backend).await?.into_iter();
    let streams = streams.filter(|it| it.waiting + it.dead > 0);
    Ok(streams
        .map(|it| format!("{} {} {}", it.name, it.waiting, it.dead))
        .collect())
}

async fn kinds(backend: &Backend) -> Result<Vec<String>, Failed> {
    Ok(Queue::names(backend).await?.into_iter().collect())
}
