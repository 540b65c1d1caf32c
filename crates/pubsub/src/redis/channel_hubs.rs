//! Passes messages from the channels of a Redis server to subscriptions.
//!
//! A [`Hub`] matches messages against patterns, and queues them for subscriptions. [`ChannelHubs`] counts how
//! many subscriptions use each Redis channel, and gives the channel a number and a hub. The connection passes
//! each message with that number to the [`HubSink`]. When a channel works again after an interruption, its
//! subscriptions get a gap.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::{Arc, Weak},
};

use backends::{Channel, ChannelSink, Channels, Error, ErrorKind, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{names::ChannelNames, reroutes::Reroutes};
use crate::{
    Cause, Options, Pattern, Subscription,
    backend::{Closed, DeliveryBatch, Hub, SubscriptionHook},
    frame,
};

/// Smaller payloads, in bytes, are copied on arrival.
const COPY_THRESHOLD: usize = 4 << 10;

/// A server sends a message once for each matching channel or glob. Each of these therefore has its own hub,
/// so that a subscription receives the message once. On a cluster, each message arrives on one channel only,
/// and all subscriptions share one hub.
#[derive(Debug)]
pub(super) struct ChannelHubs {
    names: Arc<ChannelNames>,
    backend: &'static str,
    /// The shared hub on a cluster.
    cluster_hub: Arc<Hub>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The number and the use count of each channel that a subscription needs.
    uses: HashMap<Channel, ChannelUse>,
    /// The hubs by number. On a cluster, the number is the slot.
    hubs: HashMap<u64, ChannelHub>,
    /// The last number given to a channel of a single server.
    last: u64,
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
    lost: Option<Cause>,
}

type NumberedChannels = Vec<(Channel, u64)>;

/// The channels of one subscription.
#[derive(Debug)]
struct ChannelGuard {
    channels: Vec<Channel>,
    hubs: Arc<ChannelHubs>,
    /// The server's side of the channels. It may end before the subscription.
    server: Weak<Channels>,
}

impl SubscriptionHook for ChannelGuard {}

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
                // This channel receives more than the pattern matches. The hub drops the rest.
                self.subscribe_to(vec![catch_all], pattern, options, server)
                    .await
                    .map_err(|_| error)
            }
            (subscribed, _) => subscribed,
        }
    }

    async fn subscribe_to(
        self: &Arc<Self>,
        channels: Vec<Channel>,
        pattern: &Pattern,
        options: &Options,
        server: &Arc<Channels>,
    ) -> Result<Subscription> {
        let closed = || Error::new(ErrorKind::Closed, self.backend, "subscribe", "the bus was closed");
        let (hub, numbered) = self.acquire_all(&channels).map_err(|Closed| closed())?;

        // Releases the channels if the call is dropped during the wait.
        let guard = ChannelGuard {
            channels,
            hubs: Arc::clone(self),
            server: Arc::downgrade(server),
        };

        server.subscribe(numbered).await?;
        // Subscribe only now: messages that other subscriptions receive on these channels until then were
        // published earlier.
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
        let hub = numbered
            .first()
            .and_then(|(_, number)| state.hubs.get(number))
            .map(|entry| &entry.hub);

        Ok((Arc::clone(hub.unwrap_or(&self.cluster_hub)), numbered))
    }

    /// Counts one more subscription for a channel, and returns the channel's number.
    fn acquire(&self, state: &mut State, channel: &Channel) -> u64 {
        if let Some(usage) = state.uses.get_mut(channel) {
            usage.subscriptions += 1;
            return usage.number;
        }

        let (number, hub) = match self.names.slot_of(channel) {
            Some(slot) => (slot, Arc::clone(&self.cluster_hub)),
            None => {
                state.last += 1;
                (state.last, Arc::new(Hub::new(self.backend)))
            }
        };

        state.uses.insert(
            channel.clone(),
            ChannelUse {
                number,
                subscriptions: 1,
            },
        );
        state.hubs.insert(number, ChannelHub { hub, lost: None });
        number
    }

    /// Reports a gap to the subscriptions of a hub. On a cluster, only those with one of the `slots`, which
    /// are sorted, receive it.
    fn report_gap(&self, hub: &Hub, cause: Cause, slots: &[u64]) {
        hub.gap_where(cause, |pattern| {
            !self.names.is_cluster() || ChannelNames::uses_any_slot(pattern, slots)
        });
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

/// Receives messages from the server, and delivers them to the hubs.
#[derive(Debug)]
pub(super) struct HubSink {
    hubs: Arc<ChannelHubs>,
    /// The channel number and the hub of the last message. This saves the lock for a run of messages on one
    /// channel.
    last: Option<(u64, Arc<Hub>)>,
    /// Detects further losses after a failover in a cluster.
    reroutes: Reroutes,
}

impl HubSink {
    pub(super) fn new(hubs: Arc<ChannelHubs>) -> Self {
        Self {
            hubs,
            last: None,
            reroutes: Reroutes::default(),
        }
    }

    /// Returns the hub for messages of this channel number.
    fn hub(&mut self, number: u64) -> Option<(&ChannelHubs, &Hub)> {
        if self.hubs.names.is_cluster() {
            return Some((&self.hubs, &self.hubs.cluster_hub));
        }

        if self.last.as_ref().is_none_or(|(last, _)| *last != number) {
            let state = self.hubs.state.lock();
            self.last = state
                .hubs
                .get(&number)
                .map(|entry| (number, Arc::clone(&entry.hub)));
        }

        self.last.as_ref().map(|(_, hub)| (&*self.hubs, &**hub))
    }
}

/// No more messages will arrive: the bus was closed or dropped, or its runtime has ended.
impl Drop for HubSink {
    fn drop(&mut self) {
        self.hubs.close();
    }
}

impl ChannelSink for HubSink {
    fn message(&mut self, number: u64, channel: &[u8], payload: Bytes) {
        // A slice would keep the whole read buffer in memory while the message is queued.
        let is_small = payload.len() < COPY_THRESHOLD;
        let payload = if is_small {
            Bytes::copy_from_slice(&payload)
        } else {
            payload
        };

        // The same bits of a frame hold the database on a single server, and the epoch of the publisher's
        // slot map on a cluster. Only a cluster uses `epoch`.
        let is_same_database = self.hubs.names.is_same_database(&payload);
        let epoch = ChannelNames::tag(&payload);
        let message = frame::decode(payload);

        // After a failover, a jump in the sequence numbers can reveal a further loss.
        if self.reroutes.is_watching()
            && let Some(message) = &message
            && self
                .reroutes
                .is_after_loss(number, message.origin(), epoch, Instant::now())
        {
            self.hubs
                .report_gap(&self.hubs.cluster_hub, Cause::Moved, &[number]);
        }

        let Some((hubs, hub)) = self.hub(number) else {
            return;
        };

        match message {
            // Drop a message of another database, since all databases share the channels. Also drop one of a
            // bus with a longer prefix, whose channels a glob may match.
            Some(message) if !is_same_database || !hubs.names.is_channel_of(channel, message.topic()) => {}
            // This never waits for capacity, because the backend does not support `Overflow::Block`.
            Some(message) => drop(hub.try_deliver(message, &mut DeliveryBatch::default())),
            None => hubs.report_gap(hub, Cause::Unreadable, &[number]),
        }
    }

    /// Notes that these channels are interrupted. The gap is reported when they work again.
    fn lost(&mut self, numbers: &[u64], error: Option<Error>) {
        let cause = if error.is_some() {
            Cause::Disconnected
        } else {
            Cause::Moved
        };

        let mut state = self.hubs.state.lock();
        for number in numbers {
            if let Some(entry) = state.hubs.get_mut(number) {
                entry.lost.get_or_insert(cause);
            }
        }
    }

    /// Reports a gap for each of these channels that works again after an interruption.
    fn linked(&mut self, numbers: &[u64]) {
        let mut state = self.hubs.state.lock();
        let mut repaired: Vec<_> = numbers
            .iter()
            .filter_map(|number| {
                let entry = state.hubs.get_mut(number)?;
                Some((*number, entry.lost.take()?, Arc::clone(&entry.hub)))
            })
            .collect();

        drop(state);

        if !self.hubs.names.is_cluster() {
            for (_, cause, hub) in &repaired {
                // Only a cluster needs the list of slots.
                self.hubs.report_gap(hub, *cause, &[]);
            }
            return;
        }

        // Report all slots together, so that a subscription with many channels sees one gap.
        repaired.sort_unstable_by_key(|(slot, ..)| *slot);

        if let Some((_, cause, hub)) = repaired.first() {
            let slots: Vec<_> = repaired.iter().map(|(slot, ..)| *slot).collect();
            self.hubs.report_gap(hub, *cause, &slots);
            self.reroutes.watch(&slots, Instant::now());
        }
    }
}
