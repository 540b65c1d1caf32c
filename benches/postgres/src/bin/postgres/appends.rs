//! Events of 100 bytes, and the same rows by a bare statement into a table with the same indexes.
//!
//! Unlike a bare insert, an append locks its shard to assign positions without gaps, checks the stream's
//! version, and stores each event's kind.

use std::time::Duration;

use backends::{Postgres, tokio_postgres_0_7::tokio_postgres::types::Type};
use cqrs::{Event, EventError, EventStore as _, Kind, NewEvents, PostgresStore, StreamId};
use tokio::{task::JoinSet, time::Instant};

use crate::{Error, execute};

const PAYLOAD: [u8; 100] = [7; 100];

struct Happened;

impl Event for Happened {
    fn kind(&self) -> Kind {
        Kind::new("happened", 1)
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        payload.extend(PAYLOAD);
        Ok(())
    }

    fn decode(_: &str, _: u32, _: &[u8]) -> Result<Self, EventError> {
        Ok(Self)
    }
}

/// Events a second of tasks that each append batches to a stream of their own.
pub(crate) async fn ours(
    postgres: &Postgres,
    tasks: u64,
    batch: usize,
    slot: Duration,
) -> Result<f64, Error> {
    let store = PostgresStore::open(postgres.clone(), "peers").await?;
    let rate = all(tasks, batch, slot, |task| {
        let store = store.clone();
        async move {
            let stream = StreamId::new("s", &task.to_string())?;
            let mut events = NewEvents::new();
            events.add(&[const { Happened }; 100][..batch], None)?;
            let (start, mut version) = (Instant::now(), 0);
            while start.elapsed() < slot {
                version = store.append(&stream, version, &events).await?.version;
            }
            Ok(version)
        }
    });
    let rate = rate.await?;
    store.remove().await?;
    Ok(rate)
}

/// Measures bare appends, with one `INSERT` for each batch.
pub(crate) async fn bare(
    postgres: &Postgres,
    tasks: u64,
    batch: usize,
    slot: Duration,
) -> Result<f64, Error> {
    execute(
        postgres,
        "DROP TABLE IF EXISTS peers.bare; CREATE TABLE peers.bare (
            id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, stream text COLLATE \"C\" NOT NULL, version bigint NOT NULL,
            kind text NOT NULL, kind_version bigint NOT NULL, payload bytea NOT NULL, UNIQUE (stream, version))",
    )
    .await?;
    all(tasks, batch, slot, |task| {
        let postgres = postgres.clone();
        async move {
            let (stream, payloads) = (format!("s-{task}"), vec![&PAYLOAD[..]; batch]);
            let (start, mut version) = (Instant::now(), 0_i64);
            while start.elapsed() < slot {
                let insert = "INSERT INTO peers.bare (stream, version, kind, kind_version, payload)
                     SELECT $1, $2 + place, 'happened', 1, payload FROM unnest($3) WITH ORDINALITY e (payload, place)";
                let values: [backends::tokio_postgres_0_7::Value<'_>; 3] =
                    [(&stream, Type::TEXT), (&version, Type::INT8), (&payloads, Type::BYTEA_ARRAY)];
                postgres.query("insert", insert, &values).await?;
                version += batch as i64;
            }
            Ok(version as u64)
        }
    })
    .await
}

async fn all<F>(tasks: u64, _: usize, slot: Duration, run: impl Fn(u64) -> F) -> Result<f64, Error>
where
    F: Future<Output = Result<u64, Error>> + Send + 'static,
{
    let mut running: JoinSet<_> = (0..tasks).map(run).collect();
    let mut count = 0;
    while let Some(done) = running.join_next().await {
        count += done??;
    }
    Ok(count as f64 / slot.as_secs_f64())
}
