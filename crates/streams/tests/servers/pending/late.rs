//! Records that become visible after others with higher ids. A member must neither skip them nor change their order.

use std::{collections::BTreeMap, time::Duration};

use backends::Postgres;
use streams::{Record, backend::Member};
use testkit::Failed;
use tokio::{sync::watch, task::JoinSet, time::timeout};

use super::{Queue, ROUND, connect, drain, fetch, fill_sql, join};

/// After this many rounds, a member no longer searches the ids from before them.
const ROUNDS: usize = 4;

fn enqueue_sql(payload: &str) -> String {
    format!("SELECT patterns.stream_append1('jobs', 'key', '{payload}')")
}

/// Enqueues `last` with the same key as the earlier records, and asserts that it arrives after exactly those.
async fn expect_before_a_later_one(
    queue: &Queue,
    member: &mut dyn Member,
    earlier: &[&str],
) -> Result<(), Failed> {
    queue.server.sql(&enqueue_sql("last"))?;

    let entries = fetch(member, &[]).await?;
    let payloads = entries.iter().map(|entry| str::from_utf8(entry.record.payload()));
    assert_eq!(
        payloads.collect::<Result<Vec<_>, _>>()?,
        [earlier, &["last"]].concat()
    );
    Ok(())
}

pub(super) async fn an_id_can_be_drawn_before_its_transaction_has_an_id(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    let mut member = join(&queue.jobs).await?;
    // The trigger runs after the id was drawn. The first id of a sequence is logged, which needs a transaction id.
    queue.server.sql(
        "CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END $$;
         CREATE TRIGGER pause BEFORE INSERT ON patterns.stream_pending2 FOR EACH ROW WHEN (NEW.payload = 'late') EXECUTE FUNCTION pause();
         SELECT nextval('patterns.stream_pending2_id_seq')",
    )?;

    let (gate, writer) = (
        queue.postgres.connection().await?,
        queue.postgres.connection().await?,
    );
    gate.batch_execute("SELECT pg_advisory_lock(1)").await?;
    let write = async { Ok(writer.batch_execute(&enqueue_sql("late")).await?) };
    let overtake = async {
        let paused = "SELECT backend_xid IS NULL FROM pg_stat_activity WHERE wait_event = 'advisory'";
        let has_no_xid: bool = loop {
            if let Some(row) = queue.postgres.query("test", paused, &[]).await?.first() {
                break row.get(0);
            }
        };
        assert!(has_no_xid);

        queue.pass_rounds(&mut *member, ROUNDS).await?;
        Ok::<(), Failed>(gate.batch_execute("SELECT pg_advisory_unlock(1)").await?)
    };
    tokio::try_join!(write, overtake)?;

    expect_before_a_later_one(&queue, &mut *member, &["late"]).await
}

pub(super) async fn a_long_transaction_keeps_its_order_in_any_form(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    let mut member = join(&queue.jobs).await?;
    let writer = queue.postgres.connection().await?;

    let (one, two) = (enqueue_sql("1"), enqueue_sql("2"));
    for steps in [
        [format!("BEGIN; {one}"), two.clone(), "COMMIT".into()],
        [
            format!("BEGIN; SAVEPOINT a; SAVEPOINT b; {one}"),
            format!("RELEASE a; SAVEPOINT c; {two}; ROLLBACK TO c; {two}"),
            "COMMIT".into(),
        ],
        // The rollback releases the lock on the table.
        [
            format!("BEGIN; SAVEPOINT a; {two}"),
            format!("ROLLBACK TO a; {one}"),
            format!("{two}; COMMIT"),
        ],
        [
            format!("BEGIN; {one}"),
            format!("{two}; PREPARE TRANSACTION 'p'"),
            "COMMIT PREPARED 'p'".into(),
        ],
        [
            format!("BEGIN; {one}; {two}; PREPARE TRANSACTION 'p'"),
            "SELECT".into(),
            "COMMIT PREPARED 'p'".into(),
        ],
    ] {
        for step in &steps[..2] {
            writer.batch_execute(step).await?;
            queue.pass_rounds(&mut *member, ROUNDS).await?;
        }
        writer.batch_execute(&steps[2]).await?;
        expect_before_a_later_one(&queue, &mut *member, &["1", "2"]).await?;
    }
    Ok(())
}

pub(super) async fn a_session_can_use_an_id_from_its_cache(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    let mut member = join(&queue.jobs).await?;
    queue.pass_rounds(&mut *member, ROUNDS).await?;

    let writer = queue.postgres.connection().await?;
    writer
        .batch_execute(
            "ALTER SEQUENCE patterns.stream_pending2_id_seq CACHE 20; SELECT nextval('patterns.stream_pending2_id_seq')",
        )
        .await?;
    queue.pass_rounds(&mut *member, ROUNDS).await?;

    writer.batch_execute(&enqueue_sql("cached")).await?;
    expect_before_a_later_one(&queue, &mut *member, &["cached"]).await
}

pub(super) async fn the_sequence_can_be_set_back(program: &str) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    let mut member = join(&queue.jobs).await?;

    queue.pass_rounds(&mut *member, ROUNDS).await?;
    queue
        .server
        .sql("SELECT setval('patterns.stream_pending2_id_seq', 1)")?;
    queue.pass_rounds(&mut *member, ROUNDS).await?;

    // Here the sequence has passed its old value by the next fetch.
    queue
        .server
        .sql("ALTER SEQUENCE patterns.stream_pending2_id_seq RESTART")?;
    queue.fill(2 * ROUNDS * ROUND)?;
    assert_eq!(drain(&mut *member).await?, 2 * ROUNDS * ROUND);
    Ok(())
}

pub(super) async fn concurrent_writers_with_rollbacks_and_kills_lose_nothing(
    program: &str,
) -> Result<(), Failed> {
    let queue = Queue::start(program).await?;
    queue
        .server
        .sql("CREATE TABLE counters AS SELECT 'k' || n AS key, 0 AS count FROM generate_series(0, 7) n")?;
    let mut member = join(&queue.jobs).await?;
    let dump = queue.postgres.connection().await?;
    dump.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        .await?;

    let (round, rounds) = watch::channel(0);
    let postgres = connect(&queue.server.url()).await?;
    let mut writers = JoinSet::new();
    for writer in 0..8 {
        writers.spawn(write(postgres.clone(), writer, rounds.clone()));
    }

    let mut received = BTreeMap::<String, Vec<i32>>::new();
    let mut note = |record: &Record| {
        if let Some(key) = record.key() {
            let number = str::from_utf8(record.payload()).unwrap().parse().unwrap();
            let key = String::from_utf8(key.to_vec()).unwrap();
            received.entry(key).or_default().push(number);
        }
    };

    let mut entries = Vec::new();
    while !writers.is_empty() || !entries.is_empty() {
        while let Some(written) = writers.try_join_next() {
            written??;
        }
        if !writers.is_empty() {
            queue.postgres.query("test", &fill_sql(ROUND), &[]).await?;
        }

        // A consumer of the previous release moves the records of some partitions too.
        let former =
            "SELECT patterns.stream_take1(1, 'former', 1, '{}', '{}', '{}', '{0, 1, 2, 3}', '{}', 0, 0)";
        let (fetched, moved) = tokio::join!(
            fetch(&mut *member, &entries),
            queue.postgres.query("test", former, &[])
        );
        moved?;
        entries = fetched?;
        entries.iter().for_each(|entry| note(&entry.record));
        round.send_modify(|round| *round += 1);
    }
    fetch(&mut *member, &[])
        .await?
        .iter()
        .for_each(|entry| note(&entry.record));

    for row in queue.postgres.query("test", "TABLE counters", &[]).await? {
        let (key, count): (&str, i32) = (row.get(0), row.get(1));
        assert_eq!(received[key], Vec::from_iter(1..=count), "{key}");
    }
    Ok(())
}

/// Runs transactions that last up to four rounds, and end in different ways. Each enqueues the next two numbers of a key.
async fn write(postgres: Postgres, writer: usize, mut rounds: watch::Receiver<usize>) -> Result<(), Failed> {
    for turn in 0..12 {
        let next = format!(
            "WITH next AS (UPDATE counters SET count = count + 1 WHERE key = 'k{}' RETURNING *)
             SELECT patterns.stream_append1('jobs', key::bytea, count::text::bytea) FROM next",
            (writer + turn) % 8
        );
        let connection = postgres.connection().await?;
        connection.batch_execute(&format!("BEGIN; {next}")).await?;

        let end = *rounds.borrow() + (writer * 3 + turn) % 5;
        timeout(Duration::from_secs(60), rounds.wait_for(|round| *round >= end)).await??;
        connection.batch_execute(&next).await?;

        match (writer + 2 * turn) % 7 {
            0 => connection.batch_execute("ROLLBACK").await?,
            1 => {
                let kill = "SELECT pg_terminate_backend(pg_backend_pid())";
                assert!(connection.batch_execute(kill).await.is_err());
            }
            _ => connection.batch_execute("COMMIT").await?,
        }
    }
    Ok(())
}
