//! A Redis Cluster: finds the node that serves a key, and follows redirects.
//!
//! Each key belongs to one of 16,384 hash slots, and each slot to one master. The slot map caches that
//! assignment. A node that does not own a slot refuses the command without executing it: by `MOVED` if the
//! slot has another owner, or by `ASK` if the slot is moving and this key has left already. After `ASK`, the
//! command goes to the other node with `ASKING` before it, which the flag `asking` stands for.

use std::{
    collections::HashMap,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak},
    time::Duration,
};

use redis::{Cmd, Pipeline, ServerError, ServerErrorKind, Value};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use super::{
    connection::expected_replies,
    endpoint::{Address, Settings},
    error::Failure,
    node::Node,
    route::{Route, SLOTS, route},
    topology::{NAMELESS, Range, fetch_slot_ranges},
};
use crate::{Backoff, ErrorKind, Result, Retry};

/// How many redirects in a row a request follows.
const MAX_REDIRECTS: usize = 5;
/// The pauses before a refused command is sent again. The longest is about the time that moving a few keys
/// takes.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(32));
/// Pause between two refreshes of the slot map.
const REFRESH_PAUSE: Duration = Duration::from_millis(100);
/// Marks a slot that no node serves.
const UNSERVED: u16 = u16::MAX;

pub(super) struct Cluster {
    pub(super) settings: Arc<Settings>,
    /// The nodes in the URL, from which the others are learned.
    seeds: Vec<Address>,
    map: RwLock<SlotMap>,
    refresh: Mutex<Refresh>,
}

struct SlotMap {
    /// For each slot, the index of its master in `nodes`, or `UNSERVED`. That is no valid index, so
    /// `nodes.get` returns `None` for it.
    slots: Vec<u16>,
    /// All known nodes, masters first.
    nodes: Vec<Arc<Node>>,
    /// How many of `nodes` are masters; 0 until the map is loaded.
    masters: usize,
    /// The index in `nodes` of the master whose turn it was for the last command without a key.
    next_master: usize,
    /// How often slots have changed their master.
    epoch: u64,
}

/// The state of the background task that reloads the slot map.
#[derive(Default)]
struct Refresh {
    running: bool,
    /// When the last refresh ended.
    last: Option<Instant>,
}

/// Why a node did not execute a command. The address in a redirect is `None` if the target has no host name
/// yet.
pub(super) enum Refusal {
    /// The slot belongs to another node.
    Moved(Option<Address>),
    /// The key is at another node, to which `ASKING` has to be sent first.
    Ask(Option<Address>),
    /// Some of the keys are at this node, and some at another.
    TryAgain,
    /// The cluster is changing, and the slot map has to be refreshed.
    Other,
}

/// Tracks the redirects of a refused command.
pub(super) struct Redirects {
    /// Number of redirects in a row. A refusal that only asks the client to wait resets it.
    redirects: usize,
    backoff: Backoff,
    began: Instant,
}

impl SlotMap {
    /// The address of the master of each slot.
    fn addresses(&self) -> impl Iterator<Item = Option<&Address>> {
        self.slots
            .iter()
            .map(|index| self.nodes.get(usize::from(*index)).map(|node| &node.address))
    }

    /// The nodes that serve slots, including changes since the last refresh.
    fn owners(&self) -> Vec<Arc<Node>> {
        let mut owns = vec![false; self.nodes.len()];
        for index in &self.slots {
            if let Some(owns) = owns.get_mut(usize::from(*index)) {
                *owns = true;
            }
        }

        self.nodes
            .iter()
            .zip(owns)
            .filter(|(_, owns)| *owns)
            .map(|(node, _)| Arc::clone(node))
            .collect()
    }
}

impl Cluster {
    /// A cluster of which only some addresses are known.
    pub(super) fn new(seeds: Vec<Address>, settings: Settings) -> Arc<Self> {
        let settings = Arc::new(settings);
        let nodes: Vec<_> = seeds
            .iter()
            .map(|address| Node::new(address.clone(), Arc::clone(&settings)))
            .collect();

        let empty = SlotMap {
            slots: vec![UNSERVED; SLOTS.into()],
            nodes,
            masters: 0,
            next_master: 0,
            epoch: 0,
        };

        Arc::new(Self {
            settings,
            seeds,
            map: RwLock::new(empty),
            refresh: Mutex::default(),
        })
    }

    /// Loads the slot map, unless it is known.
    pub(super) async fn ensure_slot_map(&self, deadline: Instant) -> Result<(), Failure> {
        let nodes = {
            let map = self.map();
            if map.masters > 0 {
                return Ok(());
            }
            map.nodes.clone()
        };

        let ranges = fetch_slot_ranges(nodes, deadline).await?;
        self.replace_slot_map(&ranges);
        Ok(())
    }

    /// The node that serves the slot, according to the slot map.
    pub(super) fn owner(self: &Arc<Self>, slot: u16) -> Result<Arc<Node>, Failure> {
        let map = self.map();
        if let Some(node) = map.nodes.get(usize::from(map.slots[usize::from(slot)])) {
            return Ok(Arc::clone(node));
        }

        drop(map);
        self.refresh_soon();
        Err(Failure::down(format!("no node is known to serve slot {slot}")))
    }

    /// Groups the indices of `routes` by the node that each one goes to.
    pub(super) fn group(self: &Arc<Self>, routes: impl Iterator<Item = Route>) -> CommandGroups {
        let map = self.map();
        let mut groups = CommandGroups {
            by_node: Vec::new(),
            unserved: Vec::new(),
        };

        // For each node of the map, the index of its group, once it has one.
        let mut group_of = vec![None; map.nodes.len()];
        for (index, route) in routes.enumerate() {
            let node_index = match route {
                Route::Slot(slot) => usize::from(map.slots[usize::from(slot)]),
                // In a batch, a command without a key goes to the first master.
                Route::Any | Route::Masters => 0,
            };
            let Some(node) = map.nodes.get(node_index) else {
                groups.unserved.push(index);
                continue;
            };

            let group = *group_of[node_index].get_or_insert_with(|| {
                groups.by_node.push(NodeCommands {
                    node: Arc::clone(node),
                    commands: Vec::new(),
                });
                groups.by_node.len() - 1
            });
            groups.by_node[group]
                .commands
                .push(RoutedCommand { index, asking: false });
        }

        drop(map);
        if !groups.unserved.is_empty() {
            self.refresh_soon();
        }
        groups
    }

    /// Sends a command to the node or nodes that its key or its name selects.
    pub(super) async fn command(self: &Arc<Self>, command: &Cmd) -> Result<Value, Failure> {
        let deadline = Instant::now() + self.settings.request_timeout;
        self.ensure_slot_map(deadline).await?;

        match route(command) {
            Route::Slot(slot) => {
                // A plain command reads nothing besides its reply, hence the `()`.
                let exchange = |node: Arc<Node>, asking| async move {
                    node.command(command, asking, deadline)
                        .await
                        .map(|value| (value, ()))
                };

                self.with_redirects(slot, deadline, exchange)
                    .await
                    .map(|(value, ())| value)
            }
            Route::Masters => self.broadcast(command, deadline).await,
            Route::Any => self.any_master().command(command, false, deadline).await,
        }
    }

    /// Runs `exchange` with the node that serves the slot, and again with the node that a refusal names.
    /// `exchange` gets the node and `asking`, and returns the reply to its command with anything else that it
    /// has read.
    ///
    /// Cancel safe if `exchange` is.
    pub(super) async fn with_redirects<T, F>(
        self: &Arc<Self>,
        slot: u16,
        deadline: Instant,
        mut exchange: impl FnMut(Arc<Node>, bool) -> F,
    ) -> Result<(Value, T), Failure>
    where
        F: Future<Output = Result<(Value, T), Failure>>,
    {
        self.ensure_slot_map(deadline).await?;
        let mut node = self.owner(slot)?;
        let mut asking = false;

        let mut redirects = Redirects::new();
        loop {
            let reply = exchange(Arc::clone(&node), asking)
                .await
                .inspect_err(|_| self.refresh_soon())?;

            let Some(refusal) = refusal(&reply.0) else {
                return Ok(reply);
            };

            let may_retry = redirects.may_retry(&refusal, deadline).await;
            match self.target(refusal, slot, &node, asking) {
                Some(next) if may_retry => (node, asking) = next,
                _ => return Ok(reply),
            }
        }
    }

    /// The next node for a command that `node` refused, and whether it needs `ASKING`; `None` if there is
    /// none.
    pub(super) fn target(
        self: &Arc<Self>,
        refusal: Refusal,
        slot: u16,
        node: &Arc<Node>,
        asking: bool,
    ) -> Option<(Arc<Node>, bool)> {
        match refusal {
            Refusal::Moved(Some(to)) => Some((self.record_move(slot, to.or_host(node)), false)),
            Refusal::Ask(Some(to)) => Some((self.node(to.or_host(node)), true)),
            // The remaining keys are being moved to or from this node. New keys can only be created here.
            Refusal::TryAgain => Some((Arc::clone(node), asking)),
            // The target has no name yet. The next refresh of the slot map, or the end of the move, provides
            // it.
            Refusal::Moved(None) | Refusal::Ask(None) => {
                self.refresh_soon();
                Some((self.owner(slot).ok()?, false))
            }
            Refusal::Other => {
                self.refresh_soon();
                None
            }
        }
    }

    /// Runs a pipeline whose commands belong to one slot. It is sent to another node only if all of it was
    /// refused.
    ///
    /// `offset` and `count` come from the driver, which wants the `count` replies that follow the first
    /// `offset`.
    pub(super) async fn pipeline(
        self: &Arc<Self>,
        pipeline: &Pipeline,
        offset: usize,
        count: usize,
    ) -> Result<Vec<Value>, Failure> {
        let deadline = Instant::now() + self.settings.request_timeout;
        self.ensure_slot_map(deadline).await?;
        let mut slots = pipeline.cmd_iter().filter_map(|command| match route(command) {
            Route::Slot(slot) => Some(slot),
            Route::Masters | Route::Any => None,
        });

        let Some(slot) = slots.next() else {
            return expected_replies(
                self.any_master()
                    .pipeline(pipeline, offset, count, deadline)
                    .await?,
                offset,
            );
        };

        if slots.any(|other| other != slot) {
            let text = "the keys of the pipeline are in different slots";
            return Err(Failure::new(ErrorKind::Invalid, Retry::Never, text));
        }

        let mut node = self.owner(slot)?;
        let mut redirects = Redirects::new();
        loop {
            let replies = node.pipeline(pipeline, offset, count, deadline).await;
            let replies = replies.inspect_err(|_| self.refresh_soon())?;
            let refused = |value: &Value| matches!(refusal(value), Some(Refusal::Moved(_)));

            let nothing_happened = if pipeline.is_transaction() {
                is_aborted(&replies)
            } else {
                replies.iter().all(refused)
            };

            let moved = replies.iter().find(|value| refused(value)).and_then(refusal);
            let next = match moved {
                Some(moved) if nothing_happened && redirects.may_retry(&moved, deadline).await => {
                    self.target(moved, slot, &node, false)
                }
                _ => None,
            };

            match next {
                Some((next, _)) => node = next,
                None => return expected_replies(replies, offset),
            }
        }
    }

    /// Sends a command to all masters at once. `PING` fails if one of them fails. Other commands succeed if
    /// one of them does: a script that only some have loaded can be used on those.
    async fn broadcast(self: &Arc<Self>, command: &Cmd, deadline: Instant) -> Result<Value, Failure> {
        let masters = self.owners();
        let needs_all = command.args_iter().next().is_some_and(|name| match name {
            redis::Arg::Simple(name) => name.eq_ignore_ascii_case(b"PING"),
            _ => false,
        });

        let mut requests = JoinSet::new();
        for node in masters {
            let command = command.clone();
            requests.spawn(async move { node.command(&command, false, deadline).await });
        }

        let mut reply = None;
        let mut failure = None;
        while let Some(result) = requests.join_next().await {
            // One reply stands for all. With `needs_all`, an error reply replaces a success; otherwise a
            // success replaces an error reply.
            match result.unwrap_or_else(|_| Err(Failure::broken())) {
                Ok(Value::ServerError(error)) if needs_all || reply.is_none() => {
                    reply = Some(Value::ServerError(error));
                }
                Ok(value) if !matches!(reply, Some(Value::ServerError(_))) || !needs_all => {
                    reply = Some(value);
                }
                Ok(_) => {}
                Err(error) => failure = Some(error),
            }
        }

        if failure.is_some() {
            self.refresh_soon();
        }

        match (reply, failure) {
            (_, Some(failure)) if needs_all => Err(failure),
            (Some(reply), _) => Ok(reply),
            (None, Some(failure)) => Err(failure),
            (None, None) => Err(Failure::down("the cluster has no master")),
        }
    }

    /// Selects the masters in turn, connected ones first.
    fn any_master(&self) -> Arc<Node> {
        let mut map = self.map_mut();
        let masters = map.masters.max(1);
        map.next_master = (map.next_master + 1) % masters;

        let candidates = (map.next_master..masters).chain(0..map.next_master);
        let connected = candidates
            .clone()
            .find(|&index| matches!(map.nodes[index].ready(), Ok(Some(_))));
        Arc::clone(&map.nodes[connected.unwrap_or(map.next_master)])
    }

    /// The masters that have slots.
    pub(super) fn owners(&self) -> Vec<Arc<Node>> {
        self.map().owners()
    }

    /// How often slots have changed their master.
    #[cfg(feature = "redis-1")]
    pub(super) fn epoch(&self) -> u64 {
        self.map().epoch
    }

    /// All nodes that are known.
    pub(super) fn nodes(&self) -> Vec<Arc<Node>> {
        self.map().nodes.clone()
    }

    /// The node at this address, which is added if it is new.
    pub(super) fn node(&self, address: Address) -> Arc<Node> {
        let known = self
            .map()
            .nodes
            .iter()
            .find(|node| node.address == address)
            .cloned();

        known.unwrap_or_else(|| {
            let node = Node::new(address, Arc::clone(&self.settings));
            self.map_mut().nodes.push(Arc::clone(&node));
            node
        })
    }

    /// Stores that the node at `to` serves the slot now, schedules a refresh of the slot map, and returns
    /// that node.
    fn record_move(self: &Arc<Self>, slot: u16, to: Address) -> Arc<Node> {
        let node = self.node(to);
        let mut map = self.map_mut();
        if let Some(index) = map.nodes.iter().position(|known| known.address == node.address) {
            let master = u16::try_from(index).unwrap_or(UNSERVED);
            let before = mem::replace(&mut map.slots[usize::from(slot)], master);
            map.epoch += u64::from(before != master);
        }

        drop(map);
        self.refresh_soon();
        node
    }

    /// Refreshes the slot map in the background, unless a refresh is in progress.
    pub(super) fn refresh_soon(self: &Arc<Self>) {
        let mut refresh = self.refresh();
        if !refresh.running {
            refresh.running = true;
            let not_before = refresh.last.map(|last| last + REFRESH_PAUSE);
            tokio::spawn(refresh_slot_map(Arc::downgrade(self), not_before));
        }
    }

    /// Builds a new slot map from what a node has reported.
    fn replace_slot_map(&self, ranges: &[Range]) {
        let mut map = self.map_mut();
        let mut known: HashMap<Address, Arc<Node>> = map
            .nodes
            .iter()
            .map(|node| (node.address.clone(), Arc::clone(node)))
            .collect();

        let mut indices = HashMap::new();
        let mut slots = vec![UNSERVED; SLOTS.into()];
        let mut nodes = Vec::new();
        let mut masters = 0;

        // Returns the index of an address in `nodes`, and appends a node for a new one. All masters are added
        // before the first replica.
        let mut index_of = |address: &Address| {
            *indices.entry(address.clone()).or_insert_with(|| {
                // A node that is still there keeps its connections.
                let node = known.remove(address);
                nodes.push(node.unwrap_or_else(|| Node::new(address.clone(), Arc::clone(&self.settings))));
                nodes.len() - 1
            })
        };

        for range in ranges {
            let index = index_of(&range.master);
            masters = masters.max(index + 1);
            slots[usize::from(range.first)..=usize::from(range.last)]
                .fill(u16::try_from(index).unwrap_or(UNSERVED));
        }

        for replica in ranges.iter().flat_map(|range| &range.replicas) {
            index_of(replica);
        }

        let mut next = SlotMap {
            slots,
            nodes,
            masters,
            next_master: map.next_master,
            epoch: map.epoch,
        };

        let has_changed = !next.addresses().eq(map.addresses());
        next.epoch += u64::from(has_changed);
        *map = next;
    }

    /// The nodes to ask for the slot map. With `only_ready`, the connected ones; otherwise all known nodes
    /// and the seeds.
    fn topology_sources(&self, only_ready: bool) -> Vec<Arc<Node>> {
        let map = self.map();
        if only_ready {
            let ready = map.nodes.iter().filter(|node| node.is_up());
            return ready.cloned().collect();
        }

        let is_new = |seed: &&Address| map.nodes.iter().all(|node| node.address != **seed);
        let seeds = self.seeds.iter().filter(is_new);
        let seeds = seeds.map(|address| Node::new(address.clone(), Arc::clone(&self.settings)));
        map.nodes.iter().cloned().chain(seeds).collect()
    }

    fn map(&self) -> RwLockReadGuard<'_, SlotMap> {
        self.map.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn map_mut(&self) -> RwLockWriteGuard<'_, SlotMap> {
        self.map.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn refresh(&self) -> MutexGuard<'_, Refresh> {
        self.refresh.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Commands, grouped by node.
pub(super) struct CommandGroups {
    pub(super) by_node: Vec<NodeCommands>,
    /// The indices of commands for slots that no node serves.
    pub(super) unserved: Vec<usize>,
}

/// The commands of a batch that go to one node.
pub(super) struct NodeCommands {
    pub(super) node: Arc<Node>,
    pub(super) commands: Vec<RoutedCommand>,
}

pub(super) struct RoutedCommand {
    /// Its index among the commands that were grouped.
    pub(super) index: usize,
    /// Whether `ASKING` has to be sent before it.
    pub(super) asking: bool,
}

impl Redirects {
    pub(super) fn new() -> Self {
        Self {
            redirects: 0,
            backoff: BACKOFF,
            began: Instant::now(),
        }
    }

    /// Whether to try another node. Pauses first if that can help.
    pub(super) async fn may_retry(&mut self, refusal: &Refusal, deadline: Instant) -> bool {
        // `waits`: the refusal names no other node, so the client can only try again later. That ends a
        // series of redirects.
        let waits = matches!(
            refusal,
            Refusal::TryAgain | Refusal::Moved(None) | Refusal::Ask(None)
        );
        self.redirects = if waits { 0 } else { self.redirects + 1 };

        // From the third redirect in a row, the nodes probably disagree about the owner. A pause gives them
        // time to agree.
        let pauses = waits || self.redirects > 2;
        let pause = if pauses {
            self.backoff.pause()
        } else {
            Duration::ZERO
        };

        // A command that is sent just before the deadline would time out with an unknown outcome. So the last
        // fifth of the total time, which is a quarter of the time spent by then, is reserved for the reply.
        let now = Instant::now();
        if self.redirects > MAX_REDIRECTS || now + pause + (now - self.began) / 4 >= deadline {
            return false;
        }

        if pauses {
            sleep(pause).await;
        }
        true
    }
}

impl Address {
    /// If the node does not know its own host name, uses that of the node that sent the redirect.
    fn or_host(self, source: &Node) -> Self {
        if self.host.is_empty() {
            Self {
                host: Arc::clone(&source.address.host),
                port: self.port,
            }
        } else {
            self
        }
    }
}

/// Whether the reply shows that the command was not executed because the cluster is changing.
pub(super) fn refusal(reply: &Value) -> Option<Refusal> {
    let Value::ServerError(error) = reply else {
        return None;
    };

    match error.kind()? {
        ServerErrorKind::Moved => Some(Refusal::Moved(redirect(error))),
        ServerErrorKind::Ask => Some(Refusal::Ask(redirect(error))),
        ServerErrorKind::TryAgain => Some(Refusal::TryAgain),
        ServerErrorKind::ClusterDown | ServerErrorKind::ReadOnly | ServerErrorKind::MasterDown => {
            Some(Refusal::Other)
        }
        _ => None,
    }
}

/// Parses the address in the details of a redirect, which are the slot and the address:
/// `3999 127.0.0.1:6381`. `None` if the cluster uses host names and the node has none.
fn redirect(error: &ServerError) -> Option<Address> {
    let (host, port) = error
        .details()?
        .split_ascii_whitespace()
        .nth(1)?
        .rsplit_once(':')?;

    if host == NAMELESS {
        return None;
    }

    Some(Address {
        host: host.into(),
        port: port.parse().ok()?,
    })
}

/// Whether the last reply belongs to a transaction that was aborted as a whole.
fn is_aborted(replies: &[Value]) -> bool {
    let last = replies.last();
    matches!(last, Some(Value::ServerError(error)) if error.kind() == Some(ServerErrorKind::ExecAbort))
}

/// Reloads the slot map: from the connected nodes, or if that fails from all that are known.
async fn refresh_slot_map(cluster: Weak<Cluster>, not_before: Option<Instant>) {
    /// Allows the next refresh, also if the runtime drops this task.
    struct RefreshGuard(Weak<Cluster>);

    impl Drop for RefreshGuard {
        fn drop(&mut self) {
            if let Some(cluster) = self.0.upgrade() {
                *cluster.refresh() = Refresh {
                    running: false,
                    last: Some(Instant::now()),
                };
            }
        }
    }

    let running = RefreshGuard(cluster);
    if let Some(not_before) = not_before {
        sleep_until(not_before).await;
    }

    for only_ready in [true, false] {
        let Some(cluster) = running.0.upgrade() else {
            return;
        };

        let nodes = cluster.topology_sources(only_ready);
        let timeout = cluster.settings.request_timeout;
        // The task must not keep the cluster alive while it waits.
        drop(cluster);

        if let Ok(ranges) = fetch_slot_ranges(nodes, Instant::now() + timeout).await {
            if let Some(cluster) = running.0.upgrade() {
                cluster.replace_slot_map(&ranges);
            }
            return;
        }
    }
}

crate::impl_debug!(Cluster { seeds });
