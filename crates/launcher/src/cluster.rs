//! Starts a Redis Cluster on loopback, and changes it as an operator or a failure would.

use std::{io, path::PathBuf, time::Duration};

use crate::{RedisBuilder, RedisServer, Reply, poll};

/// How long the nodes may take to agree: on a new cluster, or on a moved slot.
const TIMEOUT: Duration = Duration::from_secs(40);
/// The node timeout, after which a silent node counts as failed, while the cluster forms. A short one speeds
/// up the gossip.
const NODE_TIMEOUT_WHILE_FORMING: Duration = Duration::from_secs(3);
/// The node timeout afterwards, so that a slow machine does not cause a failover.
const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const SLOTS: usize = 16_384;

/// A Redis Cluster that belongs to this process.
///
/// Nodes are numbered: first the masters, then one replica of each in the same order, then the next replica
/// of each. The slots are distributed evenly, in order. Every call blocks until the servers respond.
#[derive(Debug)]
pub struct RedisCluster {
    nodes: Vec<RedisServer>,
    /// The id of each node, by which cluster commands name it.
    ids: Vec<String>,
    masters: usize,
    builder: RedisClusterBuilder,
}

/// Configures a [`RedisCluster`].
#[derive(Clone, Debug)]
pub struct RedisClusterBuilder {
    program: PathBuf,
    arguments: Vec<String>,
    masters: usize,
    replicas: usize,
}

impl RedisClusterBuilder {
    /// Sets the number of masters; the default is three. Fewer cannot agree that one of them has failed.
    #[must_use]
    pub fn masters(self, masters: usize) -> Self {
        Self { masters, ..self }
    }

    /// Sets the number of replicas of each master; the default is none.
    #[must_use]
    pub fn replicas(self, replicas: usize) -> Self {
        Self { replicas, ..self }
    }

    /// Adds an argument for every node, for example `--appendonly` or `no`.
    #[must_use]
    pub fn arg(mut self, argument: impl Into<String>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Starts the nodes, and waits until all of them serve every slot and every replica follows its master.
    ///
    /// # Errors
    ///
    /// Returns an error if a node does not start, or if the cluster does not form within 40 s.
    pub fn start(self) -> io::Result<RedisCluster> {
        let count = self.masters * (1 + self.replicas);
        let nodes = (0..count)
            .map(|_| self.start_node())
            .collect::<io::Result<Vec<_>>>()?;
        let ids = nodes
            .iter()
            .map(|node| Ok(node.command(&["CLUSTER", "MYID"])?.text()))
            .collect::<io::Result<_>>()?;

        let cluster = RedisCluster {
            nodes,
            ids,
            masters: self.masters,
            builder: self,
        };

        cluster.form_cluster()?;
        cluster.set_node_timeout(NODE_TIMEOUT)?;
        Ok(cluster)
    }

    fn start_node(&self) -> io::Result<RedisServer> {
        // `check_ready` waits until each replica is linked to its master. A replica counts as linked once it
        // has received anything, even a ping, so the masters ping every second.
        let node = RedisServer::builder(&self.program)
            .cluster_node(NODE_TIMEOUT_WHILE_FORMING)
            .arg("--repl-ping-replica-period")
            .arg("1");
        self.arguments.iter().fold(node, RedisBuilder::arg).start()
    }
}

impl RedisCluster {
    /// Configures a cluster of `program`, as returned by [`RedisServer::find`], with three masters.
    pub fn builder(program: impl Into<PathBuf>) -> RedisClusterBuilder {
        RedisClusterBuilder {
            program: program.into(),
            arguments: Vec::new(),
            masters: 3,
            replicas: 0,
        }
    }

    /// A `redis-cluster://` URL with all nodes that started as masters.
    #[must_use]
    pub fn url(&self) -> String {
        let addresses: Vec<_> = self.nodes[..self.masters]
            .iter()
            .map(|node| node.addr().to_string())
            .collect();
        format!("redis-cluster://{}", addresses.join(","))
    }

    /// All nodes.
    #[must_use]
    pub fn nodes(&self) -> &[RedisServer] {
        &self.nodes
    }

    /// The node with number `n`.
    ///
    /// # Panics
    ///
    /// Panics if there is no such node.
    #[must_use]
    pub fn node(&self, n: usize) -> &RedisServer {
        &self.nodes[n]
    }

    /// The node with number `n`, for example to kill it.
    ///
    /// # Panics
    ///
    /// Panics if there is no such node.
    pub fn node_mut(&mut self, n: usize) -> &mut RedisServer {
        &mut self.nodes[n]
    }

    /// The node number of the first replica of `master`.
    #[must_use]
    pub const fn replica_of(&self, master: usize) -> usize {
        self.masters + master
    }

    /// Sets how long a master may be silent before it is replaced; the default is 10 s.
    ///
    /// # Errors
    ///
    /// Returns an error if a running node does not reply.
    pub fn set_node_timeout(&self, timeout: Duration) -> io::Result<()> {
        let timeout = timeout.as_millis().to_string();
        self.running().try_for_each(|node| {
            node.command(&["CONFIG", "SET", "cluster-node-timeout", &timeout])
                .map(drop)
        })
    }

    /// The hash slot of a key.
    ///
    /// # Errors
    ///
    /// Returns an error if no node replies.
    pub fn slot(&self, key: &str) -> io::Result<u16> {
        let reply = self
            .running()
            .next()
            .ok_or(io::ErrorKind::NotConnected)?
            .command(&["CLUSTER", "KEYSLOT", key])?;

        let slot = reply.integer().and_then(|slot| u16::try_from(slot).ok());
        slot.ok_or_else(|| io::Error::other(format!("no slot: {reply:?}")))
    }

    /// The master that owned `slot` at the start.
    #[must_use]
    pub fn first_master(&self, slot: u16) -> usize {
        (0..self.masters)
            .rfind(|n| self.first_slot(*n) <= usize::from(slot))
            .unwrap_or(0)
    }

    /// Adds a master without slots, and returns its number once all running nodes know it. Give it slots with
    /// [`move_slot`](Self::move_slot).
    ///
    /// # Errors
    ///
    /// Returns an error if the node does not start, or does not join within 40 s.
    pub fn add_master(&mut self) -> io::Result<usize> {
        let node = self.builder.start_node()?;
        let id = node.command(&["CLUSTER", "MYID"])?.text();
        // Otherwise, it would become a replica when it loses its last slot.
        node.command(&["CONFIG", "SET", "cluster-allow-replica-migration", "no"])?;

        self.running().try_for_each(|other| meet(&node, other))?;
        for other in self.running() {
            wait_for_text(other, "NODES", &id)?;
        }
        wait_for_text(&node, "INFO", "cluster_state:ok")?;

        let timeout = NODE_TIMEOUT.as_millis().to_string();
        node.command(&["CONFIG", "SET", "cluster-node-timeout", &timeout])?;
        self.nodes.push(node);
        self.ids.push(id);
        poll(TIMEOUT, || self.check_same_epoch())?;
        Ok(self.nodes.len() - 1)
    }

    /// Stops master `n`, and makes the others forget it. Move its slots away first. All nodes keep their numbers.
    ///
    /// # Errors
    ///
    /// Returns an error if a running node refuses or does not reply.
    pub fn remove_master(&mut self, n: usize) -> io::Result<()> {
        self.nodes[n].kill()?;
        for node in self.running() {
            match node.command(&["CLUSTER", "FORGET", &self.ids[n]]) {
                // The node may have heard of the removal from another one.
                Err(error) if !error.to_string().contains("Unknown node") => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Moves a slot between masters as an operator does: a few keys at a time, while the slot is in use.
    ///
    /// # Errors
    ///
    /// Returns an error if a node refuses or does not reply.
    pub fn move_slot(&self, slot: u16, from: usize, to: usize) -> io::Result<()> {
        let source = &self.nodes[from];
        let target = &self.nodes[to];
        let slot = slot.to_string();
        target.command(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &self.ids[from]])?;
        source.command(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &self.ids[to]])?;

        migrate_keys(source, target, &slot)?;

        // The target has to learn of the new owner first, then the source, then the other masters.
        let others = self
            .current_masters()
            .filter(|node| node.addr() != source.addr() && node.addr() != target.addr());

        for node in [target, source].into_iter().chain(others) {
            node.command(&["CLUSTER", "SETSLOT", &slot, "NODE", &self.ids[to]])?;
        }

        // The epoch is the version of the cluster's configuration. The next move increments it, so all
        // masters must know the current one.
        poll(TIMEOUT, || self.check_same_epoch())
    }

    /// Succeeds when all masters are in the same epoch.
    fn check_same_epoch(&self) -> io::Result<()> {
        let epochs = self
            .current_masters()
            .map(current_epoch)
            .collect::<io::Result<Vec<_>>>()?;

        let is_same = epochs.iter().all(|epoch| *epoch == epochs[0]);
        if is_same {
            Ok(())
        } else {
            Err(io::Error::other(format!("different epochs: {epochs:?}")))
        }
    }

    /// How many errors with this code, such as `MOVED`, the running nodes have replied.
    ///
    /// # Errors
    ///
    /// Returns an error if a node does not reply.
    pub fn errors(&self, code: &str) -> io::Result<u64> {
        self.running().map(|node| error_count(node, code)).sum()
    }

    fn running(&self) -> impl Iterator<Item = &RedisServer> {
        self.nodes.iter().filter(|node| node.pid().is_some())
    }

    fn current_masters(&self) -> impl Iterator<Item = &RedisServer> {
        self.running()
            .filter(|node| node.role().is_ok_and(|role| role.is_master))
    }

    /// The first slot that `master` owns at the start. For `self.masters`, it is one past the last slot.
    fn first_slot(&self, master: usize) -> usize {
        (master * SLOTS).div_ceil(self.masters)
    }

    /// Makes a cluster of the separate nodes: introduces them, assigns the slots, and attaches the replicas.
    fn form_cluster(&self) -> io::Result<()> {
        self.introduce_nodes()?;
        self.assign_slots()?;
        self.attach_replicas()?;

        poll(TIMEOUT, || {
            (0..self.nodes.len()).try_for_each(|n| self.check_ready(n))
        })
    }

    fn introduce_nodes(&self) -> io::Result<()> {
        for (n, node) in self.nodes.iter().enumerate() {
            // Set distinct epochs, as `redis-cli` does. Otherwise, the nodes would resolve the conflict while
            // slots move.
            node.command(&["CLUSTER", "SET-CONFIG-EPOCH", &(n + 1).to_string()])?;
        }

        for (n, node) in self.nodes.iter().enumerate() {
            // Introduce all pairs of nodes, since gossip is slow.
            for other in &self.nodes[..n] {
                meet(node, other)?;
            }
        }

        Ok(())
    }

    fn assign_slots(&self) -> io::Result<()> {
        for n in 0..self.masters {
            let first = self.first_slot(n);
            let last = self.first_slot(n + 1) - 1;
            self.nodes[n].command(&["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()])?;
        }

        Ok(())
    }

    fn attach_replicas(&self) -> io::Result<()> {
        for n in self.masters..self.nodes.len() {
            // The command fails until the node has learned of its master, so it is repeated.
            let replicate = ["CLUSTER", "REPLICATE", &self.ids[n % self.masters]];
            poll(TIMEOUT, || self.nodes[n].command(&replicate))?;
        }

        Ok(())
    }

    /// Succeeds when node `n` knows the master and the replicas of every slot, and has its own role.
    fn check_ready(&self, n: usize) -> io::Result<()> {
        let node = &self.nodes[n];
        let info = node.command(&["CLUSTER", "INFO"])?.text();
        let slots = node.command(&["CLUSTER", "SLOTS"])?;
        let role = node.role()?;

        // Each range lists its first and last slot, its master and the replicas.
        let nodes_per_range = self.nodes.len() / self.masters;
        let ranges = slots.items();
        let knows_all_nodes = ranges.len() == self.masters
            && ranges
                .iter()
                .all(|range| range.items().len() == 2 + nodes_per_range);

        let should_be_master = n < self.masters;
        let has_its_role = role.is_master == should_be_master && role.is_linked;

        if info.contains("cluster_state:ok") && knows_all_nodes && has_its_role {
            Ok(())
        } else {
            Err(io::Error::other(format!(
                "node {n} is not ready: {info} {role:?} {slots:?}"
            )))
        }
    }
}

/// Introduces two nodes to each other.
fn meet(node: &RedisServer, other: &RedisServer) -> io::Result<()> {
    let host = other.addr().ip().to_string();
    let port = other.addr().port().to_string();
    // The port on which nodes talk to each other. Every cluster node has one.
    let bus = other.bus_port().unwrap_or_default().to_string();
    node.command(&["CLUSTER", "MEET", &host, &port, &bus]).map(drop)
}

/// Waits until the reply to a subcommand of `CLUSTER` contains `text`.
fn wait_for_text(node: &RedisServer, subcommand: &str, text: &str) -> io::Result<()> {
    poll(TIMEOUT, || match node.command(&["CLUSTER", subcommand])?.text() {
        reply if reply.contains(text) => Ok(()),
        reply => Err(io::Error::other(format!("no {text} in {reply}"))),
    })
}

/// Moves all keys of `slot` from `source` to `target`, three at a time.
fn migrate_keys(source: &RedisServer, target: &RedisServer, slot: &str) -> io::Result<()> {
    let host = target.addr().ip().to_string();
    let port = target.addr().port().to_string();
    let database = "0";
    let timeout_millis = "2000";

    loop {
        let keys = source.command(&["CLUSTER", "GETKEYSINSLOT", slot, "3"])?;
        if keys.items().is_empty() {
            return Ok(());
        }

        // The empty argument stands in place of a single key, and says that `KEYS` follows.
        let arguments = ["MIGRATE", &host, &port, "", database, timeout_millis, "KEYS"];
        let mut command = arguments.map(str::as_bytes).to_vec();
        command.extend(keys.items().iter().map(|key| match key {
            Reply::Bytes(key) => &key[..],
            // `GETKEYSINSLOT` returns only strings, so this does not occur.
            Reply::Nothing | Reply::Integer(_) | Reply::List(_) => b"",
        }));
        source.command(&command)?;
    }
}

/// The line of `CLUSTER INFO` with the epoch.
fn current_epoch(node: &RedisServer) -> io::Result<Option<String>> {
    let info = node.command(&["CLUSTER", "INFO"])?.text();
    let line = info
        .lines()
        .find(|line| line.starts_with("cluster_current_epoch:"));
    Ok(line.map(str::to_owned))
}

/// How many errors with this code `node` has replied.
fn error_count(node: &RedisServer, code: &str) -> io::Result<u64> {
    let info = node.command(&["INFO", "errorstats"])?.text();
    let prefix = format!("errorstat_{code}:count=");
    let count = info
        .lines()
        .find_map(|line| line.strip_prefix(&prefix)?.parse().ok());
    Ok(count.unwrap_or(0))
}
