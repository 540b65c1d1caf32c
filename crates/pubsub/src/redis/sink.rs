//! Passes what arrives on the connections to Redis on to the subscriptions.
//!
//! The connections identify each channel by a number; on a cluster, that is its hash slot. [`ChannelHubs`]
//! has a [`Hub`] for each number, which matches messages against patterns and queues them for subscriptions.
//! Where messages may be missing, the subscriptions get a *gap* event.

use std::sync::Arc;

use backends::{ChannelSink, Error};
use bytes::Bytes;
use tokio::time::Instant;

use super::{
    channel_hubs::ChannelHubs,
    names::{ChannelNames, is_of_another_pattern},
    reroutes::Reroutes,
};
use crate::{
    Cause, Message,
    backend::{DeliveryBatch, Hub, frame},
};

/// Smaller payloads, in bytes, are copied on arrival.
const COPY_THRESHOLD: usize = 4 * 1024;

/// Receives messages from the server, and delivers them to the hubs.
#[derive(Debug)]
pub(super) struct HubSink {
    hubs: Arc<ChannelHubs>,
    /// The channel number and the hub of the last message. This saves a lock for a run of messages on one
    /// channel.
    cached_hub: Option<(u64, Arc<Hub>)>,
    /// Detects further losses after a failover in a cluster.
    reroutes: Reroutes,
}

impl HubSink {
    pub(super) fn new(hubs: Arc<ChannelHubs>) -> Self {
        Self {
            hubs,
            cached_hub: None,
            reroutes: Reroutes::default(),
        }
    }

    /// Returns the hub for messages of this channel number.
    fn find_hub(&mut self, number: u64) -> Option<&Hub> {
        if self.hubs.names.is_cluster() {
            return Some(&self.hubs.cluster_hub);
        }

        let is_cached = matches!(self.cached_hub, Some((cached, _)) if cached == number);
        if !is_cached {
            self.cached_hub = self.hubs.hub(number).map(|hub| (number, hub));
        }

        let (_, hub) = self.cached_hub.as_ref()?;
        Some(hub)
    }

    /// Reports a gap if the sequence number of a message reveals a further loss after a failover. `epoch`
    /// counts the changes of the publisher's slot map.
    fn check_sequence(&mut self, slot: u64, message: &Message, epoch: u8) {
        let is_after_loss = self
            .reroutes
            .observe(slot, message.origin(), epoch, Instant::now());
        if is_after_loss {
            self.hubs.report_gap_in_slots(Cause::Moved, &[slot]);
        }
    }

    /// Reports a gap for data on this channel that is no message.
    fn report_unreadable(&mut self, number: u64) {
        if self.hubs.names.is_cluster() {
            self.hubs.report_gap_in_slots(Cause::Unreadable, &[number]);
        } else if let Some(hub) = self.find_hub(number) {
            hub.gap(Cause::Unreadable);
        }
    }
}

impl ChannelSink for HubSink {
    fn message(&mut self, number: u64, channel: &[u8], payload: Bytes) {
        // `payload` is a slice of the read buffer, and would keep all of it in memory while the message is
        // queued. So a small one is copied.
        let is_small = payload.len() < COPY_THRESHOLD;
        let payload = if is_small {
            Bytes::copy_from_slice(&payload)
        } else {
            payload
        };

        // The tag of a frame is the database on a single server, and the publisher's epoch on a cluster.
        let is_same_database = self.hubs.names.is_same_database(&payload);
        let tag = ChannelNames::tag(&payload);
        let Some(message) = frame::decode(payload) else {
            if !is_of_another_pattern(channel) {
                self.report_unreadable(number);
            }
            return;
        };

        // Sequence numbers are checked only after `linked` has seen slots of a cluster come back.
        if self.reroutes.is_watching() {
            self.check_sequence(number, &message, tag);
        }

        // Databases share channels, and a glob may match those of another database or of a longer prefix.
        let is_for_this_bus = is_same_database && self.hubs.names.is_channel_of(channel, message.topic());
        if is_for_this_bus && let Some(hub) = self.find_hub(number) {
            // No subscription refuses a message, because this backend does not support `Overflow::Block`.
            let _ = hub.try_deliver(message, &mut DeliveryBatch::default());
        }
    }

    /// Notes that these channels are interrupted. The gap is reported when they work again.
    fn lost(&mut self, numbers: &[u64], error: Option<Error>) {
        let cause = if error.is_some() {
            Cause::Disconnected
        } else {
            Cause::Moved
        };

        self.hubs.mark_interrupted(numbers, cause);
    }

    /// Reports a gap for each of these channels that works again after an interruption.
    fn linked(&mut self, numbers: &[u64]) {
        let mut restored = self.hubs.mark_working(numbers);

        if !self.hubs.names.is_cluster() {
            for channel in &restored {
                channel.hub.gap(channel.cause);
            }
            return;
        }

        // Report all slots together, so that a subscription with many channels sees one gap.
        restored.sort_unstable_by_key(|channel| channel.number);
        if let Some(first) = restored.first() {
            let slots: Vec<_> = restored.iter().map(|channel| channel.number).collect();
            self.hubs.report_gap_in_slots(first.cause, &slots);
            self.reroutes.watch(&slots, Instant::now());
        }
    }
}

/// No more messages will arrive: the bus was closed or dropped, or its runtime has ended.
impl Drop for HubSink {
    fn drop(&mut self) {
        self.hubs.close();
    }
}
