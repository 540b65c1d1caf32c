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
    memory::check_shards,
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
/// A new store keeps all its events in one order, so every view gets an event after those that were stored before it.
/// For more writes than that allows, see [`open_with_shards`].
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
    open_with_shards(backend, name, 1).await
}

/// Like [`open`], but creates a new store with `shards` shards. An existing store keeps the number that it was created
/// with, and a store in a directory always has one.
///
/// A hash of its name assigns each stream to a shard. Shards take appends concurrently, on different CPUs or nodes,
/// but **they have no common order**. So a view can get an order before the customer who has placed it, above all when
/// it catches up after a restart. Use shards only if none of your read models relates the events of different streams.
///
/// # Errors
///
/// Returns [`Invalid`](crate::ErrorKind::Invalid) unless `shards` is from 1 to
/// [`Checkpoint::MAX_SHARDS`](crate::Checkpoint::MAX_SHARDS), and otherwise the same errors as [`open`].
///
/// # Cancel safety
///
/// If the future is dropped, an empty store may have been created.
pub async fn open_with_shards(backend: &Backend, name: &str, shards: u32) -> Result<SharedStore> {
    open_boxed(backend, name, shards).await
}

/// Boxed, so that the stores are compiled in this crate, and not again in each caller.
fn open_boxed<'a>(backend: &'a Backend, name: &'a str, shards: u32) -> BoxFuture<'a, Result<SharedStore>> {
    Box::pin(choose_and_open(backend, name, shards))
}

async fn choose_and_open(backend: &Backend, name: &str, shards: u32) -> Result<SharedStore> {
    let storage = backend
        .choose("events", &["memory", "disk", "redis", "scylla", "postgres"])
        .await?;
    check_shards(storage.name(), shards)?;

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
            in_memory(backend, name.as_str(), health, || {
                Ok(Arc::new(Memory::with_shards(shards)))
            })
            .await?
        }
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => Arc::new(DiskStore::open(disk, name.as_str()).await?),
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => {
            Arc::new(RedisStore::open_with_shards(redis.clone(), &name.portable(), shards).await?)
        }
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => {
            Arc::new(CqlStore::open_with_shards(cql.clone(), &name.portable(), shards).await?)
        }
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => {
            Arc::new(PostgresStore::open_with_shards(postgres.clone(), &name.portable(), shards).await?)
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
