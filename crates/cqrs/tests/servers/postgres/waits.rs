//! Writers that wait for an open transaction of the user.

use std::time::Duration;

use backends::{ErrorKind, Postgres};
use cqrs::{Aggregates, AppendError, CommandError, EventStore, PostgresStore, Retry};
use futures_util::future::join_all;
use testkit::Failed;
use tokio::time::timeout;

use super::{paid, stream};
use crate::open::bank::{Account, BankCommand};

/// Far above the wait for one lock, and far below that wait for each batch of a long queue.
const BOUND: Duration = Duration::from_secs(20);

fn assert_names(error: &cqrs::Error, process: i32) {
    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Overloaded, Retry::Safe),
        "{error}"
    );
    assert!(
        error
            .to_string()
            .contains(&format!("transaction of process {process} ")),
        "{error}"
    );
}

fn expect_failed<T: std::fmt::Debug>(result: Result<T, AppendError>) -> cqrs::Error {
    match result {
        Err(AppendError::Failed(error)) => error,
        other => panic!("expected a failure, got {other:?}"),
    }
}

pub(super) async fn every_writer_behind_a_frozen_transaction_fails_and_names_it(
    postgres: &Postgres,
    store: &PostgresStore,
) -> Result<(), Failed> {
    // Behind a savepoint, the locked row does not tell who holds it.
    let mut connection = postgres.connection().await?;
    let mut frozen = connection.transaction().await?;
    let process: i32 = frozen.query_one("SELECT pg_backend_pid()", &[]).await?.get(0);
    let nested = frozen.transaction().await?;
    store.append_in(&nested, &stream(0), 0, &paid(0, None)).await?;
    nested.commit().await?;

    let (events, one) = (paid(1, None), stream(1));
    // All of a burst has to fit into the queue of the only shard.
    let streams: Vec<_> = (1..=20_000).map(stream).collect();
    let appends = join_all(streams.iter().map(|stream| store.append(stream, 0, &events)));
    let append_in = async {
        let mut connection = postgres.connection().await.unwrap();
        let tx = connection.transaction().await.unwrap();
        store.append_in(&tx, &one, 0, &events).await
    };
    let lock_in = async {
        let mut connection = postgres.connection().await.unwrap();
        store
            .lock_in(&connection.transaction().await.unwrap(), &[&one])
            .await
    };
    let function = async {
        let sql = format!(
            "SELECT * FROM patterns.event_append1('{}', 'account-1', 0, ARRAY['paid'], ARRAY[1::int8], ARRAY[''::bytea])",
            store.name()
        );
        postgres.query("append", &sql, &[]).await
    };

    let all = async { tokio::join!(appends, append_in, lock_in, function) };
    let (appends, append_in, lock_in, function) = timeout(BOUND, all).await?;
    let errors = appends.into_iter().chain([append_in]).map(expect_failed);
    for error in errors.chain([lock_in.unwrap_err(), function.unwrap_err()]) {
        assert_names(&error, process);
    }

    frozen.commit().await?;
    assert_eq!(store.append(&one, 0, &events).await?.position.number, 2);
    Ok(())
}

pub(super) async fn a_command_after_an_append_of_the_same_handler_fails_and_can_follow_the_commit(
    postgres: &Postgres,
    store: &PostgresStore,
) -> Result<(), Failed> {
    let accounts = Aggregates::<Account, _>::new(store);
    let mut connection = postgres.connection().await?;
    let tx = connection.transaction().await?;
    let process: i32 = tx.query_one("SELECT pg_backend_pid()", &[]).await?.get(0);
    store.append_in(&tx, &stream(0), 0, &paid(0, None)).await?;

    match timeout(BOUND, accounts.execute("ann", BankCommand::Deposit(5))).await? {
        Err(CommandError::Failed(error)) => assert_names(&error, process),
        other => panic!("expected a failure, got {other:?}"),
    }

    tx.commit().await?;
    let done = accounts.execute("ann", BankCommand::Deposit(5)).await.unwrap();
    assert_eq!(done.position.number, 2);
    Ok(())
}

pub(super) async fn a_writer_waits_as_long_as_its_lock_timeout_says(
    postgres: &Postgres,
    store: &PostgresStore,
) -> Result<(), Failed> {
    let (mut first, mut second) = (postgres.connection().await?, postgres.connection().await?);
    let (holder, patient) = (first.transaction().await?, second.transaction().await?);
    store.append_in(&holder, &stream(0), 0, &paid(0, None)).await?;
    patient.batch_execute("SET LOCAL lock_timeout = '1min'").await?;

    // The holder commits once the default time has run out for another writer.
    let (events, one, two) = (paid(1, None), stream(1), stream(2));
    let commit_late = async {
        expect_failed(store.append(&two, 0, &events).await);
        holder.commit().await
    };
    let (appended, committed) = tokio::join!(store.append_in(&patient, &one, 0, &events), commit_late);

    committed?;
    assert_eq!(appended?.position.number, 2);
    let setting: String = patient.query_one("SHOW lock_timeout", &[]).await?.get(0);
    assert_eq!(setting, "1min");
    Ok(())
}
