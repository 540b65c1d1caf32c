//! Connections to the servers that store the entries and, optionally, the filter.

use std::sync::Arc;

use backends::{Config, Redis};
use bench::Usage;
use binkit::{Backend, servers};
use bytes::Bytes;
use cache::{DynStore, Raw, RedisStore};
use filters::{HostedBloom, fingerprint};

use crate::Args;

impl Args {
    pub(crate) fn server(&self) -> Result<Config, Usage> {
        // With the entries in memory, the server is only for a hosted filter, and is a single Redis.
        let backend = if self.backend.is_memory() {
            Backend::Redis
        } else {
            self.backend
        };

        backend.config(self.url.as_deref())
    }
}

/// A store on the server.
pub(crate) async fn store(server: &Config) -> anyhow::Result<Arc<dyn DynStore<u64, Bytes>>> {
    let redis = Redis::connect(server).await?;
    Ok(Arc::new(
        RedisStore::<u64, Bytes>::builder()
            .prefix(run_name())
            .codec(Raw)
            .build(redis),
    ))
}

/// A filter on the server, which remains until it is [removed](HostedBloom::remove).
pub(crate) async fn hosted(args: &Args) -> anyhow::Result<Arc<HostedBloom>> {
    let redis = Redis::connect(&args.server()?).await?;
    Ok(Arc::new(
        HostedBloom::builder()
            .prefix(run_name())
            .hasher(fingerprint(&args.hasher()))
            .build(redis)?,
    ))
}

fn run_name() -> String {
    servers::run_name("cache-filter-bench")
}
