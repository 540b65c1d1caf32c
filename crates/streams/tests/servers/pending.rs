//! Members that fetch while many records are pending in PostgreSQL.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::time::Duration;

use backends::{Config, ErrorKind, Postgres};
use streams::{
    PostgresStream, Record, Stream,
    backend::{Entry, FetchRequest, Member},
};
use testkit::{Backend, Failed, PostgresServer, RoundTrips, Test, Trials, block_on_cores, tests};

const PARTITIONS: u32 = 16;

/// Makes the function that moves pending records fail behind a backlog, as it does by a timeout if the backlog is far
/// larger.
const FAIL_BEHIND_A_BACKLOG: &str = "ALTER FUNCTION patterns.stream_move2 RENAME TO move_batch;
    CREATE FUNCTION patterns.stream_move2(int, int) RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN
        IF (SELECT count(*) FROM patterns.stream_pending2) > 4096 THEN RAISE query_canceled; END IF;
        RETURN patterns.move_batch($1, $2);
    END $$";

/// Makes a fetch wait for the advisory lock 1 after its statement has begun.
const PAUSE_FETCHES: &str = "ALTER FUNCTION patterns.stream_take1 RENAME TO take;
    CREATE FUNCTION patterns.stream_take1(int, text, bigint, int[], bigint[], bytea[], int[], bigint[], int, int)
    RETURNS TABLE (partition int, \"position\" bigint, key bytea, payload bytea, headers bytea) LANGUAGE sql AS $$
        SELECT pg_advisory_xact_lock(1);
        SELECT * FROM patterns.take($1, $2, $3, $4, $5, $6, $7, $8, $9, $10);
    $$";

pub(crate) fn trials() -> Trials {
    let quick = tests![|test, program| block_on_cores(test(program))?;
        a_backlog_arrives_in_order,
        a_backlog_can_commit_during_an_idle_fetch,
        a_backlog_in_a_locked_partition_does_not_hold_up_the_others,
        a_backlog_needs_no_permission_for_plpgsql,
        a_few_pending_records_cost_no_further_request,
        a_count_fails_if_the_pending_records_cannot_be_read,
        idle_fetches_do_not_keep_reading_a_backlog_that_was_rolled_back,
    ];
    let slow = tests![|test, program| block_on_cores(test(program))?;
        half_a_million_records_arrive_before_their_table_is_analyzed,
    ]
    .extended();

    let own_server = || Test::setup().at(PostgresServer::find());
    quick
        .on(Backend::Postgres, own_server())
        .and(slow.on(Backend::Postgres, own_server()))
        .into()
}

/// The stream `jobs` on a server that never analyzes its tables.
struct Queue {
    jobs: PostgresStream,
    postgres: Postgres,
    server: PostgresServer,
}

impl Queue {
    async fn start(program: &str) -> Result<Self, Failed> {
        let server = PostgresServer::start(program, &["autovacuum=off"], "host all all 127.0.0.1/32 trust")?;
        let postgres = Postgres::connect(&Config::parse(&server.url())?).await?;
        let jobs = PostgresStream::open_with_partitions(postgres.clone(), "jobs", PARTITIONS).await?;
        Ok(Self {
            jobs,
            postgres,
            server,
        })
    }

    fn fill(&self, count: usize) -> Result<(), Failed> {
        self.server.sql(&fill_sql(count))?;
        Ok(())
    }
}

/// Inserts pending records into all partitions in turn. Their payloads are increasing numbers.
fn fill_sql(count: usize) -> String {
    format!(
        "INSERT INTO patterns.stream_pending2 (stream, partition, payload)
         SELECT stream, n % partitions, n::text::bytea AS payload
         FROM patterns.streams1, generate_series(1, {count}) n ORDER BY n"
    )
}

async fn open(url: &str) -> Result<PostgresStream, Failed> {
    let postgres = Postgres::connect(&Config::parse(url)?).await?;
    Ok(PostgresStream::open_with_partitions(postgres, "jobs", PARTITIONS).await?)
}

async fn join(jobs: &PostgresStream) -> Result<Box<dyn Member>, Failed> {
    let mut member = jobs.join("workers", Duration::from_secs(600)).await?;
    member.beat(&[]).await?;
    Ok(member)
}

/// Acknowledges `done`, and fetches.
async fn fetch(member: &mut dyn Member, done: &[Entry]) -> Result<Vec<Entry>, Failed> {
    let request = FetchRequest {
        done: done.iter().map(|entry| entry.place).collect(),
        room: 4_096,
        ..FetchRequest::default()
    };
    Ok(member.exchange(&request).await?.entries)
}

/// Fetches until nothing is left, and checks the order in each partition. Returns the number of records.
async fn drain(member: &mut dyn Member) -> Result<usize, Failed> {
    let mut latest = [0_u64; PARTITIONS as usize];
    let mut count = 0;

    let mut entries = fetch(member, &[]).await?;
    while !entries.is_empty() {
        for entry in &entries {
            let number = str::from_utf8(entry.record.payload())?.parse()?;
            let latest = &mut latest[entry.place.partition as usize];
            assert!(*latest < number, "{number} came after {latest}");
            *latest = number;
        }

        count += entries.len();
        entries = fetch(member, &entries).await?;
    }
    Ok(count)
}

async fn a_backlog_arrives_in_order(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    queue.server.sql(FAIL_BEHIND_A_BACKLOG)?;
    let mut member = join(&queue.jobs).await?;

    for count in [4_097, 20_000] {
        queue.fill(count)?;
        assert_eq!(drain(&mut *member).await?, count);
    }
    assert_eq!(queue.jobs.waiting("workers").await?, 0);
    Ok(())
}

async fn half_a_million_records_arrive_before_their_table_is_analyzed(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    queue.fill(500_000)?;

    assert_eq!(drain(&mut *join(&queue.jobs).await?).await?, 500_000);
    Ok(())
}

async fn a_backlog_can_commit_during_an_idle_fetch(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    queue.server.sql(FAIL_BEHIND_A_BACKLOG)?;
    queue.server.sql(PAUSE_FETCHES)?;
    let mut member = join(&open(&format!("{}?timeout=60s", queue.server.url())).await?).await?;

    let mut connection = queue.postgres.connection().await?;
    let tx = connection.transaction().await?;
    tx.batch_execute(&fill_sql(5_000)).await?;
    tx.batch_execute("SELECT pg_advisory_xact_lock(1)").await?;

    let commit = async {
        let blocked = "SELECT FROM pg_locks WHERE NOT granted";
        while queue.postgres.query("test", blocked, &[]).await?.is_empty() {}
        Ok::<(), Failed>(tx.commit().await?)
    };
    let (early, ()) = tokio::try_join!(fetch(&mut *member, &[]), commit)?;

    assert_eq!(early.len() + drain(&mut *member).await?, 5_000);
    Ok(())
}

async fn a_backlog_in_a_locked_partition_does_not_hold_up_the_others(program: &str) -> Result<(), Failed> {
    const EACH: usize = 4_200;

    let queue = Queue::start(program).await?;
    let mut member = join(&queue.jobs).await?;
    let mut connection = queue.postgres.connection().await?;
    let tx = connection.transaction().await?;
    queue.jobs.append_in(&tx, &[Record::new("rolled back")]).await?;
    queue.fill(EACH * PARTITIONS as usize)?;

    assert_eq!(drain(&mut *member).await?, EACH * (PARTITIONS as usize - 1));
    tx.rollback().await?;
    assert_eq!(drain(&mut *member).await?, EACH);
    Ok(())
}

async fn a_backlog_needs_no_permission_for_plpgsql(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    queue.server.sql(
        "CREATE ROLE app LOGIN IN ROLE pg_read_all_data, pg_write_all_data; REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC",
    )?;
    queue.fill(5_000)?;

    let jobs = open(&format!("postgres://app@{}/postgres", queue.server.addr())).await?;
    assert_eq!(drain(&mut *join(&jobs).await?).await?, 5_000);
    Ok(())
}

async fn a_few_pending_records_cost_no_further_request(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    let proxy = RoundTrips::start(queue.server.addr())?;
    let jobs = open(&format!("postgres://postgres@{}?prepare=false", proxy.addr())).await?;
    let mut member = join(&jobs).await?;

    // The first entries of a partition take a second request, which stores that it is in use.
    for (count, requests) in [(0, 1), (4_096, 2)] {
        queue.fill(count)?;
        // The pool would check a connection that has been idle for long.
        jobs.health().await?;

        let before = proxy.count();
        assert_eq!(fetch(&mut *member, &[]).await?.len(), count);
        assert_eq!(proxy.count() - before, requests, "{count} pending records");
    }
    Ok(())
}

/// A count without them would report a queue as empty although jobs wait.
async fn a_count_fails_if_the_pending_records_cannot_be_read(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    queue.jobs.create_group_at_end("workers").await?;
    queue.fill(3)?;
    queue.server.sql(
        "CREATE ROLE monitor LOGIN; GRANT USAGE ON SCHEMA patterns TO monitor;
         GRANT SELECT ON ALL TABLES IN SCHEMA patterns TO monitor",
    )?;

    let jobs = open(&format!("postgres://monitor@{}/postgres", queue.server.addr())).await?;
    assert_eq!(jobs.waiting("workers").await?, 3);

    queue
        .server
        .sql("REVOKE SELECT ON patterns.stream_pending2 FROM monitor")?;
    assert_eq!(
        jobs.waiting("workers").await.unwrap_err().kind(),
        ErrorKind::Config
    );
    assert_eq!(jobs.groups().await.unwrap_err().kind(), ErrorKind::Config);
    Ok(())
}

async fn idle_fetches_do_not_keep_reading_a_backlog_that_was_rolled_back(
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

    // A session reports its statistics when it ends.
    queue.server.sql(
        "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
         WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()",
    )?;
    let read = "SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE relname = 'stream_pending2'";
    let read: usize = queue.server.sql(read)?.trim().parse()?;
    assert!(
        (1..=3 * ROLLED_BACK).contains(&read),
        "{read} index entries were read"
    );
    Ok(())
}
