//! Runs the conformance cases with appends in transactions of the caller, at the default isolation level of
//! the URL.

use std::{sync::Arc, time::Duration};

use backends::{Config, ErrorKind, Postgres, tokio_postgres_0_7::postgres_error};
use streams::{
    Capability, EntryId, Group, PostgresStream, Record, Result, Stream,
    backend::Member,
    conformance::{Case, Fixture},
};
use testkit::Setup;

pub(crate) fn setup() -> Setup<Case> {
    Setup::asynchronous(async |case: &Case, url: &str| {
        let postgres = Postgres::connect(&Config::parse(url)?).await?;
        let name = testkit::unique("streams");
        let open = async |name: &str| PostgresStream::open_with_partitions(postgres.clone(), name, 5).await;

        let stream = InTransaction {
            postgres: postgres.clone(),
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
struct InTransaction {
    postgres: Postgres,
    stream: PostgresStream,
}

impl InTransaction {
    /// Returns `None` after a rollback: the cases compare entry ids with those of deliveries, so they must
    /// not be pending.
    async fn try_append(&self, records: &[Record]) -> Result<Option<Vec<EntryId>>> {
        let mut connection = self.postgres.connection().await?;
        let tx = connection
            .transaction()
            .await
            .map_err(|error| postgres_error("begin", error))?;

        let places = self.stream.append_in(&tx, records).await?;
        if places.iter().any(EntryId::is_pending) {
            return Ok(None);
        }

        tx.commit()
            .await
            .map_err(|error| postgres_error("commit", error))?;
        Ok(Some(places))
    }
}

impl Stream for InTransaction {
    fn capability(&self) -> Capability {
        self.stream
            .capability()
            .tests_groups()
            .tests_retries()
            .tests_waiting_records()
    }

    fn name(&self) -> &str {
        self.stream.name()
    }

    async fn append(&self, records: Vec<Record>) -> Vec<Result<EntryId>> {
        loop {
            match self.try_append(&records).await {
                Ok(Some(places)) => return places.into_iter().map(Ok).collect(),
                Err(error) if error.kind() != ErrorKind::Conflict => {
                    return records
                        .iter()
                        .map(|_| Err(error.clone_without_source()))
                        .collect();
                }
                _ => {}
            }
        }
    }

    async fn join(&self, group: &str, lease: Duration) -> Result<Box<dyn Member>> {
        self.stream.join(group, lease).await
    }

    async fn create_group_at_end(&self, group: &str) -> Result<()> {
        self.stream.create_group_at_end(group).await
    }

    async fn waiting(&self, group: &str) -> Result<u64> {
        self.stream.waiting(group).await
    }

    async fn waiting_records(&self, group: &str, limit: usize) -> Result<streams::WaitingRecords> {
        self.stream.waiting_records(group, limit).await
    }

    async fn groups(&self) -> Result<Vec<Group>> {
        self.stream.groups().await
    }

    async fn remove_group(&self, name: &str) -> Result<bool> {
        self.stream.remove_group(name).await
    }

    async fn health(&self) -> Result<()> {
        self.stream.health().await
    }

    async fn close(&self) -> Result<()> {
        self.stream.close().await
    }
}
