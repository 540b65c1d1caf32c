//! Events, checkpoints and read models in transactions of `sqlx`. The conformance suite covers single appends.

use backends::{
    __private::transaction::sqlx,
    Error, ErrorKind, Postgres,
    transaction::{DriverError, Row, Statement, Transaction},
};
use cqrs::{
    AppendError, CommandId, EventStore, NewEvents, PostgresStore, Retry, StreamId,
    backend::{Batch, CheckpointStore as _},
};
use sqlx::{PgPool, Row as _, postgres::PgPoolOptions};
use testkit::{Backend, Failed, PostgresServer, Test, Trials, block_on_cores, tests, with_postgres_user};
use tokio::task::JoinSet;

use super::{Payments, assert_whole, on_new_store, paid, stream, survive_faults};

pub(super) fn add_trials(mut trials: Trials) -> Trials {
    let shared = tests![|test, url| block_on_cores(on_new_store(url, 16, async |_, store| test(&with_postgres_user(url), store).await))?;
        events_and_checkpoints_commit_together,
        a_read_model_gets_each_event_once,
        transfers_with_locks_do_not_deadlock,
        a_driver_that_binds_text_can_use_every_call,
    ];
    let kills = tests![|test, program| block_on_cores(test(program))?;
        events_survive_killed_servers_and_clients_and_lost_answers,
    ]
    .extended();

    let suite = shared
        .on(Backend::Postgres, Test::setup())
        .and(kills.on(Backend::Postgres, Test::setup().at(PostgresServer::find())));
    trials.add("sqlx", suite.into());
    trials
}

async fn events_and_checkpoints_commit_together(url: &str, store: &PostgresStore) -> Result<(), Failed> {
    let pool = PgPool::connect(url).await?;

    for commits in [false, true] {
        let mut tx = pool.begin().await?;
        assert_eq!(store.save_tx(&mut tx, "sum", 0, b"1").await?, 1);
        store.append_tx(&mut tx, &stream(1), 0, &paid(1, None)).await?;
        if commits {
            tx.commit().await?;
        } else {
            tx.rollback().await?;
        }

        assert_eq!(store.load("sum").await?.is_some(), commits);
        assert_eq!(store.read(&stream(1), 0, 10).await?.len(), usize::from(commits));
    }

    let stale = store.save_tx(&mut pool.begin().await?, "sum", 0, b"2").await;
    assert_eq!(stale.unwrap_err().kind(), ErrorKind::Conflict);
    Ok(())
}

/// Three copies of a read model run at once, and each rolls back every other transaction.
async fn a_read_model_gets_each_event_once(url: &str, store: &PostgresStore) -> Result<(), Failed> {
    const STREAMS: u64 = 5;
    const EACH: u64 = 10;

    for number in 0..EACH {
        for key in 0..STREAMS {
            store.append(&stream(key), number, &paid(number, None)).await?;
        }
    }

    let pool = PgPool::connect(url).await?;
    let mut copies = JoinSet::new();
    for _ in 0..3 {
        let (pool, store) = (pool.clone(), store.clone());
        copies.spawn(async move {
            let mut committed = Vec::new();
            loop {
                let mut tx = pool.begin().await.unwrap();
                store.advance_tx(&mut tx, "versions", 3).await.unwrap();
                tx.rollback().await.unwrap();

                let mut tx = pool.begin().await.unwrap();
                let (batches, checkpoint) = store.advance_tx(&mut tx, "versions", 3).await.unwrap();
                tx.commit().await.unwrap();

                let events = batches.iter().flat_map(Batch::iter);
                committed.extend(events.map(|event| (event.stream().to_owned(), event.version())));
                if checkpoint.total() == STREAMS * EACH {
                    return committed;
                }
            }
        });
    }

    let mut events = copies.join_all().await.concat();
    events.sort();
    assert_whole(&events, STREAMS, EACH);
    Ok(())
}

async fn transfers_with_locks_do_not_deadlock(url: &str, store: &PostgresStore) -> Result<(), Failed> {
    let pool = PgPool::connect(url).await?;
    let mut transfers = JoinSet::new();

    // Each transfer has streams of its own, but they share shards with others, in any order.
    for transfer in 0..64 {
        let (pool, store) = (pool.clone(), store.clone());
        transfers.spawn(async move {
            let streams = [0, 1, 2].map(|index| stream(3 * transfer + index));
            let mut tx = pool.begin().await.unwrap();
            store.lock_tx(&mut tx, &streams.each_ref()).await.unwrap();

            for stream in &streams {
                store.append_tx(&mut tx, stream, 0, &paid(0, None)).await.unwrap();
            }
            tx.commit().await.unwrap();
        });
    }

    transfers.join_all().await;
    Ok(())
}

/// An adapter as users write it.
struct TextDriver(sqlx::Transaction<'static, sqlx::Postgres>);

impl Transaction for TextDriver {
    async fn run(&mut self, statement: &Statement) -> Result<Vec<Row>, DriverError> {
        let query = statement.parameters().fold(
            sqlx::query(sqlx::AssertSqlSafe(statement.sql())),
            sqlx::query::Query::bind,
        );
        let rows = query.fetch_all(&mut *self.0).await.map_err(DriverError::new)?;

        let columns =
            |row: sqlx::postgres::PgRow| (0..row.len()).map(|index| row.get_unchecked(index)).collect();
        Ok(rows.into_iter().map(columns).collect())
    }
}

async fn a_driver_that_binds_text_can_use_every_call(url: &str, store: &PostgresStore) -> Result<(), Failed> {
    let awkward = StreamId::new("account", r#"NULL "a", {b} \ $1 é"#)?;
    let bytes: Vec<u8> = (0..=255).collect();
    let command = CommandId(u128::MAX);

    let mut tx = TextDriver(PgPool::connect(url).await?.begin().await?);
    store.lock_tx(&mut tx, &[&awkward]).await?;
    let events = paid(u64::MAX, Some(command));
    let appended = store.append_tx(&mut tx, &awkward, 0, &events).await?;
    store.save_tx(&mut tx, "bytes", 0, &bytes).await?;
    let (batches, _) = store.advance_tx(&mut tx, "all", 10).await?;
    tx.0.commit().await?;

    let streams: Vec<_> = batches
        .iter()
        .flat_map(Batch::iter)
        .map(|event| event.stream())
        .collect();
    assert_eq!(streams, [awkward.as_str()]);
    assert_eq!(store.find(&awkward, command).await?, Some(appended));
    assert_eq!(*store.load("bytes").await?.unwrap().value, *bytes);
    Ok(())
}

impl Payments for PgPool {
    async fn pay(
        &self,
        store: &PostgresStore,
        (writer, number): (u64, u64),
        events: &NewEvents,
    ) -> Result<(), AppendError> {
        let transient = |error: sqlx::Error| Error::transient(error.to_string()).with_retry(Retry::Ambiguous);

        let mut tx = self.begin().await.map_err(transient)?;
        let insert = sqlx::query("INSERT INTO payments VALUES ($1)").bind(writer.cast_signed());
        insert.execute(&mut *tx).await.map_err(transient)?;

        store.append_tx(&mut tx, &stream(writer), number, events).await?;
        Ok(tx.commit().await.map_err(transient)?)
    }
}

async fn events_survive_killed_servers_and_clients_and_lost_answers(program: &str) -> Result<(), Failed> {
    let connect = |_: &Postgres, url: &str| {
        PgPoolOptions::new()
            .max_connections(32)
            .connect_lazy(&with_postgres_user(url))
            .unwrap()
    };
    survive_faults(program, connect).await
}
