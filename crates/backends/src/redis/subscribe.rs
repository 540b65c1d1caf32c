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

/// The messages of some channels, with a report of every gap: see [`Redis::subscribe`].
///
/// Dropping this closes the connection.
pub struct Subscription {
    inbox: Arc<Inbox>,
    /// Keeps the connection open.
    _channels: Channels,
}

impl Redis {
    /// Subscribes to channels, on a dedicated connection. Returns at once. The first event is `Linked` when
    /// the server has confirmed every channel, or `Lost` if that failed.
    ///
    /// The connection is restored until the subscription is dropped, also after [`close`](Self::close), with
    /// growing pauses of up to 0.8 s. This also applies to errors with `Retry::Never`, such as a refused
    /// login. A closed connection is reported as `Lost` at once. A silent server gets a health check after a
    /// second, or after the request timeout if that is shorter, and reported as `Lost` after another request
    /// timeout of at least 250 ms.
    ///
    /// At most `capacity` messages wait to be read, with a total of 64 MiB unless a single message is larger.
    /// Further messages are dropped and counted, which is also reported as `Lost`. `Linked` follows once the
    /// waiting messages were read.
    ///
    /// On a cluster, every node has the messages of all others. The connection leads to one master that is in
    /// contact with the cluster, and moves to another node when it breaks or that contact is lost. Messages
    /// that nodes lose between each other are not reported: if messages invalidate cached data, that data
    /// needs an expiry as well.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) without channels or capacity,
    /// [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close).
    ///
    /// # Panics
    ///
    /// Outside of a Tokio runtime with I/O and time.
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
    /// The next event, in order. `None` only if the runtime on which the subscription was created has ended.
    ///
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<SubscriptionEvent> {
        self.inbox.next().await
    }

    /// How many messages were dropped because too many waited to be read.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.inbox.dropped()
    }
}

crate::impl_debug!(Subscription { dropped: dropped() });
