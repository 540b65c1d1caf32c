//! The known nodes of a Redis Cluster, and which master serves each of its 16,384 hash slots.

use std::{collections::HashMap, mem, sync::Arc};

use crate::redis::{
    endpoint::{Address, Settings},
    node::Node,
    route::{Route, SLOTS},
    topology::SlotRange,
};

/// Marks a slot that no node serves. It is no valid index, so `nodes.get` returns `None` for it.
const UNSERVED: u16 = u16::MAX;

pub(super) struct SlotMap {
    /// For each slot, the index of its master in `nodes`, or `UNSERVED`.
    owner_indices: Vec<u16>,
    /// All known nodes, masters first.
    nodes: Vec<Arc<Node>>,
    /// How many of `nodes` are masters; 0 until the map is loaded.
    master_count: usize,
    /// The index of the master whose turn it was for the last command without a key.
    round_robin_index: usize,
    /// How often slots have changed their master. Callers compare two readings to detect a change.
    pub(super) epoch: u64,
}

/// The commands of a batch, grouped by node.
pub(in crate::redis) struct CommandGroups {
    pub(in crate::redis) by_node: Vec<NodeCommands>,
    /// The indices of commands for slots that no node serves.
    pub(in crate::redis) unserved: Vec<usize>,
}

/// The commands of a batch that go to one node.
pub(in crate::redis) struct NodeCommands {
    pub(in crate::redis) node: Arc<Node>,
    pub(in crate::redis) commands: Vec<RoutedCommand>,
}

pub(in crate::redis) struct RoutedCommand {
    /// Its index among the commands that were grouped.
    pub(in crate::redis) index: usize,
    /// Whether `ASKING` has to precede it, because its slot is still moving to the node.
    pub(in crate::redis) needs_asking: bool,
}

impl SlotMap {
    /// A map that is not loaded yet.
    pub(super) fn without_slots(nodes: Vec<Arc<Node>>) -> Self {
        Self {
            owner_indices: vec![UNSERVED; SLOTS.into()],
            nodes,
            master_count: 0,
            round_robin_index: 0,
            epoch: 0,
        }
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.master_count > 0
    }

    pub(super) fn nodes(&self) -> &[Arc<Node>] {
        &self.nodes
    }

    pub(super) fn node_at(&self, address: &Address) -> Option<&Arc<Node>> {
        self.nodes.iter().find(|node| node.address == *address)
    }

    /// The master that serves `slot`.
    pub(super) fn owner(&self, slot: u16) -> Option<&Arc<Node>> {
        self.nodes.get(self.owner_index(slot))
    }

    /// The nodes that serve slots, including those that [`set_owner`](Self::set_owner) has named.
    pub(super) fn owners(&self) -> Vec<Arc<Node>> {
        let mut has_slots = vec![false; self.nodes.len()];
        for slot in 0..SLOTS {
            if let Some(has_slots) = has_slots.get_mut(self.owner_index(slot)) {
                *has_slots = true;
            }
        }

        (0..self.nodes.len())
            .filter(|index| has_slots[*index])
            .map(|index| Arc::clone(&self.nodes[index]))
            .collect()
    }

    /// Groups the commands of a batch, given by their `routes`, by the node that each one goes to.
    pub(super) fn group_by_node(&self, routes: &[Route]) -> CommandGroups {
        let mut by_node: Vec<NodeCommands> = Vec::new();
        let mut unserved = Vec::new();
        // For each of `self.nodes`, its index in `by_node`, once it has one.
        let mut group_indices = vec![None; self.nodes.len()];

        for (index, route) in routes.iter().enumerate() {
            let node_index = match route {
                Route::Slot(slot) => self.owner_index(*slot),
                // In a batch, a command without a key goes to the first master.
                Route::Any | Route::Masters => 0,
            };
            let Some(node) = self.nodes.get(node_index) else {
                unserved.push(index);
                continue;
            };

            // A node without a group gets the next free index, and its group is then created there.
            let group_index = *group_indices[node_index].get_or_insert(by_node.len());
            if group_index == by_node.len() {
                by_node.push(NodeCommands {
                    node: Arc::clone(node),
                    commands: Vec::new(),
                });
            }

            by_node[group_index].commands.push(RoutedCommand {
                index,
                needs_asking: false,
            });
        }

        CommandGroups { by_node, unserved }
    }

    /// Selects the masters in turn. One that is not connected is skipped, unless none is.
    pub(super) fn next_master(&mut self) -> Arc<Node> {
        // Until the map is loaded, the first node stands in.
        let master_count = self.master_count.max(1);
        let first = (self.round_robin_index + 1) % master_count;
        self.round_robin_index = first;

        for index in (first..master_count).chain(0..first) {
            let master = &self.nodes[index];
            // `Some` means that the master has a connection now.
            if let Ok(Some(_)) = master.try_connection() {
                return Arc::clone(master);
            }
        }
        Arc::clone(&self.nodes[first])
    }

    pub(super) fn add_node(&mut self, node: Arc<Node>) {
        self.nodes.push(node);
    }

    /// Stores that the node at `address` serves `slot` now. Does nothing if that node is not known.
    pub(super) fn set_owner(&mut self, slot: u16, address: &Address) {
        let Some(index) = self.nodes.iter().position(|node| node.address == *address) else {
            return;
        };

        let owner_index = u16::try_from(index).unwrap_or(UNSERVED);
        let previous = mem::replace(&mut self.owner_indices[usize::from(slot)], owner_index);
        if previous != owner_index {
            self.epoch += 1;
        }
    }

    /// Replaces all slots and nodes by those that a node of the cluster has reported.
    pub(super) fn replace(&mut self, ranges: &[SlotRange], settings: &Arc<Settings>) {
        let mut addresses = AddressList::default();
        let mut owner_indices = vec![UNSERVED; SLOTS.into()];
        for range in ranges {
            let index = addresses.find_or_add(&range.master);
            let slots = usize::from(range.first)..=usize::from(range.last);
            owner_indices[slots].fill(u16::try_from(index).unwrap_or(UNSERVED));
        }

        let master_count = addresses.in_order.len();
        // The replicas are added after all masters, so that `nodes` begins with the masters.
        for replica in ranges.iter().flat_map(|range| &range.replicas) {
            addresses.find_or_add(replica);
        }

        // A node that is still there keeps its connections.
        let known_nodes: HashMap<_, _> = self.nodes.iter().map(|node| (&node.address, node)).collect();
        let nodes = addresses
            .in_order
            .into_iter()
            .map(|address| match known_nodes.get(address) {
                Some(node) => Arc::clone(node),
                None => Node::new(address.clone(), Arc::clone(settings)),
            });

        let mut new_map = Self {
            owner_indices,
            nodes: nodes.collect(),
            master_count,
            round_robin_index: self.round_robin_index,
            epoch: self.epoch,
        };

        // Addresses are compared, because a node may have another index in the new map.
        if (0..SLOTS).any(|slot| new_map.owner_address(slot) != self.owner_address(slot)) {
            new_map.epoch += 1;
        }
        *self = new_map;
    }

    fn owner_address(&self, slot: u16) -> Option<&Address> {
        self.owner(slot).map(|node| &node.address)
    }

    fn owner_index(&self, slot: u16) -> usize {
        usize::from(self.owner_indices[usize::from(slot)])
    }
}

/// Distinct addresses, in the order of their first appearance.
#[derive(Default)]
struct AddressList<'a> {
    in_order: Vec<&'a Address>,
    indices: HashMap<&'a Address, usize>,
}

impl<'a> AddressList<'a> {
    /// Returns the index of `address`.
    fn find_or_add(&mut self, address: &'a Address) -> usize {
        *self.indices.entry(address).or_insert_with(|| {
            self.in_order.push(address);
            self.in_order.len() - 1
        })
    }
}
