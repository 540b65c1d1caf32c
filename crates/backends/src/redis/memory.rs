//! Reads the memory usage of Redis servers from `INFO memory`.

use redis::{RedisResult, cmd};

use super::{Redis, redis_error};
use crate::{Error, ErrorKind, Result, Scheme};

/// The memory usage of a server in bytes, as it reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeMemory {
    /// `host:port`.
    pub node: String,
    /// Data, buffers and overhead, from `used_memory`.
    pub used: u64,
    /// Memory allocated by the operating system, from `used_memory_rss`.
    pub resident: u64,
}

impl Redis {
    /// The memory usage of every server; on a cluster, that of all masters and replicas, sorted by address.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](crate::ErrorKind::Unavailable), [`Timeout`](crate::ErrorKind::Timeout) or
    /// [`Closed`](crate::ErrorKind::Closed); [`Corrupt`](crate::ErrorKind::Corrupt) if a reply lacks the
    /// figures. On a cluster, also [`Config`](crate::ErrorKind::Config) if a server refuses the login,
    /// because each one needs a separate connection.
    pub async fn memory(&self) -> Result<Vec<NodeMemory>> {
        if self.config.scheme() != Scheme::RedisCluster {
            let node = super::addresses(&self.config).swap_remove(0).to_string();
            return Ok(vec![self.node_memory(node).await?]);
        }

        // One line per node: its id, host:port@bus, and further fields.
        let text = self.query_text(cmd("CLUSTER").arg("NODES")).await?;
        let address = |line: &str| Some(line.split_whitespace().nth(1)?.split('@').next()?.to_owned());
        let mut addresses: Vec<String> = text.lines().filter_map(address).collect();
        addresses.sort();

        let mut nodes = Vec::with_capacity(addresses.len());
        for node in addresses {
            let config_of_node = self
                .config
                .for_node(&node)
                .ok_or_else(|| self.missing_in_reply("an address"))?;
            let redis = Box::pin(Self::connect(&config_of_node)).await?;
            nodes.push(redis.node_memory(node).await?);
            redis.close().await;
        }

        Ok(nodes)
    }

    async fn node_memory(&self, node: String) -> Result<NodeMemory> {
        let text = self.query_text(cmd("INFO").arg("memory")).await?;
        let bytes = |name: &str| {
            let line = text
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            line.and_then(|bytes| bytes.trim().parse().ok())
                .ok_or_else(|| self.missing_in_reply(name))
        };

        Ok(NodeMemory {
            node,
            used: bytes("used_memory")?,
            resident: bytes("used_memory_rss")?,
        })
    }

    async fn query_text(&self, command: &redis::Cmd) -> Result<String> {
        let mut connection = self.open("memory")?;
        let text: RedisResult<String> = command.query_async(&mut connection).await;
        text.map_err(|error| redis_error(self.backend(), "memory", error).mark_idempotent())
    }

    fn missing_in_reply(&self, what: &str) -> Error {
        Error::new(
            ErrorKind::Corrupt,
            self.backend(),
            "memory",
            format!("the answer holds no {what}"),
        )
    }
}
