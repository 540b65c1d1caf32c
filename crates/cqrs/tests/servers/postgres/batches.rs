//! Appends to several shards that share a transaction. On one thread, concurrent appends are all queued before
//! their batch starts.

use backends::{
    __private::postgres::{column, shard_of, tokio_postgres::types::Type},
    Postgres,
};
use cqrs::{AppendError, Appended, CommandId, EventStore, NewEvents, PostgresStore};
use futures_util::future::join_all;
use testkit::Failed;

use super::{Paid, paid, stream};

const STREAMS: u64 = 64;

/// Appends to the stream `key` one to three events that carry the key. Every other stream has a command.
async fn append(store: &PostgresStore, key: u64) -> Result<Appended, AppendError> {
    let payments: Vec<Paid> = (0..=key % 3).map(|_| Paid(key)).collect();
    let command = key.is_multiple_of(2).then_some(CommandId(key.into()));

    let mut events = NewEvents::new();
    events.add(&payments, command).unwrap();
    store.append(&stream(key), 0, &events).await
}

pub(super) async fn appends_to_all_shards_share_a_transaction(
    postgres: &Postgres,
    store: &PostgresStore,
) -> Result<(), Failed> {
    let first = join_all((0..STREAMS).map(|key| append(store, key))).await;
    let again = join_all((0..STREAMS).map(|key| append(store, key))).await;

    for ((key, first), again) in (0..).zip(first).zip(again) {
        let first = first?;
        match again {
            Err(AppendError::Repeated {
                command,
                first: found,
            }) => {
                assert_eq!((command, found), (CommandId(key.into()), first));
            }
            Err(AppendError::Conflict { version }) => assert_eq!((key % 2, version), (1, first.version)),
            other => panic!("stream {key}: {other:?}"),
        }

        let stored = store.read(&stream(key), 0, 10).await?;
        assert_eq!(stored.len() as u64, key % 3 + 1);
        assert!(
            stored
                .iter()
                .all(|event| event.decode::<Paid>().unwrap().0 == key)
        );
        assert_eq!(stored.iter().last().unwrap().position(), first.position);
    }

    let transactions = "SELECT count(DISTINCT e.xmin::text) FROM patterns.events1 e
        JOIN patterns.event_stores1 s USING (store) WHERE s.name = $1";
    let rows = postgres
        .query("count", transactions, &[(&store.name(), Type::TEXT)])
        .await?;
    assert_eq!(column::<i64>("count", &rows[0], 0)?, 1);
    Ok(())
}

pub(super) async fn a_locked_shard_delays_no_other(
    postgres: &Postgres,
    store: &PostgresStore,
) -> Result<(), Failed> {
    let shard = |key: u64| shard_of(stream(key).as_str().as_bytes(), 16);
    let (blocked, free): (Vec<u64>, Vec<u64>) = (0..STREAMS).partition(|key| shard(*key) == shard(STREAMS));
    assert!(!blocked.is_empty());

    let mut connection = postgres.connection().await?;
    let tx = connection.transaction().await?;
    store.append_in(&tx, &stream(STREAMS), 0, &paid(0, None)).await?;

    let others = async {
        for appended in join_all(free.iter().map(|key| append(store, *key))).await {
            appended?;
        }
        Ok::<_, Failed>(tx.commit().await?)
    };
    let (blocked, others) = tokio::join!(join_all(blocked.iter().map(|key| append(store, *key))), others);

    others?;
    for appended in blocked {
        assert!(
            appended?.position.number > 1,
            "it follows the event of the transaction"
        );
    }
    Ok(())
}
