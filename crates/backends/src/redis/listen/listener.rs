//! The task that reads from all servers.

use std::{future::poll_fn, mem, sync::Arc, task::Poll, time::Duration};

use redis::{RedisError, Value};
use tokio::{
    select,
    task::JoinSet,
    time::{Instant, sleep_until},
};

use super::{
    super::{
        cluster::refusal,
        endpoint::{Address, Settings},
        error::Failure,
        node::{BACKOFF, LONGEST_PAUSE},
    },
    Channel, ChannelSink, Command, CommandReceiver, OP,
    node_connection::{FENCE, HealthCheck, NodeConnection, OWNER_CHECK, PendingReplies, is_down, is_replica},
    router::ChannelRouter,
    socket::BufferedSocket,
    subscriptions::{ActivationWaiter, Stage, Subscriptions},
    wire::Frame,
};
use crate::Backoff;

/// How many redirects in a row a channel follows.
const HOPS: usize = 5;
/// A cluster elects a new master by itself, so the pauses can be short.
const ON_CLUSTER: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(200));
/// The task wakes up after this time at the latest.
const IDLE: Duration = Duration::from_secs(60);

pub(super) struct Listener {
    sink: Box<dyn ChannelSink>,
    settings: Arc<Settings>,
    backend: &'static str,
    router: ChannelRouter,
    subscriptions: Subscriptions,
    connections: Vec<NodeConnection>,
    /// Total number of connections so far.
    count: u64,
    /// The next connection to read from.
    turn: usize,
    /// A reusable buffer for messages.
    frames: Vec<Frame>,
    opening: JoinSet<(u64, Result<BufferedSocket, Failure>)>,
    /// Channels without a connection, and the time of the next attempt.
    unserved: Vec<Channel>,
    retry: Option<Instant>,
    backoff: Backoff,
}

impl Listener {
    pub(super) fn new(
        sink: Box<dyn ChannelSink>,
        settings: Arc<Settings>,
        router: ChannelRouter,
        backend: &'static str,
    ) -> Self {
        let backoff = backoff(&router);
        Self {
            sink,
            settings,
            backend,
            router,
            subscriptions: Subscriptions::default(),
            connections: Vec::new(),
            count: 0,
            turn: 0,
            frames: Vec::new(),
            opening: JoinSet::new(),
            unserved: Vec::new(),
            retry: None,
            backoff,
        }
    }

    pub(super) async fn run(mut self, commands: CommandReceiver) {
        loop {
            for command in commands.take() {
                match command {
                    Command::Follow(channels, answer) => {
                        let waiter = answer.map(|answer| ActivationWaiter::new(channels.len(), answer));
                        channels
                            .into_iter()
                            .for_each(|channel| self.subscribe(channel, waiter.as_ref()));
                    }
                    Command::Leave(channels) => channels.iter().for_each(|channel| self.unsubscribe(channel)),
                }
            }

            let wake = self.run_due(Instant::now());
            let connections = &mut self.connections;
            let turn = self.turn;

            let read = poll_fn(|context| {
                for n in (turn..connections.len()).chain(0..turn.min(connections.len())) {
                    if let Some(socket) = &mut connections[n].socket
                        && let Poll::Ready(read) = socket.poll(context)
                    {
                        return Poll::Ready((n, read));
                    }
                }

                Poll::Pending
            });

            select! {
                biased;
                Some(opened) = self.opening.join_next() => if let Ok((id, socket)) = opened {
                    self.handle_opened(id, socket);
                },
                (n, read) = read => {
                    self.turn = n + 1;
                    if let Err(failure) = read.and_then(|()| self.listen(n)) {
                        self.close_connection(n, &failure);
                    }
                }
                () = commands.filled() => {}
                // Checked only if there was nothing to read, because this task may have been late itself.
                () = sleep_until(wake) => self.expire(Instant::now()),
            }
        }
    }

    fn subscribe(&mut self, (channel, number): (Channel, u64), waiter: Option<&Arc<ActivationWaiter>>) {
        let subscription = self.subscriptions.add(channel.clone(), number);
        match (subscription.stage, waiter) {
            (Stage::Live(id), Some(waiter)) => {
                let connection = self.connections.iter_mut().find(|connection| connection.id == id);
                return connection.map_or_else(
                    || waiter.arrived(),
                    |connection| connection.late.push(Arc::clone(waiter)),
                );
            }
            (_, Some(waiter)) => subscription.waiters.push(Arc::clone(waiter)),
            (_, None) => {}
        }

        if subscription.stage == Stage::Nowhere {
            self.assign(channel);
        }
    }

    fn unsubscribe(&mut self, channel: &Channel) {
        let connection = self
            .subscriptions
            .remove(channel)
            .and_then(|subscription| subscription.stage.connection());

        if let Some(connection) = self
            .connections
            .iter_mut()
            .find(|known| Some(known.id) == connection)
        {
            connection.unwanted.push(channel.clone());
        }
    }

    /// Assigns a channel to the connection of its server.
    fn assign(&mut self, channel: Channel) {
        match self.router.of(&channel) {
            Some(address) => self.assign_to(channel, address),
            None => self.retry_later(
                vec![channel],
                &Failure::down("no node is known to serve the slot"),
            ),
        }
    }

    fn assign_to(&mut self, channel: Channel, address: Address) {
        let Some(subscription) = self.subscriptions.get_mut(&channel) else {
            return;
        };

        let known = self
            .connections
            .iter()
            .position(|connection| connection.address == address);

        let n = known.unwrap_or_else(|| {
            self.count += 1;
            let id = self.count;
            let settings = Arc::clone(&self.settings);
            let to = address.clone();
            let logins = settings.logins();

            self.opening
                .spawn(async move { (id, BufferedSocket::open(&settings, &to).await) });
            let health_check = HealthCheck::new(self.settings.request_timeout, self.router.is_cluster());

            self.connections.push(NodeConnection::new(
                id,
                address,
                health_check,
                logins,
                Instant::now(),
            ));

            self.connections.len() - 1
        });

        subscription.stage = Stage::Asked(self.connections[n].id);
        self.connections[n].wanted.push(channel);
    }

    fn handle_opened(&mut self, id: u64, socket: Result<BufferedSocket, Failure>) {
        let Some(n) = self.connections.iter().position(|connection| connection.id == id) else {
            return;
        };

        match socket {
            Ok(socket) => self.connections[n].connected(socket, Instant::now()),
            Err(failure) => self.close_connection(n, &failure),
        }
    }

    /// Runs the actions that are due, and returns the time of the next one.
    fn run_due(&mut self, now: Instant) -> Instant {
        if self.retry.is_some_and(|retry| now >= retry) {
            self.retry = None;
            let unserved = mem::take(&mut self.unserved);
            unserved.into_iter().for_each(|channel| {
                match self.subscriptions.get(channel.kind, &channel.name) {
                    Some(subscription) if subscription.stage == Stage::Nowhere => self.assign(channel),
                    _ => {}
                }
            });
        }

        // A connection without channels is closed when its next health check is due.
        self.connections
            .retain(|connection| now < connection.beat || self.subscriptions.are_on(connection.id));
        self.connections
            .iter_mut()
            .for_each(|connection| connection.run_due(&self.subscriptions, &self.settings, now));

        let wakes = self
            .connections
            .iter()
            .map(NodeConnection::wake)
            .chain(self.retry);
        wakes.min().unwrap_or(now + IDLE)
    }

    /// Closes connections to silent servers, and ends attempts to connect that have become pointless.
    fn expire(&mut self, now: Instant) {
        for n in (0..self.connections.len()).rev() {
            let connection = &mut self.connections[n];
            if connection.socket.is_some() {
                if connection.is_late(now) {
                    self.close_connection(n, &Failure::late());
                }
            } else if now >= connection.beat {
                // A replica may have been promoted while its master does not answer.
                if let Err(failure) = self.check_owner(n) {
                    self.close_connection(n, &failure);
                }
            }
        }
    }

    /// Fails if another master is known to serve the slots of a connection, and refreshes the slot map.
    /// Without a cluster, or if only some slots have no master, the connection is kept.
    fn check_owner(&mut self, n: usize) -> Result<(), Failure> {
        let connection = &mut self.connections[n];
        connection.beat = Instant::now() + OWNER_CHECK;
        let owner = self
            .subscriptions
            .sharded_on(connection.id)
            .and_then(|channel| self.router.of(&channel));

        if owner.is_some_and(|owner| owner != connection.address) {
            return Err(Failure::down("the slot has another master"));
        }

        if connection.socket.is_some() && connection.is_new && self.router.is_home(&connection.address) {
            // Messages that are published on other nodes do not arrive at this one.
            return Err(Failure::down("the node disagrees with its cluster"));
        }

        self.router.look_again();
        Ok(())
    }

    /// Processes the data of a connection.
    fn listen(&mut self, n: usize) -> Result<(), Failure> {
        let connection = &mut self.connections[n];
        let id = connection.id;
        let mut frames = mem::take(&mut self.frames);
        let mut gone = Vec::new();
        connection.frames(Instant::now());

        let Some(socket) = &mut connection.socket else {
            return Ok(());
        };

        let bytes = socket.take(&mut frames)?;
        for parse in frames.drain(..) {
            if !matches!(parse, Frame::Unsubscribed(..)) && !gone.is_empty() {
                self.handle_moved(n, mem::take(&mut gone));
            }

            match parse {
                Frame::Message {
                    kind,
                    name,
                    channel,
                    payload,
                } => {
                    if let Some(subscription) = self.subscriptions.get(kind, &bytes[name])
                        && subscription.stage == Stage::Live(id)
                    {
                        self.sink
                            .message(subscription.number, &bytes[channel], bytes.slice(payload));
                    }
                }
                Frame::Subscribed(..) => self.handle_answer(n, None),
                Frame::Unsubscribed(kind, name) => {
                    let channel = Channel {
                        kind,
                        name: bytes.slice(name),
                    };

                    if channel == FENCE {
                        self.handle_fence(n);
                    } else if let Some(subscription) = self.subscriptions.get(kind, &channel.name)
                        && [Stage::Live(id), Stage::Confirmed(id)].contains(&subscription.stage)
                    {
                        gone.push(channel);
                    }
                }
                Frame::Reply(reply) => match &mut self.connections[n].pending {
                    PendingReplies::Beat(left) => {
                        *left -= 1;
                        if *left == 0 {
                            self.connections[n].pending = PendingReplies::Nothing;
                        }

                        if is_replica(&bytes[reply.clone()]) {
                            return Err(Failure::down("the node is a replica"));
                        }

                        if is_down(&bytes[reply]) {
                            self.check_owner(n)?;
                        }
                    }
                    PendingReplies::Change { is_fenced: false, .. } => {
                        self.handle_answer(n, Some(&bytes[reply]));
                    }
                    PendingReplies::Change { .. } | PendingReplies::Nothing => {}
                },
            }
        }

        self.frames = frames;
        self.handle_moved(n, gone);
        Ok(())
    }

    /// Handles the confirmation or refusal of the next requested subscription.
    fn handle_answer(&mut self, n: usize, refused: Option<&[u8]>) {
        let connection = &mut self.connections[n];
        let PendingReplies::Change { asked, answered, .. } = &mut connection.pending else {
            return;
        };

        let Some(channel) = asked.get(*answered).cloned() else {
            return;
        };

        *answered += 1;
        let id = connection.id;

        if let Some(subscription) = self.subscriptions.get_mut(&channel)
            && subscription.stage == Stage::Asked(id)
        {
            match refused {
                None => subscription.stage = Stage::Confirmed(id),
                Some(reply) => self.handle_refusal(n, channel, reply),
            }
        }

        self.settle(n);
    }

    fn handle_fence(&mut self, n: usize) {
        if let PendingReplies::Change { is_fenced, late, .. } = &mut self.connections[n].pending {
            *is_fenced = false;
            late.drain(..).for_each(|waiter| waiter.arrived());
        }
        self.settle(n);
    }

    /// Activates the requested channels once all of them are answered.
    fn settle(&mut self, n: usize) {
        let connection = &mut self.connections[n];
        let PendingReplies::Change {
            is_fenced: false,
            asked,
            answered,
            ..
        } = &mut connection.pending
        else {
            return;
        };

        if *answered < asked.len() {
            return;
        }

        let asked = mem::take(asked);
        let id = connection.id;
        connection.pending = PendingReplies::Nothing;

        let mut numbers = Vec::with_capacity(asked.len());
        let mut waiters = Vec::new();
        for channel in &asked {
            if let Some(subscription) = self.subscriptions.get_mut(channel)
                && subscription.stage == Stage::Confirmed(id)
            {
                subscription.stage = Stage::Live(id);
                subscription.hops = 0;
                numbers.push(subscription.number);
                waiters.append(&mut subscription.waiters);
            }
        }

        if !numbers.is_empty() {
            self.sink.linked(&numbers);
        }
        waiters.iter().for_each(|waiter| waiter.arrived());
    }

    fn handle_refusal(&mut self, n: usize, channel: Channel, reply: &[u8]) {
        let Ok(answer @ Value::ServerError(_)) = redis::parse_redis_value(reply) else {
            return;
        };

        let refusal = refusal(&answer);
        let next =
            refusal.and_then(|refusal| self.router.after(refusal, &channel, &self.connections[n].address));

        if let Some(subscription) = self.subscriptions.get_mut(&channel)
            && let Some(next) = next
            && subscription.hops < HOPS
        {
            subscription.hops += 1;
            return self.assign_to(channel, next);
        }

        if let Value::ServerError(error) = answer {
            self.retry_later(vec![channel], &Failure::answer(&RedisError::from(error)));
        }
    }

    /// Handles channels that the server has unsubscribed because their slots moved.
    fn handle_moved(&mut self, n: usize, channels: Vec<Channel>) {
        if channels.is_empty() {
            return;
        }

        // The server may no longer be a master. Check that first.
        self.connections[n].beat = Instant::now();
        self.router.look_again();
        self.report_lost(&channels, None);

        // Subscribe at the same server: its redirect names the new one.
        let address = self.connections[n].address.clone();
        channels
            .into_iter()
            .for_each(|channel| self.assign_to(channel, address.clone()));
    }

    /// Handles the end of a connection.
    fn close_connection(&mut self, n: usize, failure: &Failure) {
        let mut connection = self.connections.swap_remove(n);
        let error = || failure.clone().at(self.backend, OP).of_read();
        connection
            .take_late()
            .iter()
            .for_each(|waiter| waiter.end(Err(error())));
        self.router.left(&connection.address);

        // Avoids a tight loop with a server that closes every connection soon.
        if connection.socket.is_some() && connection.since.elapsed() > LONGEST_PAUSE {
            self.backoff = backoff(&self.router);
            self.retry = Some(Instant::now());
        }
        self.retry_later(self.subscriptions.on(connection.id), failure);
    }

    /// Marks channels as having no server, and retries them after a pause.
    fn retry_later(&mut self, mut channels: Vec<Channel>, failure: &Failure) {
        if channels.is_empty() {
            return;
        }

        self.report_lost(&channels, Some(failure));
        self.unserved.append(&mut channels);

        if self.retry.is_none() {
            self.retry = Some(Instant::now() + self.backoff.pause());
        }
    }

    /// Reports interrupted channels to the sink. Without a failure, they are only moving, and callers
    /// continue to wait for them.
    fn report_lost(&mut self, channels: &[Channel], failure: Option<&Failure>) {
        let backend = self.backend;
        let error = || failure.map(|failure| failure.clone().at(backend, OP).of_read());

        let mut numbers = Vec::with_capacity(channels.len());
        for channel in channels {
            if let Some(subscription) = self.subscriptions.get_mut(channel) {
                subscription.stage = Stage::Nowhere;
                numbers.push(subscription.number);

                if failure.is_some() {
                    subscription
                        .waiters
                        .drain(..)
                        .for_each(|waiter| waiter.end(error().map_or(Ok(()), Err)));
                }
            }
        }

        self.sink.lost(&numbers, error());
    }
}

fn backoff(router: &ChannelRouter) -> Backoff {
    if router.is_cluster() { ON_CLUSTER } else { BACKOFF }
}
