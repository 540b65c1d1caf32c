//! A cache in front of a slower store. It has two parts: the most requested links by code, for redirects, and
//! the [`Texts`] of all links of an owner, for searches.

use std::{sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};
use cache::{Cache, Floor, Memory, Reads, Row, Source, SourceError, Version, WriteError};
use clock::Time;
use tokio::{runtime::Handle, sync::Semaphore};

use self::{block::Block, texts::Texts};
use super::{
    ClickTotals, Clicks, Code, Created, DetailedLink, Link,
    backend::{Batch, Capability, Change, ClickCounts, ClickStore, ImportedLink, NewLink, Store},
    details::Pattern,
};

mod block;
mod texts;

/// Caches the most requested links in the memory of this process, so that most redirects need no look-up in
/// the store.
///
/// What this process changes or removes takes effect at once; what another process does with the same store,
/// within a minute. Unknown codes are not cached, so a new link works at once.
///
/// Searches use a copy of the texts of an owner's links, about 150 bytes for each, which the first
/// search reads in the background. What another process has changed is found by its new text after some minutes at most.
#[derive(Debug)]
pub struct Cached<S: Store> {
    cache: LinkCache<S>,
    texts: Arc<Texts>,
    store_searches: Semaphore,
}

type LinkCache<S> = Cache<Code, Arc<DetailedLink>, LinkSource<S>, Memory<Code, Arc<DetailedLink>>>;

/// The store, as the source from which the cache loads links.
#[derive(Debug)]
struct LinkSource<S>(S);

// The cache never replaces an entry by one with a lower version. A link has only these two versions, so a
// slow load cannot bring a removed link back. Other changes need no version: they invalidate the entry, which
// also discards loads in progress.
const LIVE: Version = Version::new(1).unwrap();
const REMOVED: Version = Version::new(2).unwrap();

/// The number of links that are read at once when all links of an owner are needed.
const PAGE_SIZE: usize = 2_000;
/// The most searches that read the store at once. They may take seconds, and redirects need its connections too.
const MAX_STORE_SEARCHES: usize = 2;

impl<S: Store> Cached<S> {
    /// Caches at most `links` links of `store`. Starts a thread that reads the clock.
    ///
    /// # Errors
    ///
    /// [`Config`](ErrorKind::Config) if `links` is zero.
    pub fn new(store: S, links: usize) -> Result<Self> {
        let memory = Memory::builder().max_capacity(links).build()?;
        // Without a negative TTL, the absence of a link is not cached.
        let cache = Cache::builder(LinkSource(store), memory)
            .time_to_live(Duration::from_mins(1))
            .negative_ttl(None);
        Ok(Self {
            cache: cache.build()?,
            texts: Arc::new(Texts::new()),
            store_searches: Semaphore::new(MAX_STORE_SEARCHES),
        })
    }

    /// Returns the counters of the cache of links, such as its hits and misses.
    #[must_use]
    pub fn stats(&self) -> cache::Stats {
        self.cache.stats()
    }

    fn store(&self) -> &S {
        &self.cache.source().0
    }

    /// Runs a write to a link, and then drops its entry from the cache. A `Floor` tells the cache which
    /// versions of an entry are stale; it is unknown, since the write has no version.
    async fn write_and_invalidate<T>(
        &self,
        code: &Code,
        write: impl Future<Output = Result<T>> + Send,
    ) -> Result<T> {
        // The guard invalidates the entry if this future is dropped before it has done so itself.
        let mut guard = InvalidateOnDrop(Some((self.cache.clone(), *code)));
        let written = write.await;
        // This fails only if the cache is closed.
        let _ = self.cache.invalidate(code, Floor::UNKNOWN).await;

        guard.disarm();
        written
    }
}

/// A guard that invalidates the entry of a link if the write to it is cancelled, since the link may have
/// changed.
struct InvalidateOnDrop<S: Store>(Option<(LinkCache<S>, Code)>);

impl<S: Store> InvalidateOnDrop<S> {
    fn disarm(&mut self) {
        self.0 = None;
    }
}

impl<S: Store> Drop for InvalidateOnDrop<S> {
    fn drop(&mut self) {
        if let Some((cache, code)) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move { cache.invalidate(&code, Floor::UNKNOWN).await });
        }
    }
}

impl<S: Store> Cached<S> {
    /// Searches the texts in memory, and checks each hit against the current link. Returns `None` if the
    /// texts cannot be used, for example before they are read; the store has to search then.
    async fn search_texts(
        &self,
        owner: &str,
        pattern: &Pattern,
        after: Option<&Code>,
        limit: usize,
    ) -> Result<Option<Vec<Arc<DetailedLink>>>> {
        /// The number of newest links that every search reads from the store, since another process may have
        /// created them.
        const NEWEST_LINKS: usize = 100;

        self.spawn_text_loader(owner);
        // The empty text matches every link.
        let newest = self.store().search(owner, "", None, NEWEST_LINKS).await?;
        // This fails if the texts are not loaded yet, or if more links may be new than were read.
        if !self.texts.add_newest(owner, &newest, NEWEST_LINKS) {
            return Ok(None);
        }

        let mut last = after.copied();
        let mut found = Vec::new();
        while found.len() < limit {
            let codes = self.texts.find(owner, pattern, last, limit - found.len()).await;
            let Some(codes) = codes else { return Ok(None) };
            if codes.is_empty() {
                break;
            }

            last = codes.last().copied();
            // Another process may have changed or removed them.
            for link in self.cache.get_many(&codes).await {
                let Some(current) = link? else { continue };

                let is_still_owned = !current.link.is_removed && *current.link.owner == *owner;
                if is_still_owned && pattern.matches(&current) {
                    found.push(current);
                }
            }
        }

        Ok(Some(found))
    }

    /// Reads the texts of an owner's links in the background, unless they are fresh.
    fn spawn_text_loader(&self, owner: &str) {
        if !self.texts.start_loading(owner) {
            return;
        }

        let cache = self.cache.clone();
        let texts = Arc::clone(&self.texts);
        let owner = owner.to_owned();

        tokio::spawn(async move {
            let LinkSource(store) = cache.source();
            texts.finish_loading(&owner, read_texts(store, &owner).await);
        });
    }
}

/// The texts of all links of an owner, the newest first; `None` if the store fails, or if they are too many.
async fn read_texts(store: &impl Store, owner: &str) -> Option<Vec<Arc<Block>>> {
    let mut blocks = Vec::new();
    let mut count = 0;
    let mut after = None;

    while count <= texts::MAX_LINKS {
        let page = store
            .search(owner, "", after.as_ref(), Block::CAPACITY)
            .await
            .ok()?;
        let Some(last) = page.last() else {
            return Some(blocks);
        };

        after = Some(last.link.code);
        count += page.len();
        blocks.push(Arc::new(Block::of_newest_first(&page)));
    }

    None
}

impl cache::Key for Code {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Self::new(str::from_utf8(bytes).ok()?)
    }
}

impl<S: Store> Source<Code, Arc<DetailedLink>> for LinkSource<S> {
    fn reads(&self) -> Reads {
        Reads::Latest
    }

    async fn load(&self, code: &Code) -> Result<Row<Arc<DetailedLink>>> {
        Ok(match self.0.find_detailed(code).await? {
            Some(link) => {
                let version = if link.link.is_removed { REMOVED } else { LIVE };
                Row::new(link, version)
            }
            None => Row::ABSENT,
        })
    }

    /// Removes `link` from the store: `Cached::remove` is the only write that goes through the cache. The
    /// result tells the cache that versions below `REMOVED` are stale now.
    async fn store(&self, code: &Code, link: Option<&Arc<DetailedLink>>) -> Result<Floor, SourceError> {
        if let Some(link) = link {
            self.0.remove(code, &link.link.owner).await?;
        }
        Ok(Floor::below(REMOVED))
    }
}

impl<S: Store> Store for Cached<S> {
    fn capability(&self) -> Capability {
        self.store().capability()
    }

    async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        let created = self.store().create(new, now).await?;
        if let Created::New(code) = created
            && new.alias.is_some()
        {
            // The cache may still have a removed link with this alias. Invalidating fails only if the cache
            // is closed.
            let _ = self.cache.invalidate(&code, Floor::UNKNOWN).await;
        }
        Ok(created)
    }

    async fn import(&self, links: &[ImportedLink<'_>]) -> Result<Vec<Created>> {
        let imported = self.store().import(links).await;
        // The cache may still have removed links with these aliases. A failed call may have created some too.
        for alias in links.iter().filter_map(|link| link.alias.as_ref()) {
            let _ = self.cache.invalidate(alias, Floor::UNKNOWN).await;
        }
        imported
    }

    async fn find(&self, code: &Code) -> Result<Option<Arc<Link>>> {
        Ok(self.cache.get(code).await?.map(|found| Arc::clone(&found.link)))
    }

    async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        self.cache.get(code).await
    }

    async fn find_many(&self, codes: &[Code]) -> Result<Vec<Option<Arc<DetailedLink>>>> {
        self.store().find_many(codes).await
    }

    async fn change(&self, code: &Code, owner: &str, change: &Change<'_>) -> Result<bool> {
        let is_changed = self
            .write_and_invalidate(code, self.store().change(code, owner, change))
            .await?;
        // The texts get the changed link, so that searches find it by its new text at once.
        if is_changed && let Some(link) = self.cache.get(code).await? {
            self.texts.change(&link);
        }
        Ok(is_changed)
    }

    async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        self.write_and_invalidate(alias, self.store().free(alias, owner))
            .await
    }

    async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        limit: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        // An empty search is a plain list, which the store serves directly.
        if text.trim().is_empty() {
            return self.store().search(owner, text, after, limit).await;
        }

        if let Some(found) = self
            .search_texts(owner, &Pattern::new(text), after, limit)
            .await?
        {
            return Ok(found);
        }

        // The semaphore is never closed.
        let _permit = self.store_searches.acquire().await;
        self.store().search(owner, text, after, limit).await
    }

    async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        let link = self.store().find(code).await?;
        let Some(link) = link.filter(|link| *link.owner == *owner) else {
            return Ok(false);
        };

        if link.is_removed {
            // An earlier removal may be incomplete: finish it.
            return self.store().remove(code, owner).await;
        }

        // The cache calls `LinkSource::store`, which removes the link from the store.
        match self.cache.write(code, Arc::new(link.into())).await {
            Ok(_) => Ok(true),
            Err(WriteError::Source(error) | WriteError::Closed(error)) => Err(error),
            Err(error) => {
                let backend = self.store().capability().backend;
                Err(
                    Error::new(ErrorKind::Unavailable, backend, "remove", error.to_string())
                        .with_source(error),
                )
            }
        }
    }

    async fn list(&self, owner: &str, after: Option<&Code>, limit: usize) -> Result<Vec<Arc<Link>>> {
        self.store().list(owner, after, limit).await
    }

    async fn owners(&self) -> Result<Vec<Box<str>>> {
        self.store().owners().await
    }

    async fn reassign(&self, from: &str, to: &str) -> Result<u64> {
        let moved = self.store().reassign(from, to).await;
        self.texts.forget(from);
        self.texts.forget(to);

        // The cached entries of the moved links still name their former owner. A failed call may have moved
        // some links too, so its error is returned only after the invalidation.
        let mut after = None;
        loop {
            let page = self.store().list(to, after.as_ref(), PAGE_SIZE).await?;
            let Some(last) = page.last() else { return moved };
            after = Some(last.code);

            for link in &page {
                // This fails only if the cache is closed.
                let _ = self.cache.invalidate(&link.code, Floor::UNKNOWN).await;
            }
        }
    }

    fn identity(&self) -> Option<u32> {
        self.store().identity()
    }

    async fn health(&self) -> Result<()> {
        self.store().health().await
    }

    async fn close(&self) -> Result<()> {
        self.cache.close().await?;
        self.store().close().await
    }
}

impl<S: Store + ClickStore> ClickStore for Cached<S> {
    async fn add(&self, batch: &Batch) -> Result<()> {
        self.store().add(batch).await
    }

    async fn clicks(&self, code: &Code, hour: u32) -> Result<Vec<Clicks>> {
        self.store().clicks(code, hour).await
    }

    async fn click_counts(&self, codes: &[Code]) -> Result<Vec<ClickCounts>> {
        self.store().click_counts(codes).await
    }

    async fn totals(&self) -> Result<ClickTotals> {
        self.store().totals().await
    }
}
