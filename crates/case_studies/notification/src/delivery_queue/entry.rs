//! A notification as the queue holds it: an [`Entry`] with a [`Delivery`] for each channel.
//!
//! The queue keeps each entry in a *slot*, an index that is reused later. A *digest* is one message into
//! which several notifications, its *items*, are merged.

use std::{sync::Arc, time::Duration};

use clock::Time;

use crate::{
    content::Content,
    notification::{Channel, Channels, Notification, Priority, RecipientId, Route},
    priority_queue::QueuedMessage,
    provider::OutgoingMessage,
    queue::{State, Status},
    schedule::Plan,
};

/// A notification, in about a hundred bytes.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    /// Distinguishes the entry from earlier ones in the same slot of the queue.
    pub(crate) generation: u32,
    /// Counts changes, so that a late write does not undo a newer one.
    pub(crate) version: u32,
    pub(crate) tenant: u32,
    pub(crate) to: RecipientId,
    pub(crate) category: u8,
    pub(crate) priority: Priority,
    /// No message is tried again, as the notification was cancelled or another channel succeeded.
    pub(crate) is_stopped: bool,
    /// The channels to use, and their order.
    pub(crate) route: Route,
    /// When the notification starts, or when its next channel is tried; zero for neither.
    pub(crate) starts_at: Time,
    /// When the first of its messages entered a lane; zero before that. It is not stored.
    pub(crate) first_queued: Time,
    pub(crate) expires: Time,
    /// By channel.
    pub(crate) deliveries: [Delivery; 3],
    pub(crate) content: Option<Arc<Content>>,
    /// Makes the notification recurring, due at a local time, or an item of a digest. `None` for one that is
    /// simply sent at a fixed time.
    pub(crate) plan: Option<Arc<Plan>>,
}

/// The state of a notification on one channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Delivery {
    pub(crate) state: State,
    /// The attempts that have ended, at most 254, so that the number of the next one fits into a byte.
    pub(crate) attempts: u8,
    /// How often it was sent again from the dead letters.
    pub(crate) round: u8,
    /// The outcome of an earlier attempt is unknown.
    pub(crate) may_have_arrived: bool,
    /// In the state `Sent`, whether the provider only recorded the message instead of sending it. `None` also
    /// if release 0.1.0 has stored the entry, which did not keep this.
    pub(crate) was_recorded: Option<bool>,
    /// In the state `Waiting`, the time of the next attempt. In the state `Unneeded`, it holds the id of the
    /// digest into which the message was merged, if any.
    pub(crate) retry_at: Time,
}

/// The part of an [`Entry`] that changes while it is being sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    pub(crate) version: u32,
    pub(crate) starts_at: Time,
    pub(crate) expires: Time,
    pub(crate) deliveries: [Delivery; 3],
}

/// Finds the entry of a message that a worker has taken. The generation shows whether the slot was reused.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handle {
    pub(super) slot: u32,
    pub(super) generation: u32,
}

impl Entry {
    /// Creates the entry of a notification that is accepted `now`.
    pub(super) fn new(now: Time, id: u64, notification: &Notification, default_lifetime: Duration) -> Self {
        let schedule = notification.at.as_ref();
        let plan = schedule.and_then(|schedule| schedule.plan);
        let starts_at = match (schedule, plan) {
            // A recurrence that begins in the past keeps its start, since its later times follow from that.
            // Any other start in the past means now.
            (Some(schedule), Some(Plan::Recurring(..))) if schedule.at > Time::ZERO => schedule.at,
            (Some(schedule), _) => schedule.at.max(now),
            (None, _) => now,
        };

        // The channels of the route are `Held` until the start. The others stay `Unasked`: they are not used.
        let mut deliveries = [Delivery::new(State::Unasked); 3];
        for channel in notification.route.order() {
            deliveries[channel as usize].state = State::Held;
        }

        Self {
            id,
            // The queue sets it when it gives the entry a slot.
            generation: 0,
            version: 0,
            tenant: notification.tenant,
            to: notification.to,
            category: notification.category,
            priority: notification.priority,
            is_stopped: false,
            route: notification.route,
            starts_at,
            first_queued: Time::ZERO,
            expires: starts_at + notification.lifetime.unwrap_or(default_lifetime),
            deliveries,
            content: notification.content.clone(),
            plan: plan.map(Arc::new),
        }
    }

    /// Whether any of its messages is in progress.
    pub(super) fn is_open(&self) -> bool {
        self.deliveries.iter().any(|delivery| delivery.state.is_open())
    }

    /// Whether any of its messages was sent again from the dead letters.
    pub(super) fn was_resent(&self) -> bool {
        self.deliveries.iter().any(|delivery| delivery.round > 0)
    }

    pub(super) fn channels_in(&self, state: State) -> Channels {
        Channel::ALL
            .into_iter()
            .filter(|channel| self.deliveries[*channel as usize].state == state)
            .collect()
    }

    pub(super) fn has_message_in(&self, state: State) -> bool {
        self.deliveries.iter().any(|delivery| delivery.state == state)
    }

    pub(super) fn content_bytes(&self) -> usize {
        self.content.as_deref().map_or(0, Content::memory_bytes)
    }

    pub(crate) fn plan(&self) -> Option<Plan> {
        self.plan.as_deref().copied()
    }

    /// Whether its start affects other entries, as that of a recurrence or of a digest item does. It then
    /// waits for a timer even if it is due, so that all entries are loaded first after a restart.
    pub(super) fn starts_by_timer(&self) -> bool {
        matches!(self.plan.as_deref(), Some(Plan::Recurring(..) | Plan::Digest(_)))
    }

    /// Moves the start to `at`. The lifetime stays the same.
    pub(crate) fn reschedule(&mut self, at: Time) {
        let lifetime = self.expires.since(self.starts_at);
        self.expires = at + lifetime;
        self.starts_at = at;
    }

    pub(crate) const fn progress(&self) -> Progress {
        Progress {
            version: self.version,
            starts_at: self.starts_at,
            expires: self.expires,
            deliveries: self.deliveries,
        }
    }

    pub(crate) const fn set_progress(&mut self, progress: &Progress) {
        self.version = progress.version;
        self.starts_at = progress.starts_at;
        self.expires = progress.expires;
        self.deliveries = progress.deliveries;
    }

    /// Whether `queued` still stands for this entry. Cancelled messages stay in their lane, and their slot may
    /// belong to another entry by now.
    #[inline]
    pub(super) fn is_queued_as(&self, channel: Channel, queued: QueuedMessage) -> bool {
        self.generation == queued.generation && self.deliveries[channel as usize].state == State::Queued
    }

    /// Whether this is an untried copy of a recurring notification whose next copy is due by `at`.
    pub(super) fn is_superseded(&self, channel: Channel, at: Time) -> bool {
        matches!(self.plan(), Some(Plan::Occurrence { next }) if next <= at)
            && self.deliveries[channel as usize].is_untried()
    }

    /// Marks the message on `channel` as being sent, and returns it.
    #[inline]
    pub(super) fn begin_attempt(&mut self, channel: Channel, queued: QueuedMessage) -> OutgoingMessage {
        let delivery = &mut self.deliveries[channel as usize];
        delivery.state = State::Sending;
        let handle = Handle {
            slot: queued.slot,
            generation: self.generation,
        };

        OutgoingMessage {
            id: self.id,
            channel,
            to: self.to,
            tenant: self.tenant,
            category: self.category,
            priority: self.priority,
            attempt: delivery.attempts + 1,
            round: delivery.round,
            repeat: delivery.may_have_arrived,
            queued: queued.due_at,
            first_queued: self.first_queued,
            expires: self.expires,
            content: self.content.clone(),
            handle: handle.to_bits(),
        }
    }
}

impl Delivery {
    pub(super) const fn new(state: State) -> Self {
        Self {
            state,
            attempts: 0,
            round: 0,
            may_have_arrived: false,
            was_recorded: None,
            retry_at: Time::ZERO,
        }
    }

    pub(super) fn count_attempt(&mut self) {
        const MAX_ATTEMPTS: u8 = u8::MAX - 1;

        self.attempts = self.attempts.saturating_add(1).min(MAX_ATTEMPTS);
    }

    /// Whether no provider has seen the message, and it never was a dead letter.
    pub(super) const fn is_untried(&self) -> bool {
        self.attempts == 0 && self.round == 0 && !self.may_have_arrived
    }

    /// Whether the notification may still be replaced by another, as far as this channel is concerned.
    pub(super) const fn is_replaceable(&self) -> bool {
        self.is_untried() && matches!(self.state, State::Unasked | State::Held | State::Queued)
    }
}

impl Status {
    pub(super) fn new(id: u64, deliveries: &[Delivery; 3]) -> Self {
        Self {
            id,
            states: deliveries.map(|delivery| delivery.state),
            attempts: deliveries.map(|delivery| delivery.attempts),
            was_recorded: deliveries.map(|delivery| delivery.was_recorded),
        }
    }
}

impl Handle {
    const fn to_bits(self) -> u64 {
        (self.generation as u64) << 32 | self.slot as u64
    }

    pub(super) const fn from_bits(bits: u64) -> Self {
        Self {
            slot: bits as u32,
            generation: (bits >> 32) as u32,
        }
    }
}
