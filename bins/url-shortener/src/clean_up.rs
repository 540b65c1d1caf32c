//! Removes the links of a load test from its server.
//!
//! A store only marks a link as removed, so that its code is never given out again. This module therefore
//! deletes the keys and rows themselves, and knows version 1 of the stored layout.

use anyhow::Context;
use backends::{Config, Scheme};
use binkit::servers;

/// Deletes all that a load test has stored under `name`. The tables remain, since other stores use them.
pub(crate) async fn remove(server: Config, name: String) -> anyhow::Result<()> {
    let removed = match server.scheme() {
        Scheme::Redis | Scheme::RedisCluster => from_redis(&server, &name).await,
        #[cfg(feature = "postgres")]
        Scheme::Postgres => crate::postgres::remove(&server, &name).await,
        #[cfg(feature = "scylla")]
        Scheme::Scylla => crate::scylla::remove(&server, &name).await,
        // No store can be opened on any other server.
        _ => Ok(()),
    };
    removed.with_context(|| format!("--clean-up: the links called {name} were not removed"))
}

async fn from_redis(server: &Config, name: &str) -> anyhow::Result<()> {
    // The links have no hash tag, and the settings have one.
    for prefix in [format!("{name}:links1"), format!("{{{name}}}:links1")] {
        servers::remove_keys(server, &prefix, |_| true).await?;
    }

    Ok(())
}
