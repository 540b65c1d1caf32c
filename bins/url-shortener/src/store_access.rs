//! The store that the load test drives.

use std::sync::Arc;

use backends::{Result, Storage};
use bench::{Durability, Survives};
use clock::{Clock, Time, WallClock};
use url_shortener::{
    Cached, Code, Created, DetailedLink, DiskStore, DynStore, Key, Memory, Numbering, Target,
    backend::{Change, NewLink},
};

use crate::args::BenchArgs;

/// A store, accessed in its fastest way.
#[derive(Clone, Debug)]
pub(crate) enum StoreAccess {
    /// Called without futures and without allocation.
    Memory(Arc<Memory>),
    /// A directory or a server.
    Stored {
        /// What the workloads call: `backend`, usually behind a cache.
        store: Arc<dyn DynStore>,
        backend: Arc<dyn DynStore>,
        cache: Option<Arc<Cached<Arc<dyn DynStore>>>>,
        durability: Durability,
    },
}

/// The number of links in the cache.
const CACHED_LINKS: usize = 1 << 20;

impl StoreAccess {
    pub(crate) fn memory(seed: u64) -> Self {
        // The key that scatters the codes follows from the seed, so that a run can be repeated.
        let key = (u128::from(seed) << 64) | u128::from(!seed);
        let numbering = Numbering::Scattered(Key::from_bytes(key.to_le_bytes()));
        Self::Memory(Arc::new(Memory::new(numbering)))
    }

    /// Opens the store that the flags describe.
    pub(crate) fn open(args: &BenchArgs, target: &binkit::Target) -> anyhow::Result<Self> {
        if args.location.is_memory() {
            return Ok(Self::memory(args.run.seed));
        }

        let backend: Arc<dyn DynStore> = match target.storage() {
            Storage::Disk(disk) => Arc::new(target.block_on(DiskStore::open(disk.clone()))?),
            _ => target.block_on(url_shortener::open(target.backend(), target.name()))?,
        };

        let (store, cache): (Arc<dyn DynStore>, _) = if args.no_cache {
            (Arc::clone(&backend), None)
        } else {
            let cache = Arc::new(Cached::new(Arc::clone(&backend), CACHED_LINKS)?);
            (cache.clone(), Some(cache))
        };
        Ok(Self::Stored {
            store,
            backend,
            cache,
            durability: target.durability(),
        })
    }

    /// The hits of the cache so far, and all its reads. `None` without a cache.
    pub(crate) fn cache_counts(&self) -> Option<(u64, u64)> {
        let Self::Stored { cache, .. } = self else {
            return None;
        };
        let stats = cache.as_ref()?.stats();
        Some((stats.hits, stats.hits + stats.misses))
    }

    /// The same links, with every look-up going to the backend.
    pub(crate) fn without_cache(&self) -> Self {
        let mut uncached = self.clone();
        if let Self::Stored { store, backend, .. } = &mut uncached {
            *store = Arc::clone(backend);
        }
        uncached
    }

    /// Creates a link; `None` if the URL is not valid.
    #[inline]
    pub(crate) async fn create(&self, owner: &str, url: &str, now: Time) -> Result<Option<Created>> {
        let Ok(target) = Target::new(url) else {
            return Ok(None);
        };

        let new = NewLink {
            owner,
            target: &target,
            alias: None,
            expires: None,
            unique: false,
            request: None,
        };

        let created = match self {
            Self::Memory(store) => store.create_now(&new, now),
            Self::Stored { store, .. } => store.create(&new, now).await,
        };
        created.map(Some)
    }

    /// Gives a link a title.
    pub(crate) async fn set_title(&self, code: &Code, owner: &str, title: &str) -> Result<bool> {
        let change = Change {
            title: Some(title),
            ..Change::default()
        };

        match self {
            Self::Memory(store) => {
                url_shortener::backend::Store::change(&**store, code, owner, &change).await
            }
            Self::Stored { store, .. } => DynStore::change(&**store, code, owner, &change).await,
        }
    }

    /// The newest links of an owner that match the search for `text`.
    pub(crate) async fn search(
        &self,
        owner: &str,
        text: &str,
        limit: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        match self {
            Self::Memory(store) => {
                url_shortener::backend::Store::search(&**store, owner, text, None, limit).await
            }
            Self::Stored { store, .. } => DynStore::search(&**store, owner, text, None, limit).await,
        }
    }

    /// Calls `on_url` for each of `codes`, with its index and the URL that it leads to.
    #[inline]
    pub(crate) async fn resolve(
        &self,
        codes: &[Code],
        now: Time,
        mut on_url: impl FnMut(usize, Option<&str>) + Send,
    ) -> Result<()> {
        match (self, codes) {
            (Self::Memory(store), [code]) => on_url(0, store.resolve(code, now)),
            (Self::Memory(store), codes) => store.resolve_each(codes, now, on_url),
            (Self::Stored { store, .. }, codes) => {
                for (index, code) in codes.iter().enumerate() {
                    let link = store.find(code).await?.filter(|link| link.is_live(now));
                    on_url(index, link.as_ref().map(|link| &*link.url));
                }
            }
        }

        Ok(())
    }

    /// What an acknowledged link survives.
    pub(crate) fn durability(&self) -> Durability {
        match self {
            Self::Memory(_) => Durability::new(Survives::Nothing, "in memory"),
            Self::Stored { durability, .. } => durability.clone(),
        }
    }

    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Memory(_) => "memory",
            Self::Stored { backend, .. } => backend.capability().backend,
        }
    }
}

/// The current time. A workload reads it once, and uses it for all its links.
pub(crate) fn now() -> Time {
    WallClock.now()
}
