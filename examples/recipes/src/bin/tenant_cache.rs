//! Drops all cached entries of one tenant: `tenant_cache [STORAGE]`.
//!
//! Each key contains the tenant's *generation*. Once you increment that number, nobody reads the old entries,
//! and they expire. Keep it in your database, because a cache may evict it, and old entries would then return.
//!
//! Needs `cache` (feature `redis`), `anyhow` and `tokio` (`full`).

#![expect(clippy::print_stdout, reason = "an example")]

use std::{collections::HashMap, env, io, sync::Arc, time::Duration};

use cache::{Backend, SimpleCache};
use tokio::{sync::Mutex, task::yield_now};

const LIFETIME: Duration = Duration::from_mins(5);

struct Pages {
    /// The key is the tenant, its generation and the path.
    pages: SimpleCache<(u64, u64, String), String>,
    generations: SimpleCache<u64, u64>,
    /// Stands in for a column `generation` in your table of tenants.
    database: Mutex<HashMap<u64, u64>>,
}

impl Pages {
    async fn get(
        &self,
        tenant: u64,
        path: &str,
        load: impl Future<Output = io::Result<String>>,
    ) -> Result<String, Arc<io::Error>> {
        // Read the generation first, so that a load that overlaps a change is cached under the old one.
        let select = async { Ok(self.database.lock().await.get(&tenant).copied().unwrap_or(0)) };
        let generation = self.generations.try_get_with(&tenant, select).await?;

        let key = (tenant, generation, path.to_owned());
        self.pages.try_get_with(&key, load).await
    }

    /// Call this after you have changed the tenant's data. If it fails or is cancelled, call it again.
    async fn invalidate_tenant(&self, tenant: u64) -> cache::Result<()> {
        *self.database.lock().await.entry(tenant).or_default() += 1;
        self.generations.invalidate(&tenant).await
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let storage = env::args().nth(1).unwrap_or("memory:".into());
    let backend = Backend::open(&storage).await?;
    let pages = SimpleCache::builder().time_to_live(LIFETIME);
    let generations = SimpleCache::builder().time_to_live(LIFETIME);
    let site = Pages {
        pages: pages.open(&backend, "pages").await?,
        generations: generations.open(&backend, "generations").await?,
        database: Mutex::default(),
    };

    site.get(1, "/home", render("old")).await?;
    site.get(2, "/home", render("old")).await?;

    // Tenant 1 changes while one of its pages is still being loaded.
    let (page, invalidated) = tokio::join!(site.get(1, "/about", render("old")), site.invalidate_tenant(1));
    page?;
    invalidated?;

    for (tenant, path) in [(1, "/home"), (1, "/about"), (2, "/home")] {
        let page = site.get(tenant, path, render("new")).await?;
        println!("tenant {tenant}, {path}: {page}");
    }
    Ok(())
}

/// Stands in for your queries.
async fn render(content: &str) -> io::Result<String> {
    yield_now().await;
    Ok(content.to_owned())
}
