//! [`Subscription`]: the messages of a fixed set of Redis channels, in a bounded queue for a single reader. It is built on [`Channels`].

use std::{collections::HashSet, sync::Arc};

use super::{
    Redis,
    listen::{Channel, Channels},
};
use crate::{Error, ErrorKind, Result};

mod inbox;

pub use inbox::SubscriptionEvent;
use inbox::{Inbox, InboxWriter};

const OP: &str = "subscribe";

/// A subscription to Redis pub/sub channels, which also tells you when messages may have been missed. It is
/// created by [`Redis::subscribe`].
///
/// Dropping this closes the connection.
///
/// ```no_run
/// # async fn f(redis: backends::Redis) -> backends::Result<()> {
/// use backends::SubscriptionEvent;
///
/// let mut subscription = redis.subscribe(&["orders"], 1024)?;
/// while let Some(event) = subscription.next().await {
///     match event {
///         SubscriptionEvent::Message { payload, .. } => println!("received {} bytes", payload.len()),
///         SubscriptionEvent::Lost(error) => println!("messages may be missing: {error}"),
///         _ => {}
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct Subscription {
    inbox: Arc<Inbox>,
    /// Keeps the connection open.
    _channels: Channels,
}

impl Redis {
    /// Subscribes to channels on a dedicated connection, and returns immediately. The first event is `Subscribed`
    /// if the server confirms every channel, and `Lost` if subscribing fails.
    ///
    /// The subscription reconnects with a backoff of up to 0.8 s until you drop it, even after
    /// [`close`](Self::close) and after errors with `Retry::Never`, such as a rejected login.
    ///
    /// A closed connection is reported as `Lost` immediately. If the server sends nothing for one second (or
    /// for the request timeout, if that is shorter), the client sends it a health check. You get `Lost` if the
    /// server does not reply within the request timeout or 250 ms, whichever is longer.
    ///
    /// The subscription buffers up to `capacity` messages, with a total size of up to 64 MiB. A single larger
    /// message can exceed that size. When the buffer is full, you get a `Lost` event, and further messages are
    /// dropped and counted in [`Subscription::dropped`]. You get `Subscribed` again once you have read the buffered
    /// messages.
    ///
    /// On a cluster, every node receives all messages. The subscription connects to one master that is in
    /// contact with the cluster, and moves to another node if the connection breaks or the master is cut off
    /// from the cluster. Messages that are lost between nodes are not reported, so if you use messages to
    /// invalidate a cache, give its entries an expiry too.
    ///
    /// # Errors
    ///
    /// Returns [`Invalid`](crate::ErrorKind::Invalid) if `channels` is empty or `capacity` is zero, and
    /// [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close).
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime with I/O and time enabled.
    pub fn subscribe(&self, channels: &[&str], capacity: usize) -> Result<Subscription> {
        if channels.is_empty() || capacity == 0 {
            let text = "a subscription needs at least one channel and a capacity above zero";
            return Err(Error::new(ErrorKind::Invalid, self.backend(), OP, text));
        }

        let distinct_names: HashSet<&str> = channels.iter().copied().collect();
        let names: Vec<Arc<str>> = distinct_names.into_iter().map(Arc::from).collect();

        // The number of a channel is its index in `names`. The inbox finds the name by it.
        let mut numbered_channels = Vec::with_capacity(names.len());
        for (number, name) in (0..).zip(&names) {
            numbered_channels.push((Channel::named(name.as_bytes().to_vec()), number));
        }

        let inbox = Arc::new(Inbox::new(capacity));
        let writer = InboxWriter::new(Arc::clone(&inbox), names, self.backend());
        let listener = self.channels(writer)?;
        listener.subscribe_in_background(numbered_channels);

        Ok(Subscription {
            inbox,
            _channels: listener,
        })
    }
}

impl Subscription {
    /// Waits for the next event. Returns `None` only if the runtime that created the subscription has shut
    /// down.
    ///
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<SubscriptionEvent> {
        self.inbox.next().await
    }

    /// Returns how many messages were dropped because the buffer was full.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.inbox.dropped()
    }
}

crate::impl_debug!(Subscription { dropped: dropped() });
