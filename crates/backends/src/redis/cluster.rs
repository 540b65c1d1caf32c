//! A Redis Cluster: sends each command to the node that serves its key, and follows redirects.
//!
//! Each key belongs to one of 16,384 hash slots, and each slot to one master. The *slot map* caches that
//! assignment. A node that does not serve a key *refuses* the command without executing it, and usually names
//! the node that does. It is therefore safe to send a refused command again.

use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak, atomic::Ordering};

use redis::{Arg, Cmd, Pipeline, ServerErrorKind, Value};
use tokio::{task::JoinSet, time::Instant};

use super::{
    endpoint::{Address, Settings},
    error::Failure,
    node::{ASKING, Node},
    replies::{expected_replies, last_value},
    route::{Route, route},
};
use crate::{ErrorKind, Result, Retry};

mod members;
mod redirect;
mod refresh;
mod slot_map;

pub(super) use members::Members;
pub(super) use redirect::{Redirects, Refusal};
use refresh::RefreshState;
use slot_map::SlotMap;
pub(super) use slot_map::{CommandGroups, NodeCommands, RoutedCommand};

pub(super) struct Cluster {
    pub(super) settings: Arc<Settings>,
    /// The nodes in the URL, from which the others are learned.
    seeds: Vec<Address>,
    slot_map: RwLock<SlotMap>,
    /// Coordinates the reloads of the slot map in `cluster/refresh.rs`, which `refresh_soon` requests.
    refresh_state: Mutex<RefreshState>,
}

/// The node to send a command to.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) node: Arc<Node>,
    /// Whether `ASKING` has to precede the command. A node requires that for a slot that is still moving to
    /// it.
    pub(super) needs_asking: bool,
}

// Sending commands.
impl Cluster {
    /// A cluster of which only some addresses are known.
    pub(super) fn new(seeds: Vec<Address>, mut settings: Settings) -> Arc<Self> {
        Arc::new_cyclic(|cluster| {
            settings.cluster = Weak::clone(cluster);
            let settings = Arc::new(settings);
            let nodes = seeds
                .iter()
                .map(|address| Node::new(address.clone(), Arc::clone(&settings)))
                .collect();

            Self {
                settings,
                seeds,
                slot_map: RwLock::new(SlotMap::without_slots(nodes)),
                refresh_state: Mutex::default(),
            }
        })
    }

    /// Sends a command to the node or nodes that its key or its name selects.
    pub(super) async fn command(
        self: &Arc<Self>,
        command: &Cmd,
        max_redirects: usize,
    ) -> Result<Value, Failure> {
        let deadline = Instant::now() + self.settings.request_timeout;
        self.ensure_slot_map(deadline).await?;

        match route(command) {
            Route::Slot(slot) => {
                let send = |target: Target| target.send(command, deadline);
                self.with_redirects(slot, deadline, max_redirects, send, Refusal::parse)
                    .await
            }
            Route::Masters => self.broadcast(command, deadline).await,
            Route::Any => self.any_master().command(command, deadline).await,
        }
    }

    /// Calls `send` for the master of `slot`. While `find_refusal` finds a refusal in the reply, calls it
    /// again for the node that the refusal names. Returns the last reply, which may still be a refusal.
    ///
    /// Cancel safe if `send` is.
    pub(super) async fn with_redirects<Reply, Sending>(
        self: &Arc<Self>,
        slot: u16,
        deadline: Instant,
        max_redirects: usize,
        mut send: impl FnMut(Target) -> Sending,
        find_refusal: impl Fn(&Reply) -> Option<Refusal>,
    ) -> Result<Reply, Failure>
    where
        Sending: Future<Output = Result<Reply, Failure>>,
    {
        self.ensure_slot_map(deadline).await?;
        let mut target = Target::new(self.owner(slot)?);
        let mut redirects = Redirects::new(max_redirects);

        loop {
            // A node that does not reply may have been replaced.
            let reply = send(target.clone()).await.inspect_err(|_| self.refresh_soon())?;
            let Some(refusal) = find_refusal(&reply) else {
                return Ok(reply);
            };

            // `prepare_retry` pauses if that helps, and limits the redirects.
            // The slot map learns from the refusal even if the command is not sent again.
            let may_retry = redirects.prepare_retry(&refusal, deadline).await;
            match self.apply_refusal(refusal, slot, &target) {
                Some(next_target) if may_retry => target = next_target,
                _ => return Ok(reply),
            }
        }
    }

    /// Runs a pipeline whose commands belong to one slot. It is sent to another node only if all of it was
    /// refused.
    ///
    /// As the `redis` crate expects, this skips the first `offset` replies, and returns the `count` others.
    pub(super) async fn pipeline(
        self: &Arc<Self>,
        pipeline: &Pipeline,
        offset: usize,
        count: usize,
    ) -> Result<Vec<Value>, Failure> {
        let deadline = Instant::now() + self.settings.request_timeout;
        self.ensure_slot_map(deadline).await?;

        // A pipeline without keys can run on any master.
        let Some(slot) = common_slot(pipeline)? else {
            let replies = self
                .any_master()
                .pipeline(pipeline, offset, count, deadline)
                .await?;
            return expected_replies(replies, offset);
        };

        let mut target = Target::new(self.owner(slot)?);
        let mut redirects = Redirects::new(Redirects::UNLIMITED);
        loop {
            let replies = target.node.pipeline(pipeline, offset, count, deadline).await;
            let replies = replies.inspect_err(|_| self.refresh_soon())?;

            if let Some(moved) = moved_as_a_whole(pipeline, &replies)
                && redirects.prepare_retry(&moved, deadline).await
                && let Some(next_target) = self.apply_refusal(moved, slot, &target)
            {
                target = next_target;
            } else {
                return expected_replies(replies, offset);
            }
        }
    }

    /// Sends a command to all masters at once. `PING` fails if one of them fails. Other commands succeed if
    /// one of them does: a script that only some have loaded can be used on those.
    async fn broadcast(self: &Arc<Self>, command: &Cmd, mut deadline: Instant) -> Result<Value, Failure> {
        // Unlike a script, a function is not loaded on demand, so a new master must not miss it. A failure is
        // ignored, because a busy server refuses the reload and still accepts `FUNCTION KILL`.
        if has_name(command, b"FUNCTION") {
            let _ = self.refresh_now().await;
            deadline = Instant::now() + self.settings.request_timeout;
        }

        let mut requests = JoinSet::new();
        for node in self.owners() {
            let command = command.clone();
            requests.spawn(async move { node.command(&command, deadline).await });
        }

        // One result of each sort stands for all.
        let mut success = None;
        let mut error_reply = None;
        let mut failure = None;
        while let Some(result) = requests.join_next().await {
            // A task that panicked or was cancelled counts as a broken connection.
            match result.unwrap_or_else(|_| Err(Failure::broken())) {
                Ok(reply @ Value::ServerError(_)) => error_reply = Some(Ok(reply)),
                Ok(reply) => success = Some(Ok(reply)),
                Err(error) => failure = Some(Err(error)),
            }
        }

        if failure.is_some() {
            self.refresh_soon();
        }

        let result = if has_name(command, b"PING") {
            failure.or(error_reply).or(success)
        } else {
            success.or(error_reply).or(failure)
        };
        result.unwrap_or_else(|| Err(Failure::down("the cluster has no master")))
    }

    /// Updates the slot map with what a refusal says, and returns where to send the command next, if
    /// anywhere.
    pub(super) fn apply_refusal(
        self: &Arc<Self>,
        refusal: Refusal,
        slot: u16,
        refused_by: &Target,
    ) -> Option<Target> {
        // The command may go to a node that the slot map does not name.
        self.settings.reroutes.fetch_add(1, Ordering::SeqCst);

        let sender = &refused_by.node;
        if refusal.is_self_redirect(&sender.address)
            && let Ok(Some(connection)) = sender.try_connection()
        {
            sender.replace_connection(&connection);
        }

        match refusal {
            // The slot has a new master. Other slots may have moved with it, so the whole map is reloaded
            // too.
            Refusal::Moved(Some(address)) => {
                let node = self.get_or_add_node(address.or_host_of(&sender.address));
                self.slot_map_mut().set_owner(slot, &node.address);
                self.refresh_soon();
                Some(Target::new(node))
            }
            // The slot is still moving. Only this command goes to the other node, and the map stays as it is.
            Refusal::Ask(Some(address)) => Some(Target {
                node: self.get_or_add_node(address.or_host_of(&sender.address)),
                needs_asking: true,
            }),
            // The remaining keys are being moved to or from this node. New keys can only be created here.
            Refusal::TryAgain => Some(refused_by.clone()),
            // The other node has no host name yet. The next refresh of the slot map, or the end of the move,
            // provides it.
            Refusal::Moved(None) | Refusal::Ask(None) => {
                self.refresh_soon();
                self.owner(slot).ok().map(Target::new)
            }
            // The cluster is changing, and the refusal names no node to try.
            Refusal::Other => {
                self.refresh_soon();
                None
            }
        }
    }
}

// Finding nodes.
impl Cluster {
    /// The master that serves the slot, according to the slot map.
    pub(super) fn owner(self: &Arc<Self>, slot: u16) -> Result<Arc<Node>, Failure> {
        let owner = self.slot_map().owner(slot).cloned();
        owner.ok_or_else(|| {
            self.refresh_soon();
            Failure::down(format!("no node is known to serve slot {slot}"))
        })
    }

    /// The masters that have slots.
    pub(super) fn owners(&self) -> Vec<Arc<Node>> {
        self.slot_map().owners()
    }

    /// All nodes that are known.
    pub(super) fn nodes(&self) -> Vec<Arc<Node>> {
        self.slot_map().nodes().to_vec()
    }

    /// Groups the commands of a batch, given by their `routes`, by the node that each one goes to.
    pub(super) fn group_by_node(self: &Arc<Self>, routes: &[Route]) -> CommandGroups {
        let groups = self.slot_map().group_by_node(routes);
        if !groups.unserved.is_empty() {
            self.refresh_soon();
        }
        groups
    }

    pub(super) fn get_or_add_node(&self, address: Address) -> Arc<Node> {
        if let Some(node) = self.slot_map().node_at(&address) {
            return Arc::clone(node);
        }

        let node = Node::new(address, Arc::clone(&self.settings));
        self.slot_map_mut().add_node(Arc::clone(&node));
        node
    }

    /// How many times slots have changed their master.
    pub(super) fn epoch(&self) -> u64 {
        self.slot_map().epoch
    }

    /// The masters in turn. Advancing the turn needs the write lock.
    fn any_master(&self) -> Arc<Node> {
        self.slot_map_mut().next_master()
    }

    fn slot_map(&self) -> RwLockReadGuard<'_, SlotMap> {
        self.slot_map.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn slot_map_mut(&self) -> RwLockWriteGuard<'_, SlotMap> {
        self.slot_map.write().unwrap_or_else(PoisonError::into_inner)
    }
}

crate::impl_debug!(Cluster { seeds });

impl Target {
    /// A node that needs no `ASKING`.
    pub(super) fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            needs_asking: false,
        }
    }

    async fn send(self, command: &Cmd, deadline: Instant) -> Result<Value, Failure> {
        let reply_count = 1 + usize::from(self.needs_asking);
        let encode = |out: &mut Vec<u8>| {
            if self.needs_asking {
                out.extend_from_slice(ASKING);
            }
            command.write_packed_command(out);
        };

        // The reply to `ASKING` comes first, and is ignored.
        let replies = self.node.request(reply_count, deadline, encode).await?;
        Ok(last_value(replies))
    }
}

/// The slot of all keys of a pipeline, or `None` if it has no keys.
fn common_slot(pipeline: &Pipeline) -> Result<Option<u16>, Failure> {
    let mut slots = pipeline.cmd_iter().filter_map(|command| match route(command) {
        Route::Slot(slot) => Some(slot),
        Route::Masters | Route::Any => None,
    });

    let first_slot = slots.next();
    if slots.any(|slot| Some(slot) != first_slot) {
        let text = "all keys of a pipeline must be in the same hash slot";
        return Err(Failure::new(ErrorKind::Invalid, Retry::Never, text));
    }
    Ok(first_slot)
}

/// The `MOVED` among the replies to a pipeline, provided that none of its commands was executed.
fn moved_as_a_whole(pipeline: &Pipeline, replies: &[Value]) -> Option<Refusal> {
    let nothing_was_executed = if pipeline.is_transaction() {
        replies.last().is_some_and(is_exec_abort)
    } else {
        replies.iter().all(is_moved)
    };

    if !nothing_was_executed {
        return None;
    }
    replies
        .iter()
        .find(|reply| is_moved(reply))
        .and_then(Refusal::parse)
}

fn is_moved(reply: &Value) -> bool {
    matches!(Refusal::parse(reply), Some(Refusal::Moved(_)))
}

/// Whether this reply to `EXEC` says that the whole transaction was aborted.
fn is_exec_abort(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(error) if error.kind() == Some(ServerErrorKind::ExecAbort))
}

fn has_name(command: &Cmd, expected: &[u8]) -> bool {
    matches!(command.args_iter().next(), Some(Arg::Simple(name)) if name.eq_ignore_ascii_case(expected))
}
