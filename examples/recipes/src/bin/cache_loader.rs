//! Caches the rows of a database, with your own error type and with missing rows: `cache_loader [STORAGE]`.
//!
//! Needs `cache` (feature `redis`), `anyhow` and `tokio` (`full`).

#![expect(clippy::print_stdout, reason = "an example")]

use std::{collections::HashMap, env, sync::Arc, time::Duration};

use cache::{Backend, SimpleCache};
use tokio::{join, sync::Mutex, task::yield_now};

struct Emails {
    /// A missing row is a `None`, which is cached. An error is never cached.
    cache: SimpleCache<u64, Option<String>>,
    database: Database,
}

impl Emails {
    /// Concurrent misses share one query and its error, which is why the error is in an `Arc`.
    async fn get(&self, user: u64) -> Result<Option<String>, Arc<DatabaseDown>> {
        self.cache.try_get_with(&user, self.database.select(user)).await
    }

    /// Invalidate after the commit. Do so for a new row too, and after a write that timed out. In a request
    /// handler, run this in `tokio::spawn`, so that a client that disconnects cannot cancel it halfway.
    async fn set(&self, user: u64, email: &str) -> cache::Result<()> {
        self.database.rows.lock().await.insert(user, email.into());
        self.cache.invalidate(&user).await
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let storage = env::args().nth(1).unwrap_or("memory:".into());
    let cache = SimpleCache::builder()
        // Limits how long an entry stays stale if its invalidation is lost.
        .time_to_live(Duration::from_mins(5))
        .negative_ttl(Duration::from_secs(30))
        .open(&Backend::open(&storage).await?, "emails")
        .await?;
    let database = Database::default();
    let mut emails = Emails { cache, database };

    emails.database.is_down = true;
    println!("outage: {:?}", join!(emails.get(7), emails.get(7)));

    emails.database.is_down = false;
    println!("no row: {:?}", emails.get(7).await);
    println!("again: {:?}", emails.get(7).await);

    emails.set(7, "ann@example.org").await?;
    println!("new row: {:?}", emails.get(7).await);
    Ok(())
}

/// Stands in for your database. Query the primary, because a replica may still have the old row.
#[derive(Default)]
struct Database {
    rows: Mutex<HashMap<u64, String>>,
    is_down: bool,
}

#[derive(Debug)]
struct DatabaseDown;

impl Database {
    async fn select(&self, user: u64) -> Result<Option<String>, DatabaseDown> {
        println!("query for user {user}");
        yield_now().await;
        if self.is_down {
            return Err(DatabaseDown);
        }
        Ok(self.rows.lock().await.get(&user).cloned())
    }
}
