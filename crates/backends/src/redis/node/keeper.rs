//! The background task of a shared connection: opens it, watches it, and replaces it if its server is silent
//! or no longer the master.
//!
//! A connection that the server has closed is restored only by the next request, which waits for that. The
//! server may close every idle connection.

use std::sync::{Arc, Weak, atomic::Ordering};

use tokio::{
    runtime::Id,
    select,
    time::{Instant, sleep},
};

use super::{BACKOFF, Node, SharedConnection, state_of};
use crate::redis::{
    endpoint::{Address, Settings},
    error::Failure,
    multiplexed::{Monitor, MultiplexedConnection},
    sentinel::Term,
};

/// The work of the task. At most one per node and runtime is connecting.
struct Keeper {
    /// Weak, so that the task does not keep the node alive.
    node: Weak<Node>,
    runtime: Option<Id>,
    address: Address,
    settings: Arc<Settings>,
}

/// Reports that the task has stopped connecting, also if the runtime drops it. The next request can then
/// start a new one.
struct ConnectGuard<'a>(&'a Keeper);

impl Node {
    /// Starts a task that connects, unless one is doing so. Returns since when it is.
    pub(super) fn start_connecting(self: &Arc<Self>, state: &mut SharedConnection) -> Instant {
        if let Some(since) = state.connecting_since {
            return since;
        }

        // They may lead to the server that the shared connection has just lost.
        self.dedicated.discard_all();

        let keeper = Keeper {
            node: Arc::downgrade(self),
            runtime: state.runtime,
            address: self.address.clone(),
            settings: Arc::clone(&self.settings),
        };
        state.sentinel_watcher = self.settings.watch_sentinels();
        state.keeper = Some(tokio::spawn(keeper.run()).abort_handle());
        *state.connecting_since.insert(Instant::now())
    }
}

impl Keeper {
    async fn run(self) {
        let Some((monitor, term)) = self.connect().await else {
            return;
        };

        select! {
            biased;
            () = self.follow_sentinels(&monitor, &term) => {}
            () = monitor.run() => {
                if monitor.has_timed_out() {
                    self.replace(&monitor);
                    self.report_down();
                }
            }
        }
    }

    /// Leaves the master when its term ends.
    async fn follow_sentinels(&self, monitor: &Monitor, term: &Term) {
        // New requests wait for the next master. Those in flight still reach the replica, and are completed.
        term.ending().await;
        self.replace(monitor);

        // From now on, a reply would acknowledge a write that is lost.
        monitor.end(term.ended().await);
    }

    /// Tries to connect until it succeeds or the node is dropped.
    async fn connect(&self) -> Option<(Monitor, Term)> {
        let _guard = ConnectGuard(self);
        let mut backoff = BACKOFF;

        loop {
            match self.settings.open(&self.address).await {
                Ok((connection, term)) => {
                    let monitor = connection.monitor(self.settings.request_timeout);
                    self.record_attempt(Ok(connection))?;
                    if let Some(cluster) = self.settings.cluster.upgrade() {
                        cluster.handle_node_up();
                    }
                    return Some((monitor, term));
                }
                Err(failure) => self.record_attempt(Err(failure))?,
            }

            self.report_down();
            sleep(backoff.pause()).await;
        }
    }

    /// Stores the result of an attempt, and wakes the requests that wait for it. Returns `None` if the node
    /// was dropped.
    fn record_attempt(&self, result: Result<MultiplexedConnection, Failure>) -> Option<()> {
        let node = self.node.upgrade()?;
        let mut shared = node.shared();
        let state = state_of(&mut shared, self.runtime);

        // Under the lock, so that whoever gets the new connection also sees the new count.
        if result.is_ok() {
            self.settings.reroutes.fetch_add(1, Ordering::SeqCst);
        }
        state.down_reason = result.as_ref().err().cloned();
        state.connection = result.ok().map(Arc::new);

        drop(shared);
        node.attempt_ended.send_replace(());
        Some(())
    }

    /// Takes the connection of `monitor` out of use and starts to connect, unless a request has done so.
    fn replace(&self, monitor: &Monitor) {
        let Some(node) = self.node.upgrade() else { return };
        let mut shared = node.shared();
        let state = state_of(&mut shared, self.runtime);

        if let Some(connection) = state.connection.take_if(|connection| monitor.watches(connection)) {
            if let Some(failure) = connection.end_reason() {
                state.remove_ended(failure);
            }
            node.start_connecting(state);
        }
    }

    fn report_down(&self) {
        if let Some(cluster) = self.settings.cluster.upgrade() {
            cluster.handle_node_down(&self.address);
        }
    }
}

impl Drop for ConnectGuard<'_> {
    fn drop(&mut self) {
        if let Some(node) = self.0.node.upgrade() {
            state_of(&mut node.shared(), self.0.runtime).connecting_since = None;
            node.attempt_ended.send_replace(());
        }
    }
}
