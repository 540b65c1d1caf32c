//! Purges of large backlogs that were appended in SQL, beside producers and locks.

use std::time::Duration;

use backends::{__private::postgres::column, Config, Postgres};
use streams::{PostgresStream, Stream, backend::FetchRequest, purge};
use testkit::{Failed, PostgresServer, unique};

/// More records than two trims of a consumer delete in a partition.
const BACKLOG: u64 = 45_000;

/// The stream `jobs` with one partition and the group `g`, in a schema of its own.
pub(super) struct Queue {
    pub(super) postgres: Postgres,
    pub(super) jobs: PostgresStream,
    schema: String,
}

impl Queue {
    /// Runs `test` on a new queue, and then drops its schema.
    pub(super) async fn with(
        url: &str,
        test: impl AsyncFnOnce(&Self) -> Result<(), Failed>,
    ) -> Result<(), Failed> {
        let schema = unique("queue");
        let separator = if url.contains('?') { '&' } else { '?' };
        let config = Config::parse(&format!("{url}{separator}schema={schema}"))?;
        let postgres = Postgres::connect(&config.request_timeout(Duration::from_secs(60))).await?;
        let jobs = PostgresStream::open_with_partitions(postgres.clone(), "jobs", 1).await?;
        jobs.create_group_at_end("g").await?;

        let queue = Self {
            postgres,
            jobs,
            schema,
        };
        test(&queue).await?;
        queue.run(&format!("DROP SCHEMA {} CASCADE", queue.schema)).await
    }

    /// Replaces the schema `patterns` in `sql` with that of the queue.
    pub(super) fn in_schema(&self, sql: &str) -> String {
        sql.replace("patterns.", &format!("{}.", self.schema))
    }

    pub(super) async fn run(&self, sql: &str) -> Result<(), Failed> {
        self.postgres.query("test", sql, &[]).await?;
        Ok(())
    }

    pub(super) async fn number(&self, sql: &str) -> Result<i64, Failed> {
        Ok(column(
            "test",
            &self.postgres.query("test", sql, &[]).await?[0],
            0,
        )?)
    }

    async fn append_pending(&self, count: u64) -> Result<(), Failed> {
        self.run(&format!(
            "SELECT count(patterns.stream_append1('jobs', NULL, 'old')) FROM generate_series(1, {count})"
        ))
        .await
    }

    async fn old_rows(&self) -> Result<i64, Failed> {
        let sql = "SELECT count(*) FROM (SELECT payload FROM patterns.stream_records1
            UNION ALL SELECT payload FROM patterns.stream_pending2) rows WHERE payload = 'old'";
        self.number(sql).await
    }
}

/// One statement for the whole backlog would exceed any timeout, if the backlog is large enough.
pub(super) async fn a_group_starts_behind_a_backlog_in_small_steps(queue: &Queue) -> Result<(), Failed> {
    queue.append_pending(BACKLOG).await?;
    queue.jobs.create_group_at_end("late").await?;

    assert_eq!(queue.jobs.waiting("late").await?, 0);
    assert_eq!(queue.jobs.waiting("g").await?, BACKLOG);
    let largest_transaction =
        "SELECT count(*) FROM patterns.stream_records1 GROUP BY xmin::text ORDER BY 1 DESC LIMIT 1";
    assert!(queue.number(largest_transaction).await? < BACKLOG.cast_signed() / 2);
    Ok(())
}

pub(super) async fn a_purge_needs_no_permission_for_plpgsql(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust")?;
    server.sql(&PostgresStream::migration("patterns"))?;
    server.sql("CREATE ROLE app LOGIN IN ROLE pg_read_all_data, pg_write_all_data; REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC")?;

    let config = Config::parse(&format!("postgres://app@{}/postgres", server.addr()))?;
    let jobs = PostgresStream::open(Postgres::connect(&config).await?, "jobs").await?;
    jobs.create_group_at_end("g").await?;
    server.sql("SELECT patterns.stream_append1('jobs', NULL, 'old')")?;

    assert_eq!(purge(&jobs, "g").await?, 1);
    assert_eq!(jobs.waiting("g").await?, 0);
    Ok(())
}

pub(super) async fn a_purge_leaves_no_record_stored(queue: &Queue) -> Result<(), Failed> {
    queue.append_pending(BACKLOG).await?;

    assert_eq!(purge(&queue.jobs, "g").await?, BACKLOG);
    assert_eq!(queue.old_rows().await?, 0);
    Ok(())
}

pub(super) async fn a_purge_deletes_all_behind_a_record_that_another_group_needs(
    queue: &Queue,
) -> Result<(), Failed> {
    queue.append_pending(BACKLOG).await?;
    let mut audit = queue.jobs.join("audit", Duration::from_secs(600)).await?;
    audit.heartbeat(&[]).await?;

    let mut request = FetchRequest {
        max_entries: 4_096,
        ..FetchRequest::default()
    };
    while queue.jobs.waiting("audit").await? > 1 {
        let ids = audit.fetch(&request).await?.entries.into_iter();
        request.acks = ids.map(|it| it.id).filter(|id| id.position.1 > 0).collect();
    }

    purge(&queue.jobs, "g").await?;
    assert_eq!(queue.old_rows().await?, 1);
    Ok(())
}

pub(super) async fn a_purge_ends_while_producers_are_faster(queue: &Queue) -> Result<(), Failed> {
    queue.append_pending(10).await?;

    // Whenever records get their positions, new ones arrive.
    queue
        .run(
            "CREATE FUNCTION patterns.produce() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                 PERFORM patterns.stream_append1('jobs', NULL, 'new'); RETURN NULL;
             END $$",
        )
        .await?;
    queue
        .run("CREATE TRIGGER produce AFTER INSERT ON patterns.stream_records1 EXECUTE FUNCTION patterns.produce()")
        .await?;

    purge(&queue.jobs, "g").await?;
    assert_eq!(queue.old_rows().await?, 0);
    assert!(queue.jobs.waiting("g").await? > 0);
    Ok(())
}

pub(super) async fn a_purge_does_not_wait_for_the_trim_of_another_process(
    queue: &Queue,
) -> Result<(), Failed> {
    queue.append_pending(BACKLOG).await?;
    let rival = queue.postgres.connection().await?;
    let lock = "BEGIN; SELECT FROM patterns.stream_progress1 WHERE name = '' FOR UPDATE";
    rival.batch_execute(&queue.in_schema(lock)).await?;

    assert_eq!(purge(&queue.jobs, "g").await?, BACKLOG);
    assert_eq!(queue.jobs.waiting("g").await?, 0);
    Ok(rival.batch_execute("COMMIT").await?)
}

pub(super) async fn a_group_can_start_at_the_end_of_a_locked_partition(queue: &Queue) -> Result<(), Failed> {
    queue.append_pending(3).await?;
    let rival = queue.postgres.connection().await?;
    let lock = "BEGIN; SELECT FROM patterns.stream_partitions1 FOR NO KEY UPDATE";
    rival.batch_execute(&queue.in_schema(lock)).await?;

    queue.jobs.create_group_at_end("late").await?;
    assert_eq!(queue.jobs.groups().await?.len(), 2);
    Ok(rival.batch_execute("COMMIT").await?)
}
