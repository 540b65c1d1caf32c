//! Loads the slot map of a Redis Cluster, which says which node serves which keys, and reloads it in the
//! background when it may be outdated.

use std::{
    future::pending,
    sync::{Arc, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use tokio::time::{Instant, sleep, sleep_until};

use super::{Cluster, Members};
use crate::{
    ErrorKind,
    redis::{
        endpoint::Address,
        error::Failure,
        node::Node,
        topology::{NodeView, fetch_view, is_lost},
    },
    stagger::Staggered,
};

/// The minimum pause between two refreshes.
const REFRESH_PAUSE: Duration = Duration::from_millis(100);
/// How long only the connected nodes are asked. They may all have vanished.
const HEAD_START: Duration = Duration::from_secs(1);
/// How long the known nodes may be silent while a node of another cluster replies in their place.
const MAX_SILENCE_BESIDE_STRANGER: Duration = Duration::from_secs(3);

/// The state of the background task that reloads the slot map, and what it has learned besides the map.
#[derive(Default)]
pub(super) struct RefreshState {
    is_running: bool,
    last_ended_at: Option<Instant>,
    /// `None` while any server is accepted as a node.
    members: Option<Arc<Members>>,
    /// When a node last reported that the cluster is up.
    seen_up_at: Option<Instant>,
}

/// Allows the next refresh when it is dropped, also if the runtime drops the task.
struct RefreshGuard {
    /// Weak, so that the task does not keep the cluster alive while it waits.
    cluster: Weak<Cluster>,
}

impl Cluster {
    /// Loads the slot map, unless it is loaded already.
    pub(in crate::redis) async fn ensure_slot_map(&self, deadline: Instant) -> Result<(), Failure> {
        if self.slot_map().is_loaded() {
            return Ok(());
        }

        self.adopt(fetch_view(self.nodes(), deadline, pending()).await?);
        Ok(())
    }

    /// Reloads the slot map for a call that has to reach every master, because no redirect would tell it of a
    /// new one. Fails only if no master is available. If they forbid the request, the old map stays.
    pub(in crate::redis) async fn refresh_now(self: &Arc<Self>) -> Result<(), Failure> {
        let deadline = Instant::now() + self.settings.request_timeout;
        self.ensure_slot_map(deadline).await?;

        // Replicas are not asked, because they learn of a move later.
        match fetch_view(self.owners(), deadline, pending()).await {
            Ok(view) => self.adopt(view),
            Err(failure) if matches!(failure.kind(), ErrorKind::Unavailable | ErrorKind::Timeout) => {
                self.refresh_soon();
                return Err(failure);
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Refreshes the slot map in the background, unless a refresh is in progress.
    pub(in crate::redis) fn refresh_soon(self: &Arc<Self>) {
        let mut state = self.refresh_state();
        if !state.is_running {
            state.is_running = true;
            let not_before = state.last_ended_at.map(|ended_at| ended_at + REFRESH_PAUSE);
            tokio::spawn(refresh_slot_map(Arc::downgrade(self), not_before));
        }
    }

    /// Looks for the successor of a master that cannot be reached, without waiting for a request to fail.
    pub(in crate::redis) fn handle_node_down(self: &Arc<Self>, address: &Address) {
        if self.owners().iter().any(|owner| owner.address == *address) {
            self.refresh_soon();
        }
    }

    /// Learns the ids of a cluster that has replaced the known one.
    pub(in crate::redis) fn handle_node_up(self: &Arc<Self>) {
        let is_loaded = self.slot_map().is_loaded();
        if is_loaded && self.refresh_state().members.is_none() {
            self.refresh_soon();
        }
    }

    /// The nodes of which a new connection has to know one, if any.
    pub(in crate::redis) fn members(&self) -> Option<Arc<Members>> {
        let members = self.refresh_state().members.clone();
        members.filter(|members| members.are_several())
    }

    /// Whether a refresh after `time` has found a node for which the cluster is up.
    pub(in crate::redis) fn was_up_after(&self, time: Instant) -> bool {
        self.refresh_state()
            .seen_up_at
            .is_some_and(|seen_at| seen_at > time)
    }

    fn has_met_stranger(&self) -> bool {
        self.members().is_some_and(|members| members.has_met_stranger())
    }

    fn adopt(&self, view: NodeView) {
        self.slot_map_mut().replace(&view.ranges, &self.settings);

        let mut state = self.refresh_state();
        if !view.is_cluster_down {
            state.seen_up_at = Some(Instant::now());
        }
        state.members = Some(Arc::new(Members::new(view, state.members.as_deref())));
    }

    /// The nodes to ask first. There are none if the map lacks the address of a master, because the connected
    /// nodes may then be leftovers of a cluster that was restored.
    fn connected_nodes(&self) -> Vec<Arc<Node>> {
        let slot_map = self.slot_map();
        if slot_map.owners().iter().any(|owner| is_lost(&owner.address)) {
            return Vec::new();
        }

        slot_map
            .nodes()
            .iter()
            .filter(|node| node.is_up())
            .cloned()
            .collect()
    }

    /// The nodes of the slot map, and those of the URL that it lacks.
    fn nodes_and_seeds(&self) -> Vec<Arc<Node>> {
        let slot_map = self.slot_map();
        let mut nodes = slot_map.nodes().to_vec();

        for seed in &self.seeds {
            if slot_map.node_at(seed).is_none() {
                nodes.push(Node::new(seed.clone(), Arc::clone(&self.settings)));
            }
        }
        nodes
    }

    fn refresh_state(&self) -> MutexGuard<'_, RefreshState> {
        self.refresh_state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reloads the slot map: from the connected nodes, or if that fails or is slow from all that are known.
async fn refresh_slot_map(cluster: Weak<Cluster>, not_before: Option<Instant>) {
    let guard = RefreshGuard { cluster };
    if let Some(not_before) = not_before {
        sleep_until(not_before).await;
    }

    let started_at = Instant::now();
    let mut attempts = Staggered::new(HEAD_START);
    for select_nodes in [Cluster::connected_nodes, Cluster::nodes_and_seeds] {
        let cluster = &guard.cluster;
        attempts.push(async move {
            let give_up = stranger_is_waiting(cluster, started_at);
            let cluster = cluster.upgrade()?;
            let nodes = select_nodes(&cluster);
            let deadline = Instant::now() + cluster.settings.request_timeout;
            // The request must not keep the cluster alive.
            drop(cluster);

            fetch_view(nodes, deadline, give_up).await.ok()
        });
    }

    let view = attempts.first_success().await;
    let Some(cluster) = guard.cluster.upgrade() else {
        return;
    };
    match view {
        Some(view) => cluster.adopt(view),
        // The cluster was built anew, or its name leads to its successor.
        None if cluster.has_met_stranger() => cluster.refresh_state().members = None,
        // The old map stays. The next failure asks for another refresh.
        None => {}
    }
}

/// Returns when a refresh need not wait for the timeouts of the known nodes.
async fn stranger_is_waiting(cluster: &Weak<Cluster>, started_at: Instant) {
    sleep_until(started_at + MAX_SILENCE_BESIDE_STRANGER).await;
    while !cluster
        .upgrade()
        .is_some_and(|cluster| cluster.has_met_stranger())
    {
        sleep(REFRESH_PAUSE).await;
    }
}

impl Drop for RefreshGuard {
    fn drop(&mut self) {
        if let Some(cluster) = self.cluster.upgrade() {
            let mut state = cluster.refresh_state();
            state.is_running = false;
            state.last_ended_at = Some(Instant::now());
        }
    }
}
