//! A store whose appends run in transactions of the caller, at the default isolation level of the URL.

use std::{fmt::Debug, sync::Arc};

#[cfg(feature = "sqlx-0_9")]
use backends::__private::transaction::sqlx;
use backends::{
    __private::postgres::{Phase, postgres_error},
    ErrorKind, Postgres,
};
use cqrs::{
    AppendError, Appended, Checkpoint, CommandId, EventStore, Feed, NewEvents, Polling, PostgresStore,
    Result, Retry, StreamId,
    backend::{Batch, Capability, DynCheckpointStore},
};

#[derive(Debug)]
pub(crate) struct InTransaction<P> {
    pub(crate) pool: P,
    pub(crate) store: PostgresStore,
}

/// The connections of a driver.
pub(crate) trait Pool: Debug + Send + Sync + 'static {
    fn try_append(
        &self,
        store: &PostgresStore,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> impl Future<Output = Result<Appended, AppendError>> + Send;
}

impl Pool for Postgres {
    async fn try_append(
        &self,
        store: &PostgresStore,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        let mut connection = self.connection().await?;
        let tx = connection
            .transaction()
            .await
            .map_err(|error| postgres_error("begin", Phase::Statement, error))?;
        let appended = store.append_in(&tx, stream, expected, events).await?;

        tx.commit()
            .await
            .map_err(|error| postgres_error("commit", Phase::Statement, error))?;
        Ok(appended)
    }
}

#[cfg(feature = "sqlx-0_9")]
impl Pool for sqlx::PgPool {
    async fn try_append(
        &self,
        store: &PostgresStore,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        let mut tx = self.begin().await.expect("the server is up");
        let appended = store.append_tx(&mut tx, stream, expected, events).await?;

        match tx.commit().await {
            Ok(()) => Ok(appended),
            Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some("40001") => {
                let error =
                    backends::Error::new(ErrorKind::Conflict, "postgres", "commit", error.to_string());
                Err(error.with_retry(Retry::Safe).into())
            }
            Err(error) => panic!("{error}"),
        }
    }
}

impl<P: Pool> Feed for InTransaction<P> {
    fn capability(&self) -> Capability {
        self.store.capability()
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        self.store.read_shard(shard, after, limit).await
    }

    async fn wait_for_events(&self, seen: &Checkpoint, polling: Polling) -> Result<()> {
        self.store.wait_for_events(seen, polling).await
    }

    fn known_end(&self, _: u32) -> Option<u64> {
        None
    }

    async fn health(&self) -> Result<()> {
        self.store.health().await
    }

    async fn close(&self) -> Result<()> {
        self.store.close().await
    }
}

impl<P: Pool> EventStore for InTransaction<P> {
    /// Repeats the transaction after a serialization failure, as every user of these levels must.
    async fn append(
        &self,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        loop {
            match self.pool.try_append(&self.store, stream, expected, events).await {
                Err(AppendError::Failed(error))
                    if (error.kind(), error.retry()) == (ErrorKind::Conflict, Retry::Safe) => {}
                result => return result,
            }
        }
    }

    async fn read(&self, stream: &StreamId, after: u64, limit: usize) -> Result<Batch> {
        self.store.read(stream, after, limit).await
    }

    async fn find(&self, stream: &StreamId, command: CommandId) -> Result<Option<Appended>> {
        self.store.find(stream, command).await
    }

    fn registers(&self) -> Arc<dyn DynCheckpointStore> {
        self.store.registers()
    }
}
