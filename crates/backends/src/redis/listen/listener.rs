//! The background task of [`Channels`](super::Channels): keeps the subscriptions alive, and passes their
//! messages to the sink.
//!
//! A subscription goes through the stages `Unassigned` (it has no connection), `Requested`, `Confirmed` (the
//! server has confirmed it, but not yet all that were sent with it) and `Live`. It starts again when its
//! connection breaks, or when a cluster moves its channel to another node.
//!
//! The *sink* knows each subscription by a number. `linked` tells it that every message of a subscription
//! arrives from now on, and `lost` that messages may be missing.
//!
//! A change of subscriptions is sent in this order: the unsubscriptions, a *fence* if one is needed, and the
//! subscriptions. The fence unsubscribes from [`FENCE`], a pattern that is never subscribed to. Its reply
//! proves that the server has processed all earlier requests.

use std::{
    future::poll_fn,
    mem,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use redis::{RedisError, Value};
use tokio::{
    select,
    task::JoinSet,
    time::{Instant, sleep_until},
};

use super::{
    super::{
        cluster::Refusal,
        endpoint::{Address, Settings},
        error::Failure,
        node::{BACKOFF, MAX_RECONNECT_PAUSE},
        topology::{reports_cluster_down, reports_cluster_up, reports_replica},
    },
    Channel, ChannelSink, Command, CommandReceiver, OP,
    node_connection::{FENCE, HealthCheck, NodeConnection, OWNER_CHECK_INTERVAL, PendingReplies},
    router::ChannelRouter,
    socket::BufferedSocket,
    subscriptions::{ActivationWaiter, ConnectionId, Stage, Subscriptions},
    wire::Frame,
};
use crate::{__private::Pauses, Error};

/// How many redirects in a row a channel follows.
const MAX_REDIRECTS: usize = 5;
/// The pauses before unserved channels are retried on a cluster. It elects a new master by itself, so they
/// can be short.
const CLUSTER_BACKOFF: Pauses = Pauses::new(Duration::from_millis(50), Duration::from_millis(200));
/// How long the home node may report a broken cluster before other nodes are believed. In a failover all nodes
/// report that for a moment, and messages still arrive.
const MAX_DISAGREEMENT: Duration = Duration::from_secs(2);
/// How long the task sleeps if nothing is scheduled.
const MAX_SLEEP: Duration = Duration::from_mins(1);

pub(super) struct Listener {
    sink: Box<dyn ChannelSink>,
    settings: Arc<Settings>,
    backend: &'static str,
    router: ChannelRouter,
    subscriptions: Subscriptions,
    /// `index` always means a position in this list. It changes when a connection is closed; an id does not.
    connections: Vec<NodeConnection>,
    /// The id of the newest connection.
    last_id: ConnectionId,
    /// The index of the connection that is polled first in the next round. It may be past the end.
    next_to_read: usize,
    /// A reusable buffer for messages.
    frames: Vec<Frame>,
    /// The running attempts to connect. Each returns the id of its entry in `connections`.
    connect_attempts: JoinSet<(ConnectionId, Result<BufferedSocket, Failure>)>,
    /// Channels without a connection.
    unserved: Vec<Channel>,
    /// When the channels in `unserved` are assigned again.
    retry_at: Option<Instant>,
    backoff: Pauses,
}

impl Listener {
    pub(super) fn new(
        sink: Box<dyn ChannelSink>,
        settings: Arc<Settings>,
        router: ChannelRouter,
        backend: &'static str,
    ) -> Self {
        let backoff = initial_backoff(&router);
        Self {
            sink,
            settings,
            backend,
            router,
            subscriptions: Subscriptions::default(),
            connections: Vec::new(),
            last_id: 0,
            next_to_read: 0,
            frames: Vec::new(),
            connect_attempts: JoinSet::new(),
            unserved: Vec::new(),
            retry_at: None,
            backoff,
        }
    }

    /// Runs until the task is aborted. Each round applies the queued commands, sends the requests that are
    /// due, and then waits for one event.
    pub(super) async fn run(mut self, commands: CommandReceiver) {
        loop {
            for command in commands.take() {
                self.handle_command(command);
            }

            let wake_at = self.run_scheduled_work(Instant::now());
            let next_read = poll_fn(|context| poll_any(&mut self.connections, self.next_to_read, context));

            select! {
                biased;
                // Joining fails only if the attempt has panicked or was cancelled.
                Some(opened) = self.connect_attempts.join_next() => if let Ok((id, socket)) = opened {
                    self.handle_opened(id, socket);
                },
                (index, result) = next_read => self.handle_read(index, result),
                () = commands.wait_for_command() => {}
                // Timeouts come last. If this task was late itself, the replies may be waiting to be read.
                () = sleep_until(wake_at) => self.handle_timeouts(Instant::now()),
            }
        }
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Subscribe(channels, sender) => {
                let waiter = sender.map(|sender| ActivationWaiter::new(channels.len(), sender));
                for (channel, number) in channels {
                    self.subscribe(channel, number, waiter.as_ref());
                }
            }
            Command::Unsubscribe(channels) => {
                for channel in &channels {
                    self.unsubscribe(channel);
                }
            }
        }
    }

    /// Adds a subscription. `waiter` stands for a call of `Channels::subscribe`, which returns once all its
    /// channels are marked as live.
    fn subscribe(&mut self, channel: Channel, number: u64, waiter: Option<&Arc<ActivationWaiter>>) {
        let subscription = self.subscriptions.add(channel.clone(), number);

        if let Some(waiter) = waiter {
            if let Stage::Live(id) = subscription.stage {
                // The caller only waits for a fence, so that messages from before its call reach the sink
                // first.
                match self.index_of(id) {
                    Some(index) => self.connections[index].fence_waiters.push(Arc::clone(waiter)),
                    None => waiter.mark_channel_live(),
                }
                return;
            }
            subscription.waiters.push(Arc::clone(waiter));
        }

        if subscription.stage == Stage::Unassigned {
            self.assign(channel);
        }
    }

    fn unsubscribe(&mut self, channel: &Channel) {
        if let Some(subscription) = self.subscriptions.remove(channel)
            && let Some(id) = subscription.stage.connection()
            && let Some(index) = self.index_of(id)
        {
            self.connections[index].to_unsubscribe.push(channel.clone());
        }
    }

    fn index_of(&self, id: ConnectionId) -> Option<usize> {
        self.connections.iter().position(|connection| connection.id == id)
    }

    /// Assigns a channel to the connection of its server.
    fn assign(&mut self, channel: Channel) {
        match self.router.server_for(&channel) {
            Some(address) => self.assign_to(channel, address),
            None => self.retry_later(
                vec![channel],
                &Failure::down("no node is known to serve the slot"),
            ),
        }
    }

    /// Requests a channel from the server at `address`, and connects to it if necessary.
    fn assign_to(&mut self, channel: Channel, address: Address) {
        // The channel may have been unsubscribed meanwhile.
        if self.subscriptions.get(channel.kind, &channel.name).is_none() {
            return;
        }

        let existing = self
            .connections
            .iter()
            .position(|connection| connection.address == address);
        let index = existing.unwrap_or_else(|| self.open_connection(address));

        if let Some(subscription) = self.subscriptions.get_mut(&channel) {
            subscription.stage = Stage::Requested(self.connections[index].id);
        }
        self.connections[index].to_subscribe.push(channel);
    }

    /// Begins to connect in the background, and returns the index of the new connection.
    fn open_connection(&mut self, address: Address) -> usize {
        self.last_id += 1;
        let id = self.last_id;
        let login_version = self.settings.login_version();

        let settings = Arc::clone(&self.settings);
        let target = address.clone();
        self.connect_attempts
            .spawn(async move { (id, BufferedSocket::open(&settings, &target).await) });

        let health_check = HealthCheck::new(self.settings.request_timeout, self.router.is_cluster());
        self.connections.push(NodeConnection::new(
            id,
            address,
            health_check,
            login_version,
            Instant::now(),
        ));
        self.connections.len() - 1
    }

    /// Handles the result of an attempt to connect. It is dropped if the connection was given up meanwhile.
    fn handle_opened(&mut self, id: ConnectionId, socket: Result<BufferedSocket, Failure>) {
        let Some(index) = self.index_of(id) else {
            return;
        };

        match socket {
            Ok(socket) => self.connections[index].set_connected(socket, Instant::now()),
            Err(failure) => self.close_connection(index, &failure),
        }
    }

    /// Runs the actions that are due, and returns the time of the next one.
    fn run_scheduled_work(&mut self, now: Instant) -> Instant {
        if self.retry_at.is_some_and(|retry_at| now >= retry_at) {
            self.retry_at = None;
            for channel in mem::take(&mut self.unserved) {
                if self.subscriptions.stage(&channel) == Some(Stage::Unassigned) {
                    self.assign(channel);
                }
            }
        }

        // A connection without channels is dropped, which closes it, when its next health check is due.
        self.connections.retain(|connection| {
            now < connection.next_check_at || self.subscriptions.has_any_on(connection.id)
        });
        for connection in &mut self.connections {
            connection.send_next_requests(&self.subscriptions, &self.settings, now);
        }

        let deadlines = self
            .connections
            .iter()
            .map(NodeConnection::next_deadline)
            .chain(self.retry_at);
        deadlines.min().unwrap_or(now + MAX_SLEEP)
    }

    /// Closes connections to silent servers, and ends attempts to connect that have become pointless.
    fn handle_timeouts(&mut self, now: Instant) {
        // Backwards, because closing a connection moves the last one into its place.
        for index in (0..self.connections.len()).rev() {
            let connection = &mut self.connections[index];
            if connection.socket.is_some() {
                if connection.is_overdue(now) {
                    self.close_connection(index, &Failure::timed_out());
                }
            } else if now >= connection.next_check_at {
                // The connection is still being opened. Its node may be a dead master whose replica was
                // promoted meanwhile.
                if let Err(failure) = self.check_node_is_usable(index) {
                    self.close_connection(index, &failure);
                }
            }
        }
    }

    /// Decides whether to give up a connection that is slow to connect, or whose node reports that the
    /// cluster is down. An error means that the caller has to close it. Otherwise this schedules the next
    /// check and a refresh of the slot map.
    fn check_node_is_usable(&mut self, index: usize) -> Result<(), Failure> {
        let connection = &mut self.connections[index];
        connection.next_check_at = Instant::now() + OWNER_CHECK_INTERVAL;
        let owner = self
            .subscriptions
            .any_sharded_on(connection.id)
            .and_then(|channel| self.router.server_for(&channel));

        if owner.is_some_and(|owner| owner != connection.address) {
            return Err(Failure::down("the slot has moved to another master"));
        }

        // Channels that are not sharded are all read from one node, the home node. If it reports a broken
        // cluster, messages from other nodes may not reach it. Leaving it interrupts its subscriptions, so
        // with some it is left only for a node that has the cluster.
        let is_connected_but_unused = connection.socket.is_some() && connection.is_new;
        let is_cut_off = connection
            .down_since
            .is_some_and(|since| self.router.was_cluster_up_after(since + MAX_DISAGREEMENT));
        if (is_connected_but_unused || is_cut_off) && self.router.is_home(&connection.address) {
            return Err(Failure::down(
                "the node's view of the cluster differs from that of the other nodes",
            ));
        }

        self.router.refresh_slot_map();
        Ok(())
    }

    fn handle_read(&mut self, index: usize, result: Result<(), Failure>) {
        self.next_to_read = index + 1;
        if let Err(failure) = result.and_then(|()| self.handle_frames(index)) {
            self.close_connection(index, &failure);
        }
    }

    /// Parses what a connection has read, and handles each complete message or reply in order.
    fn handle_frames(&mut self, index: usize) -> Result<(), Failure> {
        let connection = &mut self.connections[index];
        let id = connection.id;
        // The buffer is taken out, so that the loop below can call methods of `self`.
        let mut frames = mem::take(&mut self.frames);
        // Channels that the server has unsubscribed by itself. A series of them is handled together.
        let mut moved = Vec::new();
        connection.record_activity(Instant::now());

        let Some(socket) = &mut connection.socket else {
            return Ok(());
        };

        // The frames hold ranges within `bytes`.
        let bytes = socket.take_frames(&mut frames)?;
        for frame in frames.drain(..) {
            let ends_series = !matches!(frame, Frame::Unsubscribed(..));
            if ends_series && !moved.is_empty() {
                self.handle_moved(index, mem::take(&mut moved));
            }

            match frame {
                Frame::Message {
                    kind,
                    name,
                    channel,
                    payload,
                } => {
                    // The sink gets messages only after `linked`, and only from the current connection.
                    if let Some(subscription) = self.subscriptions.get(kind, &bytes[name])
                        && subscription.stage == Stage::Live(id)
                    {
                        self.sink
                            .message(subscription.number, &bytes[channel], bytes.slice(payload));
                    }
                }
                Frame::Subscribed(..) => self.handle_subscribe_reply(index, Ok(())),
                Frame::Unsubscribed(kind, name) => {
                    let channel = Channel {
                        kind,
                        name: bytes.slice(name),
                    };

                    if channel == FENCE {
                        self.handle_fence(index);
                    } else if self.is_confirmed_on(id, &channel) {
                        moved.push(channel);
                    }
                }
                Frame::Reply(reply) => self.handle_reply(index, &bytes[reply])?,
            }
        }

        self.frames = frames;
        self.handle_moved(index, moved);
        Ok(())
    }

    fn is_confirmed_on(&self, id: ConnectionId, channel: &Channel) -> bool {
        let stage = self.subscriptions.stage(channel);
        stage == Some(Stage::Confirmed(id)) || stage == Some(Stage::Live(id))
    }

    /// Handles an ordinary reply: one to a health check, or the refusal of a subscription.
    fn handle_reply(&mut self, index: usize, reply: &[u8]) -> Result<(), Failure> {
        match &mut self.connections[index].pending {
            PendingReplies::HealthCheck { missing_replies } => {
                *missing_replies -= 1;
                if *missing_replies == 0 {
                    self.connections[index].pending = PendingReplies::Nothing;
                }

                if reports_replica(reply) {
                    return Err(Failure::down("the node is a replica"));
                }
                if reports_cluster_down(reply) {
                    self.connections[index]
                        .down_since
                        .get_or_insert_with(Instant::now);
                    self.check_node_is_usable(index)?;
                } else if reports_cluster_up(reply) {
                    self.connections[index].down_since = None;
                }
            }
            // After the fence, an ordinary reply is the refusal of the next subscription.
            PendingReplies::Change {
                awaits_fence: false, ..
            } => {
                let refusal = Refusal::parse(&redis::parse_redis_value(reply).unwrap_or(Value::Nil));
                if refusal.is_some_and(|refusal| refusal.is_self_redirect(&self.connections[index].address)) {
                    return Err(Failure::down("another node has taken over the address"));
                }
                self.handle_subscribe_reply(index, Err(reply));
            }
            // Before the fence, it is the refusal of an unsubscription, which does no harm.
            PendingReplies::Change { .. } | PendingReplies::Nothing => {}
        }
        Ok(())
    }

    /// Handles the server's reply to the next requested subscription. `outcome` has the bytes of an error
    /// reply.
    fn handle_subscribe_reply(&mut self, index: usize, outcome: Result<(), &[u8]>) {
        let connection = &mut self.connections[index];
        let PendingReplies::Change {
            requested,
            reply_count,
            ..
        } = &mut connection.pending
        else {
            return;
        };

        let Some(channel) = requested.get(*reply_count).cloned() else {
            return;
        };

        *reply_count += 1;
        let id = connection.id;

        if let Some(subscription) = self.subscriptions.get_mut(&channel)
            && subscription.stage == Stage::Requested(id)
        {
            match outcome {
                Ok(()) => subscription.stage = Stage::Confirmed(id),
                Err(reply) => self.handle_refusal(index, channel, reply),
            }
        }

        self.activate_if_complete(index);
    }

    /// Handles the reply to the fence: releases the callers that wait for it. Later replies belong to the
    /// subscriptions.
    fn handle_fence(&mut self, index: usize) {
        if let PendingReplies::Change {
            awaits_fence,
            fence_waiters,
            ..
        } = &mut self.connections[index].pending
        {
            *awaits_fence = false;
            for waiter in fence_waiters.drain(..) {
                waiter.mark_channel_live();
            }
        }
        self.activate_if_complete(index);
    }

    /// Activates the requested channels once the server has replied to all of them.
    fn activate_if_complete(&mut self, index: usize) {
        let connection = &mut self.connections[index];
        let PendingReplies::Change {
            awaits_fence: false,
            requested,
            reply_count,
            ..
        } = &mut connection.pending
        else {
            return;
        };

        if *reply_count < requested.len() {
            return;
        }

        let requested = mem::take(requested);
        let id = connection.id;
        connection.pending = PendingReplies::Nothing;

        let mut numbers = Vec::with_capacity(requested.len());
        let mut waiters = Vec::new();
        for channel in &requested {
            if let Some(subscription) = self.subscriptions.get_mut(channel)
                && subscription.stage == Stage::Confirmed(id)
            {
                subscription.stage = Stage::Live(id);
                subscription.redirects = 0;
                numbers.push(subscription.number);
                waiters.append(&mut subscription.waiters);
            }
        }

        if !numbers.is_empty() {
            self.sink.linked(&numbers);
        }
        for waiter in &waiters {
            waiter.mark_channel_live();
        }
    }

    /// Follows the redirect in `reply`, or else retries the channel after a pause.
    fn handle_refusal(&mut self, index: usize, channel: Channel, reply: &[u8]) {
        let Ok(reply @ Value::ServerError(_)) = redis::parse_redis_value(reply) else {
            return;
        };

        let refused_by = &self.connections[index].address;
        let next_server = Refusal::parse(&reply)
            .and_then(|refusal| self.router.redirect_target(refusal, &channel, refused_by));

        if let Some(subscription) = self.subscriptions.get_mut(&channel)
            && let Some(next_server) = next_server
            && subscription.redirects < MAX_REDIRECTS
        {
            subscription.redirects += 1;
            return self.assign_to(channel, next_server);
        }

        if let Value::ServerError(error) = reply {
            self.retry_later(vec![channel], &Failure::from_server(&RedisError::from(error)));
        }
    }

    /// Handles channels that the server has unsubscribed because their slots moved.
    fn handle_moved(&mut self, index: usize, channels: Vec<Channel>) {
        if channels.is_empty() {
            return;
        }

        // The server may no longer be a master. A health check that is due is sent before any subscription.
        self.connections[index].next_check_at = Instant::now();
        self.router.refresh_slot_map();
        self.report_lost(&channels, None);

        // Subscribe at the same server again: it refuses with a redirect that names the new one.
        let address = self.connections[index].address.clone();
        for channel in channels {
            self.assign_to(channel, address.clone());
        }
    }

    /// Removes a connection, fails the callers that wait on it, and schedules its channels for another
    /// attempt.
    fn close_connection(&mut self, index: usize, failure: &Failure) {
        let mut connection = self.connections.swap_remove(index);
        for waiter in connection.take_fence_waiters() {
            waiter.finish(Err(to_error(failure, self.backend)));
        }
        self.router.connection_closed(&connection.address);

        // Only a connection that has lasted is restored at once: a server may close every new one.
        if connection.socket.is_some() && connection.connected_at.elapsed() > MAX_RECONNECT_PAUSE {
            self.backoff = initial_backoff(&self.router);
            self.retry_at = Some(Instant::now());
        }
        self.retry_later(self.subscriptions.channels_on(connection.id), failure);
    }

    /// Marks channels as having no server, and retries them after a pause.
    fn retry_later(&mut self, mut channels: Vec<Channel>, failure: &Failure) {
        if channels.is_empty() {
            return;
        }

        self.report_lost(&channels, Some(failure));
        self.unserved.append(&mut channels);

        // If a retry is scheduled already, these channels join it.
        if self.retry_at.is_none() {
            self.retry_at = Some(Instant::now() + self.backoff.pause());
        }
    }

    /// Reports interrupted channels to the sink. Without a failure, they are only moving, and callers
    /// continue to wait for them.
    fn report_lost(&mut self, channels: &[Channel], failure: Option<&Failure>) {
        let mut numbers = Vec::with_capacity(channels.len());
        for channel in channels {
            if let Some(subscription) = self.subscriptions.get_mut(channel) {
                subscription.stage = Stage::Unassigned;
                numbers.push(subscription.number);

                if let Some(failure) = failure {
                    for waiter in subscription.waiters.drain(..) {
                        waiter.finish(Err(to_error(failure, self.backend)));
                    }
                }
            }
        }

        let cause = failure.map(|failure| to_error(failure, self.backend));
        self.sink.lost(&numbers, cause);
    }
}

/// Polls the connections, beginning at `first` so that a busy one cannot starve the others. Returns the index
/// of one that has data or has failed.
fn poll_any(
    connections: &mut [NodeConnection],
    first: usize,
    context: &mut Context<'_>,
) -> Poll<(usize, Result<(), Failure>)> {
    let len = connections.len();
    for index in (first..len).chain(0..first.min(len)) {
        if let Some(socket) = &mut connections[index].socket
            && let Poll::Ready(read) = socket.poll(context)
        {
            return Poll::Ready((index, read));
        }
    }
    Poll::Pending
}

fn initial_backoff(router: &ChannelRouter) -> Pauses {
    if router.is_cluster() {
        CLUSTER_BACKOFF
    } else {
        BACKOFF
    }
}

fn to_error(failure: &Failure, backend: &'static str) -> Error {
    failure.clone().into_error(backend, OP).mark_idempotent()
}
