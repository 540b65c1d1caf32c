//! Finds the server for a channel.

use std::sync::{
    Weak,
    atomic::{AtomicUsize, Ordering},
};

use super::{
    super::{
        cluster::{Cluster, Refusal},
        endpoint::Address,
        route::{SLOTS, hash_slot},
    },
    Channel, ChannelKind,
};

pub(super) struct ChannelRouter {
    named: Vec<Address>,
    /// The cluster, while other handles keep it.
    cluster: Option<Weak<Cluster>>,
    /// The node for channels that are available on all nodes.
    home: Option<Address>,
    turn: usize,
}

impl ChannelRouter {
    pub(super) fn new(named: Vec<Address>, cluster: Option<Weak<Cluster>>) -> Self {
        /// Makes the subscribers of a process start with different nodes.
        static TURN: AtomicUsize = AtomicUsize::new(0);

        Self {
            named,
            cluster,
            home: None,
            turn: TURN.fetch_add(1, Ordering::Relaxed),
        }
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    /// The server for a channel, if it is known.
    pub(super) fn of(&mut self, channel: &Channel) -> Option<Address> {
        if channel.kind == ChannelKind::Sharded
            && let Some(cluster) = &self.cluster
        {
            let owner = cluster.upgrade()?.owner(hash_slot(&channel.name)).ok()?;
            return Some(owner.address.clone());
        }

        if self.home.is_none() {
            self.home = Some(self.next());
        }
        self.home.clone()
    }

    /// Whether this node serves the channels that are available on all nodes.
    pub(super) fn is_home(&self, address: &Address) -> bool {
        self.home.as_ref() == Some(address)
    }

    /// The next server for a channel that the node at `asked` refused, if it is known.
    pub(super) fn after(&self, refusal: Refusal, channel: &Channel, asked: &Address) -> Option<Address> {
        let cluster = self.cluster.as_ref()?.upgrade()?;
        let node = cluster.node(asked.clone());
        let (next, _) = cluster.target(refusal, hash_slot(&channel.name), &node, false)?;
        Some(next.address.clone())
    }

    /// Notes that the connection to this server ended, or that it no longer has its channels.
    pub(super) fn left(&mut self, address: &Address) {
        if self.is_home(address) {
            self.home = None;
        }
        self.look_again();
    }

    pub(super) fn look_again(&self) {
        if let Some(cluster) = self.cluster.as_ref().and_then(Weak::upgrade) {
            cluster.refresh_soon();
        }
    }

    /// Selects in turn the masters of the cluster, and then the nodes of the configuration.
    fn next(&mut self) -> Address {
        let mut known: Vec<Address> = Vec::new();
        if let Some(cluster) = self.cluster.as_ref().and_then(Weak::upgrade) {
            for slot in 0..SLOTS {
                // A slot without a master adds no address.
                let Ok(owner) = cluster.owner(slot) else { continue };
                if known.last() != Some(&owner.address) && !known.contains(&owner.address) {
                    known.push(owner.address.clone());
                }
            }
        }

        for named in &self.named {
            if !known.contains(named) {
                known.push(named.clone());
            }
        }

        self.turn = self.turn.wrapping_add(1);
        known.swap_remove(self.turn % known.len())
    }
}
