//! Opens a store on the backend that a string names.

use std::sync::Arc;

use backends::{__private::in_memory, Backend, BoxFuture, Result, Storage};

#[cfg(feature = "scylla")]
use super::CqlStore;
#[cfg(feature = "postgres")]
use super::PostgresStore;
#[cfg(feature = "redis")]
use super::RedisStore;
#[cfg(feature = "disk")]
use super::{Cached, DiskStore};
use super::{DynStore, Key, Memory, Numbering};

/// The number of links that are cached in front of a directory.
#[cfg(feature = "disk")]
const DISK_CACHE_LINKS: usize = 100_000;

/// Opens a store of links on `backend`: in memory, in a directory, or on Redis, ScyllaDB, Cassandra or
/// PostgreSQL.
///
/// On a server, `name` distinguishes the store from others there, as it does for `RedisStore::open`. Wrap
/// such a store in a `Cached`, so that redirects need no round trip. A directory has only one store, which
/// comes with a cache of 100,000 links.
///
/// ```
/// use url_shortener::{Shortener, CreateRequest};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// // Or "./data", "redis://10.0.0.1", ..
/// let backend = backends::Backend::open("memory:").await?;
/// let shortener = Shortener::builder(url_shortener::open(&backend, "links").await?).build();
/// let code = shortener.create(CreateRequest { url: "https://example.com/", ..CreateRequest::default() }).await?.code();
/// assert!(shortener.find(&code.unwrap()).await?.is_some());
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// [`Unsupported`](backends::ErrorKind::Unsupported) if no storage can hold links, or its feature of this
/// crate is not enabled; [`Invalid`](backends::ErrorKind::Invalid) for a name that the storage refuses;
/// otherwise if the storage is not available.
///
/// Also returns [`Config`](backends::ErrorKind::Config) if the server's settings [lose acknowledged writes](Backend::choose),
/// and for a second name in a directory.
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
    let storage = backend
        .choose("links", &["memory", "disk", "redis", "scylla", "postgres"])
        .await?;

    Ok(match storage {
        Storage::Memory => {
            // Everyone who opens this name on this backend gets the same store, until it is closed.
            let health = async |store: Arc<dyn DynStore>| store.as_ref().health().await;
            let create_store =
                || Ok(Arc::new(Memory::new(Numbering::Scattered(Key::random()))) as Arc<dyn DynStore>);
            in_memory(backend, name, health, create_store).await?
        }
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => {
            service::ownership::claim_name(backend, "links", name).await?;
            Arc::new(Cached::new(
                DiskStore::open(disk.clone()).await?,
                DISK_CACHE_LINKS,
            )?)
        }
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => Arc::new(RedisStore::open(redis.clone(), name).await?),
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => Arc::new(CqlStore::open(cql.clone(), name).await?),
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => Arc::new(PostgresStore::open(postgres.clone(), name).await?),
        other => return Err(other.not_compiled("case_studies")),
    })
}
