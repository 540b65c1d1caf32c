//! Opens a saga log on a backend that is chosen at run time.

use std::{collections::BTreeSet, sync::Arc};

use backends::{__private::in_memory, Backend, BoxFuture, Name, Result, Storage};

#[cfg(feature = "scylla")]
use crate::CqlLog;
#[cfg(feature = "disk")]
use crate::DiskLog;
#[cfg(feature = "kafka")]
use crate::KafkaLog;
#[cfg(feature = "postgres")]
use crate::PostgresLog;
#[cfg(feature = "redis")]
use crate::RedisLog;
use crate::{DynSagaLog, Memory};

/// Opens the saga log `name` on `backend`: in memory, in a directory, or on Redis, Kafka, ScyllaDB, Cassandra
/// or PostgreSQL. Use a separate log for each kind of saga.
///
/// You get the same log that `DiskLog::open`, `RedisLog::open` and so on would open under this name. If the
/// backend does not allow the name, a valid [substitute](Name::or_substitute) is derived from it.
///
/// On Redis and Kafka, the engine needs a [`retention`](crate::EngineBuilder::retention).
///
/// ```
/// use saga::{Engine, HandlerResult, Saga, SagaOutcome, Step};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> saga::Result<()> {
/// async fn greet(name: &mut String, _: &saga::Call<()>) -> HandlerResult {
///     name.insert_str(0, "hello ");
///     Ok(())
/// }
///
/// // Or "./data", "postgres://10.0.0.1/shop", ..
/// let backend = backends::Backend::open("memory:").await?;
/// let log = saga::open(&backend, "greetings").await?;
/// let engine = Engine::new(Saga::new([Step::new("greet", greet)]), (), log)?;
/// assert_eq!(engine.execute("first", "ann".to_owned()).await?, SagaOutcome::Completed("hello ann".to_owned()));
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns [`Unsupported`](crate::ErrorKind::Unsupported) if this crate's feature for the storage is not
/// enabled, and [`Invalid`](crate::ErrorKind::Invalid) if `name` is not a valid [`Name`]. Also returns an error
/// if the storage fails.
///
/// Also returns [`Config`](crate::ErrorKind::Config) if the server's settings [lose acknowledged writes](Backend::choose).
///
/// # Cancel safety
///
/// If the future is dropped, an empty log may have been created.
pub async fn open(backend: &Backend, name: &str) -> Result<Arc<dyn DynSagaLog>> {
    open_boxed(backend, name).await
}

/// Boxed, so that the stores are compiled in this crate, and not again in each caller.
fn open_boxed<'a>(backend: &'a Backend, name: &'a str) -> BoxFuture<'a, Result<Arc<dyn DynSagaLog>>> {
    Box::pin(choose_and_open(backend, name))
}

async fn choose_and_open(backend: &Backend, name: &str) -> Result<Arc<dyn DynSagaLog>> {
    let storage = backend
        .choose(
            "sagas",
            &["memory", "disk", "redis", "kafka", "scylla", "postgres"],
        )
        .await?;

    let checked_name = Name::new(name);

    // Version 0.1.0 accepted any name in a directory, so an existing log opens under an invalid one, too.
    #[cfg(feature = "disk")]
    if checked_name.is_err()
        && let Storage::Disk(disk) = storage
    {
        let existing_names = DiskLog::names(disk).await?;
        if existing_names.iter().any(|existing| existing == name) {
            return Ok(Arc::new(DiskLog::open(disk.clone(), name).await?));
        }
    }

    let name = checked_name?;
    Ok(match storage {
        Storage::Memory => {
            // The backend keeps one log for each name, so opening a name again finds the same sagas. It uses
            // `health` to replace a log that was closed.
            let health = async |log: Arc<dyn DynSagaLog>| log.as_ref().health().await;
            in_memory(backend, name.as_str(), health, || Ok(Arc::new(Memory::new()))).await?
        }
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => Arc::new(DiskLog::open(disk.clone(), name.as_str()).await?),
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => Arc::new(RedisLog::on_checked_server(
            redis.clone().into(),
            &name.portable(),
        )?),
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => {
            Arc::new(KafkaLog::open(kafka.clone(), &name.portable_without_colons()).await?)
        }
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => Arc::new(CqlLog::on_checked_server(cql.clone(), &name.portable())?),
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => Arc::new(PostgresLog::open(postgres.clone(), &name.portable())?),
        other => return Err(other.not_compiled("saga")),
    })
}

/// Returns the names of the saga logs on a server or in a directory, for an operator's tool. No log is created.
///
/// A log without sagas may be listed too. On Redis, this scans all keys of the server. Cancel safe.
///
/// # Errors
///
/// Returns [`Unsupported`](crate::ErrorKind::Unsupported) for memory, and if this crate's feature for the storage is
/// not enabled. Also returns an error if the storage fails, or refuses to list its contents.
pub fn log_names(backend: &Backend) -> BoxFuture<'_, Result<BTreeSet<String>>> {
    Box::pin(async move {
        let backend = backend.clone().unchecked();
        let kinds = ["disk", "redis", "kafka", "scylla", "postgres"];

        let names: Result<Vec<String>> = match backend.choose("saga logs", &kinds).await? {
            #[cfg(feature = "disk")]
            Storage::Disk(disk) => DiskLog::names(disk).await,
            #[cfg(feature = "redis")]
            Storage::Redis(redis) => RedisLog::names(redis).await,
            #[cfg(feature = "kafka")]
            Storage::Kafka(kafka) => KafkaLog::names(kafka).await,
            #[cfg(feature = "scylla")]
            Storage::Cql(cql) => CqlLog::names(cql).await,
            #[cfg(feature = "postgres")]
            Storage::Postgres(postgres) => PostgresLog::names(postgres).await,
            other => Err(other.not_compiled("saga")),
        };
        Ok(names?.into_iter().collect())
    })
}
