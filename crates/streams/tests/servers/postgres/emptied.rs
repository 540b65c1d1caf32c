//! Somebody deletes rows of the table of records, as users of other queues do to empty them.

use std::time::Duration;

use streams::{Consumer, Options, PostgresStream, Stream};
use testkit::{Failed, eventually};
use tokio::{
    task::block_in_place,
    time::{interval, timeout},
};

use super::{handle, join, purge::Queue, record};

const DELETE_ALL: &str = "DELETE FROM patterns.stream_records1";
const COUNT_ROWS: &str = "SELECT count(*) FROM patterns.stream_records1";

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

/// Starts a consumer of `g`, and waits until it has set its group back.
async fn repair(jobs: &PostgresStream) -> Result<Consumer, Failed> {
    let consumer = join(jobs).await?;
    let has_noticed = || consumer.stats().errors > 0;
    block_in_place(|| eventually(Duration::from_secs(30), "the consumer notices it", has_noticed));
    Ok(consumer)
}

/// Lets the groups `g` and `audit` handle ten records, deletes all rows, and lets only `g` handle three new ones.
async fn repair_without_audit(queue: &Queue) -> Result<(), Failed> {
    handle_ten(&queue.jobs).await?;
    queue.jobs.create_group_at_end("audit").await?;
    queue.run(DELETE_ALL).await?;

    let consumer = repair(&queue.jobs).await?;
    append(&queue.jobs, 2, 3).await?;
    expect(&consumer, 2, 3).await?;
    Ok(consumer.close().await?)
}

/// Waits until only the last row of the partition is left.
async fn expect_trimmed(queue: &Queue) -> Result<(), Failed> {
    let trimmed = async {
        let mut ticks = interval(Duration::from_millis(50));
        while queue.number(COUNT_ROWS).await? > 1 {
            ticks.tick().await;
        }
        Ok(())
    };
    let trimmed = timeout(Duration::from_secs(30), trimmed).await;
    trimmed.map_err(|_| "handled records stay")?
}

async fn open_again(queue: &Queue) -> Result<PostgresStream, Failed> {
    Ok(PostgresStream::open_with_partitions(queue.postgres.clone(), "jobs", 1).await?)
}

pub(super) async fn health_fails_after_an_emptied_queue_has_skipped_jobs(
    queue: &Queue,
) -> Result<(), Failed> {
    handle_ten(&queue.jobs).await?;
    open_again(queue).await?.health().await?;
    queue.run(DELETE_ALL).await?;

    // These are more than the group has handled, so a consumer cannot notice anything.
    let jobs = open_again(queue).await?;
    append(&jobs, 2, 15).await?;
    let consumer = join(&jobs).await?;
    handle(&consumer, 5).await?;
    consumer.close().await?;

    let error = jobs.health().await.expect_err("ten jobs were skipped");
    assert!(
        error.to_string().contains("the group g may skip new records"),
        "{error}"
    );
    Ok(())
}

pub(super) async fn health_passes_once_a_consumer_has_repaired_an_emptied_queue(
    queue: &Queue,
) -> Result<(), Failed> {
    handle_ten(&queue.jobs).await?;
    queue.run(DELETE_ALL).await?;

    let jobs = open_again(queue).await?;
    append(&jobs, 2, 3).await?;
    assert!(jobs.health().await.is_err());

    let consumer = join(&queue.jobs).await?;
    expect(&consumer, 2, 3).await?;
    jobs.health().await?;
    Ok(consumer.close().await?)
}

pub(super) async fn health_passes_after_a_repaired_group_has_caught_up(queue: &Queue) -> Result<(), Failed> {
    handle_ten(&queue.jobs).await?;
    queue.run(DELETE_ALL).await?;

    let jobs = open_again(queue).await?;
    append(&jobs, 2, 3).await?;
    let consumer = join(&jobs).await?;
    expect(&consumer, 2, 3).await?;

    // The first check comes only after the group has passed its old position.
    append(&jobs, 3, 12).await?;
    expect(&consumer, 3, 12).await?;
    jobs.health().await?;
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
    assert_eq!(consumer.stats().errors, 0);

    // The new records are there before the next trim, to which they look like handled ones.
    queue
        .run(&format!(
            "DO $$ BEGIN
                PERFORM patterns.stream_trim1(1, '{{0}}', 100);
                {DELETE_ALL};
                PERFORM patterns.stream_append1(1, '{{0,0,0}}', '{{k2,k2,k2}}', '{{0,1,2}}', '{{}}');
            END $$"
        ))
        .await?;

    // The consumer repairs the partition, so a producer that starts now has nothing to report.
    open_again(queue).await?.health().await?;

    expect(&consumer, 2, 3).await?;
    assert!(consumer.stats().errors > 0);
    Ok(consumer.close().await?)
}

pub(super) async fn a_new_group_repeats_no_job_after_a_repair(queue: &Queue) -> Result<(), Failed> {
    handle_ten(&queue.jobs).await?;
    queue.run(DELETE_ALL).await?;

    let consumer = repair(&queue.jobs).await?;
    append(&queue.jobs, 2, 3).await?;
    expect(&consumer, 2, 3).await?;
    consumer.close().await?;
    assert_eq!(queue.number(COUNT_ROWS).await?, 1);

    append(&queue.jobs, 3, 2).await?;
    assert_eq!(queue.jobs.waiting("renamed").await?, 2);
    let renamed = Consumer::join(&queue.jobs, "renamed", Options::new()).await?;
    expect(&renamed, 3, 2).await?;
    Ok(renamed.close().await?)
}

pub(super) async fn a_burst_right_after_a_repair_is_trimmed(queue: &Queue) -> Result<(), Failed> {
    handle_ten(&queue.jobs).await?;
    queue.run(DELETE_ALL).await?;

    // The first fetch gives these their positions, and they take the group past its old one.
    queue
        .run("SELECT patterns.stream_append1('jobs', 'k2', n::text::bytea) FROM generate_series(0, 14) n")
        .await?;
    let consumer = join(&queue.jobs).await?;
    expect(&consumer, 2, 15).await?;

    expect_trimmed(queue).await?;
    Ok(consumer.close().await?)
}

pub(super) async fn a_group_that_was_absent_during_a_repair_gets_all_new_jobs(
    queue: &Queue,
) -> Result<(), Failed> {
    repair_without_audit(queue).await?;

    let audit = Consumer::join(&queue.jobs, "audit", Options::new()).await?;
    expect(&audit, 2, 3).await?;
    expect_trimmed(queue).await?;
    Ok(audit.close().await?)
}

pub(super) async fn removing_an_absent_group_completes_a_repair(queue: &Queue) -> Result<(), Failed> {
    repair_without_audit(queue).await?;
    assert_eq!(queue.number(COUNT_ROWS).await?, 3);

    queue.jobs.remove_group("audit").await?;
    assert_eq!(queue.number(COUNT_ROWS).await?, 1);
    Ok(())
}

pub(super) async fn removing_an_absent_group_completes_a_repair_after_a_refill(
    queue: &Queue,
) -> Result<(), Failed> {
    repair_without_audit(queue).await?;
    append(&queue.jobs, 3, 12).await?;
    let consumer = join(&queue.jobs).await?;
    expect(&consumer, 3, 12).await?;
    consumer.close().await?;
    append(&queue.jobs, 4, 2).await?;

    // Only the records that `g` has not handled stay.
    queue.jobs.remove_group("audit").await?;
    assert_eq!(queue.number(COUNT_ROWS).await?, 2);
    expect(&join(&queue.jobs).await?, 4, 2).await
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
    Ok(jobs.health().await?)
}

/// A crash without `synchronous_commit` leaves the same state.
pub(super) async fn lost_last_rows_fail_health_and_repeat_no_job(queue: &Queue) -> Result<(), Failed> {
    // This group keeps all rows stored, so nothing shows whether they are old or new.
    queue.jobs.create_group_at_end("audit").await?;
    handle_ten(&queue.jobs).await?;
    queue.run(&format!("{DELETE_ALL} WHERE position >= 7")).await?;

    let jobs = open_again(queue).await?;
    let error = jobs.health().await.expect_err("the group is ahead");
    assert!(error.to_string().contains("partition 0 were deleted"), "{error}");

    // The way out that the error gives.
    let consumer = repair(&jobs).await?;
    append(&jobs, 2, 3).await?;
    expect(&consumer, 2, 3).await?;

    open_again(queue).await?.health().await?;
    Ok(consumer.close().await?)
}

/// A dump has the progress before the records.
pub(super) async fn a_restore_can_load_the_records_after_an_open(queue: &Queue) -> Result<(), Failed> {
    handle_ten(&queue.jobs).await?;
    append(&queue.jobs, 2, 3).await?;
    queue
        .run("CREATE TABLE patterns.dump AS TABLE patterns.stream_records1")
        .await?;
    queue.run(DELETE_ALL).await?;

    let jobs = open_again(queue).await?;
    queue
        .run("INSERT INTO patterns.stream_records1 TABLE patterns.dump")
        .await?;

    assert_eq!(jobs.waiting("g").await?, 3);
    let consumer = join(&jobs).await?;
    expect(&consumer, 2, 3).await?;
    Ok(consumer.close().await?)
}
