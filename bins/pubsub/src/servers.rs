//! Buses on Redis: their connections, and the memory of the servers.

use backends::{Config, Redis};
use bench::{Ceiling, Fact, Usage, resp};
use binkit::servers;
use pubsub::RedisBus;

use crate::Args;

/// A Redis server, or a cluster.
pub(crate) struct RedisServer {
    pub(crate) bus: RedisBus,
    config: Config,
}

/// Connects to the server that the flags name.
pub(crate) async fn redis(args: &Args) -> anyhow::Result<RedisServer> {
    let config = config(args)?;
    let bus = RedisBus::with_prefix(Redis::connect(&config).await?, &format!("{}:", run_name()))?;
    Ok(RedisServer { bus, config })
}

impl RedisServer {
    pub(crate) fn ceilings(&self, args: &Args, publishers: usize) -> Vec<Ceiling> {
        let url = self.config.to_string();
        let batch = args.batch();
        resp::publishes(&url, args.bus.payload as usize, publishers * batch, batch)
            .into_iter()
            .collect()
    }

    /// The memory of each node, as the node reports it.
    pub(crate) async fn memory(&self) -> Vec<Fact> {
        // The bus has closed its connection.
        servers::memory(&self.config).await
    }
}

pub(crate) fn config(args: &Args) -> Result<Config, Usage> {
    args.backend.config(args.url.as_deref())
}

pub(crate) fn run_name() -> String {
    servers::run_name("pubsub-bench")
}
