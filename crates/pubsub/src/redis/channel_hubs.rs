//! Tracks which channels of a Redis server the subscriptions of this process use.
//!
//! [`ChannelHubs`] counts the subscriptions of each channel, and gives the channel a number and a [`Hub`].
//! The connection passes on each message with that number. The hub matches it against patterns, and queues it
//! for subscriptions. When a channel works again after an interruption, its subscriptions get a *gap*: the
//! event that says that messages may be missing.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::{Arc, Weak},
};

use backends::{Channel, Channels, Error, ErrorKind, Result};
use parking_lot::Mutex;

use super::names::ChannelNames;
use crate::{
    Cause, Options, Pattern, Position, Subscription,
    backend::{Closed, Hub, SubscriptionHook},
};

/// The channels in use, and their hubs.
///
/// A single server sends a message once for each matching channel or glob. Each of these therefore has its
/// own hub, so that a subscription receives the message once. On a cluster, each message arrives on one
/// channel only, and all subscriptions share one hub.
#[derive(Debug)]
pub(super) struct ChannelHubs {
    pub(super) names: Arc<ChannelNames>,
    backend: &'static str,
    /// The shared hub on a cluster.
    pub(super) cluster_hub: Arc<Hub>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The number and the use count of each channel that a subscription needs.
    uses: HashMap<Channel, ChannelUse>,
    /// The hubs by number. On a cluster, the number is the slot.
    hubs: HashMap<u64, ChannelHub>,
    /// The last number given to a channel of a single server.
    last_number: u64,
    is_closed: bool,
}

#[derive(Debug)]
struct ChannelUse {
    number: u64,
    subscriptions: usize,
}

#[derive(Debug)]
struct ChannelHub {
    hub: Arc<Hub>,
    /// Why messages may be missing, until the channel works again.
    interruption: Option<Cause>,
}

/// A channel that works again after an interruption.
pub(super) struct RestoredChannel {
    pub(super) number: u64,
    /// Why messages may be missing.
    pub(super) cause: Cause,
    pub(super) hub: Arc<Hub>,
}

type NumberedChannels = Vec<(Channel, u64)>;

impl ChannelHubs {
    pub(super) fn new(names: Arc<ChannelNames>, backend: &'static str) -> Self {
        Self {
            names,
            backend,
            cluster_hub: Arc::new(Hub::new(backend)),
            state: Mutex::default(),
        }
    }

    /// Subscribes to messages from now on.
    pub(super) async fn subscribe(
        self: &Arc<Self>,
        pattern: &Pattern,
        options: &Options,
        server: &Arc<Channels>,
    ) -> Result<Subscription> {
        let channels = self.names.channels_of(pattern);
        let catch_all = self.names.catch_all(&channels);

        let subscribed = self.subscribe_to(channels, pattern, options, server).await;

        // An ACL may refuse the exact glob, yet allow the one for all channels of the bus.
        match (subscribed, catch_all) {
            (Err(error), Some(catch_all)) if error.kind() == ErrorKind::Config => {
                // This channel receives more than the pattern matches. The hub drops the rest. If this
                // attempt fails too, the caller gets the first error, which is about the glob that it asked
                // for.
                self.subscribe_to(vec![catch_all], pattern, options, server)
                    .await
                    .map_err(|_| error)
            }
            (subscribed, _) => subscribed,
        }
    }

    /// Subscribes to `pattern` by means of these channels of the server.
    async fn subscribe_to(
        self: &Arc<Self>,
        channels: Vec<Channel>,
        pattern: &Pattern,
        options: &Options,
        server: &Arc<Channels>,
    ) -> Result<Subscription> {
        let closed = || Error::new(ErrorKind::Closed, self.backend, "subscribe", "the bus was closed");
        let (hub, numbered) = self.acquire_all(&channels).map_err(|Closed| closed())?;

        // The guard releases the channels if this call fails or is dropped. After a success, the
        // subscription owns it.
        let guard = ChannelGuard {
            channels,
            hubs: Arc::clone(self),
            server: Arc::downgrade(server),
        };

        server.subscribe(numbered).await?;
        // Join the hub only after the server has confirmed. The hub may already receive messages for other
        // subscriptions. Those that reach it before the confirmation were published too early for this one.
        hub.subscribe(pattern, options, Some(Box::new(guard)))
            .map_err(|Closed| closed())
    }

    /// Counts one more subscription for each channel. Returns their common hub, and the channels with their
    /// numbers.
    fn acquire_all(&self, channels: &[Channel]) -> Result<(Arc<Hub>, NumberedChannels), Closed> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(Closed);
        }

        let numbered: Vec<_> = channels
            .iter()
            .map(|channel| (channel.clone(), self.acquire(&mut state, channel)))
            .collect();

        // Only on a cluster does a subscription have several channels, and there all have the same hub.
        let hub = match numbered.first().and_then(|(_, number)| state.hubs.get(number)) {
            Some(entry) => &entry.hub,
            // `acquire` has just made an entry for each channel, so only an empty list gets here.
            None => &self.cluster_hub,
        };

        Ok((Arc::clone(hub), numbered))
    }

    /// Counts one more subscription for a channel, and returns the channel's number.
    fn acquire(&self, state: &mut State, channel: &Channel) -> u64 {
        if let Some(usage) = state.uses.get_mut(channel) {
            usage.subscriptions += 1;
            return usage.number;
        }

        // Only the channels of a cluster have a slot.
        let (number, hub) = match self.names.slot_of(channel) {
            Some(slot) => (slot, Arc::clone(&self.cluster_hub)),
            None => {
                state.last_number += 1;
                (state.last_number, Arc::new(Hub::new(self.backend)))
            }
        };

        state.uses.insert(
            channel.clone(),
            ChannelUse {
                number,
                subscriptions: 1,
            },
        );
        state.hubs.insert(
            number,
            ChannelHub {
                hub,
                interruption: None,
            },
        );
        number
    }

    /// Returns the hub of the channel with this number, unless no subscription uses it any more.
    pub(super) fn hub(&self, number: u64) -> Option<Arc<Hub>> {
        let state = self.state.lock();
        Some(Arc::clone(&state.hubs.get(&number)?.hub))
    }

    /// Notes that these channels are interrupted. The first cause of each is kept.
    pub(super) fn mark_interrupted(&self, numbers: &[u64], cause: Cause) {
        let mut state = self.state.lock();
        for number in numbers {
            if let Some(entry) = state.hubs.get_mut(number) {
                entry.interruption.get_or_insert(cause);
            }
        }
    }

    /// Notes that these channels work, and returns those that were interrupted.
    pub(super) fn mark_working(&self, numbers: &[u64]) -> Vec<RestoredChannel> {
        let mut restored = Vec::new();
        let mut state = self.state.lock();

        for &number in numbers {
            if let Some(entry) = state.hubs.get_mut(&number)
                && let Some(cause) = entry.interruption.take()
            {
                let hub = Arc::clone(&entry.hub);
                restored.push(RestoredChannel { number, cause, hub });
            }
        }
        restored
    }

    /// Reports a gap to the subscriptions that use one of these slots of a cluster, which are sorted.
    pub(super) fn report_gap_in_slots(&self, cause: Cause, slots: &[u64]) {
        self.cluster_hub
            .gap_where(cause, |pattern| ChannelNames::uses_any_slot(pattern, slots));
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Ends all subscriptions, after they have received their queued messages.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        self.cluster_hub.close();
        for entry in state.hubs.values() {
            entry.hub.close();
        }
    }
}

/// Lives in a subscription. Dropping it releases the channels, and unsubscribes from those that are no longer
/// used.
#[derive(Debug)]
struct ChannelGuard {
    channels: Vec<Channel>,
    hubs: Arc<ChannelHubs>,
    /// The server's side of the channels. It may end before the subscription.
    server: Weak<Channels>,
}

// Redis keeps no positions, so the guard does all of its work in `drop`.
impl SubscriptionHook for ChannelGuard {
    fn position(&self) -> Option<Position> {
        None
    }

    fn advance(&mut self, _position: u64) {}
}

impl Drop for ChannelGuard {
    fn drop(&mut self) {
        let server = self.server.upgrade();
        let mut state = self.hubs.state.lock();
        let state = &mut *state;

        let mut unwanted = Vec::new();
        for channel in self.channels.drain(..) {
            let Entry::Occupied(mut usage) = state.uses.entry(channel) else {
                continue;
            };

            usage.get_mut().subscriptions -= 1;

            if usage.get().subscriptions == 0 {
                let (channel, usage) = usage.remove_entry();
                state.hubs.remove(&usage.number);
                unwanted.push(channel);
            }
        }

        // Keep the lock, so that no new subscription can request these channels in the meantime.
        if let Some(server) = &server {
            server.unsubscribe(unwanted);
        }
    }
}
