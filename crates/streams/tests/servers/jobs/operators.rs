//! What an operator sees of a storage, and what `purge` and `remove` do with timers.

use backends::Storage;
use streams::{
    __private::{list_scheduled, list_streams},
    Backend, DiskStream, HandlerError, PostgresStream, Record, RedisStream, Stream,
    jobs::{Jobs, Schedule},
};
use testkit::{Failed, PostgresServer, RedisServer};

use super::{HOUR, Running, Task, postgres::TRUST, until};

pub(super) async fn streams_on_disk_are_listed(path: &str) -> Result<(), Failed> {
    check_lists(path).await
}

pub(super) async fn streams_on_redis_are_listed(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    server.command(&["SET", "{other}:streams1", "of another program"])?;
    check_lists(&server.url()).await
}

pub(super) async fn streams_in_postgres_are_listed(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], TRUST)?;
    check_lists(&server.url()).await
}

async fn rows(backend: &Backend) -> Result<Vec<String>, Failed> {
    let streams = list_streams(backend).await?.into_iter();
    Ok(streams
        .map(|it| format!("{} {} {} {}", it.name, it.scheduled, it.waiting, it.dead))
        .collect())
}

async fn check_lists(url: &str) -> Result<(), Failed> {
    let backend = Backend::open(url).await?.unchecked();
    assert_eq!(rows(&backend).await?, [""; 0]);

    // No jobs were opened yet, so the timers have no table.
    streams::open(&backend, "orders")
        .await?
        .append_one(Record::new("paid"))
        .await?;
    assert_eq!(rows(&backend).await?, ["orders 0 1 0"]);
    assert_eq!(
        list_scheduled(&backend, "orders", 5).await?,
        Some(Default::default())
    );
    assert_eq!(list_scheduled(&backend, "odrers", 5).await?, None);

    let jobs = Jobs::open(&backend, "shop").await?;
    let worker = jobs
        .worker()
        .on(async |_: Task, _| Err(HandlerError::permanent("no")));
    let worker = Running::start(worker.repeat(Schedule::every(1_000_000 * HOUR), Task(4)));
    jobs.push(&Task(0)).await?;
    until("the job is dead and the schedule is stored", async || {
        let counts = jobs.counts::<Task>().await.unwrap();
        (counts.scheduled, counts.waiting, counts.dead) == (1, 0, 1)
    })
    .await;
    worker.stop().await?;

    jobs.push(&Task(3)).after(2 * HOUR).await?;
    jobs.push(&Task(2)).ordered_by("ann").after(HOUR).await?;
    jobs.push(&Task(1)).unique("7:bob").await?;
    jobs.push(&Task(0)).await?;
    assert_eq!(rows(&backend).await?, ["orders 0 1 0", "shop.task 3 2 1"]);

    let stream = streams::open(&backend, "shop.task").await?;
    streams::purge(&stream, "workers").await?;
    let listed = list_scheduled(&backend, "shop.task", 9).await?.unwrap().records;
    let flags: Vec<_> = listed.iter().map(|it| (it.is_unique, it.is_repeated)).collect();
    assert_eq!(
        flags,
        [(true, false), (false, false), (false, false), (false, true)]
    );
    assert_eq!(listed[0].record, Record::new("1").with_key("7:bob"));
    assert_eq!(listed[2].record, Record::new("3"));
    assert!(listed[0].due_in.is_zero() && listed[1].due_in > HOUR / 2 && listed[1].overdue.is_zero());

    let first = list_scheduled(&backend, "shop.task", 2).await?.unwrap();
    assert_eq!(
        (first.total, first.records.len(), first.records[1].due),
        (4, 2, listed[1].due)
    );

    match backend.storages()[0].clone() {
        Storage::Disk(disk) => DiskStream::open(disk, "shop.task").await?.remove().await?,
        Storage::Redis(redis) => RedisStream::open(redis, "shop.task").await?.remove().await?,
        Storage::Postgres(postgres) => {
            PostgresStream::open(postgres, "shop.task")
                .await?
                .remove()
                .await?;
        }
        other => unreachable!("{other:?}"),
    }
    assert!(!jobs.cancel::<Task>("7:bob").await?);
    Ok(())
}
