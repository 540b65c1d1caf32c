//! Receives the invalidations of other processes, which the server publishes.

use backends::{Error, ErrorKind, Result, Subscription, SubscriptionEvent};

use super::{RedisStore, announcement::decode_announcement};
use crate::{Announce, Announcement, Announcements, BoxFuture, Codec, Key};

/// The maximum number of queued invalidations.
const WAITING: usize = 10_000;

/// A subscription to the channel of a store.
#[derive(Debug)]
struct AnnouncementStream {
    subscription: Subscription,
    /// Set after a message that could not be decoded, which was reported as a loss.
    is_whole_again: bool,
}

impl<K: Key, V: Send + Sync + 'static, C: Codec<V>> Announce<K> for RedisStore<K, V, C> {
    fn listen(&self) -> Result<Box<dyn Announcements<K>>> {
        if !self.announces {
            let message = "local copies need a store that announces its writes: see RedisBuilder::announce";
            return Err(Error::new(
                ErrorKind::Config,
                self.redis.backend(),
                "listen",
                message,
            ));
        }

        let channel = str::from_utf8(&self.channel).map_err(|error| {
            let message = "announcements need a prefix that is text";
            Error::new(ErrorKind::Config, self.redis.backend(), "listen", message).with_source(error)
        })?;
        let subscription = self.redis.subscribe(&[channel], WAITING)?;

        Ok(Box::new(AnnouncementStream {
            subscription,
            is_whole_again: false,
        }))
    }
}

impl<K: Key> Announcements<K> for AnnouncementStream {
    fn next(&mut self) -> BoxFuture<'_, Option<Announcement<K>>> {
        Box::pin(async {
            if std::mem::take(&mut self.is_whole_again) {
                return Some(Announcement::Linked);
            }

            Some(match self.subscription.next().await? {
                SubscriptionEvent::Linked => Announcement::Linked,
                SubscriptionEvent::Message { payload, .. } => match decode_announcement(&payload) {
                    Some((key, floor)) => Announcement::Invalidated { key, floor },
                    None => {
                        self.is_whole_again = true;
                        Announcement::Lost
                    }
                },
                _ => Announcement::Lost,
            })
        })
    }
}
