//! Writes that share a transaction. On one thread, the calls of a `join!` are all queued before their batch starts.

use backends::{__private::postgres::column, ErrorKind};
use saga::{
    Phase, PostgresLog, SagaId, SagaLog as _,
    backend::{Append, Lease},
};
use testkit::Failed;

use super::{Bank, schema};

const APPEND: Append<'static> = Append {
    epoch: 1,
    index: 1,
    record: Some(b"second"),
    phase: Phase::Running,
    until: None,
    at: 2,
};

async fn begin(log: &PostgresLog, saga: &str) -> saga::Result<bool> {
    let lease = Lease {
        owner: "one".into(),
        until: 100,
    };
    log.begin(&saga.into(), &lease, b"first", 1).await
}

async fn append(log: &PostgresLog, saga: &str) -> saga::Result<bool> {
    log.append(&SagaId::from(saga), APPEND).await
}

pub(super) async fn concurrent_writes_share_a_transaction(url: &str) -> Result<(), Failed> {
    let bank = Bank::open(url, &schema()).await?;
    let log = PostgresLog::open(bank.postgres.clone(), "orders")?;
    begin(&log, "b").await?;

    let (c, unknown, b, a) = tokio::join!(
        begin(&log, "c"),
        append(&log, "bb"),
        append(&log, "b"),
        begin(&log, "a")
    );
    assert_eq!((a?, b?, c?), (true, false, true));
    assert_eq!(unknown.unwrap_err().kind(), ErrorKind::Conflict);

    let transactions = "SELECT count(DISTINCT xmin::text) FROM patterns.saga_heads1";
    let rows = bank.postgres.query("count", transactions, &[]).await?;
    assert_eq!(column::<i64>("count", &rows[0], 0)?, 1);
    bank.drop_schema().await
}

pub(super) async fn a_refused_or_blocked_write_fails_no_other(url: &str) -> Result<(), Failed> {
    let bank = Bank::open(url, &schema()).await?;
    let log = PostgresLog::open(bank.postgres.clone(), "orders")?;
    begin(&log, "locked").await?;

    // Text in PostgreSQL cannot have a zero byte.
    let (a, refused, z) = tokio::join!(begin(&log, "a"), begin(&log, "m\0"), begin(&log, "z"));
    assert!(a? && z?);
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Invalid);

    let mut connection = bank.postgres.connection().await?;
    let tx = connection.transaction().await?;
    let lock = "SELECT FROM patterns.saga_heads1 WHERE id = 'locked' FOR UPDATE";
    bank.postgres.query_in(&tx, "lock", lock, &[]).await?;

    let others = async {
        tokio::try_join!(append(&log, "a"), append(&log, "z"))?;
        Ok::<_, Failed>(tx.commit().await?)
    };
    let (blocked, others) = tokio::join!(append(&log, "locked"), others);
    others?;
    blocked?;

    for saga in ["a", "locked", "z"] {
        assert_eq!(log.load(&saga.into()).await?.unwrap().records.len(), 2);
    }
    bank.drop_schema().await
}
