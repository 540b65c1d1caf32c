//! Tells the nodes of a Redis Cluster from other servers that have got their addresses.
//!
//! An orchestrator gives the address of a node that has ended to the next server, which may belong to another
//! cluster. That server would acknowledge writes, and lead the client to its own nodes. A cluster has no id,
//! so it is recognized by the ids of its nodes.

use std::{
    collections::HashSet,
    sync::atomic::{AtomicBool, Ordering},
};

use redis::Value;

use crate::{
    ErrorKind,
    redis::{endpoint::Address, error::Failure, topology::node_ids},
};

/// The nodes of one slot map.
#[derive(Debug)]
pub(in crate::redis) struct Members {
    ids: HashSet<Vec<u8>>,
    has_met_stranger: AtomicBool,
}

impl Members {
    pub(super) fn new(ids: HashSet<Vec<u8>>) -> Self {
        Self {
            ids,
            has_met_stranger: AtomicBool::new(false),
        }
    }

    /// With one node there is no other to stay with. It may also be a row of proxies, each with its own id.
    pub(super) fn are_several(&self) -> bool {
        self.ids.len() > 1
    }

    /// Whether [`check`](Self::check) has failed.
    pub(super) fn has_met_stranger(&self) -> bool {
        self.has_met_stranger.load(Ordering::Relaxed)
    }

    /// Fails if the reply to `CLUSTER SLOTS` shows that the server at `address` is no node of this cluster.
    pub(in crate::redis) fn check(&self, address: &Address, slots: Value) -> Result<(), Failure> {
        let is_stranger = match slots {
            // A server without cluster support refuses the command.
            Value::ServerError(error) => Failure::from_server(&error.into()).kind() == ErrorKind::Invalid,
            // A new node that knows no slots yet executes no command with a key.
            slots => {
                let ids = node_ids(&slots);
                !ids.is_empty() && ids.is_disjoint(&self.ids)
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
}
