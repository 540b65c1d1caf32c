//! Members that fetch while many records are pending in PostgreSQL.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::time::Duration;

use backends::{Config, ErrorKind, Postgres};
use streams::{
    PostgresStream, Record, Stream,
    backend::{Entry, FetchRequest, Member},
};
use testkit::{Backend, Failed, PostgresServer, RoundTrips, Test, Trials, block_on_cores, tests};
use tokio::time::Instant;

mod costs;
mod late;

const PARTITIONS: u32 = 16;
/// After fetching this many records, a member checks which ids it need not search again.
const ROUND: usize = 1_100;

pub(crate) fn trials() -> Trials {
    let quick = tests![|test, program| block_on_cores(test(program))?;
        a_backlog_arrives_in_order,
        a_backlog_in_a_locked_partition_does_not_hold_up_the_others,
        a_backlog_needs_no_permission_for_plpgsql,
        a_new_group_starts_behind_the_backlog_of_an_old_stream,
        a_few_pending_records_cost_no_further_request,
        a_count_fails_if_the_pending_records_cannot_be_read,
        costs::beside_an_old_snapshot_a_job_costs_no_more_than_the_first,
        costs::a_transaction_that_has_enqueued_nothing_makes_no_job_cost_more,
        costs::the_records_of_a_stalled_transaction_are_not_read_again_and_again,
        costs::idle_fetches_do_not_keep_reading_a_backlog_that_was_rolled_back,
        costs::a_member_takes_over_without_reading_the_backlog,
        costs::a_count_reads_each_page_of_the_backlog_once,
        costs::a_count_does_not_read_the_backlog_of_another_stream,
        costs::a_trim_reads_a_few_pages_for_each_partition,
        late::an_id_can_be_drawn_before_its_transaction_has_an_id,
        late::a_long_transaction_keeps_its_order_in_any_form,
        late::a_session_can_use_an_id_from_its_cache,
        late::the_sequence_can_be_set_back,
        late::concurrent_writers_with_rollbacks_and_kills_lose_nothing,
    ];
    let slow = tests![|test, program| block_on_cores(test(program))?;
        half_a_million_records_arrive_before_their_table_is_analyzed,
        a_record_arrives_although_no_search_can_continue_the_last_one,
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
        let settings = ["autovacuum=off", "max_prepared_transactions=1"];
        let server = PostgresServer::start(program, &settings, "host all all 127.0.0.1/32 trust")?;
        let postgres = connect(&server.url()).await?;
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

    /// Opens a stream with so many partitions and past ids that a search in steps takes seconds.
    async fn open_old_stream(&self) -> Result<PostgresStream, Failed> {
        self.server
            .sql("SELECT setval('patterns.stream_pending2_id_seq', 1e18::bigint)")?;
        let postgres = connect(&format!("{}?timeout=60s", self.server.url())).await?;
        Ok(PostgresStream::open_with_partitions(postgres, "old", 4_096).await?)
    }

    /// Enqueues a [`ROUND`] of records and fetches them, `count` times.
    async fn pass_rounds(&self, member: &mut dyn Member, count: usize) -> Result<(), Failed> {
        for _ in 0..count {
            self.postgres.query("test", &fill_sql(ROUND), &[]).await?;
            assert_eq!(drain(member).await?, ROUND);
        }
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

async fn connect(url: &str) -> Result<Postgres, Failed> {
    Ok(Postgres::connect(&Config::parse(url)?).await?)
}

async fn open(url: &str) -> Result<PostgresStream, Failed> {
    Ok(PostgresStream::open_with_partitions(connect(url).await?, "jobs", PARTITIONS).await?)
}

async fn join(jobs: &PostgresStream) -> Result<Box<dyn Member>, Failed> {
    let mut member = jobs.join("workers", Duration::from_secs(600)).await?;
    member.heartbeat(&[]).await?;
    Ok(member)
}

/// Acknowledges `acks`, and fetches.
async fn fetch(member: &mut dyn Member, acks: &[Entry]) -> Result<Vec<Entry>, Failed> {
    let request = FetchRequest {
        acks: acks.iter().map(|entry| entry.id).collect(),
        max_entries: 4_096,
        ..FetchRequest::default()
    };
    Ok(member.fetch(&request).await?.entries)
}

/// Fetches until nothing is left, and checks the order in each partition. Returns the number of records.
async fn drain(member: &mut dyn Member) -> Result<usize, Failed> {
    let mut latest = [0_u64; PARTITIONS as usize];
    let mut count = 0;

    let mut entries = fetch(member, &[]).await?;
    while !entries.is_empty() {
        for entry in &entries {
            let number = str::from_utf8(entry.record.payload())?.parse()?;
            let latest = &mut latest[entry.id.partition as usize];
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

async fn a_new_group_starts_behind_the_backlog_of_an_old_stream(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    let old = queue.open_old_stream().await?;
    queue.fill(4_096)?;

    old.create_group_at_end("workers").await?;
    assert_eq!(old.waiting("workers").await?, 0);
    Ok(())
}

/// A transaction that has the lock of a writer but no id keeps each search at the lowest id.
async fn a_record_arrives_although_no_search_can_continue_the_last_one(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    let mut member = join(&queue.open_old_stream().await?).await?;
    let stalled = queue.postgres.connection().await?;
    stalled
        .batch_execute("BEGIN; PREPARE unused AS INSERT INTO patterns.stream_pending2 DEFAULT VALUES")
        .await?;
    queue.fill(1)?;

    let started = Instant::now();
    while fetch(&mut *member, &[]).await?.is_empty() {
        assert!(started.elapsed() < Duration::from_secs(60), "the record is stuck");
    }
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
