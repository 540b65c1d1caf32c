//! The requests on one pub/sub connection to a Redis server.
//!
//! Only one exchange is in flight at a time, so that each reply can be matched: a health check, or a change
//! of subscriptions. A change may contain the [`FENCE`], a dummy request whose reply proves that the server
//! has processed all earlier ones.

use std::{mem, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    super::{
        endpoint::{self, Address, Settings},
        packed::write_command,
    },
    Channel, ChannelKind,
    socket::BufferedSocket,
    subscriptions::{ActivationWaiter, ConnectionId, Stage, Subscriptions},
};

/// A health check is sent after this time of silence, or after the request timeout if that is shorter.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node of a cluster is checked for its role and the state of the cluster.
const CLUSTER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often the owner of the slots is checked while the cluster is down.
pub(super) const OWNER_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest silence after which a connection is closed, as on all other connections.
const MIN_SILENCE: Duration = Duration::from_millis(250);

/// The connection to one server, or an attempt to connect.
pub(super) struct NodeConnection {
    pub(super) id: ConnectionId,
    pub(super) address: Address,
    /// `None` while it connects.
    pub(super) socket: Option<BufferedSocket>,
    /// When the connection was established.
    pub(super) connected_at: Instant,
    /// Whether no change of subscriptions has been sent on it yet. Until then, a node that reports a broken
    /// cluster may be given up for another.
    pub(super) is_new: bool,
    /// Since when the node reports that its cluster is down.
    pub(super) down_since: Option<Instant>,
    /// Changes that were not sent yet.
    pub(super) to_subscribe: Vec<Channel>,
    pub(super) to_unsubscribe: Vec<Channel>,
    /// Callers that subscribed to a channel which was live already. They wait for the next fence, so that
    /// earlier messages reach the user first.
    pub(super) fence_waiters: Vec<Arc<ActivationWaiter>>,
    pub(super) pending: PendingReplies,
    pub(super) health_check: HealthCheck,
    /// How often the login had changed when the connection logged in. If the settings have another count, the
    /// connection logs in again.
    login_version: u64,
    /// The time of the next health check.
    pub(super) next_check_at: Instant,
    /// When the connection is closed for silence, if replies are outstanding.
    reply_deadline: Instant,
}

/// The outstanding replies.
pub(super) enum PendingReplies {
    Nothing,
    /// A health check.
    HealthCheck {
        missing_replies: usize,
    },
    /// A change of subscriptions.
    Change {
        /// Whether the reply to the fence is outstanding. The fence follows the unsubscriptions. A node may
        /// refuse some of those without saying which, so their replies are not counted.
        awaits_fence: bool,
        /// Requested channels, with one reply each, in this order.
        requested: Vec<Channel>,
        /// How many of `requested` the server has confirmed or refused so far.
        reply_count: usize,
        /// Callers that wait for the fence.
        fence_waiters: Vec<Arc<ActivationWaiter>>,
    },
}

/// How often health checks are sent, and how long a reply may take.
#[derive(Clone, Copy)]
pub(super) struct HealthCheck {
    is_cluster: bool,
    interval: Duration,
    reply_timeout: Duration,
}

impl NodeConnection {
    pub(super) fn new(
        id: ConnectionId,
        address: Address,
        health_check: HealthCheck,
        login_version: u64,
        now: Instant,
    ) -> Self {
        Self {
            id,
            address,
            socket: None,
            connected_at: now,
            is_new: true,
            down_since: None,
            to_subscribe: Vec::new(),
            to_unsubscribe: Vec::new(),
            fence_waiters: Vec::new(),
            pending: PendingReplies::Nothing,
            health_check,
            login_version,
            next_check_at: now + health_check.interval,
            reply_deadline: now,
        }
    }

    pub(super) fn set_connected(&mut self, socket: BufferedSocket, now: Instant) {
        self.socket = Some(socket);
        self.connected_at = now;

        // A node of a cluster gets a health check before any subscription, because it may be a replica.
        self.next_check_at = if self.health_check.is_cluster {
            now
        } else {
            now + self.health_check.interval
        };
    }

    /// Takes all callers that wait for the fence, whether it was sent or not.
    pub(super) fn take_fence_waiters(&mut self) -> Vec<Arc<ActivationWaiter>> {
        let mut fence_waiters = mem::take(&mut self.fence_waiters);
        if let PendingReplies::Change {
            fence_waiters: sent, ..
        } = &mut self.pending
        {
            fence_waiters.append(sent);
        }
        fence_waiters
    }

    /// Sends the next requests, if no replies are outstanding.
    pub(super) fn send_next_requests(
        &mut self,
        subscriptions: &Subscriptions,
        settings: &Settings,
        now: Instant,
    ) {
        if self.socket.is_none() || self.awaits_replies() {
            return;
        }

        let login_version = settings.login_version();
        let has_new_login = login_version != self.login_version;

        if now >= self.next_check_at || has_new_login {
            self.next_check_at = now + self.health_check.interval;
            self.login_version = login_version;

            // A refusal of the new login is ignored here: `Redis::renew_login` reports it.
            let new_login = if has_new_login { settings.login() } else { None };
            self.send_health_check(new_login.as_ref());
        } else if self.has_queued_changes() {
            self.drop_outdated_changes(subscriptions);
            self.send_changes();
        }

        self.reply_deadline = now + self.health_check.reply_timeout;
    }

    /// Sends a health check, after `AUTH` if there is a new login.
    fn send_health_check(&mut self, new_login: Option<&(String, String)>) {
        let Some(socket) = &mut self.socket else { return };

        // One reply for each command below.
        let checks = if self.health_check.is_cluster { 2 } else { 1 };
        self.pending = PendingReplies::HealthCheck {
            missing_replies: checks + usize::from(new_login.is_some()),
        };

        socket.send(|out| {
            if let Some((user, password)) = new_login {
                endpoint::auth_command(user, password).write_packed_command(out);
            }
            if self.health_check.is_cluster {
                write_command(out, &[b"CLUSTER", b"INFO"]);
                write_command(out, &[b"INFO", b"replication"]);
            } else {
                write_command(out, &[b"PING"]);
            }
        });
    }

    /// Forgets queued changes that the user has reversed meanwhile. An unsubscription is dropped if its
    /// channel is assigned to this connection again. A subscription is dropped unless it is still requested
    /// here.
    fn drop_outdated_changes(&mut self, subscriptions: &Subscriptions) {
        self.to_unsubscribe
            .retain(|channel| subscriptions.stage(channel).and_then(Stage::connection) != Some(self.id));
        self.to_subscribe
            .retain(|channel| subscriptions.stage(channel) == Some(Stage::Requested(self.id)));
    }

    /// Sends the unsubscriptions, then the fence if anything waits for it, then the subscriptions.
    fn send_changes(&mut self) {
        let awaits_fence = self.needs_fence();
        let Some(socket) = &mut self.socket else { return };

        socket.send(|out| {
            for channel in &self.to_unsubscribe {
                write_command(out, &[unsubscribe_command(channel.kind), &channel.name]);
            }
            if awaits_fence {
                write_command(out, &[unsubscribe_command(FENCE.kind), &FENCE.name]);
            }
            for channel in &self.to_subscribe {
                write_command(out, &[subscribe_command(channel.kind), &channel.name]);
            }
        });
        self.to_unsubscribe.clear();

        if awaits_fence || !self.to_subscribe.is_empty() {
            self.pending = PendingReplies::Change {
                awaits_fence,
                requested: mem::take(&mut self.to_subscribe),
                reply_count: 0,
                fence_waiters: mem::take(&mut self.fence_waiters),
            };
            self.is_new = false;
        }
    }

    /// Notes that data has arrived.
    pub(super) fn record_activity(&mut self, now: Instant) {
        self.reply_deadline = now + self.health_check.reply_timeout;
        // Any data proves that a single server is alive. A node of a cluster is still asked for its role.
        if !self.health_check.is_cluster {
            self.next_check_at = now + self.health_check.interval;
        }
    }

    /// The time of the next action if no data arrives.
    pub(super) fn next_deadline(&self) -> Instant {
        if self.awaits_replies() {
            self.reply_deadline
        } else {
            self.next_check_at
        }
    }

    /// Whether the server has exceeded its time for a reply.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.awaits_replies() && now >= self.reply_deadline
    }

    fn has_queued_changes(&self) -> bool {
        !self.to_subscribe.is_empty() || self.needs_fence()
    }

    fn needs_fence(&self) -> bool {
        !self.to_unsubscribe.is_empty() || !self.fence_waiters.is_empty()
    }

    fn awaits_replies(&self) -> bool {
        !matches!(self.pending, PendingReplies::Nothing)
    }
}

impl HealthCheck {
    /// The intervals for a request timeout.
    pub(super) fn new(timeout: Duration, is_cluster: bool) -> Self {
        let reply_timeout = timeout.max(MIN_SILENCE);
        let interval = if is_cluster {
            CLUSTER_CHECK_INTERVAL
        } else {
            IDLE_CHECK_INTERVAL
        };

        Self {
            is_cluster,
            interval: interval.min(reply_timeout),
            reply_timeout,
        }
    }
}

/// A pattern that is never subscribed to. The reply to its unsubscription shows that the server has replied
/// to all earlier requests.
pub(super) const FENCE: Channel = Channel {
    kind: ChannelKind::Pattern,
    name: bytes::Bytes::new(),
};

fn subscribe_command(kind: ChannelKind) -> &'static [u8] {
    match kind {
        ChannelKind::Named => b"SUBSCRIBE",
        ChannelKind::Pattern => b"PSUBSCRIBE",
        ChannelKind::Sharded => b"SSUBSCRIBE",
    }
}

fn unsubscribe_command(kind: ChannelKind) -> &'static [u8] {
    match kind {
        ChannelKind::Named => b"UNSUBSCRIBE",
        ChannelKind::Pattern => b"PUNSUBSCRIBE",
        ChannelKind::Sharded => b"SUNSUBSCRIBE",
    }
}
