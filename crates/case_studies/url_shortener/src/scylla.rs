//! Links on ScyllaDB and Cassandra. [`tables`] has the stored layout; the other modules have the steps of
//! each operation. Each link has a *number*, which gives its code and its position in the list of its owner.
//! These rules hold in all of them:
//!
//! - Processes take numbers in ranges, and use each range for a second at most, so numbers grow with time
//!   across all processes. Unused numbers are gaps.
//! - No cell is written both by lightweight transactions and by plain writes, and plain writes set their own
//!   timestamps, so the clocks of clients and servers do not matter. For example, the entry of a link in the
//!   list of its owner is written with the timestamp 1 and deleted with 2. The higher timestamp wins, so a
//!   late write cannot bring the entry back.
//! - Partitions are bounded: one holds the links of an owner from a range of 4 million numbers, or the clicks
//!   on a link in 30 days.

use std::sync::Arc;

use backends::{
    __private::{compile_once, cql::check_durable},
    Cql, Error, ErrorKind, Result,
    text::check_name,
};
use clock::Time;

use self::{
    client::{BACKEND, Client},
    read::PAGE_SIZE,
};
use super::{
    ClickTotals, Clicks, Code, Created, DetailedLink, Details, Link,
    backend::{Batch, Capability, Change, ClickCounts, ClickStore, ImportedLink, NewLink, Store},
    concurrent::run_all,
    details::Pattern,
};

mod change;
mod clicks;
mod client;
mod create;
mod numbers;
mod read;
mod tables;
mod totals;

/// Stores links in ScyllaDB or Cassandra, for any number of processes. Clones share the connection.
///
/// Creating a link takes two transactions, and one more each second to take numbers. A process that dies in
/// between may leave a code that was never returned to a caller. Acknowledged writes are on a majority of the
/// replicas. Every look-up queries the server; put a `Cached` in front of it.
///
/// The keyspace must allow transactions: if ScyllaDB refuses them for tablets, create it
/// `WITH tablets = {'enabled': false}`.
#[derive(Clone)]
pub struct CqlStore(Arc<Client>);

impl CqlStore {
    /// Opens the links with this name in the keyspace of `cql`, and creates missing tables. Codes are
    /// scattered by a key that is created when the store is first opened, and stays in the database.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the name has characters other than letters, digits, dots, dashes,
    /// colons and underscores; [`Config`](ErrorKind::Config) if the server's settings
    /// [lose acknowledged writes](backends::Backend::choose); otherwise if the database is not available.
    pub async fn open(cql: Cql, name: &str) -> Result<Self> {
        check_name("links", name).map_err(|text| Error::new(ErrorKind::Invalid, BACKEND, "open", text))?;
        check_durable(&cql, "links").await?;

        Ok(Self(Arc::new(compile_once(Client::open(cql, name)).await?)))
    }

    /// Identifies these links among all others, including those with the same name on another server.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.0.numbering.id()
    }

    async fn sum_clicks(&self, code: &Code) -> Result<ClickCounts> {
        Ok(ClickCounts::of(&self.clicks(code, 0).await?))
    }
}

impl Store for CqlStore {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND).durable()
    }

    async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        compile_once(self.0.create(new, now)).await
    }

    async fn import(&self, links: &[ImportedLink<'_>]) -> Result<Vec<Created>> {
        compile_once(self.0.import(links)).await
    }

    async fn find(&self, code: &Code) -> Result<Option<Arc<Link>>> {
        Ok(compile_once(self.0.find(code))
            .await?
            .map(|stored| Arc::new(stored.link)))
    }

    async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        let (found, details) = tokio::try_join!(
            compile_once(self.0.find(code)),
            compile_once(self.0.find_details(code))
        )?;
        let Some(stored) = found else { return Ok(None) };

        // The details of a removed link are deleted a little later, so they may still be there and have to be
        // hidden.
        let details = if stored.link.is_removed {
            Details::default()
        } else {
            details
        };
        Ok(Some(Arc::new(DetailedLink {
            link: Arc::new(stored.link),
            details,
        })))
    }

    async fn find_many(&self, codes: &[Code]) -> Result<Vec<Option<Arc<DetailedLink>>>> {
        run_all(codes.iter().map(|code| self.find_detailed(code)).collect()).await
    }

    async fn change(&self, code: &Code, owner: &str, change: &Change<'_>) -> Result<bool> {
        compile_once(self.0.change(code, owner, change)).await
    }

    async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        compile_once(self.0.remove(code, owner)).await
    }

    async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        compile_once(self.0.free(alias, owner)).await
    }

    async fn list(&self, owner: &str, after: Option<&Code>, limit: usize) -> Result<Vec<Arc<Link>>> {
        let links = compile_once(self.0.list(owner, after, limit)).await?;
        Ok(links.into_iter().map(|stored| Arc::new(stored.link)).collect())
    }

    async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        limit: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        let pattern = Pattern::new(text);
        // The pattern is matched in this process. Few links of a page may match, so a search with a text
        // reads larger pages.
        let page_size = if text.trim().is_empty() {
            limit
        } else {
            limit.max(PAGE_SIZE)
        };

        let mut after = after.copied();
        let mut found = Vec::new();
        while found.len() < limit {
            let page = compile_once(self.0.list(owner, after.as_ref(), page_size)).await?;
            let Some(last) = page.last() else { break };
            after = Some(last.link.code);

            let matching = compile_once(self.0.with_details(page))
                .await?
                .into_iter()
                .filter(|link| pattern.matches(link));
            found.extend(matching.take(limit - found.len()).map(Arc::new));
        }

        Ok(found)
    }

    async fn owners(&self) -> Result<Vec<Box<str>>> {
        compile_once(self.0.owners()).await
    }

    async fn reassign(&self, from: &str, to: &str) -> Result<u64> {
        compile_once(self.0.reassign(from, to)).await
    }

    fn identity(&self) -> Option<u32> {
        Some(self.id())
    }

    async fn health(&self) -> Result<()> {
        // A node also replies without the majority that links need, so read with a quorum.
        compile_once(self.0.read_key("health")).await.map(drop)
    }

    async fn close(&self) -> Result<()> {
        self.0.cql.close().await;
        Ok(())
    }
}

impl ClickStore for CqlStore {
    async fn add(&self, batch: &Batch) -> Result<()> {
        // A batch may be sent again. The row of its writer, the sending process, shows whether it is stored
        // already.
        let stored = compile_once(self.0.read_writer(batch.writer)).await?;

        if !stored.includes(batch) {
            compile_once(self.0.add_clicks(batch)).await?;
            // Write the totals last: they confirm that the whole batch is stored.
            compile_once(self.0.add_to_writer(&stored, batch)).await?;
        }

        if batch.is_last {
            // The process that sent the batch has ended: merge its row of totals into the common sums.
            compile_once(self.0.fold_ended_writers()).await?;
        }
        Ok(())
    }

    async fn clicks(&self, code: &Code, hour: u32) -> Result<Vec<Clicks>> {
        compile_once(self.0.clicks(code, hour)).await
    }

    async fn click_counts(&self, codes: &[Code]) -> Result<Vec<ClickCounts>> {
        run_all(codes.iter().map(|code| self.sum_clicks(code)).collect()).await
    }

    async fn totals(&self) -> Result<ClickTotals> {
        compile_once(self.0.click_totals()).await
    }
}

backends::impl_debug!(CqlStore {
    cql: 0.cql,
    name: 0.name
});
