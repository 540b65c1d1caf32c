//! Uses the outbox, the inbox and a barrier in transactions of sea-orm.

use std::time::Duration;

use backends::{ErrorKind, HandlerResult, Retry};
use saga::{Key, PostgresBarrier};
use sea_orm::{ConnectionTrait, Database, DatabaseTransaction, DbErr, IsolationLevel, TransactionTrait};
use sqlx::PgPool;
use sqlx_example::sea_orm_adapter::SeaOrm;
use streams::{
    PostgresStream, Record, Stream,
    inbox::{Id, PostgresInbox},
};

use crate::{connect, number, url};

const ORDERS: &str = "SELECT count(*) FROM orders";
const RETENTION: Duration = Duration::from_hours(1);

#[sqlx::test]
async fn records_commit_and_roll_back_with_the_rows(pool: PgPool) -> HandlerResult {
    let database = Database::connect(url(&pool)).await?;
    let jobs = PostgresStream::open(connect(&pool).await?, "orders").await?;
    let records = awkward_records();

    let tx = database.begin().await?;
    insert_order(&tx).await?;
    jobs.append_tx(&mut SeaOrm(&tx), &[Record::new("lost")]).await?;
    tx.rollback().await?;

    let tx = database.begin().await?;
    insert_order(&tx).await?;
    jobs.append_tx(&mut SeaOrm(&tx), &records).await?;
    tx.commit().await?;

    assert_eq!(queued_by_payload(&jobs).await?, records);
    assert_eq!(number(&pool, ORDERS).await?, 1);
    Ok(database.close().await?)
}

#[sqlx::test]
async fn enqueued_records_commit_with_a_verified_transaction(pool: PgPool) -> HandlerResult {
    let database = Database::connect(url(&pool)).await?;
    let postgres = connect(&pool).await?;
    let jobs = PostgresStream::open(postgres.clone(), "orders").await?;
    let records = awkward_records();

    let tx = database.begin().await?;
    jobs.enqueue_tx(&mut SeaOrm(&tx), &[Record::new("lost")]).await?;
    assert!(tx.execute_unprepared("SELECT 1 / 0").await.is_err());
    let error = postgres.verify_tx(&mut SeaOrm(&tx)).await.unwrap_err();
    assert_eq!(error.retry(), Retry::Safe);
    tx.rollback().await?;

    let tx = database.begin().await?;
    jobs.enqueue_tx(&mut SeaOrm(&tx), &records).await?;
    postgres.verify_tx(&mut SeaOrm(&tx)).await?;
    tx.commit().await?;

    assert_eq!(queued_by_payload(&jobs).await?, records);
    Ok(database.close().await?)
}

#[sqlx::test]
async fn a_message_is_new_after_a_rollback_and_a_duplicate_after_a_commit(pool: PgPool) -> HandlerResult {
    let database = Database::connect(url(&pool)).await?;
    let inbox = PostgresInbox::open(connect(&pool).await?, "orders", RETENTION).await?;

    for (commits, is_new) in [(false, true), (true, true), (true, false)] {
        let (tx, inbox) = (database.begin().await?, inbox.clone());

        // In a task, because a request handler's future has to be `Send`.
        let task = tokio::spawn(async move {
            let id = Id::from_text("message-1");
            let mut adapter = SeaOrm(&tx);
            let once = inbox.once_tx(&mut adapter, id, |tx| async move {
                insert_order(tx.0).await?;
                Ok((tx, ()))
            });
            let handled = once.await?;
            if commits {
                tx.commit().await?;
            } else {
                tx.rollback().await?;
            }
            HandlerResult::Ok(handled.is_some())
        });
        assert_eq!(task.await??, is_new);
    }

    assert_eq!(number(&pool, ORDERS).await?, 1);
    Ok(database.close().await?)
}

#[sqlx::test]
async fn a_repeated_step_returns_its_first_response(pool: PgPool) -> HandlerResult {
    let database = Database::connect(url(&pool)).await?;
    let barrier = PostgresBarrier::open(connect(&pool).await?, "shop").await?;
    let key = Key {
        saga: "order-1",
        step: "place",
        is_undo: false,
    };

    for call in [1, 2] {
        let tx = database.begin().await?;
        let mut adapter = SeaOrm(&tx);
        let step = barrier.act_tx(&mut adapter, key, |tx| async move {
            insert_order(tx.0).await?;
            Ok((tx, call))
        });
        assert_eq!(step.await?, 1);
        tx.commit().await?;
    }

    assert_eq!(number(&pool, ORDERS).await?, 1);
    Ok(database.close().await?)
}

#[sqlx::test]
async fn a_serialization_failure_is_a_conflict_that_is_safe_to_retry(pool: PgPool) -> HandlerResult {
    let database = Database::connect(url(&pool)).await?;
    let inbox = PostgresInbox::open(connect(&pool).await?, "orders", RETENTION).await?;
    let id = Id::from_text("message-1");

    // The message is handled after this transaction has taken its snapshot.
    let isolation = Some(IsolationLevel::RepeatableRead);
    let late = database.begin_with_config(isolation, None).await?;
    insert_order(&late).await?;
    let tx = database.begin().await?;
    inbox
        .once_tx(&mut SeaOrm(&tx), id, |tx| async { Ok((tx, ())) })
        .await?;
    tx.commit().await?;

    let result = inbox
        .once_tx(&mut SeaOrm(&late), id, |tx| async { Ok((tx, ())) })
        .await;
    let error = result.unwrap_err();
    let error: &backends::Error = error.get_ref().downcast_ref().unwrap();
    assert_eq!((error.kind(), error.retry()), (ErrorKind::Conflict, Retry::Safe));
    assert!(error.cause().unwrap().is::<DbErr>());

    late.rollback().await?;
    Ok(database.close().await?)
}

#[sqlx::test]
async fn a_broken_connection_is_unavailable(pool: PgPool) -> HandlerResult {
    let database = Database::connect(url(&pool)).await?;
    let jobs = PostgresStream::open(connect(&pool).await?, "orders").await?;
    let tx = database.begin().await?;
    insert_order(&tx).await?;

    let kill = "SELECT count(pg_terminate_backend(pid, 60000)) FROM pg_stat_activity
                WHERE datname = current_database() AND query LIKE 'INSERT INTO orders%'";
    assert_eq!(number(&pool, kill).await?, 1);

    let result = jobs.append_tx(&mut SeaOrm(&tx), &[Record::new("late")]).await;
    let error = result.unwrap_err();
    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Unavailable, Retry::Ambiguous)
    );

    drop(tx);
    Ok(database.close().await?)
}

/// Returns records that are hard to write as text, which is how the adapter binds its parameters.
fn awkward_records() -> [Record; 2] {
    [
        Record::new(Vec::from_iter(0..=255)).with_key("NULL \"a\", {b} \\ $1 é"),
        Record::new("no key").with_header("empty", ""),
    ]
}

async fn queued_by_payload(jobs: &PostgresStream) -> HandlerResult<Vec<Record>> {
    let queued = jobs.oldest_records(10).await?.records;
    let mut queued: Vec<_> = queued.into_iter().map(|job| job.record).collect();
    queued.sort_by_key(|record| record.payload().clone());
    Ok(queued)
}

async fn insert_order(tx: &DatabaseTransaction) -> Result<(), DbErr> {
    let sql = "INSERT INTO orders (product_id, cents) VALUES (1, 400)";
    tx.execute_unprepared(sql).await.map(drop)
}
