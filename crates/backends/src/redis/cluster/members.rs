//! Tells the nodes of a Redis Cluster from other servers that have got their addresses.
//!
//! An orchestrator gives the address of a node that has ended to the next server, which may belong to another
//! cluster. That server would acknowledge writes, and lead the client to its own nodes. A cluster has no id,
//! so it is recognized by the id of one of its nodes. A cluster that is restored from snapshots has new ids,
//! and is recognized by having nodes at the addresses of all known masters.

use std::{
    collections::HashSet,
    sync::atomic::{AtomicBool, Ordering},
};

use redis::Value;

use crate::redis::{
    endpoint::Address,
    error::{Failure, is_unknown_reply},
    topology::{NodeView, SlotRange, node_ids, parse_ranges},
};

/// The known nodes of a cluster.
#[derive(Debug)]
pub(in crate::redis) struct Members {
    ids: HashSet<Vec<u8>>,
    /// The masters when the cluster was last seen up.
    masters: HashSet<Address>,
    has_met_stranger: AtomicBool,
}

impl Members {
    /// The view of a broken cluster may lack nodes, so it only adds to what was known before.
    pub(super) fn new(view: NodeView, previous: Option<&Self>) -> Self {
        let (ids, masters) = match previous {
            Some(known) if view.is_cluster_down => (&known.ids | &view.node_ids, known.masters.clone()),
            _ => (
                view.node_ids,
                view.ranges.into_iter().map(|range| range.master).collect(),
            ),
        };

        Self {
            ids,
            masters,
            has_met_stranger: AtomicBool::new(false),
        }
    }

    /// With one node there is no other to stay with. It may also be a row of proxies, each with its own id.
    pub(super) fn are_several(&self) -> bool {
        self.ids.len() > 1
    }

    /// Whether [`check`](Self::check) has found a server that belongs elsewhere.
    pub(super) fn has_met_stranger(&self) -> bool {
        self.has_met_stranger.load(Ordering::Relaxed)
    }

    /// Fails unless the reply to `CLUSTER SLOTS` shows that the server at `address` is a node of this
    /// cluster.
    pub(in crate::redis) fn check(&self, address: &Address, slots: &Value) -> Result<(), Failure> {
        let is_stranger = match slots {
            // A server without cluster support refuses the command.
            Value::ServerError(error) => is_unknown_reply(&error.clone().into()),
            slots => {
                // This also fails for a node without any slots, which may yet join another cluster.
                let ranges = parse_ranges(slots, address)?;
                node_ids(slots).is_disjoint(&self.ids) && !self.is_restored_as(&ranges)
            }
        };

        if !is_stranger {
            return Ok(());
        }
        self.has_met_stranger.store(true, Ordering::Relaxed);
        Err(Failure::down(format!(
            "{address} is no longer a node of this cluster"
        )))
    }

    /// One address proves nothing, because any server may get it.
    fn is_restored_as(&self, ranges: &[SlotRange]) -> bool {
        let has_node_at = |address: &Address| {
            ranges
                .iter()
                .any(|range| range.master == *address || range.replicas.contains(address))
        };
        self.masters.len() > 1 && self.masters.iter().all(has_node_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reply to `CLUSTER SLOTS` with one master for each port and id.
    fn slots(masters: &[(i64, &str)]) -> Value {
        let text = |text: &str| Value::BulkString(text.into());
        let ranges = masters.iter().zip(0..).map(|((port, id), slot)| {
            let master = Value::Array(vec![text("host"), Value::Int(*port), text(id)]);
            Value::Array(vec![Value::Int(slot), Value::Int(slot), master])
        });
        Value::Array(ranges.collect())
    }

    fn source() -> Address {
        Address {
            host: "host".into(),
            port: 1,
        }
    }

    fn view(masters: &[(i64, &str)], is_cluster_down: bool) -> NodeView {
        let slots = slots(masters);
        NodeView {
            ranges: parse_ranges(&slots, &source()).unwrap(),
            node_ids: node_ids(&slots),
            is_cluster_down,
        }
    }

    fn accepts(members: &Members, masters: &[(i64, &str)]) -> bool {
        members.check(&source(), &slots(masters)).is_ok()
    }

    #[test]
    fn a_cluster_is_recognized_by_one_id_or_by_the_addresses_of_all_masters() {
        let members = Members::new(view(&[(1, "a"), (2, "b"), (3, "c")], false), None);
        assert!(accepts(&members, &[(7, "x"), (8, "c")]));
        assert!(accepts(&members, &[(3, "x"), (2, "y"), (1, "z"), (4, "w")]));
        assert!(!members.has_met_stranger());

        assert!(!accepts(&members, &[(1, "x"), (2, "y"), (9, "z")]));
        assert!(members.has_met_stranger());
    }

    #[test]
    fn the_address_of_the_only_master_is_not_enough() {
        let members = Members::new(view(&[(1, "a")], false), None);
        assert!(!accepts(&members, &[(1, "x"), (9, "y")]));
    }

    #[test]
    fn an_empty_node_is_neither_a_member_nor_a_successor() {
        let members = Members::new(view(&[(1, "a"), (2, "b")], false), None);
        assert!(!accepts(&members, &[]));
        assert!(!members.has_met_stranger());
    }

    #[test]
    fn the_view_of_a_broken_cluster_removes_no_known_node() {
        let healthy = Members::new(view(&[(1, "a"), (2, "b"), (3, "c")], false), None);
        let members = Members::new(view(&[(1, "a"), (2, "b")], true), Some(&healthy));
        assert!(accepts(&members, &[(3, "c")]));
        assert!(!accepts(&members, &[(1, "x"), (2, "y")]));
        assert!(accepts(&members, &[(1, "x"), (2, "y"), (3, "z")]));
    }
}
