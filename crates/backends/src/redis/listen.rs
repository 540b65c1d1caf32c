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

/// A channel, or a pattern for channels.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Channel {
    /// The kind of subscription.
    pub kind: ChannelKind,
    /// The name of the channel, or the pattern.
    pub name: Bytes,
}

/// Receives the messages of channels, and changes of their subscriptions, in order.
///
/// The task that reads from the servers calls these methods. They have to return quickly: a server closes a
/// connection that is not read.
pub trait ChannelSink: Send + 'static {
    /// Receives a message for the subscription with this number. The payload is a slice of a buffer of 32 KiB
    /// or more, and keeps that buffer allocated.
    fn message(&mut self, number: u64, channel: &[u8], payload: Bytes);

    /// From now on, messages of these subscriptions may be missing. There is no error if their slots have
    /// moved to another master. May be called again with another reason.
    fn lost(&mut self, numbers: &[u64], cause: Option<Error>);

    /// From now on, every message of these subscriptions arrives.
    fn linked(&mut self, numbers: &[u64]);
}

/// Subscriptions to any number of channels, on dedicated connections: see [`Redis::channels`].
///
/// Dropping this ends all subscriptions.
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
    /// Passes the messages of channels to `sink`, on dedicated connections: one, or on a cluster one to every
    /// master with subscribed channels. There are no channels at first.
    ///
    /// A broken connection is restored with growing pauses of up to 0.8 s, on a cluster up to 0.2 s, and all
    /// its channels are subscribed to again. This also applies to errors with `Retry::Never`, such as a
    /// refused login. A closed connection is detected at once. A silent server gets a health check after a
    /// second, or after the request timeout if that is shorter, and its connection is given up after another
    /// request timeout of at least 250 ms.
    ///
    /// Sharded channels follow their slot to another master when it moves, or when a replica is promoted. A
    /// master that has lost contact with its cluster is detected within half a second plus the request
    /// timeout. The messages of other channels are available on all nodes of a cluster, and are read from
    /// one master. Messages that nodes lose between each other are not reported.
    ///
    /// # Errors
    ///
    /// [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close).
    ///
    /// # Panics
    ///
    /// Outside of a Tokio runtime with I/O and time.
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
    /// Subscribes to channels. Returns once all subscriptions are active and messages from before the call
    /// have passed. Each subscription has a number, which the sink receives. If you subscribe twice to the
    /// same channel, use the same number; there is only one subscription.
    ///
    /// Failed subscriptions are retried until they succeed or [`unsubscribe`](Self::unsubscribe) is called.
    ///
    /// Cancel safe: a dropped call still subscribes.
    ///
    /// # Errors
    ///
    /// The reason why the first attempt failed, as for `Redis::connect` and commands: at once if no server
    /// listens, and after the connect timeout if none replies. [`Closed`](crate::ErrorKind::Closed) after
    /// [`close`](Self::close), and when the runtime has ended.
    pub async fn subscribe(&self, channels: Vec<(Channel, u64)>) -> Result<()> {
        if channels.is_empty() {
            return Ok(());
        }

        let (sender, receiver) = oneshot::channel();
        self.enqueue(Command::Subscribe(channels, Some(sender)));

        // The sender is dropped without a result if the task has ended.
        receiver.await.unwrap_or_else(|_| {
            let text = "the subscriptions were ended";
            Err(Error::new(ErrorKind::Closed, self.backend, OP, text))
        })
    }

    /// Subscribes without waiting for the result.
    pub(super) fn subscribe_in_background(&self, channels: Vec<(Channel, u64)>) {
        self.enqueue(Command::Subscribe(channels, None));
    }

    /// Ends subscriptions. Messages in transit may still arrive.
    pub fn unsubscribe(&self, channels: Vec<Channel>) {
        self.enqueue(Command::Unsubscribe(channels));
    }

    /// Ends all subscriptions, closes the connections and drops the sink.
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
    /// One channel.
    pub fn named(name: impl Into<Bytes>) -> Self {
        Self {
            kind: ChannelKind::Named,
            name: name.into(),
        }
    }

    /// All channels that match a pattern.
    pub fn pattern(glob: impl Into<Bytes>) -> Self {
        Self {
            kind: ChannelKind::Pattern,
            name: glob.into(),
        }
    }

    /// One sharded channel.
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
