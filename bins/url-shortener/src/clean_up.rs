//! Removes the links of a load test from its server.
//!
//! A store only marks a link as removed, so that its code is never given out again. This module therefore
//! deletes the keys and rows themselves, and knows version 1 of the stored layout.

use backends::{Config, Redis, Scheme, redis_1::Batch};

/// Deletes all that a load test has stored under `name`. The tables remain, since other stores use them.
pub(crate) async fn remove(server: &Config, name: &str) -> anyhow::Result<()> {
    match server.scheme() {
        Scheme::Redis | Scheme::RedisCluster => from_redis(server, name).await,
        #[cfg(feature = "postgres")]
        Scheme::Postgres => crate::postgres::remove(server, name).await,
        #[cfg(feature = "scylla")]
        Scheme::Scylla => crate::scylla::remove(server, name).await,
        // No store can be opened on any other server.
        _ => Ok(()),
    }
}

async fn from_redis(server: &Config, name: &str) -> anyhow::Result<()> {
    let redis = Redis::connect(server).await?;

    // The links have no hash tag, and the settings have one.
    for prefix in [format!("{name}:links1"), format!("{{{name}}}:links1")] {
        let mut scan = redis.scan(prefix.as_bytes()).await?;
        while let Some(keys) = scan.next().await? {
            let mut unlink = Batch::with_capacity(keys.len());
            for key in &keys {
                unlink.push_filled(&[b"UNLINK"], key.len(), |out| out.extend(key));
            }

            for reply in redis.connection()?.send("remove", &unlink).await {
                reply?;
            }
        }
    }

    Ok(())
}
