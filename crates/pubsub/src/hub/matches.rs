//! Remembers which channels match the topics that a thread published last.

use std::{cell::Cell, sync::Arc};

use super::Channel;
use crate::{Routes, Topic};

/// The number of topics that a thread remembers.
const TOPICS: usize = 256;
/// The most channels of a remembered topic. With more, a delivery takes much longer than the match.
const CHANNELS: usize = 64;

thread_local! {
    /// The last match of each topic, at the place that the hash of the topic determines.
    static LAST: [Cell<Option<Box<Match>>>; TOPICS] = const { [const { Cell::new(None) }; TOPICS] };
}

/// The channels whose pattern matches a topic.
#[derive(Debug, Default)]
pub(super) struct Match {
    topic: Option<Topic>,
    /// The version of the routes in which the channels were found.
    version: u64,
    pub(super) channels: Vec<Arc<Channel>>,
    /// Whether any of the channels blocks publishers.
    pub(super) blocks: bool,
}

impl Match {
    /// Returns the current match of a topic. This searches the routes only if they have changed since this
    /// thread last did, or if another topic has taken the place of this one.
    #[inline]
    pub(super) fn of(topic: &Topic, routes: &Routes<Arc<Channel>>) -> Box<Self> {
        // A change of the routes that happens during the search makes the result outdated at once.
        let version = routes.version();
        let mut last = LAST
            .try_with(|last| last[place(topic)].take())
            .ok()
            .flatten()
            .unwrap_or_default();

        if last.version != version || last.topic.as_ref() != Some(topic) {
            last.search(topic, routes);
            last.version = version;
        }
        last
    }

    #[inline(never)]
    fn search(&mut self, topic: &Topic, routes: &Routes<Arc<Channel>>) {
        self.channels.clear();
        routes.for_each(topic, |channel| self.channels.push(Arc::clone(channel)));
        self.blocks = self.channels.iter().any(|channel| channel.blocking().is_some());
        self.topic = (self.channels.len() <= CHANNELS).then(|| topic.clone());
    }

    /// Remembers the match.
    #[inline(always)]
    pub(super) fn keep(self: Box<Self>) {
        if let Some(topic) = &self.topic {
            let place = place(topic);
            // A thread that ends has nothing to remember.
            let _ = LAST.try_with(|last| last[place].set(Some(self)));
        }
    }
}

fn place(topic: &Topic) -> usize {
    topic.name().hash as usize % TOPICS
}
