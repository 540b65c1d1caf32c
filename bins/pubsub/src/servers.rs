//! Buses on Redis: their connections, and the memory of the servers.

use backends::{Config, Redis};
use bench::resp;
use binkit::{Ceiling, Fact, servers};
use pubsub::RedisBus;

use crate::Args;

/// A Redis server, or a cluster.
pub(crate) struct RedisServer {
    pub(crate) bus: RedisBus,
    config: Config,
}

/// Connects to the server that the flags name.
pub(crate) async fn redis(args: &Args) -> anyhow::Result<RedisServer> {
    let config = args.backend.config(args.url.as_deref())?;
    let redis = Redis::connect(&config).await?;
    let prefix = format!("{}:", servers::run_name("pubsub-bench"));
    let bus = RedisBus::with_prefix(redis, &prefix)?;
    Ok(RedisServer { bus, config })
}

impl RedisServer {
    /// Measures bare `PUBLISH` commands, for comparison with the run. Empty if the measurement fails.
    pub(crate) fn ceilings(&self, args: &Args, publishers: usize) -> Vec<Ceiling> {
        let batch = args.batch();
        let measured =
            resp::try_publishes(&self.config, args.bus.payload as usize, publishers * batch, batch);
        servers::ceiling_or_note(measured).into_iter().collect()
    }

    /// The memory of each node, as the node reports it.
    pub(crate) async fn memory(&self) -> Vec<Fact> {
        // The bus has closed its connection by now, so this opens a new one.
        servers::memory(&self.config).await
    }
}
