//! Opens an event store on a backend that is chosen at run time.

use std::sync::Arc;

use backends::{__private::in_memory, Backend, BoxFuture, Name, Result, Storage};

#[cfg(feature = "scylla")]
use crate::CqlStore;
#[cfg(feature = "disk")]
use crate::DiskStore;
#[cfg(feature = "postgres")]
use crate::PostgresStore;
#[cfg(feature = "redis")]
use crate::RedisStore;
use crate::{
    DynStore, Memory,
    backend::{CheckpointStore, Register},
};

/// An event store on a backend that is chosen at run time, as [`open`] returns it. Clones refer to the same store.
///
/// ```
/// use cqrs::{Aggregate, Aggregates, SharedStore};
///
/// struct Service<A: Aggregate> {
///     accounts: Aggregates<A, SharedStore>,
/// }
/// ```
pub type SharedStore = Arc<dyn DynStore>;

/// Opens the event store `name` on `backend`, which can be memory, a directory, Redis, ScyllaDB, Cassandra or
/// PostgreSQL. Stores with different names are independent.
///
/// This opens the same store as `DiskStore::open`, `RedisStore::open` and so on with the same name. If the backend
/// does not allow that name, a valid [substitute](Name::or_substitute) is derived from it.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> cqrs::Result<()> {
/// # #[derive(Default)] struct Count(u64);
/// # impl cqrs::Projection for Count {
/// #     fn apply(&mut self, _: &cqrs::Recorded<'_>) -> Result<(), cqrs::EventError> { self.0 += 1; Ok(()) }
/// # }
/// // Or "./data", "redis://10.0.0.1", ..
/// let backend = backends::Backend::open("memory:").await?;
/// let events = cqrs::open(&backend, "bank").await?;
/// let view = cqrs::View::follow(&events, Count::default());
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns [`Unsupported`](crate::ErrorKind::Unsupported) if `backend` has no storage that can hold events, or if
/// this crate's Cargo feature for that storage is disabled. Returns [`Invalid`](crate::ErrorKind::Invalid) if
/// `name` is not a valid [`Name`]. Errors from the storage are passed through.
///
/// Also returns [`Config`](crate::ErrorKind::Config) if the server's settings [lose acknowledged writes](Backend::choose).
///
/// # Cancel safety
///
/// If the future is dropped, an empty store may have been created.
pub async fn open(backend: &Backend, name: &str) -> Result<SharedStore> {
    open_boxed(backend, name).await
}

/// Boxed, so that the stores are compiled in this crate, and not again in each caller.
fn open_boxed<'a>(backend: &'a Backend, name: &'a str) -> BoxFuture<'a, Result<SharedStore>> {
    Box::pin(choose_and_open(backend, name))
}

async fn choose_and_open(backend: &Backend, name: &str) -> Result<SharedStore> {
    let storage = backend
        .choose("events", &["memory", "disk", "redis", "scylla", "postgres"])
        .await?;
    let name = match (Name::new(name), storage) {
        // Version 0.1.0 accepted any name in a directory. A store that exists under an invalid name still
        // opens.
        #[cfg(feature = "disk")]
        (Err(_), Storage::Disk(disk)) if has_store(disk, name).await => {
            return Ok(Arc::new(DiskStore::open(disk, name).await?));
        }
        (name, _) => name?,
    };

    Ok(match storage {
        Storage::Memory => {
            // The backend keeps one store for each name. It calls `health` to replace a store that was
            // closed.
            let health = async |store: SharedStore| store.as_ref().health().await;
            in_memory(backend, name.as_str(), health, || Ok(Arc::new(Memory::new()))).await?
        }
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => Arc::new(DiskStore::open(disk, name.as_str()).await?),
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => Arc::new(RedisStore::open(redis.clone(), &name.portable()).await?),
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => Arc::new(CqlStore::open(cql.clone(), &name.portable()).await?),
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => {
            Arc::new(PostgresStore::open(postgres.clone(), &name.portable()).await?)
        }
        other => return Err(other.not_compiled("cqrs")),
    })
}

/// Whether the directory has a store of this name. Every error counts as no: the query fails if there is no
/// such row, and a directory without any store lacks the table.
#[cfg(feature = "disk")]
async fn has_store(disk: &backends::Disk, name: &str) -> bool {
    let name = name.to_owned();
    let sql = "SELECT 1 FROM cqrs_logs WHERE name = ?1";

    disk.read("open", move |connection| {
        connection.query_row(sql, [name], |_| Ok(()))
    })
    .await
    .is_ok()
}

/// Lets you use the event store to hold reactor checkpoints and aggregate snapshots.
impl CheckpointStore for SharedStore {
    async fn load(&self, name: &str) -> Result<Option<Register>> {
        self.as_ref().registers().load(name).await
    }

    async fn save(&self, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
        self.as_ref().registers().save(name, revision, value).await
    }
}
