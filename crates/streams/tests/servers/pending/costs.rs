//! What the server has to read for a consumer. The tests count rows and pages, which do not depend on the machine's load.

use streams::{PostgresStream, Stream};
use testkit::Failed;

use super::{Queue, ROUND, drain, fetch, fill_sql, join};

const PENDING_ENTRIES: &str =
    "SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE relname = 'stream_pending2'";

/// Ends all sessions, which makes them report their statistics, and returns the result of `query`.
fn statistic(queue: &Queue, query: &str) -> Result<usize, Failed> {
    queue.server.sql(
        "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
         WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()",
    )?;
    Ok(queue.server.sql(query)?.trim().parse()?)
}

pub(super) async fn beside_an_old_snapshot_a_job_costs_no_more_than_the_first(
    program: &str,
) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    let dump = queue.postgres.connection().await?;
    dump.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1")
        .await?;

    expect_cheap_jobs(&queue).await
}

pub(super) async fn a_transaction_that_has_enqueued_nothing_makes_no_job_cost_more(
    program: &str,
) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    let mut connection = queue.postgres.connection().await?;
    let tx = connection.transaction().await?;
    tx.batch_execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        .await?;
    queue.jobs.enqueue_in(&tx, &[]).await?;

    expect_cheap_jobs(&queue).await
}

async fn expect_cheap_jobs(queue: &Queue) -> Result<(), Failed> {
    const ROUNDS: usize = 40;

    let mut member = join(&queue.jobs).await?;
    queue.pass_rounds(&mut *member, ROUNDS).await?;

    let per_job = statistic(queue, PENDING_ENTRIES)? / (ROUNDS * ROUND);
    assert!((1..=6).contains(&per_job), "{per_job} index entries for each job");
    Ok(())
}

pub(super) async fn the_records_of_a_stalled_transaction_are_not_read_again_and_again(
    program: &str,
) -> Result<(), Failed> {
    const STALLED: usize = 40_000;

    let queue = Queue::start(program).await?;
    let mut member = join(&queue.jobs).await?;
    let stalled = queue.postgres.connection().await?;
    stalled
        .batch_execute(&format!("BEGIN; {}", fill_sql(STALLED)))
        .await?;

    queue.pass_rounds(&mut *member, 4).await?;
    for _ in 0..100 {
        assert!(fetch(&mut *member, &[]).await?.is_empty());
    }

    stalled.batch_execute("COMMIT").await?;
    assert_eq!(drain(&mut *member).await?, STALLED);

    let passes = statistic(&queue, PENDING_ENTRIES)? / STALLED;
    assert!((1..=20).contains(&passes), "each was read {passes} times");
    Ok(())
}

pub(super) async fn idle_fetches_do_not_keep_reading_a_backlog_that_was_rolled_back(
    program: &str,
) -> Result<(), Failed> {
    const ROLLED_BACK: usize = 40_000;

    let queue = Queue::start(program).await?;
    queue.server.sql("VACUUM ANALYZE patterns.stream_pending2")?;
    let mut member = join(&queue.jobs).await?;
    queue
        .server
        .sql(&format!("BEGIN; {}; ROLLBACK", fill_sql(ROLLED_BACK)))?;

    for _ in 0..20 {
        assert!(fetch(&mut *member, &[]).await?.is_empty());
    }

    let read = statistic(&queue, PENDING_ENTRIES)?;
    assert!(
        (1..=3 * ROLLED_BACK).contains(&read),
        "{read} index entries were read"
    );
    Ok(())
}

pub(super) async fn a_member_takes_over_without_reading_the_backlog(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    queue.fill(5_000)?;
    join(&queue.jobs).await?;

    let rows =
        "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'stream_pending2'";
    assert_eq!(statistic(&queue, rows)?, 0);
    Ok(())
}

pub(super) async fn a_count_reads_each_page_of_the_backlog_once(program: &str) -> Result<(), Failed> {
    const PAGES_READ: &str =
        "SELECT heap_blks_hit + heap_blks_read FROM pg_statio_user_tables WHERE relname = 'stream_pending2'";

    let queue = Queue::start(program).await?;
    queue.jobs.create_group_at_end("workers").await?;
    // The statistics say that the table is empty.
    queue.server.sql("VACUUM ANALYZE patterns.stream_pending2")?;
    queue.fill(20_000)?;
    let pages = statistic(
        &queue,
        "SELECT pg_relation_size('patterns.stream_pending2') / 8192",
    )?;
    let before = statistic(&queue, PAGES_READ)?;

    // The sample of `open` is a second pass over so small a table.
    let jobs = super::open(&queue.server.url()).await?;
    assert_eq!(jobs.waiting("workers").await?, 20_000);

    let passes = (statistic(&queue, PAGES_READ)? - before) / pages;
    assert!((1..=2).contains(&passes), "each page was read {passes} times");
    Ok(())
}

pub(super) async fn a_count_does_not_read_the_backlog_of_another_stream(program: &str) -> Result<(), Failed> {
    const ROWS_READ: &str =
        "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'stream_pending2'";

    let queue = Queue::start(program).await?;
    let other = PostgresStream::open(queue.postgres.clone(), "other").await?;
    other.create_group_at_end("workers").await?;
    queue.server.sql(
        "INSERT INTO patterns.stream_pending2 (stream, partition, payload) SELECT 1, 0, '' FROM generate_series(1, 20000);
         ANALYZE patterns.stream_pending2",
    )?;

    assert_eq!(other.waiting("workers").await?, 0);
    assert_eq!(statistic(&queue, ROWS_READ)?, 0);
    Ok(())
}

pub(super) async fn a_trim_reads_a_few_pages_for_each_partition(program: &str) -> Result<(), Failed> {
    const PAGES_READ: &str =
        "SELECT idx_blks_hit + idx_blks_read FROM pg_statio_user_tables WHERE relname = 'stream_progress1'";

    let queue = Queue::start(program).await?;
    queue.server.sql(
        "SELECT patterns.stream_join1(stream, name) FROM patterns.stream_open1('wide', 4096), unnest('{a, b}'::text[]) name",
    )?;
    let before = statistic(&queue, PAGES_READ)?;

    // Removing a group trims all partitions.
    let postgres = super::connect(&format!("{}?timeout=60s", queue.server.url())).await?;
    let wide = PostgresStream::open_with_partitions(postgres, "wide", 4_096).await?;
    assert!(wide.remove_group("b").await?);

    let pages = (statistic(&queue, PAGES_READ)? - before) / 4_096;
    assert!((1..=20).contains(&pages), "{pages} pages for each partition");
    Ok(())
}
