//! The last messages of a center, for the page of its service.

use std::collections::VecDeque;

use clock::Time;
use parking_lot::Mutex;

use crate::{
    notification::{Channel, Priority, RecipientId},
    provider::OutgoingMessage,
    queue::{Settled, Verdict},
};

const CAPACITY: usize = 24;
/// So that one large batch leaves space for the other channels.
const MAX_PER_BATCH: usize = 8;

/// The result of sending a message, as [`Center::recent`](crate::Center::recent) returns it.
#[derive(Clone, Debug)]
pub struct Event {
    /// The id of the notification.
    pub id: u64,
    /// The channel.
    pub channel: Channel,
    /// How urgent it was.
    pub priority: Priority,
    /// The recipient.
    pub to: RecipientId,
    /// The number of the attempt.
    pub attempt: u8,
    /// When it ended.
    pub at: Time,
    /// What became of the message.
    pub verdict: Verdict,
}

/// The last events, the oldest first.
#[derive(Debug, Default)]
pub(super) struct RecentEvents(Mutex<VecDeque<Event>>);

impl RecentEvents {
    /// Adds the last messages of a batch that ended `at` this time, each with its verdict.
    pub(super) fn record(&self, messages: &[OutgoingMessage], verdicts: &[Settled], at: Time) {
        let skipped = messages.len().saturating_sub(MAX_PER_BATCH);
        let mut events = self.0.lock();

        for (message, settled) in messages[skipped..].iter().zip(&verdicts[skipped..]) {
            if events.len() >= CAPACITY {
                events.pop_front();
            }

            events.push_back(Event {
                id: message.id,
                channel: message.channel,
                priority: message.priority,
                to: message.to,
                attempt: message.attempt,
                at,
                verdict: settled.verdict.clone(),
            });
        }
    }

    pub(super) fn newest_first(&self) -> Vec<Event> {
        self.0.lock().iter().rev().cloned().collect()
    }
}
