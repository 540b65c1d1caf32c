//! Links on Redis and Valkey, single and cluster. [`keys`] has the stored layout; the other modules have the
//! steps of each operation.

use std::sync::Arc;

use backends::{__private::redis::check_permanent_keys, Error, ErrorKind, Redis, Result, text::check_name};
use clock::Time;

use self::client::Client;
use super::{
    ClickTotals, Clicks, Code, Created, DetailedLink, Link,
    backend::{Batch, Capability, Change, ClickCounts, ClickStore, ImportedLink, NewLink, Store},
    details::Pattern,
};

mod change;
mod clicks;
mod client;
mod create;
mod keys;
mod read;

/// Stores links on Redis or Valkey, single or cluster, for any number of processes. Clones share the
/// connection.
///
/// Creating a link takes three to five round trips. A process that dies in between may leave a code that was
/// never returned to a caller. Acknowledged writes are as durable as the server makes them: with
/// `appendfsync always` they survive a power cut, and replicas receive them a little later.
#[derive(Clone)]
pub struct RedisStore(Arc<Client>);

/// The number of links that a search reads at once, since few of them may match.
const SEARCH_PAGE: usize = 1_000;

impl RedisStore {
    /// Opens the links with this name. Codes are scattered by a key that is created with the first link and
    /// stays on the server.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the name has characters other than letters, digits, dots, dashes,
    /// colons and underscores; [`Config`](ErrorKind::Config) if the server's settings
    /// [lose acknowledged writes](backends::Backend::choose); otherwise if the server is not available.
    pub async fn open(redis: impl Into<Arc<Redis>>, name: &str) -> Result<Self> {
        let redis = redis.into();
        check_name("links", name)
            .map_err(|text| Error::new(ErrorKind::Invalid, redis.backend(), "open", text))?;
        check_permanent_keys(&redis, "links").await?;

        Ok(Self(Arc::new(Client::open(redis, name).await?)))
    }

    /// Identifies these links among all others, including those with the same name on another server.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.0.numbering.id()
    }
}

impl Store for RedisStore {
    fn capability(&self) -> Capability {
        Capability::new(self.0.redis.backend()).durable()
    }

    async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        self.0.create(new, now).await
    }

    async fn import(&self, links: &[ImportedLink<'_>]) -> Result<Vec<Created>> {
        self.0.import(links).await
    }

    async fn find(&self, code: &Code) -> Result<Option<Arc<Link>>> {
        Ok(self.0.find("find", code).await?.map(|stored| stored.link))
    }

    async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        Ok(self
            .0
            .find("find", code)
            .await?
            .map(|stored| Arc::new(stored.into())))
    }

    async fn find_many(&self, codes: &[Code]) -> Result<Vec<Option<Arc<DetailedLink>>>> {
        let found = self.0.find_many(codes).await?.into_iter();
        Ok(found
            .map(|found| found.map(|stored| Arc::new(stored.into())))
            .collect())
    }

    async fn change(&self, code: &Code, owner: &str, change: &Change<'_>) -> Result<bool> {
        self.0.change(code, owner, change).await
    }

    async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        self.0.remove(code, owner).await
    }

    async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        self.0.free(alias, owner).await
    }

    async fn list(&self, owner: &str, after: Option<&Code>, limit: usize) -> Result<Vec<Arc<Link>>> {
        // There is no cursor if the link `after` does not exist.
        let Some(mut cursor) = self.0.cursor(after).await? else {
            return Ok(Vec::new());
        };

        while let Some(page) = self.0.next_page(owner, &mut cursor, limit).await? {
            // A page whose links were all removed just now is not the end of the list.
            if !page.is_empty() {
                return Ok(page.into_iter().map(|found| found.link).collect());
            }
        }

        Ok(Vec::new())
    }

    async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        limit: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        let Some(mut cursor) = self.0.cursor(after).await? else {
            return Ok(Vec::new());
        };

        let pattern = Pattern::new(text);
        // An empty text matches every link, so no more than `limit` have to be read.
        let page_size = if text.trim().is_empty() {
            limit
        } else {
            limit.max(SEARCH_PAGE)
        };

        let mut found = Vec::new();
        while found.len() < limit
            && let Some(page) = self.0.next_page(owner, &mut cursor, page_size).await?
        {
            let matching = page.into_iter().filter(|link| pattern.matches(link));
            found.extend(matching.take(limit - found.len()).map(Arc::new));
        }

        Ok(found)
    }

    async fn owners(&self) -> Result<Vec<Box<str>>> {
        self.0.owners().await
    }

    async fn reassign(&self, from: &str, to: &str) -> Result<u64> {
        self.0.reassign(from, to).await
    }

    fn identity(&self) -> Option<u32> {
        Some(self.id())
    }

    async fn health(&self) -> Result<()> {
        self.0.check_open("health")?;
        self.0.redis.health().await
    }

    /// Leaves the connection open for its other users.
    async fn close(&self) -> Result<()> {
        self.0.close();
        Ok(())
    }
}

impl ClickStore for RedisStore {
    async fn add(&self, batch: &Batch) -> Result<()> {
        self.0.add_clicks(batch).await
    }

    async fn clicks(&self, code: &Code, hour: u32) -> Result<Vec<Clicks>> {
        self.0.clicks(code, hour).await
    }

    async fn click_counts(&self, codes: &[Code]) -> Result<Vec<ClickCounts>> {
        self.0.click_counts(codes).await
    }

    async fn totals(&self) -> Result<ClickTotals> {
        self.0.click_totals().await
    }
}

impl std::fmt::Debug for RedisStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedisStore")
            .field("redis", &self.0.redis)
            .field("name", &self.0.keys.name)
            .finish_non_exhaustive()
    }
}
