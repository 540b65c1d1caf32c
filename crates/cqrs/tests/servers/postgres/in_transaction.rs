//! A store whose appends run in transactions of the caller, at the default isolation level of the URL.

use std::sync::Arc;

use backends::{ErrorKind, Postgres, tokio_postgres_0_7::postgres_error};
use cqrs::{
    AppendError, Appended, Batch, Capability, Checkpoint, CommandId, DynCheckpointStore, EventStore, Feed,
    NewEvents, PostgresStore, Result, Retry, StreamId,
};

#[derive(Debug)]
pub(crate) struct InTransaction {
    pub(crate) postgres: Postgres,
    pub(crate) store: PostgresStore,
}

impl InTransaction {
    async fn try_append(
        &self,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        let mut connection = self.postgres.connection().await?;
        let tx = connection
            .transaction()
            .await
            .map_err(|error| postgres_error("begin", error))?;
        let appended = self.store.append_in(&tx, stream, expected, events).await?;

        tx.commit()
            .await
            .map_err(|error| postgres_error("commit", error))?;
        Ok(appended)
    }
}

impl Feed for InTransaction {
    fn capability(&self) -> Capability {
        self.store.capability()
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        self.store.read_shard(shard, after, limit).await
    }

    async fn news(&self, seen: &Checkpoint) -> Result<()> {
        self.store.news(seen).await
    }

    async fn health(&self) -> Result<()> {
        self.store.health().await
    }

    async fn close(&self) -> Result<()> {
        self.store.close().await
    }
}

impl EventStore for InTransaction {
    /// Repeats the transaction after a serialization failure, as every user of these levels must.
    async fn append(
        &self,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        loop {
            match self.try_append(stream, expected, events).await {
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

    fn registers(&self) -> Option<Arc<dyn DynCheckpointStore>> {
        self.store.registers()
    }
}
