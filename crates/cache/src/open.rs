//! Opens a store on a backend that is chosen at run time.

use std::sync::Arc;

use backends::{__private::in_memory, Backend, Name, Result, Storage};

#[cfg(feature = "redis")]
use crate::RedisStore;
use crate::{Codec, DynStore, Key, Memory, Raw};

/// Opens the store called `name` on `backend`, either in memory or on Redis. Stores with different names do not
/// share entries.
///
/// Give each cache its own name. [`Builder::build`](crate::Builder::build) fails if another cache in this process
/// uses the same name with a different source.
///
/// Entries are never stored on disk. If `backend` has only a directory, up to 100,000 entries are kept in the
/// memory of this process.
///
/// On Redis, `name` is the key prefix. It must not start with another cache's prefix followed by a colon. For
/// example, `cache:users` conflicts with `cache`, the prefix that `RedisStore::new` uses. Values are stored as raw
/// bytes, so they must be `String`, `Vec<u8>` or `Bytes`. For other types, use [`open_with`].
///
/// ```
/// use cache::{Cache, ReadOnly, Reads, Row, Version};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> cache::Result<()> {
/// // Or "redis://10.0.0.1", ..
/// let backend = cache::Backend::open("memory:").await?;
/// let store = cache::open::<u64, String>(&backend, "names").await?;
/// let load = async |user: u64| Ok(Row::new(format!("user {user}"), Version::MAX));
/// let cache = Cache::builder(ReadOnly::new(Reads::Latest, load), store).build()?;
/// assert_eq!(cache.get(&7).await?.as_deref(), Some("user 7"));
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// - [`Unsupported`](crate::ErrorKind::Unsupported) if `backend` has no storage that supports caching, or this
///   crate's feature for that storage is disabled.
/// - [`Invalid`](crate::ErrorKind::Invalid) if `name` is not a valid [`Name`].
/// - [`Closed`](crate::ErrorKind::Closed) after [`Backend::close`].
///
/// # Cancel safety
///
/// Cancel-safe.
pub async fn open<K: Key, V>(backend: &Backend, name: &str) -> Result<Arc<dyn DynStore<K, V>>>
where
    V: Clone + Send + Sync + 'static,
    Raw: Codec<V>,
{
    open_with(backend, name, Raw).await
}

/// Like [`open`], but encodes values on Redis with the codec that you pass, for example `Json`.
///
/// # Errors
///
/// - [`Unsupported`](crate::ErrorKind::Unsupported) if `backend` has no storage that supports caching.
/// - [`Invalid`](crate::ErrorKind::Invalid) if `name` is not a valid [`Name`].
/// - [`Closed`](crate::ErrorKind::Closed) after [`Backend::close`].
///
/// # Cancel safety
///
/// Cancel-safe.
pub async fn open_with<K: Key, V>(
    backend: &Backend,
    name: &str,
    codec: impl Codec<V>,
) -> Result<Arc<dyn DynStore<K, V>>>
where
    V: Clone + Send + Sync + 'static,
{
    // Redis accepts every name as a prefix.
    let name = Name::new(name)?.as_str();

    Ok(match choose_storage(backend)? {
        Storage::Memory => {
            // Values in memory are not encoded.
            drop(codec);

            // The backend keeps one store for each name, and creates it on first use. It calls `check_health`
            // to replace a store that was closed.
            let check_health = async |store: Arc<dyn DynStore<K, V>>| store.as_ref().health().await;
            let create =
                || Ok(Arc::new(Memory::builder().build::<K, V>()?.named()) as Arc<dyn DynStore<K, V>>);
            in_memory(backend, name, check_health, create).await?
        }
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => Arc::new(
            RedisStore::<K, V>::builder()
                .prefix(name)
                .codec(codec)
                .build::<K, V>(redis.clone()),
        ),
        other => return Err(other.not_compiled("cache")),
    })
}

/// Returns the storage for the entries of caches.
pub(crate) fn choose_storage(backend: &Backend) -> Result<&Storage> {
    backend.choose_volatile("the entries of a cache", &["memory", "redis"])
}
