//! The interface that every backend implements.

use std::{fmt, sync::Arc};

use backends::{BoxFuture, Outcomes, Result};

use crate::{Message, Options, Pattern, Subscription, hub::from_this_branch};

backends::contract! {
    /// A publish/subscribe message bus: each published message goes to the subscriptions that match its topic.
    ///
    /// # Contract
    ///
    /// Once [`subscribe`](Self::subscribe) has returned, the subscription receives each matching message once.
    /// Messages with the same publisher and key arrive in order. If messages are lost, you get a
    /// [`Lagged`](crate::Event::Lagged) or [`Gap`](crate::Event::Gap) event in their place. On Kafka, a crash can
    /// cause duplicates.
    ///
    /// If you implement this trait, run the tests in `pubsub::conformance` (feature `conformance`).
    ///
    /// # Coming from async-nats or Tokio
    ///
    /// | `async-nats` | `tokio::sync::broadcast` | here |
    /// |---|---|---|
    /// | `connect(url)` | `channel(capacity)` | `pubsub::open(&backend, name)` or `Memory::new()` |
    /// | `publish(subject, bytes)` | `send(value)` | `publish(Message::new(&topic, bytes))`, or `Message::from_json`. It waits for the server, and unlike `send` it succeeds without subscribers |
    /// | `subscribe("orders.*")` | `subscribe()` | `subscribe(&pattern, Options::new())`, which queues 1,024 messages (`async-nats`: 65,536) |
    /// | the `SlowConsumer` event | `RecvError::Lagged(n)` | `Event::Lagged(n)`. You lose the oldest messages, while `async-nats` drops the newest |
    /// | `queue_subscribe` | | `Options::group`, except on Redis |
    /// | `request` | | [`Requester`](crate::Requester), which waits for its timeout even if there is no responder |
    ///
    /// # Examples
    ///
    /// ```
    /// use pubsub::{Bus, Memory, Message, Options};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> pubsub::Result<()> {
    /// let bus = Memory::new();
    /// let mut prices = bus.subscribe(&"prices.*".parse()?, Options::new()).await?;
    /// bus.publish(Message::new(&"prices.tea".parse()?, "3.50")).await?;
    /// assert!(prices.next().await.is_some());
    /// # Ok(())
    /// # }
    /// ```
    pub trait Bus: fmt::Debug + Send + Sync {
        /// Returns the capabilities of this backend.
        fn capability(&self) -> Capability;

        /// Publishes a message, and returns when the backend has accepted it. The call succeeds even if there are no
        /// subscribers.
        ///
        /// In memory, a message is accepted once all subscriptions have queued or dropped it. On Redis, the server has
        /// it (in a cluster, the master of its channel), and on Kafka, all in-sync replicas have it.
        ///
        /// If several tasks publish through one handle, messages are numbered in call order but may arrive in a
        /// different order.
        ///
        /// # Errors
        ///
        /// [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close), [`Invalid`](crate::ErrorKind::Invalid)
        /// for a message or header that is too large, or a connection error. After an [`Ambiguous`](crate::Retry::Ambiguous)
        /// error the message may have been published. In memory, [`Overloaded`](crate::ErrorKind::Overloaded) if
        /// the call would deadlock: see [`Overflow::Block`](crate::Overflow::Block).
        ///
        /// # Cancel safety
        ///
        /// A dropped call has published the message either to all subscribers or to none.
        fn publish(&self, message: Message) -> impl Future<Output = Result<()>> + Send;

        /// Publishes messages in order. Over a network, this takes one round trip for each server.
        ///
        /// # Errors
        ///
        /// Each message has its own result, with the errors of [`publish`](Self::publish). [`Outcomes::all`] returns
        /// the first error.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may have published any number of the messages.
        fn publish_batch(&self, messages: Vec<Message>) -> impl Future<Output = Outcomes<()>> + Send;

        /// Subscribes to a pattern, and returns when the subscription is active.
        ///
        /// # Errors
        ///
        /// [`Unsupported`](crate::ErrorKind::Unsupported) for options that the backend does not support,
        /// [`Invalid`](crate::ErrorKind::Invalid) for contradictory options, [`Closed`](crate::ErrorKind::Closed)
        /// after [`close`](Self::close), or a connection error.
        ///
        /// # Cancel safety
        ///
        /// Cancel safe: a dropped call leaves no subscription behind.
        fn subscribe(
            &self,
            pattern: &Pattern,
            options: Options,
        ) -> impl Future<Output = Result<Subscription>> + Send;

        /// Checks that the backend responds. Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns an error if the backend cannot serve requests now.
        fn health(&self) -> impl Future<Output = Result<()>> + Send;

        /// Closes the bus. Later calls fail with [`Closed`](crate::ErrorKind::Closed). Subscribers receive their
        /// queued messages, and then [`Closed`](crate::Event::Closed). Closing twice is not an error. Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns an error if pending work, such as sending buffered messages or committing offsets, could not be
        /// finished in time. For the time limit on Kafka, see `KafkaBuilder::drain`.
        fn close(&self) -> impl Future<Output = Result<()>> + Send;
    }
}

/// An object-safe version of [`Bus`], for a backend that is chosen at run time. Every `Bus` implements it,
/// and an `Arc<dyn DynBus>` implements `Bus`.
pub trait DynBus: fmt::Debug + Send + Sync {
    // `contract!` also defines the macro `Bus!`, which repeats the methods of the trait in the given form.
    Bus!(declared);
}

impl<B: Bus> DynBus for B {
    Bus!(boxed);
}

impl Bus for Arc<dyn DynBus + '_> {
    fn capability(&self) -> Capability {
        (**self).capability()
    }

    async fn publish(&self, message: Message) -> Result<()> {
        from_this_branch((**self).publish(message)).await
    }

    async fn publish_batch(&self, messages: Vec<Message>) -> Outcomes<()> {
        from_this_branch((**self).publish_batch(messages)).await
    }

    async fn subscribe(&self, pattern: &Pattern, options: Options) -> Result<Subscription> {
        (**self).subscribe(pattern, options).await
    }

    async fn health(&self) -> Result<()> {
        (**self).health().await
    }

    async fn close(&self) -> Result<()> {
        (**self).close().await
    }
}

/// Lets several parts of a service share a bus.
impl<B: Bus> Bus for Arc<B> {
    Bus!(forwarded);
}

backends::capability! {
    /// Describes what a backend supports.
    pub struct Capability {
        /// The name of the backend in errors and metrics.
        pub backend: &'static str,
        /// Whether the bus connects several processes.
        pub shared: bool = false,
        /// Whether the bus supports groups, in which each message goes to one subscription. See [`Options::group`].
        pub groups: bool = false,
        /// Whether messages are stored and can be replayed. See [`Options::start`].
        pub replay: bool = false,
        /// Whether messages can be acknowledged, so that another member of a group gets the unacknowledged messages
        /// of a member that stops. See [`Options::acks`].
        pub acks: bool = false,
        /// Whether [`Overflow::Block`](crate::Overflow::Block) is supported. With that policy, a full subscription
        /// loses no messages: either publishers wait, or the backend stores the messages until there is room.
        pub back_pressure: bool = false,
        /// The maximum size of a message in bytes, including its key, its headers and about a hundred bytes
        /// that the backend adds.
        pub max_bytes: usize = usize::MAX,
    }
}
