//! Subscribes to the invalidations that a store on Redis publishes, so that copies in memory can be dropped.
//!
//! The event `Lost` means that invalidations may be missing from now on, and `Subscribed` that all of them
//! arrive.

use backends::{Error, ErrorKind, Result, Subscription, SubscriptionEvent};

use super::{RedisStore, message::decode_invalidation};
use crate::{
    Codec, Key,
    backend::{BoxFuture, InvalidationEvent, InvalidationSource, InvalidationStream},
};

/// The maximum number of queued invalidations.
const QUEUE_CAPACITY: usize = 10_000;

/// A subscription to the channel of a store.
#[derive(Debug)]
struct RedisInvalidations {
    subscription: Subscription,
    /// A message that cannot be decoded is reported as `Lost`, so that all copies are dropped. The
    /// subscription still works, so the next event is `Subscribed`.
    must_report_linked: bool,
}

impl<K: Key, V: Send + Sync + 'static, C: Codec<V>> InvalidationSource<K> for RedisStore<K, V, C> {
    fn listen(&self) -> Result<Box<dyn InvalidationStream<K>>> {
        if !self.publishes_invalidations {
            let message = "local copies need a store that publishes its invalidations: see RedisBuilder::publish_invalidations";
            return Err(Error::new(
                ErrorKind::Config,
                self.redis.backend(),
                "listen",
                message,
            ));
        }

        let channel = str::from_utf8(&self.channel).map_err(|error| {
            let message = "the key prefix must be valid UTF-8 to subscribe to invalidations";
            Error::new(ErrorKind::Config, self.redis.backend(), "listen", message).with_source(error)
        })?;
        let subscription = self.redis.subscribe(&[channel], QUEUE_CAPACITY)?;

        Ok(Box::new(RedisInvalidations {
            subscription,
            must_report_linked: false,
        }))
    }
}

impl<K: Key> InvalidationStream<K> for RedisInvalidations {
    fn next(&mut self) -> BoxFuture<'_, Option<InvalidationEvent<K>>> {
        Box::pin(async {
            if std::mem::take(&mut self.must_report_linked) {
                return Some(InvalidationEvent::Subscribed);
            }

            Some(match self.subscription.next().await? {
                SubscriptionEvent::Subscribed => InvalidationEvent::Subscribed,
                SubscriptionEvent::Message { payload, .. } => match decode_invalidation(&payload) {
                    Some((key, floor)) => InvalidationEvent::Invalidated { key, floor },
                    None => {
                        self.must_report_linked = true;
                        InvalidationEvent::Lost
                    }
                },
                // The remaining event is `SubscriptionEvent::Lost`.
                _ => InvalidationEvent::Lost,
            })
        })
    }
}
