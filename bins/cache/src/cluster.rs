//! A private Redis Cluster, whose masters are killed or frozen.
//!
//! *Private* means that the run has started it. A *shard* is a master with its replica.

use std::{path::Path, time::Duration};

use anyhow::{Context, bail};
use launcher::{RedisCluster, RedisServer, poll};

/// With fewer masters, the survivors are no majority that can declare one failed.
const MASTERS: usize = 3;
/// How long a master may be silent before it is replaced. This is longer than the delays on a busy machine.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a failover may take.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);

/// Three masters on loopback, optionally with a replica each. Dropping this value stops them.
#[derive(Debug)]
pub(crate) struct Cluster {
    nodes: RedisCluster,
    /// The number of the shard that loses its master next.
    next_shard: usize,
}

/// The nodes of a shard, by their numbers in the cluster.
struct Shard {
    master: usize,
    replica: usize,
}

impl Cluster {
    /// Starts the nodes, and waits until they form a cluster and every replica follows its master.
    pub(crate) fn start(program: &Path, arguments: &[&str], with_replicas: bool) -> anyhow::Result<Self> {
        let replicas_per_master = usize::from(with_replicas);
        let mut builder = RedisCluster::builder(program)
            .masters(MASTERS)
            .replicas(replicas_per_master);
        for argument in arguments {
            builder = builder.arg(*argument);
        }

        let nodes = builder.start()?;
        nodes.set_node_timeout(NODE_TIMEOUT)?;

        // The masters are the first nodes.
        for master in &nodes.nodes()[..MASTERS] {
            poll(FAILOVER_TIMEOUT, || match master.online_replicas()? {
                replicas if replicas == replicas_per_master => Ok(()),
                replicas => bail!("{replicas} replicas are in sync"),
            })
            .with_context(|| format!("the replica of {} did not join", master.addr()))?;
        }

        Ok(Self { nodes, next_shard: 0 })
    }

    /// A URL with the addresses of all nodes.
    pub(crate) fn url(&self) -> String {
        let nodes: Vec<_> = self
            .nodes
            .nodes()
            .iter()
            .map(|node| node.addr().to_string())
            .collect();
        format!("redis-cluster://{}", nodes.join(","))
    }

    /// Kills a master permanently, and waits until its replica has replaced it. The replica misses the writes
    /// during the last `lag` before the kill. Returns `false` if no shard has a replica left.
    pub(crate) fn fail_over(&mut self, lag: Duration) -> anyhow::Result<bool> {
        let Some(Shard { master, replica }) = self.pick_shard()? else {
            return Ok(false);
        };

        // The replica is disconnected and cannot reconnect, while the master goes on accepting writes.
        if !lag.is_zero() {
            self.nodes.node(master).drop_replicas()?;
            std::thread::sleep(lag);
        }

        self.nodes.node_mut(master).kill()?;
        self.wait_for_promotion(replica)?;
        Ok(true)
    }

    /// Freezes a master until its replica has replaced it, then lets it continue, and waits until it follows
    /// the new master. Returns `false` if no shard has a replica left.
    pub(crate) fn cut_off(&mut self) -> anyhow::Result<bool> {
        let Some(Shard { master, replica }) = self.pick_shard()? else {
            return Ok(false);
        };

        let frozen = self.nodes.node(master);
        frozen.freeze()?;
        // Thaw the master even if the promotion fails.
        let promoted = self.wait_for_promotion(replica);
        frozen.thaw()?;
        promoted?;

        poll(FAILOVER_TIMEOUT, || match frozen.role()? {
            role if !role.is_master && role.is_linked => Ok(()),
            role => bail!("{role:?}"),
        })
        .with_context(|| format!("{} did not become a replica", frozen.addr()))?;

        Ok(true)
    }

    /// The next shard in turn whose two nodes both run. An earlier failover may have swapped their roles.
    fn pick_shard(&mut self) -> anyhow::Result<Option<Shard>> {
        for _ in 0..MASTERS {
            // The nodes that began as the master and as the replica of this shard.
            let first = self.next_shard;
            self.next_shard = (self.next_shard + 1) % MASTERS;
            let second = self.nodes.replica_of(first);

            if !self.is_running(first) || !self.is_running(second) {
                continue;
            }

            let shard = if self.nodes.node(first).role()?.is_master {
                Shard {
                    master: first,
                    replica: second,
                }
            } else {
                Shard {
                    master: second,
                    replica: first,
                }
            };
            return Ok(Some(shard));
        }

        Ok(None)
    }

    fn is_running(&self, index: usize) -> bool {
        let node = self.nodes.nodes().get(index);
        node.is_some_and(|node| node.pid().is_some())
    }

    fn wait_for_promotion(&self, replica: usize) -> anyhow::Result<()> {
        let node: &RedisServer = self.nodes.node(replica);
        poll(FAILOVER_TIMEOUT, || {
            if node.role()?.is_master {
                Ok(())
            } else {
                bail!("it is still a replica")
            }
        })
        .with_context(|| format!("the replica at {} was not promoted", node.addr()))
    }
}
