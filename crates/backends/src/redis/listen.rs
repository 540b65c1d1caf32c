//! Pub/sub subscriptions that can change while messages arrive.
//!
//! [`Channels`] is a handle that queues commands for one background task (`listen/listener.rs`). That task
//! owns the connections, and passes messages to the user's [`ChannelSink`]. A subscription is *linked* while
//! every message arrives, and *lost* while some may be missing.

use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use tokio::{
    sync::{Notify, oneshot},
    task::AbortHandle,
};

use super::{Redis, connection::Server};
use crate::{Error, ErrorKind, Result};

mod listener;
mod node_connection;
mod router;
mod socket;
mod subscriptions;
pub(super) mod wire;

use listener::Listener;
use router::ChannelRouter;
pub use wire::ChannelKind;

const OP: &str = "subscribe";

/// A Redis pub/sub channel to subscribe to, or a pattern that matches channels.
///
/// ```
/// use backends::{Channel, ChannelKind};
///
/// assert_eq!(Channel::named("orders").kind, ChannelKind::Named);
/// assert_eq!(Channel::pattern("orders.*").kind, ChannelKind::Pattern);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Channel {
    /// The kind of subscription.
    pub kind: ChannelKind,
    /// The name of the channel, or the pattern.
    pub name: Bytes,
}

/// Callbacks that receive the messages and state changes of your subscriptions, in order. Pass your
/// implementation to [`Redis::channels`].
///
/// The task that reads from the servers calls these methods. They must return quickly, because a server
/// disconnects a client that stops reading.
///
/// ```
/// use backends::{ChannelSink, Error};
///
/// struct Printer;
///
/// impl ChannelSink for Printer {
///     fn message(&mut self, number: u64, _channel: &[u8], payload: bytes::Bytes) {
///         println!("subscription {number} received {payload:?}");
///     }
///
///     fn lost(&mut self, numbers: &[u64], cause: Option<Error>) {
///         println!("subscriptions {numbers:?} may miss messages: {cause:?}");
///     }
///
///     fn linked(&mut self, numbers: &[u64]) {
///         println!("subscriptions {numbers:?} are active");
///     }
/// }
/// ```
pub trait ChannelSink: Send + 'static {
    /// Called for each message. `number` is the id that you gave the subscription in [`Channels::subscribe`].
    /// The payload is a slice of a buffer of 32 KiB or more, which stays allocated for as long as you keep the
    /// payload.
    fn message(&mut self, number: u64, channel: &[u8], payload: Bytes);

    /// Called when the subscriptions with the ids in `numbers` are interrupted, and may miss messages until
    /// [`linked`](Self::linked) is called. `cause` is the error, or `None` if the channels' cluster slots have
    /// moved to another master. This may be called again for the same subscriptions with a different cause.
    fn lost(&mut self, numbers: &[u64], cause: Option<Error>);

    /// Called when the subscriptions with the ids in `numbers` become active. They then receive every message
    /// until [`lost`](Self::lost) is called.
    fn linked(&mut self, numbers: &[u64]);
}

/// A set of Redis pub/sub subscriptions that you can change at any time. It is created by [`Redis::channels`],
/// and uses dedicated connections.
///
/// Dropping this cancels all subscriptions.
///
/// ```no_run
/// use backends::{Channel, ChannelSink, Redis};
///
/// async fn listen(redis: &Redis, sink: impl ChannelSink) -> backends::Result<backends::Channels> {
///     let channels = redis.channels(sink)?;
///     channels.subscribe(vec![(Channel::named("orders"), 1)]).await?;
///     Ok(channels)
/// }
/// ```
pub struct Channels {
    commands: Arc<CommandQueue>,
    task: AbortHandle,
    backend: &'static str,
}

struct CommandQueue {
    /// The commands that the task has not taken yet, in order. `None` once the task has ended.
    queue: Mutex<Option<Vec<Command>>>,
    command_added: Notify,
}

/// The task's end of the command queue.
struct CommandReceiver {
    commands: Arc<CommandQueue>,
}

enum Command {
    /// Channels with their numbers, and where to report that they are linked.
    Subscribe(Vec<(Channel, u64)>, Option<oneshot::Sender<Result<()>>>),
    Unsubscribe(Vec<Channel>),
}

impl Redis {
    /// Creates an empty set of subscriptions whose messages go to `sink`. It uses one dedicated connection or,
    /// on a cluster, one for each master with subscribed channels.
    ///
    /// A broken connection is restored with a backoff of up to 0.8 s (0.2 s on a cluster), and its channels are
    /// resubscribed. This happens even after errors with `Retry::Never`, such as a rejected login.
    ///
    /// A closed connection is detected immediately. If a server sends nothing for one second (or for the
    /// request timeout, if that is shorter), the client sends it a health check. The client drops the
    /// connection if the server does not reply within the request timeout or 250 ms, whichever is longer.
    ///
    /// On a cluster, a sharded channel is resubscribed on the new master when its slot moves or a replica is
    /// promoted. Channels that are not sharded are available on all nodes, and are read from one master. A
    /// master that has lost contact with its cluster is detected within half a second plus the request timeout.
    /// Messages that are lost between nodes are not reported.
    ///
    /// # Errors
    ///
    /// Returns [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close).
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime with I/O and time enabled.
    pub fn channels(&self, sink: impl ChannelSink) -> Result<Channels> {
        let connection = self.open(OP)?;
        // The task gets only a weak reference, so that it does not keep the connections of a cluster alive.
        let (settings, cluster) = match connection.server() {
            Server::Single(node) => (Arc::clone(&node.settings), None),
            Server::Cluster(cluster) => (Arc::clone(&cluster.settings), Some(Arc::downgrade(cluster))),
        };

        let router = ChannelRouter::new(super::addresses(&self.config), cluster);
        let listener = Listener::new(Box::new(sink), settings, router, self.backend());
        let commands = Arc::new(CommandQueue {
            queue: Mutex::new(Some(Vec::new())),
            command_added: Notify::new(),
        });

        let receiver = CommandReceiver {
            commands: Arc::clone(&commands),
        };
        let task = tokio::spawn(listener.run(receiver)).abort_handle();

        Ok(Channels {
            commands,
            task,
            backend: self.backend(),
        })
    }
}

impl Channels {
    /// Subscribes to channels. Returns once all subscriptions are active, and any messages that were already
    /// in transit have reached the sink.
    ///
    /// Pair each channel with a number of your choice, which identifies the subscription to the sink. If you
    /// subscribe to the same channel twice, use the same number, because there is only one subscription per
    /// channel.
    ///
    /// Failed subscriptions are retried until they succeed or [`unsubscribe`](Self::unsubscribe) is called.
    ///
    /// Cancel safe: a dropped call still subscribes.
    ///
    /// # Errors
    ///
    /// Returns an error if the first attempt to subscribe fails. The possible kinds are the same as for
    /// `Redis::connect` and for Redis commands. The attempt fails immediately if no server is listening, and
    /// after the connect timeout if no server replies. Returns [`Closed`](crate::ErrorKind::Closed) after
    /// [`close`](Self::close), or once the runtime has shut down.
    pub async fn subscribe(&self, channels: Vec<(Channel, u64)>) -> Result<()> {
        if channels.is_empty() {
            return Ok(());
        }

        let (sender, receiver) = oneshot::channel();
        self.enqueue(Command::Subscribe(channels, Some(sender)));

        // The sender is dropped without a result if the task has ended.
        receiver.await.unwrap_or_else(|_| {
            let text = "the subscriptions were closed";
            Err(Error::new(ErrorKind::Closed, self.backend, OP, text))
        })
    }

    /// Subscribes without waiting for the result.
    pub(super) fn subscribe_in_background(&self, channels: Vec<(Channel, u64)>) {
        self.enqueue(Command::Subscribe(channels, None));
    }

    /// Unsubscribes from channels. Messages in transit may still arrive.
    pub fn unsubscribe(&self, channels: Vec<Channel>) {
        self.enqueue(Command::Unsubscribe(channels));
    }

    /// Cancels all subscriptions, closes the connections and drops the sink.
    pub fn close(&self) {
        self.task.abort();
    }

    /// Passes a command to the task. If that has ended, the command is dropped, and its caller gets `Closed`.
    fn enqueue(&self, command: Command) {
        if let Some(queue) = &mut *self.commands.queue() {
            queue.push(command);
        }
        self.commands.command_added.notify_one();
    }
}

impl CommandQueue {
    fn queue(&self) -> MutexGuard<'_, Option<Vec<Command>>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CommandReceiver {
    fn take(&self) -> Vec<Command> {
        self.commands.queue().as_mut().map(mem::take).unwrap_or_default()
    }

    async fn wait_for_command(&self) {
        self.commands.command_added.notified().await;
    }
}

/// Runs when the task ends. It drops the queued commands with their senders, so that waiting calls of
/// `subscribe` return `Closed`.
impl Drop for CommandReceiver {
    fn drop(&mut self) {
        *self.commands.queue() = None;
    }
}

impl Channel {
    /// Creates a `Channel` for the channel with exactly this name (`SUBSCRIBE`).
    pub fn named(name: impl Into<Bytes>) -> Self {
        Self {
            kind: ChannelKind::Named,
            name: name.into(),
        }
    }

    /// Creates a `Channel` for all channels that match a glob pattern (`PSUBSCRIBE`).
    pub fn pattern(glob: impl Into<Bytes>) -> Self {
        Self {
            kind: ChannelKind::Pattern,
            name: glob.into(),
        }
    }

    /// Creates a `Channel` for the sharded channel with this name (`SSUBSCRIBE`).
    pub fn sharded(name: impl Into<Bytes>) -> Self {
        Self {
            kind: ChannelKind::Sharded,
            name: name.into(),
        }
    }
}

impl Drop for Channels {
    fn drop(&mut self) {
        self.close();
    }
}

crate::impl_debug!(Channels { backend });
