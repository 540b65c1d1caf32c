//! A per-thread cache of the channels that match a topic, so that most deliveries skip the search of the
//! patterns.
//!
//! A channel is the buffer from which subscriptions read. The cache is direct-mapped: each topic has one
//! slot, chosen by its hash. A delivery takes the entry out with [`Match::of`], and returns it with
//! [`Match::cache`].

use std::{cell::Cell, sync::Arc};

use super::Channel;
use crate::{Routes, Topic};

/// The number of topics that a thread remembers.
const SLOTS: usize = 256;
/// The maximum number of channels of a remembered topic. With more, a delivery takes much longer than the
/// match.
const MAX_CACHED_CHANNELS: usize = 64;

thread_local! {
    /// The last match of each topic, in the slot that the hash of the topic determines.
    static CACHE: [Cell<Option<Box<Match>>>; SLOTS] = const { [const { Cell::new(None) }; SLOTS] };
}

/// The channels whose pattern matches a topic.
#[derive(Debug, Default)]
pub(super) struct Match {
    /// `None` if the match is not worth caching.
    topic: Option<Topic>,
    /// The version of the routes in which the channels were found.
    version: u64,
    pub(super) channels: Vec<Arc<Channel>>,
    /// Whether any of the channels blocks publishers.
    pub(super) blocks: bool,
}

impl Match {
    /// Returns the current match of a topic. This searches the routes only if they have changed since this
    /// thread last did, or if another topic has taken its slot.
    #[inline]
    pub(super) fn of(topic: &Topic, routes: &Routes<Arc<Channel>>) -> Box<Self> {
        // A change of the routes that happens during the search makes the result outdated at once.
        let version = routes.version();
        let mut entry = CACHE
            .try_with(|slots| slots[slot(topic)].take())
            .ok()
            .flatten()
            .unwrap_or_default();

        if entry.version != version || entry.topic.as_ref() != Some(topic) {
            entry.search(topic, routes);
            entry.version = version;
        }
        entry
    }

    #[inline(never)]
    fn search(&mut self, topic: &Topic, routes: &Routes<Arc<Channel>>) {
        self.channels.clear();
        routes.for_each(topic, |channel| self.channels.push(Arc::clone(channel)));
        self.blocks = self
            .channels
            .iter()
            .any(|channel| channel.blocking_queue().is_some());
        self.topic = (self.channels.len() <= MAX_CACHED_CHANNELS).then(|| topic.clone());
    }

    /// Puts the match into the cache.
    #[inline(always)]
    pub(super) fn cache(self: Box<Self>) {
        if let Some(topic) = &self.topic {
            let slot = slot(topic);
            // A thread that ends has nothing to remember.
            let _ = CACHE.try_with(|slots| slots[slot].set(Some(self)));
        }
    }
}

fn slot(topic: &Topic) -> usize {
    topic.name().hash as usize % SLOTS
}
