//! Jobs of 100 bytes that 64 tasks add one by one, while 4 others handle up to 100 at once.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use backends::{Postgres, tokio_postgres_0_7::column};
use streams::{Consumer, Options, PostgresStream, Record, Stream as _};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{Error, execute};

const PRODUCERS: usize = 64;
const CONSUMERS: usize = 4;
const MOST: usize = 100;
/// A consumer may have to wait for its partitions. The rate counts only until the last job.
const IDLE: Duration = Duration::from_secs(5);

fn payload() -> String {
    format!("{{\"job\": \"{}\"}}", "x".repeat(88))
}

pub(crate) async fn ours(postgres: &Postgres, slot: Duration) -> Result<f64, Error> {
    let stream = PostgresStream::open(postgres.clone(), "jobs").await?;
    let mut consumers = Vec::new();
    for _ in 0..CONSUMERS {
        consumers.push(Arc::new(
            Consumer::join(&stream, "workers", Options::new()).await?,
        ));
    }
    let add = {
        let stream = stream.clone();
        move |number: u64| {
            let stream = stream.clone();
            async move {
                let record = Record::new(payload()).with_key(number.to_le_bytes().to_vec());
                stream.append_one(record).await?;
                Ok(())
            }
        }
    };
    let all = consumers.clone();
    let handle = move |task: usize| {
        let consumer = Arc::clone(&all[task]);
        async move {
            let taken = consumer.try_take(MOST);
            Ok(consumer.ack_all(&taken))
        }
    };
    let rate = run(slot, add, handle).await?;
    for consumer in consumers {
        consumer.close().await?;
    }
    stream.remove().await?;
    Ok(rate)
}

/// A table whose rows are locked, and deleted when they are handled.
pub(crate) async fn table(postgres: &Postgres, slot: Duration) -> Result<f64, Error> {
    let create = "DROP TABLE IF EXISTS peers.jobs;
         CREATE TABLE peers.jobs (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, payload jsonb NOT NULL)";
    execute(postgres, create).await?;
    let add = format!("INSERT INTO peers.jobs (payload) VALUES ('{}')", payload());
    let take = format!("SELECT id FROM peers.jobs ORDER BY id LIMIT {MOST} FOR UPDATE SKIP LOCKED");
    let postgres = postgres.clone();
    let adding = postgres.clone();
    let add = move |_| statement(adding.clone(), add.clone());
    let handle = move |_| {
        let (postgres, take) = (postgres.clone(), take.clone());
        async move {
            let mut connection = postgres.connection().await?;
            let tx = connection.transaction().await?;
            let rows = tx.query_typed(&take, &[]).await?;
            let ids = ids(&rows)?;
            if !rows.is_empty() {
                tx.query_typed(
                    &format!("DELETE FROM peers.jobs WHERE id = ANY ('{{{ids}}}')"),
                    &[],
                )
                .await?;
            }
            tx.commit().await?;
            Ok(rows.len())
        }
    };
    run(slot, add, handle).await
}

pub(crate) async fn pgmq(postgres: &Postgres, sql: &str, slot: Duration) -> Result<f64, Error> {
    execute(postgres, "DROP SCHEMA IF EXISTS pgmq CASCADE").await?;
    execute(postgres, sql).await?;
    execute(postgres, "SELECT pgmq.create('jobs')").await?;
    let add = format!("SELECT pgmq.send('jobs', '{}'::jsonb)", payload());
    let take = format!("SELECT msg_id FROM pgmq.read('jobs', 30, {MOST})");
    let postgres = postgres.clone();
    let adding = postgres.clone();
    let add = move |_| statement(adding.clone(), add.clone());
    let handle = move |_| {
        let (postgres, take) = (postgres.clone(), take.clone());
        async move {
            let rows = postgres.query("read", &take, &[]).await?;
            if !rows.is_empty() {
                let delete = format!("SELECT pgmq.delete('jobs', '{{{}}}'::bigint[])", ids(&rows)?);
                postgres.query("delete", &delete, &[]).await?;
            }
            Ok(rows.len())
        }
    };
    run(slot, add, handle).await
}

async fn statement(postgres: Postgres, sql: String) -> Result<(), Error> {
    Ok(postgres.query("add", &sql, &[]).await.map(drop)?)
}

fn ids(rows: &[backends::tokio_postgres_0_7::tokio_postgres::Row]) -> Result<String, Error> {
    let ids: Result<Vec<_>, _> = rows.iter().map(|row| column::<i64>("read", row, 0)).collect();
    Ok(ids?.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
}

/// Adds jobs for the time of the slot, and handles all of them. Returns how many a second.
async fn run<A, H>(
    slot: Duration,
    add: impl Fn(u64) -> A + Clone + Send + 'static,
    handle: impl Fn(usize) -> H + Clone + Send + 'static,
) -> Result<f64, Error>
where
    A: Future<Output = Result<(), Error>> + Send + 'static,
    H: Future<Output = Result<usize, Error>> + Send + 'static,
{
    let start = Instant::now();
    let is_over = Arc::new(AtomicBool::new(false));
    let mut producers = JoinSet::new();
    for task in 0..PRODUCERS {
        let add = add.clone();
        producers.spawn(async move {
            let mut count = 0_u64;
            while start.elapsed() < slot {
                add(task as u64 + count * PRODUCERS as u64).await?;
                count += 1;
            }
            Ok::<_, Error>(count)
        });
    }
    let mut consumers = JoinSet::new();
    for task in 0..CONSUMERS {
        let (handle, is_over) = (handle.clone(), Arc::clone(&is_over));
        consumers.spawn(async move {
            let (mut count, mut last) = (0, start);
            loop {
                let was_over = is_over.load(Ordering::Acquire);
                let handled = handle(task).await?;
                count += handled as u64;
                if handled > 0 {
                    last = Instant::now();
                } else if was_over && last.elapsed() > IDLE {
                    return Ok::<_, Error>((count, last));
                } else {
                    sleep(Duration::from_millis(5)).await;
                }
            }
        });
    }
    let mut added = 0;
    while let Some(count) = producers.join_next().await {
        added += count??;
    }
    is_over.store(true, Ordering::Release);
    let (mut handled, mut end) = (0, start);
    while let Some(done) = consumers.join_next().await {
        let (count, last) = done??;
        handled += count;
        end = end.max(last);
    }
    if handled != added {
        return Err(format!("{added} jobs were added, and {handled} handled").into());
    }
    Ok(handled as f64 / (end - start).as_secs_f64())
}
