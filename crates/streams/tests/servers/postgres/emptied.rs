//! Somebody deletes rows of the table of records, as users of other queues do to empty them.

use std::time::Duration;

use streams::{Consumer, PostgresStream, Stream};
use testkit::Failed;
use tokio::time::timeout;

use super::{handle, join, purge::Queue, record};

const DELETE_ALL: &str = "DELETE FROM patterns.stream_records1";

/// Appends records with the key `key` and the numbers from 0 on.
async fn append(jobs: &PostgresStream, key: u64, count: u64) -> Result<(), Failed> {
    let records = (0..count).map(|number| record(key, number));
    for id in jobs.append(records.collect()).await {
        id?;
    }
    Ok(())
}

/// Asserts that the next records are those of `append`, in their order.
async fn expect(consumer: &Consumer, key: u64, count: u64) -> Result<(), Failed> {
    let handled = timeout(Duration::from_secs(30), handle(consumer, count as usize)).await;
    let handled = Vec::from_iter(handled.map_err(|_| "some records do not arrive")??);

    assert_eq!(handled, [(format!("k{key}").into_bytes(), (0..count).collect())]);
    Ok(consumer.flush().await?)
}

/// Leaves the group `g` without consumers, after it has handled ten records.
async fn handle_ten(jobs: &PostgresStream) -> Result<(), Failed> {
    append(jobs, 1, 10).await?;
    let consumer = join(jobs).await?;
    expect(&consumer, 1, 10).await?;
    Ok(consumer.close().await?)
}

async fn open_again(queue: &Queue) -> Result<PostgresStream, Failed> {
    Ok(PostgresStream::open_with_partitions(queue.postgres.clone(), "jobs", 1).await?)
}

pub(super) async fn open_repairs_an_emptied_queue(queue: &Queue) -> Result<(), Failed> {
    handle_ten(&queue.jobs).await?;
    queue.run(DELETE_ALL).await?;

    // These are more than the group has handled, so a consumer could not notice anything.
    let jobs = open_again(queue).await?;
    append(&jobs, 2, 15).await?;
    assert_eq!(jobs.waiting("g").await?, 15);
    assert_eq!(jobs.oldest_records(100).await?.records.len(), 15);

    let consumer = join(&jobs).await?;
    expect(&consumer, 2, 15).await?;
    Ok(consumer.close().await?)
}

pub(super) async fn a_new_consumer_repairs_an_emptied_queue(queue: &Queue) -> Result<(), Failed> {
    handle_ten(&queue.jobs).await?;
    queue.run(DELETE_ALL).await?;

    // The first fetch gives positions to the pending ones, which takes the partition past the group's progress.
    append(&queue.jobs, 2, 3).await?;
    queue
        .run("SELECT patterns.stream_append1('jobs', 'k2', n::text::bytea) FROM generate_series(3, 14) n")
        .await?;

    let consumer = join(&queue.jobs).await?;
    expect(&consumer, 2, 15).await?;
    Ok(consumer.close().await?)
}

pub(super) async fn a_running_consumer_repairs_an_emptied_queue(queue: &Queue) -> Result<(), Failed> {
    append(&queue.jobs, 1, 10).await?;
    let consumer = join(&queue.jobs).await?;
    expect(&consumer, 1, 10).await?;
    assert_eq!(consumer.stats().troubles, 0);

    // The new records are there before the next trim, to which they look like handled ones.
    queue
        .run(&format!(
            "DO $$ BEGIN
                UPDATE patterns.stream_progress1 SET low = 0 WHERE name = '';
                {DELETE_ALL};
                PERFORM patterns.stream_append1(1, '{{0,0,0}}', '{{k2,k2,k2}}', '{{0,1,2}}', '{{}}');
            END $$"
        ))
        .await?;

    expect(&consumer, 2, 3).await?;
    assert!(consumer.stats().troubles > 0);
    Ok(consumer.close().await?)
}

pub(super) async fn deleting_the_last_job_repeats_no_handled_one(queue: &Queue) -> Result<(), Failed> {
    // This group keeps all rows stored.
    queue.jobs.create_group_at_end("audit").await?;
    handle_ten(&queue.jobs).await?;

    append(&queue.jobs, 2, 1).await?;
    let consumer = join(&queue.jobs).await?;
    consumer.fail(&consumer.take(1).await?[0], "poison");
    consumer.close().await?;
    queue.run(&format!("{DELETE_ALL} WHERE key = 'k2'")).await?;

    let jobs = open_again(queue).await?;
    assert_eq!(jobs.waiting("g").await?, 0);
    assert_eq!(jobs.waiting("audit").await?, 10);
    Ok(())
}

/// `pg_restore` loads the progress before the records, and creates the primary keys last.
pub(super) async fn a_table_that_is_being_restored_is_left_alone(queue: &Queue) -> Result<(), Failed> {
    expect_no_repair(queue, "DROP CONSTRAINT stream_records1_pkey").await
}

pub(super) async fn open_succeeds_if_the_repair_fails(queue: &Queue) -> Result<(), Failed> {
    expect_no_repair(queue, "ADD CHECK (payload <> '')").await
}

/// Empties the table of records, alters it, and asserts that `open` succeeds and leaves it empty.
async fn expect_no_repair(queue: &Queue, alteration: &str) -> Result<(), Failed> {
    handle_ten(&queue.jobs).await?;
    queue.run(DELETE_ALL).await?;
    let alter = format!("ALTER TABLE patterns.stream_records1 {alteration}");
    queue.run(&alter).await?;

    open_again(queue).await?;
    let rows = queue.number("SELECT count(*) FROM patterns.stream_records1");
    assert_eq!(rows.await?, 0);
    Ok(())
}
