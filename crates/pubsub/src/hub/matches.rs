//! A per-thread cache of the channels that match a topic, so that most deliveries skip the search of the
//! patterns.
//!
//! A channel is the buffer from which subscriptions read. The cache is direct-mapped: each topic has one
//! slot, chosen by its hash. A delivery takes the entry out with [`Match::take`], and returns it with
//! [`Match::put_back`].

use std::{cell::Cell, sync::Arc};

use super::Channel;
use crate::{__private::Routes, Topic};

/// The number of topics that a thread remembers.
const SLOTS: usize = 256;
/// The maximum number of channels of a remembered topic. With more, the delivery takes much longer than the
/// search, so the cache would save little.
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
    pub(super) has_blocking_queue: bool,
}

impl Match {
    /// Returns the current match of a topic. This searches the routes only if they have changed since this
    /// thread last did, or if another topic has taken its slot.
    #[inline]
    pub(super) fn take(topic: &Topic, routes: &Routes<Arc<Channel>>) -> Box<Self> {
        // The version is read before the search, so that a change during the search marks the entry as
        // outdated.
        let version = routes.version();
        let mut entry = match CACHE.try_with(|slots| slots[slot_index(topic)].take()) {
            Ok(Some(entry)) => entry,
            // The slot is empty, or the thread is ending.
            Ok(None) | Err(_) => Box::default(),
        };

        let is_current = entry.version == version && entry.topic.as_ref() == Some(topic);
        if !is_current {
            entry.search(topic, routes);
            entry.version = version;
        }
        entry
    }

    #[inline(never)]
    fn search(&mut self, topic: &Topic, routes: &Routes<Arc<Channel>>) {
        self.channels.clear();
        routes.for_each(topic, |channel| self.channels.push(Arc::clone(channel)));
        self.has_blocking_queue = self
            .channels
            .iter()
            .any(|channel| channel.blocking_queue().is_some());
        self.topic = (self.channels.len() <= MAX_CACHED_CHANNELS).then(|| topic.clone());
    }

    /// Puts the match into the cache.
    #[inline(always)]
    pub(super) fn put_back(self: Box<Self>) {
        if let Some(topic) = &self.topic {
            let index = slot_index(topic);
            // A thread that ends has nothing to remember.
            let _ = CACHE.try_with(|slots| slots[index].set(Some(self)));
        }
    }
}

fn slot_index(topic: &Topic) -> usize {
    topic.name().hash as usize % SLOTS
}
