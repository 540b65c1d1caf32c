//! The protocol on one connection: one exchange at a time, so that each answer can be matched.

use std::{mem, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    super::{
        endpoint::{self, Address, Settings},
        packed::command,
    },
    Channel, ChannelKind,
    socket::BufferedSocket,
    subscriptions::{ActivationWaiter, Stage, Subscriptions},
};

/// A health check is sent after this time of silence, or after the request time-out if that is shorter.
const QUIET: Duration = Duration::from_secs(1);
/// How often a node of a cluster is asked for its role and the state of the cluster.
const ROUND: Duration = Duration::from_millis(500);
/// The same while the cluster is down.
pub(super) const OWNER_CHECK: Duration = Duration::from_millis(200);
/// The shortest silence after which a connection is closed, as on all other connections.
const MUTE: Duration = Duration::from_millis(250);

/// The connection to one server, or an attempt to connect.
pub(super) struct NodeConnection {
    pub(super) id: u64,
    pub(super) address: Address,
    pub(super) socket: Option<BufferedSocket>,
    /// When the connection was established.
    pub(super) since: Instant,
    /// Whether there was no subscription on it yet.
    pub(super) is_new: bool,
    /// Channels to subscribe to, and to unsubscribe from.
    pub(super) wanted: Vec<Channel>,
    pub(super) unwanted: Vec<Channel>,
    /// Callers that wait for channels which are subscribed already, until earlier messages have passed.
    pub(super) late: Vec<Arc<ActivationWaiter>>,
    pub(super) pending: PendingReplies,
    pub(super) health_check: HealthCheck,
    /// How often the login had changed when the connection logged in.
    logins: u64,
    /// The time of the next health check.
    pub(super) beat: Instant,
    /// When the connection is closed for silence, if answers are outstanding.
    due: Instant,
}

/// The outstanding answers.
pub(super) enum PendingReplies {
    Nothing,
    /// Answers to a health check, and their number.
    Beat(usize),
    Change {
        /// Whether answers to the unsubscriptions are outstanding. A node may refuse some of them without
        /// telling which, so they are only awaited as a whole.
        is_fenced: bool,
        /// Requested channels, with one answer each, in this order.
        asked: Vec<Channel>,
        answered: usize,
        /// Callers that wait for the fence.
        late: Vec<Arc<ActivationWaiter>>,
    },
}

/// How often health checks are sent, and how long an answer may take.
#[derive(Clone, Copy)]
pub(super) struct HealthCheck {
    is_cluster: bool,
    quiet: Duration,
    patience: Duration,
}

impl NodeConnection {
    pub(super) fn new(
        id: u64,
        address: Address,
        health_check: HealthCheck,
        logins: u64,
        now: Instant,
    ) -> Self {
        Self {
            id,
            address,
            socket: None,
            since: now,
            is_new: true,
            wanted: Vec::new(),
            unwanted: Vec::new(),
            late: Vec::new(),
            pending: PendingReplies::Nothing,
            health_check,
            logins,
            beat: now + health_check.quiet,
            due: now,
        }
    }

    pub(super) fn connected(&mut self, socket: BufferedSocket, now: Instant) {
        self.socket = Some(socket);
        self.since = now;

        // A node of a cluster is checked first.
        self.beat = if self.health_check.is_cluster {
            now
        } else {
            now + self.health_check.quiet
        };
    }

    /// Takes all callers that wait for the fence, whether it was sent or not.
    pub(super) fn take_late(&mut self) -> Vec<Arc<ActivationWaiter>> {
        let mut late = mem::take(&mut self.late);
        if let PendingReplies::Change { late: asked, .. } = &mut self.pending {
            late.append(asked);
        }
        late
    }

    /// Sends the next requests, if no answers are outstanding.
    pub(super) fn run_due(&mut self, subscriptions: &Subscriptions, settings: &Settings, now: Instant) {
        let (Some(socket), PendingReplies::Nothing) = (&mut self.socket, &self.pending) else {
            return;
        };

        let logins = settings.logins();
        if now >= self.beat || logins != self.logins {
            self.beat = now + self.health_check.quiet;
            // The call that changed the login checks whether it was refused.
            let auth = settings.login().filter(|_| logins != self.logins);
            self.logins = logins;

            let questions = if self.health_check.is_cluster { 2 } else { 1 };
            self.pending = PendingReplies::Beat(questions + usize::from(auth.is_some()));

            socket.send(|out| {
                if let Some((user, password)) = &auth {
                    endpoint::login(user, password).write_packed_command(out);
                }

                if self.health_check.is_cluster {
                    command(out, &[b"CLUSTER", b"INFO"]);
                    command(out, &[b"INFO", b"replication"]);
                } else {
                    command(out, &[b"PING"]);
                }
            });
        } else if !self.wanted.is_empty() || !self.unwanted.is_empty() || !self.late.is_empty() {
            let stage = |channel: &Channel| {
                subscriptions
                    .get(channel.kind, &channel.name)
                    .map(|subscription| subscription.stage)
            };

            // Keep channels that were subscribed to again meanwhile.
            self.unwanted
                .retain(|channel| stage(channel).and_then(Stage::connection) != Some(self.id));
            self.wanted
                .retain(|channel| stage(channel) == Some(Stage::Asked(self.id)));

            let is_fenced = !self.unwanted.is_empty() || !self.late.is_empty();
            socket.send(|out| {
                self.unwanted
                    .iter()
                    .for_each(|channel| command(out, &[leave(channel.kind), &channel.name]));

                if is_fenced {
                    command(out, &[leave(FENCE.kind), &FENCE.name]);
                }

                self.wanted
                    .iter()
                    .for_each(|channel| command(out, &[follow(channel.kind), &channel.name]));
            });

            self.unwanted.clear();
            let asked = mem::take(&mut self.wanted);
            let late = mem::take(&mut self.late);

            if is_fenced || !asked.is_empty() {
                self.pending = PendingReplies::Change {
                    is_fenced,
                    asked,
                    answered: 0,
                    late,
                };

                self.is_new = false;
            }
        }

        self.due = now + self.health_check.patience;
    }

    /// Notes that data has arrived.
    pub(super) fn frames(&mut self, now: Instant) {
        self.due = now + self.health_check.patience;
        if !self.health_check.is_cluster {
            self.beat = now + self.health_check.quiet;
        }
    }

    /// The time of the next action if no data arrives.
    pub(super) fn wake(&self) -> Instant {
        if self.is_asked() { self.due } else { self.beat }
    }

    /// Whether the server has exceeded its time for an answer.
    pub(super) fn is_late(&self, now: Instant) -> bool {
        self.is_asked() && now >= self.due
    }

    fn is_asked(&self) -> bool {
        !matches!(self.pending, PendingReplies::Nothing)
    }
}

impl HealthCheck {
    /// The intervals for a request time-out.
    pub(super) fn new(timeout: Duration, is_cluster: bool) -> Self {
        let patience = timeout.max(MUTE);
        Self {
            is_cluster,
            quiet: if is_cluster { ROUND } else { QUIET }.min(patience),
            patience,
        }
    }
}

/// A pattern that is never subscribed to. The answer to its unsubscription shows that all earlier requests
/// are answered.
pub(super) const FENCE: Channel = Channel {
    kind: ChannelKind::Pattern,
    name: bytes::Bytes::new(),
};

/// Whether the node reports that it is a replica.
pub(super) fn is_replica(answer: &[u8]) -> bool {
    answer.windows(10).any(|part| part == b"role:slave")
}

/// Whether the node reports that the cluster is down: slots have no master, or the node has lost the others.
pub(super) fn is_down(answer: &[u8]) -> bool {
    answer.windows(18).any(|part| part == b"cluster_state:fail")
}

fn follow(kind: ChannelKind) -> &'static [u8] {
    match kind {
        ChannelKind::Named => b"SUBSCRIBE",
        ChannelKind::Pattern => b"PSUBSCRIBE",
        ChannelKind::Sharded => b"SSUBSCRIBE",
    }
}

fn leave(kind: ChannelKind) -> &'static [u8] {
    match kind {
        ChannelKind::Named => b"UNSUBSCRIBE",
        ChannelKind::Pattern => b"PUNSUBSCRIBE",
        ChannelKind::Sharded => b"SUNSUBSCRIBE",
    }
}
