use std::sync::Arc;

use backends::{Backend, BoxFuture, Result, Storage};

#[cfg(feature = "scylla")]
use super::CqlStore;
#[cfg(feature = "postgres")]
use super::PostgresStore;
#[cfg(feature = "redis")]
use super::RedisStore;
#[cfg(feature = "disk")]
use super::{Cached, DiskStore};
use super::{DynStore, Key, Memory, Numbering};

/// Opens the links `name` where `backend` says: in memory, in a folder, on Redis, ScyllaDB, Cassandra or
/// PostgreSQL.
///
/// They are the links that `RedisStore::open` and the others open under this name. A folder has one set of
/// links, whatever the name is; the most used 100,000 are also in memory. For links on a server, `Cached`
/// does the same.
///
/// ```
/// use url_shortener::{Shortener, Wish};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// // Or "./data", "redis://10.0.0.1", ..
/// let backend = backends::Backend::open("memory:").await?;
/// let shortener = Shortener::builder(url_shortener::open(&backend, "links").await?).build();
/// let code = shortener.create(Wish { url: "https://example.com/", ..Wish::default() }).await?.code();
/// assert!(shortener.find(&code.unwrap()).await?.is_some());
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// `Unsupported` if no storage can hold links, or its feature of this crate is not enabled; `Invalid` for a
/// name that the storage refuses; the errors of the storage.
///
/// # Cancel safety
///
/// A dropped call may have created tables, or the key of the codes.
pub async fn open(backend: &Backend, name: &str) -> Result<Arc<dyn DynStore>> {
    open_boxed(backend, name).await
}

/// Boxed, so that the stores are compiled in this crate, and not again in each caller.
fn open_boxed<'a>(backend: &'a Backend, name: &'a str) -> BoxFuture<'a, Result<Arc<dyn DynStore>>> {
    Box::pin(choose_and_open(backend, name))
}

async fn choose_and_open(backend: &Backend, name: &str) -> Result<Arc<dyn DynStore>> {
    Ok(
        match backend.choose("links", &["memory", "disk", "redis", "scylla", "postgres"])? {
            Storage::Memory => {
                let health = async |store: Arc<dyn DynStore>| store.as_ref().health().await;
                let make =
                    || Ok(Arc::new(Memory::new(Numbering::Scattered(Key::random()))) as Arc<dyn DynStore>);
                backend.in_memory(name, health, make).await?
            }
            #[cfg(feature = "disk")]
            Storage::Disk(disk) => Arc::new(Cached::new(DiskStore::open(disk.clone()).await?, 100_000)?),
            #[cfg(feature = "redis")]
            Storage::Redis(redis) => Arc::new(RedisStore::open(redis.clone(), name).await?),
            #[cfg(feature = "scylla")]
            Storage::Cql(cql) => Arc::new(CqlStore::open(cql.clone(), name).await?),
            #[cfg(feature = "postgres")]
            Storage::Postgres(postgres) => Arc::new(PostgresStore::open(postgres.clone(), name).await?),
            other => return Err(other.not_compiled("case_studies")),
        },
    )
}
