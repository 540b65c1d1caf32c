//! Runs the conformance cases with appends in transactions of the caller, at the default isolation level of
//! the URL.

use std::{fmt::Debug, sync::Arc};

#[cfg(feature = "sqlx-0_9")]
use backends::__private::transaction::sqlx;
use backends::{
    __private::postgres::{Phase, postgres_error},
    Config, ErrorKind, Postgres,
};
use streams::{
    EntryId, Outcomes, PostgresStream, Record, Result, Stream,
    conformance::{Case, Fixture},
};
use testkit::Setup;

pub(crate) fn setup() -> Setup<Case> {
    setup_with(|postgres, _| postgres.clone())
}

#[cfg(feature = "sqlx-0_9")]
pub(crate) fn sqlx_setup() -> Setup<Case> {
    setup_with(|_, url| {
        sqlx::PgPool::connect_lazy(&testkit::with_postgres_user(url)).expect("sqlx accepts the URL")
    })
}

#[cfg(not(feature = "sqlx-0_9"))]
pub(crate) fn sqlx_setup() -> Setup<Case> {
    Setup::not_compiled("sqlx-0_9")
}

fn setup_with<P: Pool>(pool: fn(&Postgres, &str) -> P) -> Setup<Case> {
    Setup::asynchronous(async move |case: &Case, url: &str| {
        let postgres = Postgres::connect(&Config::parse(url)?).await?;
        let name = testkit::unique("streams");
        let open = async |name: &str| PostgresStream::open_with_partitions(postgres.clone(), name, 5).await;

        let stream = InTransaction {
            pool: pool(&postgres, url),
            stream: open(&name).await?,
        };
        let other = open(&name).await?;
        let dead = open(&format!("{name}.dead")).await?;

        case.run(Fixture::new(
            Arc::new(stream),
            Arc::new(other),
            Arc::new(dead.clone()),
        ))
        .await;

        open(&name).await?.remove().await?;
        Ok(dead.remove().await?)
    })
}

#[derive(Debug)]
struct InTransaction<P> {
    pool: P,
    stream: PostgresStream,
}

/// The connections of a driver.
trait Pool: Debug + Send + Sync + 'static {
    /// Returns `None` after a rollback: the cases compare entry ids with those of deliveries, so they must
    /// not be pending.
    fn try_append(
        &self,
        stream: &PostgresStream,
        records: &[Record],
    ) -> impl Future<Output = Result<Option<Vec<EntryId>>>> + Send;
}

impl Pool for Postgres {
    async fn try_append(&self, stream: &PostgresStream, records: &[Record]) -> Result<Option<Vec<EntryId>>> {
        let mut connection = self.connection().await?;
        let tx = connection
            .transaction()
            .await
            .map_err(|error| postgres_error("begin", Phase::Statement, error))?;

        let ids = stream.append_in(&tx, records).await?;
        if ids.iter().any(EntryId::is_pending) {
            return Ok(None);
        }

        tx.commit()
            .await
            .map_err(|error| postgres_error("commit", Phase::Statement, error))?;
        Ok(Some(ids))
    }
}

#[cfg(feature = "sqlx-0_9")]
impl Pool for sqlx::PgPool {
    async fn try_append(&self, stream: &PostgresStream, records: &[Record]) -> Result<Option<Vec<EntryId>>> {
        let mut tx = self.begin().await.expect("the server is up");
        let ids = stream.append_tx(&mut tx, records).await?;
        if ids.iter().any(EntryId::is_pending) {
            return Ok(None);
        }

        match tx.commit().await {
            Ok(()) => Ok(Some(ids)),
            // A serialization failure.
            Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some("40001") => Ok(None),
            Err(error) => panic!("{error}"),
        }
    }
}

impl<P: Pool> Stream for InTransaction<P> {
    forward! {
        [stream] capability, name, join, create_group_at_end, waiting, waiting_records, oldest_records,
        wait_for_transactions, groups, remove_group, blocked_keys, health, close, dead_letters,
    }

    async fn append(&self, records: Vec<Record>) -> Outcomes<EntryId> {
        loop {
            match self.pool.try_append(&self.stream, &records).await {
                Ok(Some(ids)) => return ids.into_iter().map(Ok).collect(),
                Err(error) if error.kind() != ErrorKind::Conflict => {
                    return records.iter().map(|_| Err(error.clone())).collect();
                }
                _ => {}
            }
        }
    }
}
