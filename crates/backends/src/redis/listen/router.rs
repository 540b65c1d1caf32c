//! Finds the server on which to subscribe to a pub/sub channel.
//!
//! On a cluster, a sharded channel belongs to the master of its hash slot. All other channels are available
//! on every node, and are read from one of them, the *home* node.

use std::sync::{
    Weak,
    atomic::{AtomicUsize, Ordering},
};

use tokio::time::Instant;

use super::{
    super::{
        cluster::{Cluster, Refusal, Target},
        endpoint::Address,
        route::{SLOTS, hash_slot},
    },
    Channel, ChannelKind,
};

pub(super) struct ChannelRouter {
    /// The nodes in the URL.
    seeds: Vec<Address>,
    /// `None` for a single server. The reference is weak, so subscriptions do not keep the cluster alive.
    cluster: Option<Weak<Cluster>>,
    /// The node for channels that are available on all nodes.
    home: Option<Address>,
    /// Counts the choices of a home node. Modulo the number of candidates, it is the index of the last
    /// choice.
    rotation: usize,
}

impl ChannelRouter {
    pub(super) fn new(seeds: Vec<Address>, cluster: Option<Weak<Cluster>>) -> Self {
        /// Makes the subscribers of a process start with different nodes.
        static NEXT_ROTATION: AtomicUsize = AtomicUsize::new(0);

        Self {
            seeds,
            cluster,
            home: None,
            rotation: NEXT_ROTATION.fetch_add(1, Ordering::Relaxed),
        }
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    /// The server for a channel, if it is known. Chooses a home node if the channel needs one and there is
    /// none.
    pub(super) fn server_for(&mut self, channel: &Channel) -> Option<Address> {
        if channel.kind == ChannelKind::Sharded
            && let Some(cluster) = &self.cluster
        {
            let owner = cluster.upgrade()?.owner(hash_slot(&channel.name)).ok()?;
            return Some(owner.address.clone());
        }

        if self.home.is_none() {
            self.home = Some(self.next_home());
        }
        self.home.clone()
    }

    /// Whether this node serves the channels that are available on all nodes.
    pub(super) fn is_home(&self, address: &Address) -> bool {
        self.home.as_ref() == Some(address)
    }

    /// The next server for a channel that the node at `source` refused, if it is known.
    pub(super) fn redirect_target(
        &self,
        refusal: Refusal,
        channel: &Channel,
        source: &Address,
    ) -> Option<Address> {
        let cluster = self.cluster.as_ref()?.upgrade()?;
        let refused_by = Target::new(cluster.get_or_add_node(source.clone()));
        let next_target = cluster.apply_refusal(refusal, hash_slot(&channel.name), &refused_by)?;
        Some(next_target.node.address.clone())
    }

    /// Notes that the connection to this server ended, or that it no longer has its channels.
    pub(super) fn connection_closed(&mut self, address: &Address) {
        if self.is_home(address) {
            self.home = None;
        }
        // A failover or a moved slot may be the cause.
        self.refresh_slot_map();
    }

    /// Whether some node has reported after `time` that the cluster is up.
    pub(super) fn was_cluster_up_after(&self, time: Instant) -> bool {
        let cluster = self.cluster.as_ref().and_then(Weak::upgrade);
        cluster.is_some_and(|cluster| cluster.was_up_after(time))
    }

    pub(super) fn refresh_slot_map(&self) {
        if let Some(cluster) = self.cluster.as_ref().and_then(Weak::upgrade) {
            cluster.refresh_soon();
        }
    }

    /// Selects in turn the masters of the cluster, and then the nodes of the configuration.
    fn next_home(&mut self) -> Address {
        let mut candidates: Vec<Address> = Vec::new();
        if let Some(cluster) = self.cluster.as_ref().and_then(Weak::upgrade) {
            for slot in 0..SLOTS {
                // A slot without a master adds no address.
                let Ok(owner) = cluster.owner(slot) else { continue };

                // Neighbouring slots mostly have the same master, which saves the search.
                let is_previous = candidates.last() == Some(&owner.address);
                if !is_previous && !candidates.contains(&owner.address) {
                    candidates.push(owner.address.clone());
                }
            }
        }

        for seed in &self.seeds {
            if !candidates.contains(seed) {
                candidates.push(seed.clone());
            }
        }

        self.rotation = self.rotation.wrapping_add(1);
        candidates.swap_remove(self.rotation % candidates.len())
    }
}
