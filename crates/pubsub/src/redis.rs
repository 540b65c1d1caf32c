//! A bus on Redis and Valkey, on a single server or a cluster. Requires the `redis` feature.
//!
//! # Delivery
//!
//! - Messages are delivered at most once. The server does not store them, so messages that are published while a
//!   subscriber is disconnected are lost. A [`Gap`](crate::Event::Gap) reports the loss.
//! - Messages with the same publisher and topic stay in order. On a cluster, so do messages with the same
//!   publisher and first token.
//! - If a subscriber is slow, its [`Overflow`](crate::Overflow) policy applies. The bus keeps reading from the
//!   connection.
//! - Each message is sent as a versioned [frame] of at most 8 MiB, because servers disconnect a subscriber that
//!   has much more unsent data than that.
//!
//! # Channels
//!
//! - On a single server, each topic is a channel and each pattern is a glob. Glob wildcards also match dots, so
//!   the bus filters out the extra messages.
//! - On a cluster, there is one sharded channel per slot, and the topic's first token selects the channel.
//!   `orders.*` needs one channel. `>` and `*.x` need all of them, and connections to all masters.
//! - Buses on different databases are isolated from each other. Above database 30, the channel has the database's
//!   number after the prefix, as in `pubsub:{31}orders.created`. A bus from version 0.1.0 of this crate exchanges
//!   messages with all databases up to 30.
//!
//! # Failover
//!
//! - The bus follows a moved slot or a promoted replica within a second, and reports a
//!   [`Gap`](crate::Event::Gap) to the affected subscriptions.
//! - A failover may lose messages that the old master did not replicate. These losses are not reported.
//! - Messages that the old master received may arrive late, after the `Gap`. If later messages from the same
//!   publisher may be missing, another gap is reported at that point. On a cluster, this covers the 30 s after
//!   the first `Gap`.
//! - If a master becomes a replica, a publisher detects this within a second of its next message, and reconnects.
//!   Until its address points to a master again, `health` fails, and its messages reach only the replica's
//!   subscribers.
//! - If a master is cut off from its cluster, subscribers leave it as soon as another master takes over its slots.
//!   Publishers that have no address of another master keep publishing to it, and nobody receives their messages.
//!   To prevent that, set `cluster-allow-pubsubshard-when-down no` on the servers.

use std::sync::Arc;

use backends::{
    __private::redis::{Batch, slot_map_epoch},
    Channels, Error, ErrorKind, Redis, Result,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::{
    Bus, Message, Options, Outcomes, Pattern, Subscription,
    backend::{Capability, Publisher, check_headers, frame},
    telemetry,
};

mod channel_hubs;
mod names;
mod reroutes;
mod role;
mod sink;

use channel_hubs::ChannelHubs;
use names::ChannelNames;
use role::RoleWatch;
use sink::HubSink;

/// Servers disconnect a subscriber with more than 8 MiB of unsent data for a minute, or with more than 32 MiB
/// at any time.
const MAX_BYTES: usize = 8 << 20;

/// A bus on a Redis or Valkey server of version 7.2 or later, or on a cluster of them.
///
/// Each clone is another publisher on the same connections. When the last clone is dropped, subscribers
/// receive their queued messages and then [`Closed`](crate::Event::Closed).
///
/// All subscriptions share connections that run on one Tokio runtime. When that runtime shuts down, the subscriptions
/// are closed in the same way. The next subscription opens new connections on its own runtime.
///
/// ```no_run
/// # async fn f() -> pubsub::Result<()> {
/// use pubsub::{Bus, Message, Options, RedisBus};
///
/// let config = backends::Config::parse("redis-cluster://10.0.0.1:7000,10.0.0.2:7000")?;
/// let bus = RedisBus::new(backends::Redis::connect(&config).await?)?;
/// let mut orders = bus.subscribe(&"orders.*".parse()?, Options::new()).await?;
/// bus.publish(Message::new(&"orders.created".parse()?, "7")).await?;
/// let event = orders.next().await;
/// # Ok(())
/// # }
/// ```
pub struct RedisBus {
    shared: Arc<Inner>,
    publisher: Publisher,
}

struct Inner {
    redis: Redis,
    names: Arc<ChannelNames>,
    role: Arc<RoleWatch>,
    /// `None` once the bus is closed.
    subscriber: Mutex<Option<SubscriberConnections>>,
}

/// The connections of the subscriptions. They end with the runtime on which they were opened.
#[derive(Clone)]
struct SubscriberConnections {
    /// Passes the messages that arrive to the subscriptions of this process.
    hubs: Arc<ChannelHubs>,
    /// Subscribes to channels on the servers.
    channels: Arc<Channels>,
}

impl SubscriberConnections {
    fn open(redis: &Redis, names: &Arc<ChannelNames>) -> Result<Self> {
        let hubs = Arc::new(ChannelHubs::new(Arc::clone(names), redis.backend()));
        let channels = Arc::new(redis.channels(HubSink::new(Arc::clone(&hubs)))?);
        Ok(Self { hubs, channels })
    }
}

impl RedisBus {
    /// Creates a bus whose channel names begin with `pubsub:`.
    ///
    /// # Errors
    ///
    /// [`Closed`](crate::ErrorKind::Closed) if `redis` is closed.
    ///
    /// # Panics
    ///
    /// Panics outside of a Tokio runtime with I/O and time enabled.
    pub fn new(redis: Redis) -> Result<Self> {
        Self::with_prefix(redis, "pubsub:")
    }

    /// Creates a bus whose channel names begin with `prefix`. Buses with different prefixes do not receive
    /// each other's messages. An ACL user needs access to the channels with this prefix.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for a prefix that contains `{`, and
    /// [`Closed`](crate::ErrorKind::Closed) if `redis` is closed.
    ///
    /// # Panics
    ///
    /// Panics outside of a Tokio runtime with I/O and time enabled.
    pub fn with_prefix(redis: Redis, prefix: &str) -> Result<Self> {
        telemetry::register(redis.backend());
        let is_cluster = redis.backend() == "redis-cluster";
        let names = ChannelNames::new(prefix, redis.backend(), is_cluster)?;
        let names = Arc::new(names.on_database(redis.database()));
        let subscriber = Mutex::new(Some(SubscriberConnections::open(&redis, &names)?));

        let shared = Arc::new(Inner {
            redis,
            names,
            role: Arc::default(),
            subscriber,
        });

        Ok(Self {
            shared,
            publisher: Publisher::default(),
        })
    }

    fn closed(&self, op: &'static str) -> Error {
        Error::new(
            ErrorKind::Closed,
            self.shared.redis.backend(),
            op,
            "the bus was closed",
        )
    }

    /// Returns the connections for a new subscription, and reopens them if their runtime has ended. That
    /// happens in tests that share a static bus but have a runtime each.
    fn subscriber_or_reopen(&self) -> Result<SubscriberConnections> {
        let mut subscriber = self.shared.subscriber.lock();
        let subscriber = subscriber.as_mut().ok_or_else(|| self.closed("subscribe"))?;

        // Opening spawns a task, which would panic outside a runtime.
        let is_in_runtime = Handle::try_current().is_ok();
        if subscriber.hubs.is_closed() && is_in_runtime {
            *subscriber = SubscriberConnections::open(&self.shared.redis, &self.shared.names)?;
        }
        Ok(subscriber.clone())
    }

    /// Adds the command that publishes the message. `epoch` counts the changes of the cluster's slot map;
    /// subscribers use it to detect losses after a failover.
    fn add_publish_command(&self, message: Message, epoch: u64, batch: &mut Batch) -> Result<()> {
        check_headers(&message, self.shared.redis.backend())?;

        let len = frame::len(&message);
        if len > MAX_BYTES {
            let text = format!(
                "the message has {len} bytes with its topic and headers, but the maximum is {MAX_BYTES}"
            );

            return Err(Error::new(
                ErrorKind::Invalid,
                self.shared.redis.backend(),
                "publish",
                text,
            ));
        }

        // Only messages that are sent get a number, so that each missing number means a loss.
        let message = self.publisher.stamp(message);
        let names = &self.shared.names;
        let command: &[u8] = if names.is_cluster() {
            b"SPUBLISH"
        } else {
            b"PUBLISH"
        };

        let channel = names.channel_of(message.topic());
        // The closure writes the last argument, of `len` bytes, straight into the batch.
        batch.push_filled(&[command, &channel], len, |out| {
            names.encode(&message, epoch, out);
        });
        Ok(())
    }
}

impl Clone for RedisBus {
    /// The clone is a new publisher, with its own sequence numbers.
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            publisher: Publisher::default(),
        }
    }
}

impl Bus for RedisBus {
    fn capability(&self) -> Capability {
        Capability::new(self.shared.redis.backend())
            .shared()
            .max_bytes(MAX_BYTES)
    }

    async fn publish(&self, message: Message) -> Result<()> {
        let call = async {
            let connection = self
                .shared
                .redis
                .connection()
                .map_err(|_| self.closed("publish"))?;

            let mut batch = Batch::with_capacity(1);
            self.add_publish_command(message, slot_map_epoch(&connection), &mut batch)?;

            let mut replies = connection.send("publish", &batch).await;
            self.shared.role.after_publish(connection);

            // A successful reply is the number of receivers, which is not needed.
            match replies.pop() {
                Some(Err(error)) => Err(error),
                Some(Ok(_)) | None => Ok(()),
            }
        };

        telemetry::publish(self.shared.redis.backend(), 1, call).await
    }

    async fn publish_batch(&self, messages: Vec<Message>) -> Outcomes<()> {
        let count = messages.len();
        let call = async {
            let Ok(connection) = self.shared.redis.connection() else {
                return messages.iter().map(|_| Err(self.closed("publish"))).collect();
            };

            let mut batch = Batch::with_capacity(messages.len());
            let epoch = slot_map_epoch(&connection);
            let mut results = Vec::with_capacity(messages.len());
            for message in messages {
                results.push(self.add_publish_command(message, epoch, &mut batch));
            }

            // Only the messages that could be encoded are sent, and get a reply.
            let replies = connection.send("publish", &batch).await;
            self.shared.role.after_publish(connection);

            let sent_results = results.iter_mut().filter(|result| result.is_ok());
            for (result, reply) in sent_results.zip(replies) {
                if let Err(error) = reply {
                    *result = Err(error);
                }
            }
            results
        };

        telemetry::publish(self.shared.redis.backend(), count, call)
            .await
            .into()
    }

    async fn subscribe(&self, pattern: &Pattern, mut options: Options) -> Result<Subscription> {
        let call = async {
            options.check(&self.capability())?;
            let subscriber = self.subscriber_or_reopen()?;
            subscriber
                .hubs
                .subscribe(pattern, &options, &subscriber.channels)
                .await
        };

        telemetry::subscribe(self.shared.redis.backend(), call).await
    }

    async fn health(&self) -> Result<()> {
        self.shared.redis.health().await?;
        self.shared.role.health(&self.shared.redis.connection()?).await
    }

    async fn close(&self) -> Result<()> {
        let subscriber = self.shared.subscriber.lock().take();
        if let Some(subscriber) = subscriber {
            subscriber.channels.close();
            subscriber.hubs.close();
        }

        self.shared.redis.close().await;
        Ok(())
    }
}

backends::impl_debug!(RedisBus {
    redis: shared.redis,
    publisher
});
